//! Host labels (`engine.labels.*` in constraints) and generic resources.

use std::collections::BTreeMap;

use shoal_api::{GenericResource, generic_resource};

use crate::parse;

/// As configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offers {
    /// `engine.labels.*`.
    pub labels: BTreeMap<String, String>,
    /// Named things, each once, and counted ones, each kind once.
    pub generic: Vec<GenericResource>,
}

impl Offers {
    /// Reads `KEY=VALUE` and `KIND=VALUE`.
    ///
    /// # Errors
    /// A text that is neither, a label with two values, or a kind that is counted twice, or both
    /// counted and named.
    pub fn new(labels: &[String], generic: &[String]) -> anyhow::Result<Self> {
        let mut offers = Self::default();
        for text in labels {
            let label = parse::label(text).map_err(|error| anyhow::anyhow!("labels: {error}"))?;
            let (key, value) = label;
            let old = offers.labels.insert(key.clone(), value.clone());
            anyhow::ensure!(
                old.as_ref().is_none_or(|old| *old == value),
                "conflict labels for {key}={value} and {key}={}",
                old.unwrap_or_default()
            );
        }
        for text in generic {
            let resource = parse::owned(text)
                .map_err(|error| anyhow::anyhow!("node_generic_resources: {error}"))?;
            offers.add(resource)?;
        }
        Ok(offers)
    }

    fn add(&mut self, resource: GenericResource) -> anyhow::Result<()> {
        let is_named = |resource: &GenericResource| {
            matches!(resource.value, Some(generic_resource::Value::Named(_)))
        };
        if self.generic.contains(&resource) && is_named(&resource) {
            return Ok(());
        }
        let kind = &resource.kind;
        let same = self.generic.iter().find(|other| other.kind == *kind);
        anyhow::ensure!(
            same.is_none_or(|other| is_named(other) && is_named(&resource)),
            "node_generic_resources: {kind} is either counted once (SSD=3) or named (GPU=UUID1)"
        );
        self.generic.push(resource);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offers(labels: &[&str], generic: &[&str]) -> Result<Offers, String> {
        let owned = |texts: &[&str]| texts.iter().map(|&t| t.to_owned()).collect::<Vec<_>>();
        Offers::new(&owned(labels), &owned(generic)).map_err(|error| error.to_string())
    }

    #[test]
    fn named_resources_are_told_apart_and_others_counted() {
        let both = offers(&["a=1"], &["GPU=UUID1", "GPU=UUID2", "SSD=3", "GPU=UUID1"]).unwrap();
        assert_eq!(both.generic.len(), 3);
        let mixed =
            "node_generic_resources: GPU is either counted once (SSD=3) or named (GPU=UUID1)";
        assert_eq!(offers(&[], &["GPU=UUID1", "GPU=2"]), Err(mixed.to_owned()));
        assert!(offers(&[], &["SSD=3", "SSD=3"]).is_err());
        let text = "node_generic_resources: invalid generic-resource format `SSD` expected \
                    `name=value`";
        assert_eq!(offers(&[], &["SSD"]), Err(text.to_owned()));
    }

    #[test]
    fn a_label_has_one_value() {
        assert!(offers(&["a=1", "a=1"], &[]).is_ok());
        let error = offers(&["a=1", "a=2"], &[]).unwrap_err();
        assert_eq!(error, "conflict labels for a=2 and a=1");
    }
}
