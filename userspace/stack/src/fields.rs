//! The keys of one part, asked for one by one; what nobody asked for is a mistake.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use crate::at::{At, Error, Note};
use crate::node::{Map, Node, Value};
use crate::units;

/// What a part without any key has.
static EMPTY: Map = Map::new();

/// The keys of one part.
pub(crate) struct Fields<'n> {
    /// `service web`, for messages.
    what: String,
    /// Of the part.
    pub at: At,
    map: &'n Map,
    asked: Vec<&'static str>,
}

impl<'n> Fields<'n> {
    /// # Errors
    /// The node is a text or a list.
    pub(crate) fn of(node: &'n Node, what: impl Into<String>) -> Result<Self, Error> {
        let what = what.into();
        let map = match &node.value {
            Value::Map(map) => map,
            Value::Null => &EMPTY,
            _ => {
                let kind = node.kind();
                return Err(node.at.error(format!("{what}: expected a mapping, not {kind}")));
            }
        };
        Ok(Self { what, at: node.at.clone(), map, asked: Vec::new() })
    }

    /// Which part it is, for messages.
    pub(crate) fn what(&self) -> &str {
        &self.what
    }

    /// What stands below a key; nothing is as good as no key.
    pub(crate) fn take(&mut self, key: &'static str) -> Option<&'n Node> {
        self.asked.push(key);
        self.map.get(key).filter(|node| node.value != Value::Null)
    }

    /// A sentence about what stands below a key.
    pub(crate) fn fault(&self, key: &str, node: &Node, why: impl Display) -> Error {
        node.at.error(format!("{}: {key}: {why}", self.what))
    }

    fn expect(&self, key: &str, node: &Node, wanted: &str) -> Error {
        self.fault(key, node, format!("expected {wanted}, not {}", node.kind()))
    }

    pub(crate) fn text(&mut self, key: &'static str) -> Result<Option<&'n str>, Error> {
        let Some(node) = self.take(key) else { return Ok(None) };
        node.as_text().map(Some).ok_or_else(|| self.expect(key, node, "a text"))
    }

    /// A text that means something.
    pub(crate) fn read<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        let Some(text) = self.text(key)? else { return Ok(None) };
        read(text).map(Some).map_err(|why| self.fault(key, &self.map[key], why))
    }

    /// The same where Docker takes an empty text for no text.
    pub(crate) fn read_unless_empty<T>(
        &mut self,
        key: &'static str,
        read: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        let read = |text: &str| (!text.is_empty()).then(|| read(text)).transpose();
        Ok(self.read(key, read)?.flatten())
    }

    pub(crate) fn truth(&mut self, key: &'static str) -> Result<Option<bool>, Error> {
        self.read(key, units::truth)
    }

    pub(crate) fn nanos(&mut self, key: &'static str) -> Result<Option<u64>, Error> {
        self.read(key, units::nanos)
    }

    pub(crate) fn bytes(&mut self, key: &'static str) -> Result<Option<u64>, Error> {
        self.read(key, units::bytes)
    }

    pub(crate) fn number<T: FromStr>(&mut self, key: &'static str) -> Result<Option<T>, Error> {
        self.read(key, units::number)
    }

    /// One of several words. An empty text is none, as a variable that is not set leaves it.
    pub(crate) fn word<T: Copy>(
        &mut self,
        key: &'static str,
        words: &[(&str, T)],
    ) -> Result<Option<T>, Error> {
        self.read_unless_empty(key, |text| {
            let lower = text.to_ascii_lowercase();
            let found = words.iter().find(|(word, _)| *word == lower);
            found.map(|(_, value)| *value).ok_or_else(|| {
                let words: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
                format!("'{text}' is not one of {}", words.join(", "))
            })
        })
    }

    pub(crate) fn list(&mut self, key: &'static str) -> Result<&'n [Node], Error> {
        match self.take(key) {
            None => Ok(&[]),
            Some(Node { value: Value::List(items), .. }) => Ok(items),
            Some(node) => Err(self.expect(key, node, "a list")),
        }
    }

    pub(crate) fn texts(&mut self, key: &'static str) -> Result<Vec<String>, Error> {
        let items = self.list(key)?.iter();
        let text = |node: &Node| {
            node.as_text().map(str::to_owned).ok_or_else(|| self.expect(key, node, "a text"))
        };
        items.map(text).collect()
    }

    /// The items of a list. Anything else is a list of one.
    pub(crate) fn items(&mut self, key: &'static str) -> &'n [Node] {
        match self.take(key) {
            None => &[],
            Some(Node { value: Value::List(items), .. }) => items,
            Some(node) => std::slice::from_ref(node),
        }
    }

    /// The items of a list that `read` can use. Each of the others is ignored, with a note.
    pub(crate) fn each_usable<T>(
        &mut self,
        key: &'static str,
        notes: &mut Vec<Note>,
        mut read: impl FnMut(&Node) -> Result<T, String>,
    ) -> Vec<T> {
        let mut usable = Vec::new();
        for node in self.items(key) {
            match read(node) {
                Ok(item) => usable.push(item),
                Err(why) => notes.push(ignored(&format!("{}: {key}", self.what), node, why)),
            }
        }
        usable
    }

    /// Names and texts; nothing is an empty text.
    pub(crate) fn pairs(&mut self, key: &'static str) -> Result<BTreeMap<String, String>, Error> {
        let Some(node) = self.take(key) else { return Ok(BTreeMap::new()) };
        let Value::Map(map) = &node.value else { return Err(self.expect(key, node, "keys")) };
        let pair = |(name, node): (&String, &Node)| match &node.value {
            Value::Null => Ok((name.clone(), String::new())),
            Value::Text(text) => Ok((name.clone(), text.clone())),
            _ => Err(self.expect(&format!("{key}.{name}"), node, "a text")),
        };
        map.iter().map(pair).collect()
    }

    /// The part below a key.
    pub(crate) fn part(&mut self, key: &'static str) -> Result<Option<Fields<'n>>, Error> {
        let what = format!("{}: {key}", self.what);
        self.take(key).map(|node| Fields::of(node, what)).transpose()
    }

    /// Keys that are known and do nothing.
    pub(crate) fn ignore(&mut self, keys: &[(&'static str, &str)], notes: &mut Vec<Note>) {
        for &(key, why) in keys {
            let off = |node: &&Node| node.as_text().is_some_and(|it| units::truth(it) == Ok(false));
            if let Some(node) = self.take(key).filter(|node| !off(node)) {
                notes.push(node.at.note(format!("{}: '{key}' is ignored: {why}", self.what)));
            }
        }
    }

    /// Keys that are known and cannot be done without.
    pub(crate) fn refuse(&mut self, keys: &[(&'static str, &str)]) -> Result<(), Error> {
        keys.iter().try_for_each(|&(key, why)| match self.take(key) {
            Some(node) => Err(self.fault(key, node, why)),
            None => Ok(()),
        })
    }

    /// Like [`Self::end`], for the parts in which Docker allows any key. Only a misspelled one is
    /// an error, and the others get a note.
    pub(crate) fn end_with_notes(self, notes: &mut Vec<Note>) -> Result<(), Error> {
        for (key, node) in self.unknown() {
            let error = self.invalid(key, node);
            if shoal_api::suggest::nearest(key, &self.asked).is_some() {
                return Err(error);
            }
            notes.push(error.at.note(error.what));
        }
        Ok(())
    }

    /// # Errors
    /// There are keys that nobody asked for.
    pub(crate) fn end(self) -> Result<(), Error> {
        self.unknown().next().map_or(Ok(()), |(key, node)| Err(self.invalid(key, node)))
    }

    fn unknown(&self) -> impl Iterator<Item = (&String, &Node)> {
        let known = |key: &str| key.starts_with("x-") || self.asked.contains(&key);
        self.map.iter().filter(move |(key, _)| !known(key))
    }

    fn invalid(&self, key: &str, node: &Node) -> Error {
        let is_of_deploy = self.asked.contains(&"deploy") && DEPLOY_KEYS.contains(&key);
        let help = match shoal_api::suggest::nearest(key, &self.asked) {
            _ if is_of_deploy => "move it under `deploy:`".to_owned(),
            Some(near) => format!("did you mean '{near}'?"),
            None => "remove it, or prefix it with x- if it is for other programs".to_owned(),
        };
        node.at.error(format!("{}: '{key}' is not a valid key here: {help}", self.what))
    }
}

/// The note for an item of a list that has no effect.
pub(crate) fn ignored(what: &str, item: &Node, why: impl Display) -> Note {
    let shown = item.as_text().map_or_else(|| "an entry".to_owned(), |text| format!("{text:?}"));
    item.at.note(format!("{what}: {shown} is ignored: {why}"))
}

/// Keys that are often indented one level too little.
const DEPLOY_KEYS: [&str; 7] = [
    "mode",
    "placement",
    "replicas",
    "resources",
    "restart_policy",
    "rollback_config",
    "update_config",
];

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::budget::Budget;

    fn check(text: &str, expected: &str) {
        let node = crate::yaml::read(&Arc::from("f"), text.as_bytes(), &Budget::default()).unwrap();
        let read = || {
            let mut fields = Fields::of(&node, "service web")?;
            fields.text("image")?;
            fields.texts("networks")?;
            fields.pairs("labels")?;
            fields.number::<u64>("replicas")?;
            fields.word("mode", &[("global", 1), ("replicated", 2)])?;
            fields.end()
        };
        let error = read().err().map(|error| error.to_string());
        assert_eq!(error.unwrap_or_default(), expected, "{text}");
    }

    #[test]
    fn what_is_expected_is_told_with_place_and_key() {
        check("image: a\nnetworks: [b]\nlabels: {c: 1}\nreplicas: 3\nx-mine: 1\n", "");
        check("image:\nnetworks:\nlabels:\n", "");
        check("[a]\n", "f:1: service web: expected a mapping, not a list");
        check("image: [a]\n", "f:1: service web: image: expected a text, not a list");
        check("networks: a\n", "f:1: service web: networks: expected a list, not a text");
        check("\nnetworks:\n- {}\n", "f:3: service web: networks: expected a text, not a map");
        check("labels: {a: []}\n", "f:1: service web: labels.a: expected a text, not a list");
        check("replicas: x\n", "f:1: service web: replicas: 'x' is not a valid number here");
        check("mode: all\n", "f:1: service web: mode: 'all' is not one of global, replicated");
    }

    #[test]
    fn an_unknown_key_is_a_mistake_and_the_likely_one_is_told() {
        check(
            "image: a\nlabel: {}\n",
            "f:2: service web: 'label' is not a valid key here: did you mean 'labels'?",
        );
        check(
            "colour: red\n",
            "f:1: service web: 'colour' is not a valid key here: remove it, or prefix it with x- \
             if it is for other programs",
        );
    }
}
