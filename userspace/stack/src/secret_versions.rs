//! Versions of a stack's secrets and configs.
//!
//! The data of a secret never changes, so other data is another secret, and a service that is to
//! have it refers to another name: its tasks are replaced by that. The name ends in a random
//! suffix. Nothing in a name or label follows from the data, or whoever may list secrets could test
//! passwords against it. Only the managers compare data.

use shoal_api::FileSpec;

use crate::objects::{File, Origin};

/// Label for the name that a secret or a config has without its suffix.
pub const FILE_LABEL: &str = "shoal.stack.file";
/// Label with a digest of the data, which older releases wrote. A deployment removes it.
pub const DATA_LABEL: &str = "shoal.stack.data";

/// Hexadecimal digits of a suffix: two versions have the same once in a million million times.
const DIGITS: usize = 10;
/// Bytes of a secret's name.
const NAME_MAX: usize = 64;

/// Whether a stored name is `name` with a suffix.
#[must_use]
pub fn is_version_of(stored: &str, name: &str) -> bool {
    let suffix = stored.strip_prefix(name).and_then(|it| it.strip_prefix('.'));
    suffix.is_some_and(|it| it.len() == DIGITS && it.bytes().all(|it| it.is_ascii_hexdigit()))
}

impl File {
    /// What the cluster is to keep as a new version.
    #[must_use]
    pub fn new_version(&self, random: u64) -> FileSpec {
        self.with_suffix(&format!("{random:016x}")[16 - DIGITS..])
    }

    /// What is to be kept of a stored one if it has the same data; `None` if it is no version of
    /// this one, whatever its data.
    #[must_use]
    pub fn as_stored(&self, stored: &FileSpec) -> Option<FileSpec> {
        let spec = self.with_suffix(stored.name.rsplit('.').next()?);
        // `docker stack deploy` drops the label. It tells apart names that were truncated.
        let has_label = spec.labels.get(FILE_LABEL) == stored.labels.get(FILE_LABEL);
        let is_version = spec.name == stored.name
            && (has_label || self.origin == Origin::Named)
            && spec.template_driver == stored.template_driver;
        is_version.then_some(spec)
    }

    fn with_suffix(&self, suffix: &str) -> FileSpec {
        let mut spec = self.spec.clone();
        spec.labels.insert(FILE_LABEL.to_owned(), spec.name.clone());
        if self.origin == Origin::Stack {
            // Names are ASCII: they were checked.
            spec.name.truncate(NAME_MAX - DIGITS - 1);
            spec.name.extend([".", suffix]);
        }
        spec
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::at::At;

    fn file(name: &str, data: &str, origin: Origin) -> File {
        let spec =
            FileSpec { name: name.into(), data: data.to_owned().into(), ..FileSpec::default() };
        File { spec, origin, at: At::new(&Arc::from("f"), 1) }
    }

    #[test]
    fn a_version_is_known_by_its_name_its_label_and_its_template_driver() {
        let key = file("s_key", "one", Origin::Stack);
        let stored = key.new_version(0xabc);
        assert_eq!(stored.name, "s_key.0000000abc");
        assert_eq!(key.as_stored(&stored).as_ref(), Some(&stored));
        assert_eq!(file("s_other", "one", Origin::Stack).as_stored(&stored), None);
        assert_eq!(file("s_key", "one", Origin::Named).as_stored(&stored), None);
        let templated = FileSpec { template_driver: "golang".into(), ..stored.clone() };
        assert_eq!(key.as_stored(&templated), None);
        let made_by_hand = FileSpec { name: stored.name, ..FileSpec::default() };
        assert_eq!(key.as_stored(&made_by_hand), None);
    }

    #[test]
    fn one_whose_name_the_file_gives_is_known_without_the_label() {
        let stored = FileSpec { name: "fixed".into(), ..FileSpec::default() };
        let key = file("fixed", "one", Origin::Named);
        assert_eq!(key.as_stored(&stored), Some(key.new_version(0)));
    }

    #[test]
    fn nothing_that_a_list_shows_follows_from_the_data() {
        let shown = ["one", "two"].map(|data| {
            let spec = file("s_key", data, Origin::Stack).new_version(u64::MAX);
            (spec.name, spec.labels)
        });
        assert_eq!(shown[0], shown[1]);
    }

    #[test]
    fn a_name_that_the_file_gives_stays_and_a_long_one_is_cut() {
        assert_eq!(file("conf-2", "one", Origin::Named).new_version(1).name, "conf-2");
        let long = file(&"x".repeat(64), "one", Origin::Stack).new_version(1);
        assert_eq!((long.name.len(), long.labels[FILE_LABEL].len()), (64, 64));
    }
}
