//! A file as a tree whose every part knows where it stands.

use std::collections::BTreeMap;

use crate::at::{At, Error};

/// What a part takes in memory beside its text, rounded up.
pub(crate) const NODE_BYTES: usize = 128;

/// Keys and what they stand for. Their order means nothing in a Compose file.
pub(crate) type Map = BTreeMap<String, Node>;

/// One part of a file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Node {
    /// Of its key, where it has one.
    pub at: At,
    pub value: Value,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Null,
    /// Also numbers and truths, as they are written: who reads them knows what they should be.
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

impl Node {
    pub(crate) fn text(at: &At, text: impl Into<String>) -> Self {
        Self { at: at.clone(), value: Value::Text(text.into()) }
    }

    pub(crate) fn null(at: &At) -> Self {
        Self { at: at.clone(), value: Value::Null }
    }

    /// A map of texts; those that are empty are left out.
    pub(crate) fn map<const N: usize>(at: &At, entries: [(&str, String); N]) -> Self {
        let entries = entries.into_iter().filter(|(_, text)| !text.is_empty());
        let map = entries.map(|(key, text)| (key.to_owned(), Self::text(at, text)));
        Self { at: at.clone(), value: Value::Map(map.collect()) }
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// What is below a key.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        match &self.value {
            Value::Map(map) => map.get(key),
            _ => None,
        }
    }

    /// The text below a key, where there is one.
    pub(crate) fn text_of(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_text()
    }

    /// Refuses an unset variable in the texts that say which data a task gets, or as which user.
    ///
    /// * `paths` - the keys of those texts, with a dot between levels.
    pub(crate) fn require_variables(&self, what: &str, paths: &[&str]) -> Result<(), Error> {
        let mut nodes = paths.iter().filter_map(|path| path.split('.').try_fold(self, Self::get));
        nodes.try_for_each(|node| node.require_variable(what))
    }

    /// Refuses an unset or empty variable in this text.
    pub(crate) fn require_variable(&self, what: &str) -> Result<(), Error> {
        let Some(name) = &self.at.unset else { return Ok(()) };
        Err(self.at.error(format!(
            "{what}: the variable {name} is unset or empty: export a value or add one to .env, or \
             write ${{{name}:-}} if it may be empty"
        )))
    }

    /// What a copy of it takes, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        NODE_BYTES
            + match &self.value {
                Value::Null => 0,
                Value::Text(text) => text.len(),
                Value::List(items) => items.iter().map(Self::bytes).sum(),
                Value::Map(map) => map.iter().map(|(key, node)| key.len() + node.bytes()).sum(),
            }
    }

    /// How many parts it has inside each other.
    pub(crate) fn height(&self) -> usize {
        1 + match &self.value {
            Value::Null | Value::Text(_) => 0,
            Value::List(items) => items.iter().map(Self::height).max().unwrap_or(0),
            Value::Map(map) => map.values().map(Self::height).max().unwrap_or(0),
        }
    }

    /// What it is, for who expected something else.
    pub(crate) fn kind(&self) -> &'static str {
        match self.value {
            Value::Null => "nothing",
            Value::Text(_) => "a text",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
        }
    }

    /// Changes every text below, this one included.
    pub(crate) fn each_text(
        &mut self,
        change: &mut dyn FnMut(&mut String, &mut At) -> Result<(), Error>,
    ) -> Result<(), Error> {
        match &mut self.value {
            Value::Null => Ok(()),
            Value::Text(text) => change(text, &mut self.at),
            Value::List(items) => items.iter_mut().try_for_each(|node| node.each_text(change)),
            Value::Map(map) => map.values_mut().try_for_each(|node| node.each_text(change)),
        }
    }
}
