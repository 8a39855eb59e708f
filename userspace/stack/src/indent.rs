//! Indents the lines that continue a `[…]`, a `{…}` or a quoted text.
//!
//! YAML wants them deeper than their key, also a closing bracket. Docker's YAML library does not
//! care, so many files differ. Leading blanks mean nothing there, and no line changes its number.

use saphyr_parser::{Parser, ScanError};

/// How the parser's complaints about such a line begin.
pub(crate) const COMPLAINT: &str = "invalid indentation";
/// Blanks that a line gets at a time.
const STEP: usize = 32;
/// Bytes that are parsed at most, since each repair begins anew.
const WORK_MAX: usize = 8 << 20;

/// The text as the parser accepts it; `None` if something else is wrong with it.
pub(crate) fn repaired(text: &str) -> Option<String> {
    let (mut text, mut work) = (text.to_owned(), 0);
    while work < WORK_MAX {
        let Some(error) = Parser::new_from_str(&text).find_map(Result::err) else {
            return Some(text);
        };
        work += text.len();
        text = repair(&text, &error)?;
    }
    None
}

fn repair(text: &str, error: &ScanError) -> Option<String> {
    let (blanks, marker) = (" ".repeat(STEP), error.marker());
    let lines = text.split_inclusive('\n').take(marker.line().saturating_sub(1));
    let (before, rest) = text.split_at(lines.map(str::len).sum());
    match error.info().strip_prefix(COMPLAINT)? {
        "" | " in flow construct" => Some([before, &blanks, rest].concat()),
        // The marker is at the opening quote.
        " in quoted scalar" => {
            let (head, rest) = rest.split_at(rest.char_indices().nth(marker.col())?.0);
            let (quoted, after) = rest.split_at(closing_quote(rest)?);
            if quoted.matches('\n').count() * STEP > WORK_MAX {
                return None;
            }
            Some([before, head, &quoted.replace('\n', &format!("\n{blanks}")), after].concat())
        }
        _ => None,
    }
}

/// Where the quote ends that the text begins with.
fn closing_quote(text: &str) -> Option<usize> {
    let mut chars = text.char_indices().peekable();
    let (_, quote) = chars.next()?;
    loop {
        let (at, c) = chars.next()?;
        let is_doubled = c == quote && chars.peek().is_some_and(|(_, next)| *next == quote);
        let is_escape = if quote == '"' { c == '\\' } else { is_doubled };
        if is_escape {
            chars.next();
        } else if c == quote {
            return Some(at);
        }
    }
}
