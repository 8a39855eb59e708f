//! Suggestions for a name that does not exist.

use crate::escape;

/// Comparing takes quadratic time.
const BYTES_MAX: usize = 128;

/// The name that was most likely meant: with a stack's prefix, with a suffix, or misspelled.
pub fn nearest<N: AsRef<str>>(word: &str, names: impl IntoIterator<Item = N>) -> Option<N> {
    let word = Some(word).filter(|it| (1..=BYTES_MAX).contains(&it.len()))?.to_lowercase();
    let distance = |name: &str| {
        let is_part = name.strip_suffix(&word).is_some_and(|it| it.ends_with('_'))
            || name.strip_prefix(&word).is_some_and(|it| it.starts_with(['_', '-', '.']));
        if is_part { 0 } else { strsim::osa_distance(&word, name) }
    };
    let ranked = names.into_iter().map(|it| (distance(&it.as_ref().to_lowercase()), it));
    ranked.filter(|it| it.0 <= (word.len() / 3).min(2)).min_by_key(|it| it.0).map(|it| it.1)
}

/// ` (did you mean NAME?)`, or nothing.
pub fn hint<N: AsRef<str>>(word: &str, names: impl IntoIterator<Item = N>) -> String {
    let hint = |name: N| format!(" (did you mean {}?)", escape::terminal(name.as_ref()));
    nearest(word, names).map(hint).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_close_name_is_suggested() {
        let of = |word| nearest(word, ["shop_api", "web", "shop_key-1a2b", "db"]).unwrap_or("");
        assert_eq!(
            ["api", "wbe", "DB", "shop_key"].map(of),
            ["shop_api", "web", "db", "shop_key-1a2b"]
        );
        assert_eq!(["", "d", "cache"].map(of), [""; 3]);
    }
}
