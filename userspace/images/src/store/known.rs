//! Queries of the store's images, for tasks and users.

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;

use shoal_api::Reference;

use super::layout::Store;
use crate::config::{ImageConfig, RunConfig};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::names::Meaning;

/// Fewest digits of an id that stand for it.
const ID_DIGITS_MIN: usize = 4;

/// An image that a task can run from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// Its id.
    pub image: Digest,
    /// How it is to be run.
    pub config: RunConfig,
    /// Directories of its layers, the uppermost first.
    pub layers: Vec<PathBuf>,
}

/// An image that is here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// Its id.
    pub image: Digest,
    /// Whole names, with a tag or a digest.
    pub names: Vec<String>,
    /// `NAME@DIGEST`, as registries know it, in Docker's short form.
    pub digests: Vec<String>,
    /// What it says of itself.
    pub config: ImageConfig,
    /// The same, as it is written.
    pub json: Vec<u8>,
    /// Of all its files.
    pub bytes: u64,
    /// Tasks that run from it.
    pub tasks: Vec<String>,
}

/// What became of an image that was to be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removed {
    /// A name means nothing any more.
    Untagged(String),
    /// No name and no task uses it: it is gone.
    Deleted(Digest),
}

impl Store {
    /// An image with its layers, if it is here.
    pub(crate) fn ready(&self, image: &Digest) -> Option<Ready> {
        let config = self.config(image)?;
        // Overlayfs refuses a repeated directory. A layer's uppermost occurrence hides or provides
        // everything that its lower ones would.
        let mut seen = HashSet::new();
        let layers = config.layers().iter().rev().filter(|layer| seen.insert(*layer));
        let layers = layers.map(|layer| self.layer(layer)).collect();
        Some(Ready { image: image.clone(), config: config.run(), layers })
    }

    /// What a reference means here.
    pub(crate) fn resolve(&self, reference: &Reference) -> Option<Meaning> {
        self.named(reference).map(|(_, meaning)| meaning)
    }

    /// The name that a reference stands for: its own, or with a digest any of the same repository
    /// that came with it.
    pub(crate) fn named(&self, reference: &Reference) -> Option<(String, Meaning)> {
        let names = self.names();
        let Some(digest) = reference.digest() else {
            return names
                .get_key_value(&reference.to_string())
                .map(|(name, it)| (name.clone(), it.clone()));
        };
        let same = |name: &str| {
            Reference::parse(name)
                .is_ok_and(|it| it.domain() == reference.domain() && it.path() == reference.path())
        };
        let is_it =
            |meaning: &Meaning| meaning.manifest.as_ref().is_some_and(|it| it.as_str() == digest);
        names.into_iter().find(|(name, meaning)| is_it(meaning) && same(name))
    }

    /// All images, by name; those without one at last.
    pub(crate) fn list(&self) -> Vec<Known> {
        let mut names: BTreeMap<Digest, Vec<(String, Meaning)>> = BTreeMap::new();
        for (name, meaning) in self.names() {
            names.entry(meaning.image.clone()).or_default().push((name, meaning));
        }
        let held = self.held().unwrap_or_default();
        for (_, image) in &held {
            names.entry(image.clone()).or_default();
        }
        let known = names.into_iter().filter_map(|(image, names)| {
            let tasks = held.iter().filter(|(_, of)| *of == image).map(|(task, _)| task.clone());
            self.known(&image, &names, tasks.collect())
        });
        let mut known: Vec<Known> = known.collect();
        known.sort_by(|a, b| (a.names.is_empty(), &a.names).cmp(&(b.names.is_empty(), &b.names)));
        known
    }

    /// The image that a name, or the beginning of an id, means.
    ///
    /// # Errors
    /// There is none, or several.
    pub(crate) fn find(&self, word: &str) -> Result<Known, ImageError> {
        let missing = || ImageError::NoSuchImage { name: word.to_owned(), reason: None };
        let mut all = self.list();
        let named = Reference::parse(word).ok().and_then(|it| self.resolve(&it));
        if let Some(meaning) = named {
            return all.into_iter().find(|it| it.image == meaning.image).ok_or_else(missing);
        }
        let digits = word.strip_prefix("sha256:").unwrap_or(word);
        all.retain(|it| digits.len() >= ID_DIGITS_MIN && it.image.hex().starts_with(digits));
        if all.len() == 1 { Ok(all.remove(0)) } else { Err(missing()) }
    }

    /// What became of an image that lost these names.
    pub(crate) fn removed(&self, image: &Digest, names: &[String]) -> Vec<Removed> {
        let short = |name: &String| {
            Reference::parse(name).map_or_else(|_| name.clone(), |it| it.familiar())
        };
        let untagged = names.iter().map(|name| Removed::Untagged(short(name)));
        let is_gone = self.config_file(image).is_none();
        untagged.chain(is_gone.then(|| Removed::Deleted(image.clone()))).collect()
    }

    fn known(
        &self,
        image: &Digest,
        names: &[(String, Meaning)],
        tasks: Vec<String>,
    ) -> Option<Known> {
        let json = self.config_file(image)?;
        let config = ImageConfig::parse(&json).ok()?;
        let references = names.iter().filter_map(|(name, meaning)| {
            Some((Reference::parse(name).ok()?, meaning.manifest.as_ref()))
        });
        let digests = references
            .filter_map(|(name, manifest)| Some(format!("{}@{}", name.familiar_name(), manifest?)));
        let mut digests: Vec<String> = digests.collect();
        digests.dedup();
        let named = names.iter().map(|(name, _)| name).filter(|name| *name != image.as_str());
        let bytes = config.layers().iter().map(|layer| self.layer_bytes(layer)).sum();
        let names = named.cloned().collect();
        Some(Known { image: image.clone(), names, digests, config, json, bytes, tasks })
    }
}
