//! Documents lead to code that exists: each file that they name, and what they say is in it.
//!
//! A file stands as `` `path/file.rs` ``, from any directory on, and a name of it may follow as
//! `` `path/file.rs`, `name` ``.

use super::File;

/// The names in one document that lead nowhere.
pub(super) fn check(document: &File, files: &[File]) -> Vec<String> {
    let mut problems = Vec::new();
    for (number, line) in document.text.lines().enumerate() {
        let place = format!("{}:{}", document.path, number + 1);
        let parts: Vec<&str> = line.split('`').collect();
        // What stands between two backticks has an odd place.
        for at in (1..parts.len()).step_by(2) {
            let path = parts[at];
            if !path.ends_with(".rs") || path.contains(char::is_whitespace) {
                continue;
            }
            let named: Vec<_> = files.iter().filter(|file| is_at(&file.path, path)).collect();
            if named.is_empty() {
                problems.push(format!("{place}: there is no {path}"));
            } else if parts.get(at + 1) == Some(&", ")
                && let Some(name) = parts.get(at + 2).filter(|name| is_name(name))
                && !named.iter().any(|file| defines(&file.text, name))
            {
                problems.push(format!("{place}: there is no {name} in {path}"));
            }
        }
    }
    problems
}

/// Whether a path ends in another, by whole directories.
fn is_at(path: &str, end: &str) -> bool {
    path.strip_suffix(end).is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
}

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

fn defines(text: &str, name: &str) -> bool {
    ["fn", "struct", "enum", "trait", "type", "const"].iter().any(|kind| {
        text.match_indices(&format!("{kind} {name}")).any(|(at, found)| {
            text[at + found.len()..].chars().next().is_none_or(|c| !c.is_alphanumeric() && c != '_')
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(text: &str) -> Vec<String> {
        let code = "pub fn choose<T>(of: T) {}\nfn chosen() {}\n";
        let files = [File { path: "mesh/a/src/ring.rs".into(), text: code.into() }];
        check(&File { path: "A.md".into(), text: text.into() }, &files)
    }

    #[test]
    fn a_file_or_a_name_that_does_not_exist_is_a_problem() {
        assert_eq!(with("\nsee `rings.rs`"), ["A.md:2: there is no rings.rs"]);
        assert_eq!(with("see `g.rs`"), ["A.md:1: there is no g.rs"]);
        assert_eq!(
            with("`a/src/ring.rs`, `choos`"),
            ["A.md:1: there is no choos in a/src/ring.rs"]
        );
    }

    #[test]
    fn what_exists_and_what_is_no_file_are_none() {
        for text in ["`ring.rs`, `choose`", "`src/ring.rs` and `rest`", "`cat x.rs`", "`a`, `b`"] {
            assert_eq!(with(text), [""; 0], "{text}");
        }
    }
}
