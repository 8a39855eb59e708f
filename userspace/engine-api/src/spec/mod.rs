//! What users send and get back: specs with Docker's names, and the way to the cluster's own and
//! back.
//!
//! Both ways lead to the same spec, so that a client that reads, changes one thing and writes
//! changes one thing. What Docker knows and Shoal cannot do is refused by name; what nobody knows
//! is passed over, as Docker does.

mod cluster;
mod container;
mod endpoint;
mod files;
mod mount;
mod network;
mod node;
mod service;
mod task;
mod version_compat;

use std::collections::BTreeMap;

pub use cluster::{ClusterSpec, root};
pub use endpoint::ports;
pub use files::FileSpec;
pub use network::{Ipam, NetworkRequest, ipam};
pub use node::{AVAILABILITY, NodeSpec, ROLE};
pub use service::ServiceSpec;
pub use task::{TaskSpec, generic};
pub use version_compat::keep_newer_fields;

use crate::error::Error;
use crate::object::{IsSet as _, Rest};

/// Labels, options and the like.
pub type Texts = BTreeMap<String, String>;

/// Docker's words for the values of a field; the first is the default.
pub struct Words<E: 'static> {
    /// What the field is called where a word is wrong.
    pub what: &'static str,
    /// Each value with its word.
    pub words: &'static [(E, &'static str)],
}

impl<E: Copy + PartialEq> Words<E> {
    /// The word for a value.
    pub fn of(&self, value: E) -> String {
        let found = self.words.iter().find(|(known, _)| *known == value);
        found.map_or("", |(_, word)| word).to_owned()
    }

    /// The value of a word; the default's, where nothing is said.
    ///
    /// # Errors
    /// The word means nothing.
    pub fn read(&self, word: &str) -> Result<E, Error> {
        if word.is_empty() {
            return Ok(self.words[0].0);
        }
        self.known(word)
    }

    /// The value of a word that must be there.
    ///
    /// # Errors
    /// The word means nothing.
    pub fn known(&self, word: &str) -> Result<E, Error> {
        let found = self.words.iter().find(|(_, known)| known.eq_ignore_ascii_case(word));
        let what = self.what;
        found
            .map(|(value, _)| *value)
            .ok_or_else(|| Error::bad(format!("invalid {what}: {word:?}")))
    }
}

/// `None` for a message in which nothing is said: that is how the cluster keeps it.
fn non_default<T: Default + PartialEq>(message: T) -> Option<T> {
    (message != T::default()).then_some(message)
}

/// `None` for a value that holds anyhow: that is how the cluster keeps it.
fn unless<T: PartialEq>(value: T, default: T) -> Option<T> {
    (value != default).then_some(value)
}

/// Refuses what Docker knows and Shoal has not, where anything is said by it.
///
/// * `of` - the object that it is a part of.
fn refuse(rest: &Rest, of: &str, missing: &[&str]) -> Result<(), Error> {
    let known = |name: &str| missing.iter().any(|missing| missing.eq_ignore_ascii_case(name));
    match rest.iter().find(|(name, value)| known(name) && value.is_set()) {
        None => Ok(()),
        Some((name, _)) => Err(Error::missing(format!("{of}.{name} is not supported by Shoal"))),
    }
}
