//! `--filter`, and the API's `filters`: which objects of a list a client wants.
//!
//! Values of one name are alternatives, all names must hold. Source: moby, api/types/filters.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api::{Node, Service};

use crate::error::Error;

/// One `--filter KEY=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter(String, String);

impl Filter {
    /// Reads it; for clap.
    ///
    /// # Errors
    /// There is no `=`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (key, value) =
            text.split_once('=').ok_or("bad format of filter (expected name=value)")?;
        Ok(Self(key.trim().to_lowercase(), value.trim().to_owned()))
    }
}

/// What is wanted, by name.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, BTreeSet<String>>);

impl Filters {
    /// Those of the command line.
    ///
    /// # Errors
    /// A key is not one of `accepted`.
    pub fn new(given: &[Filter], accepted: &[&str]) -> Result<Self, Error> {
        let mut filters = Self::default();
        for Filter(key, value) in given {
            if !accepted.contains(&key.as_str()) {
                return Err(Error::Invalid(format!("Invalid filter '{key}'")));
            }
            filters.0.entry(key.clone()).or_default().insert(value.clone());
        }
        Ok(filters)
    }

    /// Reads them in both forms: `{"name": {"web": true}}` and, older, `{"name": ["web"]}`.
    ///
    /// * `accepted` - names that mean something; none where all do.
    ///
    /// # Errors
    /// They are of another form, or one means nothing here.
    pub fn read(text: &str, accepted: &[&str]) -> Result<Self, Error> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let wrong = |what: String| Error::Invalid(format!("invalid filters: {what}"));
        // Go clients encode a nil map or list as `null`.
        let read: Option<BTreeMap<String, Value>> =
            serde_json::from_str(text).map_err(|error| wrong(error.to_string()))?;
        let mut filters = BTreeMap::new();
        for (name, values) in read.unwrap_or_default() {
            if !accepted.is_empty() && !accepted.contains(&name.as_str()) {
                return Err(Error::Invalid(format!("Invalid filter '{name}'")));
            }
            let values: BTreeSet<String> = match values {
                Value::Null => Default::default(),
                Value::Object(values) => values.into_iter().map(|(value, _)| value).collect(),
                Value::Array(values) => {
                    let text = |value| match value {
                        Value::String(text) => Ok(text),
                        other => Err(wrong(format!("{name}: {other} is not a string"))),
                    };
                    values.into_iter().map(text).collect::<Result<_, _>>()?
                }
                other => return Err(wrong(format!("{name}: {other} is not an array"))),
            };
            // As in SwarmKit, `KEY=` matches any value.
            let plain = |value: String| match value.split_once('=') {
                Some((key, "")) if name.ends_with("label") => key.to_owned(),
                _ => value,
            };
            let values = values.into_iter().map(plain).collect();
            filters.insert(name, values);
        }
        Ok(Self(filters))
    }

    /// The values of a name.
    pub fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    /// Whether a name is there with any value.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.values(name).next().is_some()
    }

    /// Whether one of a name's values fits, or there is none.
    pub fn any(&self, name: &str, fits: impl FnMut(&str) -> bool) -> bool {
        !self.has(name) || self.values(name).any(fits)
    }

    /// Whether a value is what is wanted.
    #[must_use]
    pub fn is(&self, name: &str, value: &str) -> bool {
        self.any(name, |wanted| wanted == value)
    }

    /// Whether a value begins as is wanted: so Swarm mode compares ids and names.
    #[must_use]
    pub fn begins(&self, name: &str, value: &str) -> bool {
        self.any(name, |wanted| value.starts_with(wanted))
    }

    /// Whether labels have all that is wanted: `KEY`, or `KEY=VALUE`.
    #[must_use]
    pub fn labels(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.values(name).all(|wanted| has_label(labels, wanted))
    }

    /// Whether `label` and `label!` let an object with these labels be pruned.
    #[must_use]
    pub fn lets_prune(&self, labels: &BTreeMap<String, String>) -> bool {
        self.labels("label", labels) && !self.values("label!").any(|it| has_label(labels, it))
    }

    /// Whether a node is wanted.
    #[must_use]
    pub fn admits_node(&self, node: &Node) -> bool {
        let none = BTreeMap::new();
        self.begins("id", &node.id)
            && self.begins("name", node.hostname())
            // Docker's `label` is the engine's, `node.label` the one that a manager gave.
            && self.labels("label", node.description.as_ref().map_or(&none, |it| &it.labels))
            && self.labels("node.label", node.spec.as_ref().map_or(&none, |it| &it.labels))
            && self.is("membership", "accepted")
            && self.is("role", node.role().word())
    }

    /// Whether a service is wanted.
    #[must_use]
    pub fn admits_service(&self, service: &Service) -> bool {
        let none = BTreeMap::new();
        self.begins("id", &service.id)
            && self.begins("name", service.name())
            && self.labels("label", service.spec.as_ref().map_or(&none, |it| &it.labels))
            && self.is("mode", service.mode().word())
            && self.any("runtime", |runtime| runtime.is_empty() || runtime == "container")
    }

    /// Like [`Self::check`], with the message of Docker's swarm commands.
    ///
    /// # Errors
    /// A value is none of the words.
    pub fn words(&self, name: &str, words: &[&str]) -> Result<(), Error> {
        let other = self.values(name).find(|value| !words.contains(value));
        other.map_or(Ok(()), |it| Err(Error::Invalid(format!("Invalid {name} filter: '{it}'"))))
    }

    /// The values of a name, each parsed.
    ///
    /// # Errors
    /// One cannot be.
    pub fn parsed<T>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, Error> {
        let invalid = |word| Error::Invalid(format!("invalid filter '{name}={word}'"));
        self.values(name).map(|word| parse(word).ok_or_else(|| invalid(word))).collect()
    }

    /// Checks that a name has none but these values.
    ///
    /// # Errors
    /// It has another.
    pub fn check(&self, name: &str, words: &[&str]) -> Result<(), Error> {
        self.parsed(name, |word| words.contains(&word).then_some(())).map(drop)
    }

    /// The value of a name that says yes or no; `None` if it has none.
    ///
    /// # Errors
    /// It says something else, or both.
    pub fn boolean(&self, name: &str) -> Result<Option<bool>, Error> {
        let values = self.parsed(name, |word| match word {
            "true" | "1" => Some(true),
            "false" | "0" => Some(false),
            _ => None,
        })?;
        if values.contains(&true) && values.contains(&false) {
            return Err(Error::Invalid(format!(
                "invalid filter '{name}': it is both true and false"
            )));
        }
        Ok(values.first().copied())
    }

    /// Takes those with these names out.
    #[must_use]
    pub fn split_off(&mut self, names: &[&str]) -> Self {
        Self(names.iter().filter_map(|name| self.0.remove_entry(*name)).collect())
    }

    /// As an engine reads them.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::json!(self.0).to_string()
    }
}

fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|it| it == value),
        None => labels.contains_key(wanted),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(text: &str) -> Result<Filters, String> {
        Filters::read(text, &["name", "label"]).map_err(|error| error.to_string())
    }

    #[test]
    fn both_forms_mean_the_same() {
        let new = filters(r#"{"name":{"web":true,"db":true}}"#).unwrap();
        assert_eq!(new, filters(r#"{"name":["db","web"]}"#).unwrap());
        let flags = ["name=web", "NAME=db"].map(|it| Filter::parse(it).unwrap());
        assert_eq!(new, Filters::new(&flags, &["name"]).unwrap());
        assert!(new.begins("name", "web2") && new.is("name", "db") && !new.is("name", "d"));
        assert!(filters("").unwrap().is("name", "any"));
        assert!(filters(r#"{"name":{}}"#).unwrap().is("name", "any"));
    }

    #[test]
    fn labels_must_all_be_there() {
        let labels = [("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())].into();
        let fits = |text: &str| filters(text).unwrap().labels("label", &labels);
        assert!(fits(r#"{"label":["a","b"]}"#) && fits(r#"{"label":["a=1"]}"#));
        assert!(!fits(r#"{"label":["a","c"]}"#) && !fits(r#"{"label":["a=2"]}"#));
    }

    #[test]
    fn what_means_nothing_is_refused() {
        assert_eq!(filters(r#"{"bad":["x"]}"#).unwrap_err(), "Invalid filter 'bad'");
        let check = |words| filters(r#"{"name":["a"]}"#).unwrap().check("name", words);
        assert!(check(&["a", "b"]).is_ok());
        assert_eq!(check(&["b"]).unwrap_err().to_string(), "invalid filter 'name=a'");
        for wrong in ["x", "[]", "1", r#"{"name":1}"#, r#"{"name":[1]}"#, r#"{"name":"web"}"#] {
            assert!(filters(wrong).unwrap_err().starts_with("invalid filters: "), "{wrong}");
        }
    }
}
