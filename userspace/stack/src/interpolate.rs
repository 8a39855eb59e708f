//! Interpolation of variables: `$NAME`, `${NAME:-default}`, `${NAME:?message}`, `$$`.
//!
//! Source: `docker/cli`, cli/compose/template; compose-spec, 12-interpolation.md. Where they
//! differ, `$TAG-alpine` is the variable TAG and `-alpine`, and defaults may hold variables.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::at::{At, Error, Note};

/// What a text may become with its variables: more than any secret or config may hold.
const BYTES_MAX: usize = 4 << 20;
/// Variables in each other's defaults.
const DEPTH_MAX: usize = 16;

/// Whoever knows the value of a variable.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The user's environment, and what `.env` adds to it.
pub(crate) struct Variables<'a> {
    environment: Lookup<'a>,
    /// Each value with its position, which names the variable that it lacks.
    file: BTreeMap<String, (String, At)>,
    /// Asked for without a default, where nobody knows them, with the place of the first question.
    unset: RefCell<BTreeMap<String, At>>,
}

impl<'a> Variables<'a> {
    pub(crate) fn new(environment: Lookup<'a>) -> Self {
        Self { environment, file: BTreeMap::new(), unset: RefCell::default() }
    }

    /// Adds one of the file's. The environment counts more.
    pub(crate) fn add(&mut self, name: &str, value: String, at: At) {
        self.file.insert(name.to_owned(), (value, at));
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        (self.environment)(name).or_else(|| self.file.get(name).map(|(value, _)| value.clone()))
    }

    /// Puts the variables into a text, and records in its position if one is unset or empty.
    ///
    /// # Errors
    /// It is malformed, or a variable that it requires is not set.
    pub(crate) fn interpolate(&self, text: &str, at: &mut At) -> Result<String, Error> {
        let lacking = OnceCell::new();
        // A value of the file may itself have been made of a variable that is not set.
        let inherit = |name: &str| {
            let own = self.file.get(name).filter(|_| (self.environment)(name).is_none());
            if let Some(unset) = own.and_then(|(_, at)| at.unset.as_ref()) {
                lacking.get_or_init(|| Arc::clone(unset));
            }
        };
        let get = |name: &str| {
            let value = self.get(name)?;
            // An empty value may yet give way to a default.
            if !value.is_empty() {
                inherit(name);
            }
            Some(value)
        };
        let empty = |name: &str| {
            inherit(name);
            // CI systems export a missing value as an empty one.
            lacking.get_or_init(|| Arc::from(name));
            if self.get(name).is_none() {
                self.unset.borrow_mut().entry(name.to_owned()).or_insert_with(|| at.clone());
            }
        };
        let filled = interpolate(text, &get, &empty, 0).map_err(|why| at.error(why))?;
        at.unset = lacking.into_inner();
        Ok(filled)
    }

    /// Variables that stand for nothing.
    pub(crate) fn notes(&self) -> Vec<Note> {
        let unset = self.unset.borrow();
        let note = |(name, at): (&String, &At)| {
            at.note(format!("the variable {name} is not set, and defaults to an empty string"))
        };
        unset.iter().map(note).collect()
    }
}

/// Puts variables into a text.
///
/// * `empty` - is told of those that are unset or empty, and have no default.
///
/// # Errors
/// One sentence about what is wrong.
fn interpolate(
    text: &str,
    get: Lookup<'_>,
    empty: &dyn Fn(&str),
    depth: usize,
) -> Result<String, String> {
    if depth > DEPTH_MAX {
        return Err(format!("variable defaults are nested more than {DEPTH_MAX} deep"));
    }
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some(inner) = rest.strip_prefix('{') {
            let end = closing(inner).ok_or("'${' has no '}': write '$$' for a dollar sign")?;
            out.push_str(&braced(&inner[..end], get, empty, depth)?);
            rest = &inner[end + 1..];
        } else {
            let (name, after) = rest.split_at(name_length(rest));
            if name.is_empty() {
                return Err(
                    "a '$' does not begin a variable here: write '$$' for a dollar sign".into()
                );
            }
            out.push_str(&value(name, get, empty));
            rest = after;
        }
        if out.len() > BYTES_MAX {
            return Err("with its variables, the text is larger than 4 MiB".into());
        }
    }
    out.push_str(rest);
    Ok(out)
}

fn value(name: &str, get: Lookup<'_>, empty: &dyn Fn(&str)) -> String {
    let value = get(name).unwrap_or_default();
    if value.is_empty() {
        empty(name);
    }
    value
}

fn name_length(text: &str) -> usize {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '_';
    match text.starts_with(|c: char| c.is_ascii_digit()) {
        true => 0,
        false => text.find(|c| !inner(c)).unwrap_or(text.len()),
    }
}

