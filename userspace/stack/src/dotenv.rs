//! Files of variables: `.env` beside the Compose file, and those that services name by `env_file`.
//!
//! The first is for the command line and is written as for a shell: quotes, `export`, comments
//! behind values, other variables. The second is for the tasks and is taken as it stands, quotes
//! included, as `docker stack deploy` takes it.
//!
//! Source: compose-spec, 05-services.md, "`env_file` format"; `docker/cli`, pkg/kvfile.

use std::sync::Arc;

use crate::at::{At, Error};
use crate::budget::Budget;
use crate::interpolate::Variables;

/// Adds the variables of `.env`.
///
/// # Errors
/// A line has no name or quotes that do not end, or the values exceed the budget.
pub(crate) fn read(
    file: &Arc<str>,
    text: &str,
    variables: &mut Variables<'_>,
    budget: &Budget,
) -> Result<(), Error> {
    let (mut rest, mut number) = (text, 0);
    while !rest.is_empty() {
        number += 1;
        let (mut at, here) = (At::new(file, number), rest);
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        rest = after;
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // A name alone takes its value from the environment, which is asked first anyway.
        let Some((name, value)) = line.split_once('=') else { continue };
        let name = name.strip_prefix("export ").unwrap_or(name).trim();
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(
                at.error(format!("'{name}' is not a valid variable name: write NAME=value"))
            );
        }
        let value = match value.trim_start().chars().next().filter(|c| ['"', '\''].contains(c)) {
            Some(quote) => {
                // It may have several lines.
                let inner = here.split_once('=').and_then(|(_, value)| value.split_once(quote));
                let inner = inner.map_or("", |(_, inner)| inner);
                let end = end(inner, quote)
                    .ok_or_else(|| at.error(format!("unterminated quote in {name}")))?;
                number += inner[..end].matches('\n').count();
                rest = inner[end..].split_once('\n').map_or("", |(_, after)| after);
                let value = inner[..end].replace("\r\n", "\n");
                match quote {
                    '"' => variables.interpolate(&unescaped(&value), &mut at),
                    _ => Ok(value),
                }
            }
            None => {
                variables.interpolate(value.split(" #").next().unwrap_or_default().trim(), &mut at)
            }
        }?;
        budget.take(value.len(), &at)?;
        variables.add(name, value, at);
    }
    Ok(())
}

/// Where the quotes end.
fn end(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    text.char_indices().find_map(|(at, c)| {
        if c == quote && !escaped {
            return Some(at);
        }
        escaped = c == '\\' && !escaped && quote == '"';
        None
    })
}

fn unescaped(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            // Two of them are one that begins no variable.
            Some('$') => out.push_str("$$"),
            Some(c @ ('"' | '\\')) => out.push(c),
            Some(c) => out.extend(['\\', c]),
            None => out.push('\\'),
        }
    }
    out
}

/// Reads a file that a service names: name, value where there is one, and place.
///
/// # Errors
/// A line has no name, or a blank in it.
pub(crate) fn lines(
    file: &Arc<str>,
    text: &str,
) -> Result<Vec<(String, Option<String>, At)>, Error> {
    let mut entries = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let (at, line) = (At::new(file, number + 1), line.trim_start());
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = match line.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (line, None),
        };
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(
                at.error(format!("'{name}' is not a valid variable name: write NAME=value"))
            );
        }
        entries.push((name.to_owned(), value, at));
    }
    Ok(entries)
}

