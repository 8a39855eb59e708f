//! The field `filters`: which objects of a list a client wants.
//!
//! Values of one name are alternatives, all names must hold. Source: moby, api/types/filters.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::error::Error;
use crate::request::Query;

/// What is wanted, by name.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Filters(BTreeMap<String, BTreeSet<String>>);

impl Filters {
    /// Reads them in both forms: `{"name": {"web": true}}` and, older, `{"name": ["web"]}`.
    ///
    /// * `accepted` - names that mean something; none where all do.
    ///
    /// # Errors
    /// They are of another form, or one means nothing here.
    pub fn read(query: &Query, accepted: &[&str]) -> Result<Self, Error> {
        let text = query.get("filters");
        if text.is_empty() {
            return Ok(Self::default());
        }
        let wrong = |what: String| Error::bad(format!("invalid filters: {what}"));
        // Go clients encode a nil map or list as `null`.
        let read: Option<BTreeMap<String, Value>> =
            serde_json::from_str(text).map_err(|error| wrong(error.to_string()))?;
        let mut filters = BTreeMap::new();
        for (name, values) in read.unwrap_or_default() {
            if !accepted.is_empty() && !accepted.contains(&name.as_str()) {
                return Err(Error::bad(format!("Invalid filter '{name}'")));
            }
            let values = match values {
                Value::Null => Default::default(),
                Value::Object(values) => values.into_iter().map(|(value, _)| value).collect(),
                Value::Array(values) => {
                    let text = |value| match value {
                        Value::String(text) => Ok(text),
                        other => Err(wrong(format!("{name}: {other} is no text"))),
                    };
                    values.into_iter().map(text).collect::<Result<_, _>>()?
                }
                other => return Err(wrong(format!("{name}: {other} is no list"))),
            };
            filters.insert(name, values);
        }
        Ok(Self(filters))
    }

    /// The values of a name.
    pub fn get(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    /// Whether a name is there with any value.
    pub fn has(&self, name: &str) -> bool {
        self.get(name).next().is_some()
    }

    /// Whether one of a name's values fits, or there is none.
    pub fn fits(&self, name: &str, fits: impl Fn(&str) -> bool) -> bool {
        !self.has(name) || self.get(name).any(fits)
    }

    /// Whether a value is what is wanted.
    pub fn is(&self, name: &str, value: &str) -> bool {
        self.fits(name, |wanted| wanted == value)
    }

    /// Whether a value begins as is wanted: so Swarm mode compares ids and names.
    pub fn begins(&self, name: &str, value: &str) -> bool {
        self.fits(name, |wanted| value.starts_with(wanted))
    }

    /// Whether labels have all that is wanted: `KEY`, or `KEY=VALUE`.
    pub fn labels(&self, name: &str, labels: &BTreeMap<String, String>) -> bool {
        self.get(name).all(|wanted| match wanted.split_once('=') {
            Some((key, "")) => labels.contains_key(key),
            Some((key, value)) => labels.get(key).is_some_and(|there| there == value),
            None => labels.contains_key(wanted),
        })
    }

    /// Whether `label` and `label!` let an object with these labels be pruned.
    pub fn lets_prune(&self, labels: &BTreeMap<String, String>) -> bool {
        let is_kept = |label: &str| match label.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|there| there == value),
            None => labels.contains_key(label),
        };
        self.labels("label", labels) && !self.get("label!").any(is_kept)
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
        let invalid = |word| Error::bad(format!("invalid filter '{name}={word}'"));
        self.get(name).map(|word| parse(word).ok_or_else(|| invalid(word))).collect()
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
            return Err(Error::bad(format!("invalid filter '{name}': it is both true and false")));
        }
        Ok(values.first().copied())
    }

    /// Takes those with these names out.
    pub fn split_off(&mut self, names: &[&str]) -> Self {
        Self(names.iter().filter_map(|name| self.0.remove_entry(*name)).collect())
    }

    /// As an engine reads them.
    pub fn to_json(&self) -> String {
        serde_json::json!(self.0).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(text: &str) -> Result<Filters, String> {
        let query: String =
            form_urlencoded::Serializer::new(String::new()).append_pair("filters", text).finish();
        let read = Filters::read(&Query::from(query.as_str()), &["name", "label"]);
        read.map_err(|error| error.message)
    }

    #[test]
    fn both_forms_mean_the_same() {
        let new = filters(r#"{"name":{"web":true,"db":true}}"#).unwrap();
        assert_eq!(new, filters(r#"{"name":["db","web"]}"#).unwrap());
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
        assert_eq!(check(&["b"]).unwrap_err().message, "invalid filter 'name=a'");
        for wrong in ["x", "[]", "1", r#"{"name":1}"#, r#"{"name":[1]}"#, r#"{"name":"web"}"#] {
            assert!(filters(wrong).unwrap_err().starts_with("invalid filters: "), "{wrong}");
        }
    }
}