/// Where the brace ends; one in a default belongs to that.
fn closing(text: &str) -> Option<usize> {
    let (mut open, mut before) = (0, ' ');
    for (at, c) in text.char_indices() {
        match c {
            '{' if before == '$' => open += 1,
            '}' if open == 0 => return Some(at),
            '}' => open -= 1,
            _ => {}
        }
        before = c;
    }
    None
}

/// Whether a default stays as it is, as every default does in Docker: it has a `$` that begins no
/// variable that is set, as a password's hash has.
fn is_literal(default: &str, get: Lookup<'_>) -> bool {
    let is_variable = |after: &str| get(&after[..name_length(after)]).is_some();
    !default.contains("${") && !default.replace("$$", "").split('$').skip(1).all(is_variable)
}

/// What stands between the braces.
fn braced(
    text: &str,
    get: Lookup<'_>,
    empty: &dyn Fn(&str),
    depth: usize,
) -> Result<String, String> {
    let (name, rest) = text.split_at(name_length(text));
    let (counts_empty, rest) = match rest.strip_prefix(':') {
        Some(rest) => (true, rest),
        None => (false, rest),
    };
    let set = get(name).filter(|value| !(counts_empty && value.is_empty()));
    // Without a colon, an empty value neither gives way to the default nor fails the requirement.
    if set.as_deref() == Some("") && rest.starts_with(['-', '?']) && rest != "-" {
        empty(name);
    }
    let interpolate = |text: &str| interpolate(text, get, empty, depth + 1);
    match (rest.chars().next(), rest.get(1..).unwrap_or_default()) {
        _ if name.is_empty() => {}
        (None, _) if !counts_empty => return Ok(value(name, get, empty)),
        (Some('-'), default) => {
            let default = || match is_literal(default, get) {
                true => Ok(default.to_owned()),
                false => interpolate(default),
            };
            return set.map_or_else(default, Ok);
        }
        (Some('+'), other) => return set.map_or_else(|| Ok(String::new()), |_| interpolate(other)),
        (Some('?'), message) => {
            return set.ok_or_else(|| {
                let colon = if message.is_empty() { "" } else { ": " };
                format!("required variable {name} is missing a value{colon}{message}")
            });
        }
        _ => {}
    }
    Err(format!(
        "'${{{text}}}' is not a valid variable: use ${{NAME}}, ${{NAME:-default}} or \
         ${{NAME:?message}}, and '$$' for a dollar sign"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(text: &str) -> Result<String, String> {
        let get = |name: &str| match name {
            "TAG" => Some("3".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        interpolate(text, &get, &|_| {}, 0)
    }

    #[test]
    fn variables_are_filled_in_as_a_shell_would() {
        for (text, expected) in [
            ("redis:$TAG-alpine", "redis:3-alpine"),
            ("redis:${TAG}x$TAG", "redis:3x3"),
            ("$$TAG $${TAG}", "$TAG ${TAG}"),
            ("${NONE:-a}${NONE-b}${EMPTY:-c}${EMPTY-d}", "abc"),
            ("${NONE}$NONE.", "."),
            ("${TAG:+yes}${EMPTY:+no}${EMPTY+set}${NONE+no}", "yesset"),
            ("${NONE:-${TAG}-${NONE:-x}}", "3-x"),
            ("${NONE:-{\"a\": 1}}", "{\"a\": 1}"),
            ("${NONE:-$TAG.$$}", "3.$"),
            ("${NONE:-$2y$05$madeup}", "$2y$05$madeup"),
            ("${NONE-$apr1$salt$hash}", "$apr1$salt$hash"),
            ("${NONE:-^a$}", "^a$"),
            ("${TAG:?needed}", "3"),
            ("é${TAG}é", "é3é"),
        ] {
            assert_eq!(filled(text), Ok(expected.to_owned()), "{text}");
        }
    }

    #[test]
    fn what_is_malformed_or_missing_is_told() {
        for (text, expected) in [
            (
                "${NONE:?set it in .env}",
                "required variable NONE is missing a value: set it in .env",
            ),
            ("${EMPTY:?}", "required variable EMPTY is missing a value"),
            ("a$", "a '$' does not begin a variable here"),
            ("$(date) $1", "a '$' does not begin a variable here"),
            ("${TAG", "'${' has no '}'"),
            ("${}", "'${}' is not a valid variable"),
            ("${TAG:}", "'${TAG:}' is not a valid variable"),
            ("${TAG/a/b}", "'${TAG/a/b}' is not a valid variable"),
            ("${TÄG}", "'${TÄG}' is not a valid variable"),
        ] {
            let error = filled(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    #[test]
    fn what_grows_without_end_is_refused() {
        let nested = "${A:-".repeat(1_000) + &"}".repeat(1_000);
        assert!(filled(&nested).unwrap_err().contains("more than 16 deep"));
        let long = "x".repeat(100_000);
        let get = |_: &str| Some(long.clone());
        let error = interpolate(&"$A".repeat(100), &get, &|_| {}, 0).unwrap_err();
        assert!(error.contains("larger than 4 MiB"), "{error}");
    }
}