/// What a shell or Compose would take off a value, and a file for tasks keeps.
#[must_use]
pub fn surprise(value: &str) -> Option<&'static str> {
    if value.starts_with(['"', '\'']) {
        Some("its quotes")
    } else if value.contains(" #") || value.contains("\t#") {
        Some("the # and what follows it")
    } else if value.trim() != value {
        Some("the whitespace around it")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dotenv(text: &str) -> Result<Variables<'static>, String> {
        let mut variables = Variables::new(&|name| (name == "HOME").then(|| "/root".to_owned()));
        read(&Arc::from(".env"), text, &mut variables, &Budget::default())
            .map_err(|error| error.to_string())?;
        Ok(variables)
    }

    #[test]
    fn dotenv_is_written_as_for_a_shell() {
        let read = dotenv(
            "# comment\r\nA=1 # one\r\nexport B = two words \r\nC='$A # \"x\"'\nD=\"a\\n$A\\$A\"\n\
             E=$HOME/x\nF=\"one\ntwo\"\nG=\nH\nI=a#b\n",
        );
        let expected = [
            ("A", "1"),
            ("B", "two words"),
            ("C", "$A # \"x\""),
            ("D", "a\n1$A"),
            ("E", "/root/x"),
            ("F", "one\ntwo"),
            ("G", ""),
            ("I", "a#b"),
        ];
        let read = read.unwrap();
        for (name, value) in expected {
            assert_eq!(read.get(name).as_deref(), Some(value), "{name}");
        }
        assert_eq!(read.get("H"), None);
        assert!(read.notes().is_empty());
    }

    #[test]
    fn a_value_that_loses_its_end_to_a_dollar_sign_is_told() {
        let read = dotenv("A=1\nPASSWORD=open$esame\n").unwrap();
        let notes: Vec<String> = read.notes().iter().map(ToString::to_string).collect();
        assert_eq!(
            notes,
            [".env:2: the variable esame is not set, and defaults to an empty string"]
        );
    }

    #[test]
    fn a_wrong_line_is_told_with_its_number() {
        let refused = |text: &str, expected: &str| {
            assert_eq!(dotenv(text).err().as_deref(), Some(expected), "{text}");
        };
        refused(
            "A=\"1\n2\"\nB C=1\n",
            ".env:3: 'B C' is not a valid variable name: write NAME=value",
        );
        refused("A=1\nB=\"1\n", ".env:2: unterminated quote in B");
        refused("A=${B:?no}", ".env:1: required variable B is missing a value: no");
    }

    #[test]
    fn what_a_shell_would_take_off_a_value_is_pointed_out() {
        for (value, expected) in [
            ("\"a b\"", Some("its quotes")),
            ("'a'", Some("its quotes")),
            ("80 # the port", Some("the # and what follows it")),
            ("80 ", Some("the whitespace around it")),
            ("", None),
            ("#fff", None),
            ("{\"it's\": \"a#b\"}", None),
        ] {
            assert_eq!(surprise(value), expected, "{value}");
        }
    }

    #[test]
    fn a_file_for_tasks_is_taken_as_it_stands() {
        let file = Arc::from("web.env");
        let read = lines(&file, "A=\"1\" # x\r\n # y\n  B\nC= $A\n").unwrap();
        let read: Vec<_> =
            read.iter().map(|(n, v, at)| (n.as_str(), v.as_deref(), at.line())).collect();
        assert_eq!(read, [("A", Some("\"1\" # x"), 1), ("B", None, 3), ("C", Some(" $A"), 4)]);
        let error = lines(&file, "A B=1").unwrap_err().to_string();
        assert_eq!(error, "web.env:1: 'A B' is not a valid variable name: write NAME=value");
    }

    #[test]
    fn a_value_passes_on_the_variable_that_it_lacks() {
        let environment = |name: &str| (name == "OWN").then(|| "/srv".to_owned());
        let (mut variables, file) = (Variables::new(&environment), Arc::from(".env"));
        let text = "DATA=$ROOT/data\nOWN=$ROOT/own\nWHOLE=/srv\nEMPTY=$ROOT\n";
        read(&file, text, &mut variables, &Budget::default()).unwrap();
        let lacking = |text: &str| {
            let mut at = At::new(&file, 1);
            variables.interpolate(text, &mut at).unwrap();
            at.unset
        };
        for text in ["$DATA", "${DATA:-/srv}", "$EMPTY/etc"] {
            assert_eq!(lacking(text).as_deref(), Some("ROOT"), "{text}");
        }
        for text in ["$OWN", "$WHOLE", "${EMPTY:-/srv}"] {
            assert_eq!(lacking(text), None, "{text}");
        }
    }
}
