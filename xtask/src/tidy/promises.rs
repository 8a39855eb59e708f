//! Every numbered line of `docs/guarantees.md` names a test that exists.
//!
//! Its form is ``12. What is promised. `file.rs::name_of_the_test` ``, where directories may stand
//! before the file. A promise may span lines; the test stands at its end.

use super::File;

const GUARANTEES: &str = "docs/guarantees.md";

/// Problems of the page; without one there is nothing to rely on.
pub(super) fn check(files: &[File]) -> Vec<String> {
    let Some(page) = files.iter().find(|file| file.path == GUARANTEES) else {
        return vec![format!("{GUARANTEES}: is missing")];
    };
    let promises = promises(&page.text);
    if promises.is_empty() {
        return vec![format!("{GUARANTEES}: promises nothing (`1. What is promised.`)")];
    }
    promises.into_iter().filter_map(|(number, text)| problem_of(number, &text, files)).collect()
}

/// Numbered promises, each as one line.
fn promises(text: &str) -> Vec<(usize, String)> {
    let mut promises: Vec<(usize, String)> = Vec::new();
    let mut open = false;
    for line in text.lines() {
        let numbered = line.split_once(". ").and_then(|(number, rest)| {
            number.parse::<usize>().ok().map(|number| (number, rest.to_owned()))
        });
        if let Some(promise) = numbered {
            promises.push(promise);
            open = true;
        } else if line.trim().is_empty() || line.starts_with('#') {
            open = false;
        } else if open && let Some((_, promise)) = promises.last_mut() {
            promise.push(' ');
            promise.push_str(line.trim());
        }
    }
    promises
}

fn problem_of(number: usize, text: &str, files: &[File]) -> Option<String> {
    let last = text.trim_end().strip_suffix('`').and_then(|text| text.rsplit_once('`'));
    let Some((path, name)) = last.and_then(|(_, test)| test.split_once("::")) else {
        let form = "`file.rs::name_of_the_test`";
        return Some(format!("{GUARANTEES}: promise {number} does not end with a test ({form})"));
    };
    let is_missing = !exists(path, name, files);
    is_missing.then(|| format!("{GUARANTEES}: promise {number}: no test {path}::{name}"))
}

/// * `path` - the end of the file's path, from a directory or the file's name on.
fn exists(path: &str, name: &str, files: &[File]) -> bool {
    let test = format!("fn {name}(");
    let is_named = |file: &&File| {
        file.path.strip_suffix(path).is_some_and(|rest| rest.is_empty() || rest.ends_with('/'))
    };
    files.iter().filter(is_named).any(|file| file.text.contains(&test))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(guarantees: &str) -> Vec<String> {
        check(&[
            File { path: GUARANTEES.into(), text: guarantees.into() },
            File { path: "b/a.rs".into(), text: "fn nothing() {}\n".into() },
            File { path: "c/a.rs".into(), text: "#[test]\nfn water_is_wet() {}\n".into() },
        ])
    }

    #[test]
    fn a_promise_without_a_test_is_a_problem() {
        for text in [
            "1. Water is wet.\n",
            "1. `Water` is wet.\n",
            "1. Water is `wet`\n",
            "1. Water is wet. a.rs::water_is_wet\n",
            "1. Wet. `a.rs::water_is_wet`, a.rs::no\n",
        ] {
            let problems = with(text);
            assert!(problems.len() == 1 && problems[0].contains("promise 1 does not"), "{text}");
        }
    }

    #[test]
    fn a_promise_whose_test_does_not_exist_is_a_problem() {
        for test in ["a.rs::water_is_dry", "a.rs::water", "b/a.rs::water_is_wet", ".rs::nothing"] {
            let problems = with(&format!("7. Water is wet. `{test}`\n"));
            assert_eq!(problems, [format!("{GUARANTEES}: promise 7: no test {test}")]);
        }
    }

    #[test]
    fn a_test_is_named_by_its_file_and_as_many_directories_as_one_likes() {
        for test in ["a.rs::water_is_wet", "c/a.rs::water_is_wet"] {
            let problems = with(&format!("1. Water is `wet`. `{test}`\n"));
            assert!(problems.is_empty(), "{problems:?}");
        }
    }

    #[test]
    fn a_promise_may_span_lines_and_other_lines_are_free() {
        let text = "# Title\n\nWords.\n\n1. Water is\n   wet. `a.rs::water_is_wet`\n\nMore.\n";
        assert!(with(text).is_empty(), "{:?}", with(text));
    }

    #[test]
    fn no_page_and_no_promise_are_problems() {
        assert_eq!(check(&[]), [format!("{GUARANTEES}: is missing")]);
        assert_eq!(with("# Title\n\nWords.\n").len(), 1);
    }
}
