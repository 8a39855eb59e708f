//! Image names: what each refers to, and which are garbage-collected.
//!
//! A name that somebody gave, by a pull or with an archive, stays until somebody takes it away. One
//! that came with a task's pull goes some time after the last task that ran from its image: each
//! update of a service brings another. Names of releases that did not tell them apart count as
//! given.
//!
//! No clock here: time is an argument, in seconds of the Unix epoch.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::digest::Digest;

/// How exactly the last use is known, so that the file is not written at each look; and how long an
/// image stays after it, however full the disk is.
pub(crate) const EXACTNESS_S: u64 = 60 * 60;

/// What a name means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meaning {
    /// The image's id.
    pub(crate) image: Digest,
    /// What the registry knows the image by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) manifest: Option<Digest>,
    /// When a task last used the image; `None` if somebody gave the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) used_s: Option<u64>,
}

/// Names as they are written whole, an id for an image without one; and what they mean.
pub(crate) type Names = BTreeMap<String, Meaning>;

/// Takes what came with a task's pull. A name that somebody gave stays given, whatever it means
/// now. Gives what it meant before.
pub(crate) fn bring(
    names: &mut Names,
    name: String,
    image: Digest,
    manifest: Digest,
    now_s: u64,
) -> Option<Meaning> {
    let is_given = names.get(&name).is_some_and(|before| before.used_s.is_none());
    let used_s = (!is_given).then_some(now_s);
    names.insert(name, Meaning { image, manifest: Some(manifest), used_s })
}

/// Notes that tasks use these images now.
pub(crate) fn mark(names: &mut Names, in_use: &HashSet<Digest>, now_s: u64) {
    for meaning in names.values_mut().filter(|meaning| in_use.contains(&meaning.image)) {
        // A clock that was ahead would keep it for as long.
        if meaning.used_s.is_some_and(|used_s| now_s.abs_diff(used_s) >= EXACTNESS_S) {
            meaning.used_s = Some(now_s);
        }
    }
}

/// The names that go because no task has used their images for `keep_s`.
pub(crate) fn expired(
    names: &Names,
    in_use: &HashSet<Digest>,
    now_s: u64,
    keep_s: u64,
) -> Vec<String> {
    let keep_s = keep_s.max(EXACTNESS_S);
    unused(names, in_use)
        .filter(|(_, used_s)| now_s.saturating_sub(*used_s) >= keep_s)
        .map(|(name, _)| name.clone())
        .collect()
}

/// The name that goes first when there is no room.
pub(crate) fn oldest(names: &Names, in_use: &HashSet<Digest>, now_s: u64) -> Option<String> {
    unused(names, in_use)
        .filter(|(_, used_s)| now_s.saturating_sub(*used_s) >= EXACTNESS_S)
        .min_by_key(|(_, used_s)| *used_s)
        .map(|(name, _)| name.clone())
}

/// Names that came with tasks and whose images none uses, with the last use.
fn unused<'a>(
    names: &'a Names,
    in_use: &'a HashSet<Digest>,
) -> impl Iterator<Item = (&'a String, u64)> {
    names
        .iter()
        .filter(|(_, meaning)| !in_use.contains(&meaning.image))
        .filter_map(|(name, meaning)| Some((name, meaning.used_s?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 60 * 60;
    const DAY: u64 = 24 * HOUR;

    fn image(text: &str) -> Digest {
        Digest::of(text.as_bytes())
    }

    /// `a` was used at 0, `b` a day later, and somebody gave `mine`.
    fn names() -> Names {
        let mut names = Names::new();
        let mine = Meaning { image: image("mine"), manifest: None, used_s: None };
        names.insert("mine".into(), mine);
        for (name, now_s) in [("a", 0), ("b", DAY)] {
            bring(&mut names, name.into(), image(name), image("manifest"), now_s);
        }
        names
    }

    #[test]
    fn what_came_with_tasks_goes_some_time_after_its_last_use() {
        let check = |used: &[&str], now_s, expected: &[&str]| {
            let in_use = used.iter().map(|text| image(text)).collect();
            assert_eq!(expired(&names(), &in_use, now_s, 7 * DAY), expected, "{used:?} at {now_s}");
        };
        check(&[], 7 * DAY - 1, &[]);
        check(&[], 7 * DAY, &["a"]);
        check(&[], 8 * DAY, &["a", "b"]);
        check(&["a"], 8 * DAY, &["b"]);
    }

    #[test]
    fn a_use_counts_from_its_end_also_where_the_clock_was_ahead() {
        let (mut names, in_use) = (names(), HashSet::from([image("a"), image("mine")]));
        mark(&mut names, &in_use, HOUR - 1);
        assert_eq!(names["a"].used_s, Some(0), "not written at each look");
        for now_s in [9 * DAY, 5 * DAY] {
            mark(&mut names, &in_use, now_s);
            assert_eq!(names["a"].used_s, Some(now_s));
        }
        assert_eq!((names["b"].used_s, names["mine"].used_s), (Some(DAY), None));
        assert_eq!(expired(&names, &HashSet::new(), 8 * DAY, 7 * DAY), ["b"]);
    }

    #[test]
    fn without_room_the_longest_unused_goes_first_and_what_was_just_used_never() {
        let (mut names, none) = (names(), HashSet::new());
        assert_eq!(oldest(&names, &none, DAY).as_deref(), Some("a"));
        assert_eq!(oldest(&names, &HashSet::from([image("a")]), 2 * DAY).as_deref(), Some("b"));
        names.remove("a");
        assert_eq!(oldest(&names, &none, DAY + HOUR - 1), None);
    }

    #[test]
    fn a_name_that_somebody_gave_stays_given() {
        let mut names = names();
        let before = bring(&mut names, "mine".into(), image("newer"), image("manifest"), DAY);
        assert_eq!(before.map(|before| before.image), Some(image("mine")));
        assert_eq!((&names["mine"].image, names["mine"].used_s), (&image("newer"), None));
    }

    #[test]
    fn names_of_the_first_release_count_as_given() {
        let json = format!(r#"{{ "a:1": {{ "image": "{0}", "manifest": "{0}" }} }}"#, image("a"));
        let names: Names = serde_json::from_str(&json).unwrap();
        assert_eq!(names["a:1"].used_s, None);
        assert_eq!(
            serde_json::to_value(&names).unwrap(),
            json.parse::<serde_json::Value>().unwrap()
        );
    }
}
