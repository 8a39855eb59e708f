//! Escaping: text from outside stays text in shell scripts, file names, YAML and terminals.
//!
//! Images, workers, other clusters and users choose names, labels and error messages. Each place
//! that such text can go to has one function here, and no other code escapes for it.

use std::borrow::Cow;
use std::fmt::Write as _;

/// The longest name that [`file_name`] gives. Linux allows 255 bytes; the rest is for an extension.
pub const FILE_NAME_MAX: usize = 200;

/// What YAML 1.1 or 1.2 reads as a boolean or as null.
const YAML_KEYWORDS: [&str; 9] = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"];

/// One argument of a command in a POSIX shell script, with nothing expanded.
///
/// Control characters other than the line feed are written with `printf`, so the script is safe to
/// read on a terminal, too. No argument can hold a NUL: it becomes U+FFFD. A command may still take
/// a word that begins with `-` for a flag, so put `--` before it. For a comment, use [`terminal`].
#[must_use]
pub fn shell_word(text: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_./=:@%+,-".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.into();
    }
    let mut word = String::from('\'');
    for c in text.chars() {
        match c {
            '\'' => word.push_str(r"'\''"),
            '\0' => word.push(char::REPLACEMENT_CHARACTER),
            c if c != '\n' && is_control(c) => {
                word.push_str("'\"$(printf '");
                for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                    let _ = write!(word, "\\{byte:03o}");
                }
                word.push_str("')\"'");
            }
            c => word.push(c),
        }
    }
    word.push('\'');
    word.into()
}

/// One component of a path: never `.` or `..`, hidden, or like a flag. Other bytes than letters,
/// digits and `_.-` are percent-encoded, so different texts get different names.
///
/// `None` if the name would be empty, or longer than [`FILE_NAME_MAX`].
#[must_use]
pub fn file_name(text: &str) -> Option<String> {
    let mut name = String::new();
    for (at, byte) in text.bytes().enumerate() {
        if byte.is_ascii_alphanumeric() || byte == b'_' || (at > 0 && b".-".contains(&byte)) {
            name.push(byte.into());
        } else {
            let _ = write!(name, "%{byte:02X}");
        }
    }
    (1..=FILE_NAME_MAX).contains(&name.len()).then_some(name)
}

/// A YAML scalar on one line, as a key or a value. It is quoted unless it is a plain word or a
/// short decimal number. A Compose file also needs each `$` doubled.
#[must_use]
pub fn yaml_scalar(text: &str) -> Cow<'_, str> {
    let is_number = (1..16).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_digit())
        && (text == "0" || !text.starts_with('0'));
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_./@+-".contains(c))
        && !YAML_KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text));
    if is_number || is_word {
        return text.into();
    }
    let mut scalar = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => scalar.extend(['\\', c]),
            '\n' => scalar.push_str("\\n"),
            '\t' => scalar.push_str("\\t"),
            c if is_control(c) || matches!(c, '\u{feff}' | '\u{fffe}' | '\u{ffff}') => {
                let _ = write!(scalar, "\\u{:04x}", u32::from(c));
            }
            c => scalar.push(c),
        }
    }
    scalar.push('"');
    scalar.into()
}

/// Text on one line of a terminal, a log or a comment: control characters appear as `\n` or
/// `\u{1b}`. Escaping it again changes nothing.
#[must_use]
pub fn terminal(text: &str) -> Cow<'_, str> {
    visible(text, |_| false)
}

/// As [`terminal`], but line feeds and tabs stay: for output that has its own layout.
#[must_use]
pub fn terminal_lines(text: &str) -> Cow<'_, str> {
    visible(text, |c| c == '\n' || c == '\t')
}

/// The beginning of a text, of so many bytes at most, ending between two characters.
#[must_use]
pub fn truncated(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

/// Whether a character acts on a terminal instead of being shown: C0 and C1 controls, line
/// separators, and the bidirectional controls that reorder a line (CVE-2021-42574).
#[must_use]
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn visible(text: &str, stays: fn(char) -> bool) -> Cow<'_, str> {
    let is_escaped = |c: char| is_control(c) && !stays(c);
    if !text.contains(is_escaped) {
        return text.into();
    }
    let mut shown = String::new();
    for c in text.chars() {
        if is_escaped(c) {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown.into()
}

/// Writes `\uXXXX` for the control characters that JSON allows in strings. The JSON keeps its
/// values, and escaping it for a terminal changes nothing more.
#[must_use]
pub fn printable_json(json: &str) -> String {
    let mut printable = String::with_capacity(json.len());
    for c in json.chars() {
        if c >= ' ' && is_control(c) {
            let _ = write!(printable, "\\u{:04x}", u32::from(c));
        } else {
            printable.push(c);
        }
    }
    printable
}
