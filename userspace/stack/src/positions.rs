//! Where the files say what: for messages about a service that only the cluster can give.

use std::collections::BTreeMap;

use crate::at::At;
use crate::node::{Node, Value};

/// The descriptions of a stack's services, by their names in the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Positions(pub(crate) BTreeMap<String, Node>);

impl Positions {
    /// `FILE:LINE` of a part of a service, such as `["logging", "driver"]`, or of the nearest part
    /// around it. An item of a list is named by its target or its source: `["volumes", "/data"]`.
    ///
    /// `None` if the stack has no such service.
    #[must_use]
    pub fn position(&self, service: &str, keys: &[&str]) -> Option<String> {
        self.0.get(service).map(|node| nearest(node, keys).to_string())
    }
}

/// The position of the last part that the keys lead to.
pub(crate) fn nearest<'n>(node: &'n Node, keys: &[&str]) -> &'n At {
    let Some((key, rest)) = keys.split_first() else { return &node.at };
    let below = match &node.value {
        Value::List(items) => {
            let by = |field| items.iter().find(|item| item.text_of(field) == Some(key));
            let is_short = |item: &&Node| {
                item.as_text().is_some_and(|it| it == *key || it.split(':').next() == Some(key))
            };
            by("target").or_else(|| by("source")).or_else(|| items.iter().find(is_short))
        }
        _ => node.get(key),
    };
    below.map_or(&node.at, |below| nearest(below, rest))
}
