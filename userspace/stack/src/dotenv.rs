//! Reads files of variables: `.env`, a service's `env_file`, and `--env-file`.
//!
//! All have one `NAME=value` on each line, and differ only in the [`Syntax`] of their values.
//!
//! Source: compose-spec, 05-services.md, "`env_file` format"; `docker/cli`, pkg/kvfile.

use std::sync::Arc;

use shoal_api::text;

use crate::at::{self, At, Error, Note};
use crate::budget::Budget;
use crate::interpolate::Variables;

/// How the values of a file are written.
#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    /// `.env` allows quotes, `export`, trailing comments and references to other variables.
    Shell,
    /// In a file for tasks, the value is the rest of the line, including any quotes, as in Docker.
    Literal,
}

/// One variable of a file.
#[derive(Debug)]
pub struct EnvEntry {
    /// The variable's name.
    pub name: String,
    /// This is `None` for a name alone, which takes its value from the user's environment.
    pub value: Option<String>,
    pub(crate) at: At,
}

impl EnvEntry {
    /// Warns if a literal value keeps something that a shell would remove. The warning does not
    /// quote the value, which may be a password.
    #[must_use]
    pub fn warning(&self) -> Option<Note> {
        let (name, kept) = (&self.name, kept_syntax(self.value.as_ref()?)?);
        Some(self.at.note(format!("the value of {name} includes {kept}, as it does in Docker")))
    }
}

/// Reads a file for tasks, whose values are literal.
///
/// # Errors
/// The file is not text, or a line has an invalid name.
pub fn read_env_file(file: &Arc<str>, bytes: &[u8]) -> Result<Vec<EnvEntry>, Error> {
    parse(file, bytes, Syntax::Literal)
}

/// Adds the variables of `.env`.
///
/// # Errors
/// The file is not text, a line has an invalid name or an unterminated quote, or the values exceed
/// the budget.
pub(crate) fn read(
    file: &Arc<str>,
    bytes: &[u8],
    variables: &mut Variables<'_>,
    budget: &Budget,
) -> Result<(), Error> {
    for EnvEntry { name, value, mut at } in parse(file, bytes, Syntax::Shell)? {
        let value = variables.interpolate(&value.unwrap_or_default(), &mut at)?;
        budget.take(value.len(), &at)?;
        variables.add(&name, value, at);
    }
    Ok(())
}

fn parse(file: &Arc<str>, bytes: &[u8], syntax: Syntax) -> Result<Vec<EnvEntry>, Error> {
    let text = at::decode(file, bytes)?;
    let (mut lines, mut entries) = (text::lines(&text), Vec::new());
    while let Some((number, line)) = lines.next() {
        let (at, line) = (At::new(file, number), line.trim_start());
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = match (line.split_once('='), syntax) {
            (None, Syntax::Literal) => (line, None),
            (Some((name, value)), Syntax::Literal) => (name, Some(value.to_owned())),
            // A name alone adds nothing, because the environment is consulted first anyway.
            (None, Syntax::Shell) => continue,
            (Some((name, value)), Syntax::Shell) => {
                let name = name.strip_prefix("export ").unwrap_or(name).trim();
                let unterminated = || at.error(format!("unterminated quote in {name}"));
                (name, Some(shell_value(value, &mut lines).ok_or_else(unterminated)?))
            }
        };
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(
                at.error(format!("'{name}' is not a valid variable name: write NAME=value"))
            );
        }
        entries.push(EnvEntry { name: name.to_owned(), value, at });
    }
    Ok(entries)
}

/// Removes quotes or a trailing comment, and returns the text to interpolate. A quoted value may
/// continue on the following lines. Returns `None` if its quote is never closed.
fn shell_value<'t>(
    value: &'t str,
    following: &mut impl Iterator<Item = (usize, &'t str)>,
) -> Option<String> {
    let Some((quote @ ("\"" | "'"), mut line)) = value.trim_start().split_at_checked(1) else {
        return Some(value.split(" #").next()?.trim().to_owned());
    };
    let mut quoted = String::new();
    loop {
        if let Some(end) = closing_quote(line, quote.chars().next()?) {
            quoted += &line[..end];
            return Some(if quote == "'" { quoted.replace('$', "$$") } else { unescape(&quoted) });
        }
        quoted.extend([line, "\n"]);
        line = following.next()?.1;
    }
}

fn closing_quote(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    text.char_indices().find_map(|(at, c)| {
        if c == quote && !escaped {
            return Some(at);
        }
        escaped = c == '\\' && !escaped && quote == '"';
        None
    })
}

fn unescape(text: &str) -> String {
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
            // Interpolation turns `$$` into a literal dollar sign.
            Some('$') => out.push_str("$$"),
            Some(c @ ('"' | '\\')) => out.push(c),
            Some(c) => out.extend(['\\', c]),
            None => out.push('\\'),
        }
    }
    out
}

/// Describes the part of a literal value that a shell would remove.
fn kept_syntax(value: &str) -> Option<&'static str> {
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
        read(&Arc::from(".env"), text.as_bytes(), &mut variables, &Budget::default())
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
            assert_eq!(kept_syntax(value), expected, "{value}");
        }
    }

    #[test]
    fn a_file_for_tasks_is_taken_as_it_stands() {
        let file = Arc::from("web.env");
        let read = read_env_file(&file, b"A=\"1\" # x\r\n # y\r  B\nC= $A\n").unwrap();
        let read: Vec<_> =
            read.iter().map(|it| (it.name.as_str(), it.value.as_deref(), it.at.line())).collect();
        assert_eq!(read, [("A", Some("\"1\" # x"), 1), ("B", None, 3), ("C", Some(" $A"), 4)]);
        let error = read_env_file(&file, b"A B=1").unwrap_err().to_string();
        assert_eq!(error, "web.env:1: 'A B' is not a valid variable name: write NAME=value");
    }

    #[test]
    fn a_value_passes_on_the_variable_that_it_lacks() {
        let environment = |name: &str| (name == "OWN").then(|| "/srv".to_owned());
        let (mut variables, file) = (Variables::new(&environment), Arc::from(".env"));
        let text = "DATA=$ROOT/data\nOWN=$ROOT/own\nWHOLE=/srv\nEMPTY=$ROOT\n";
        read(&file, text.as_bytes(), &mut variables, &Budget::default()).unwrap();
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
