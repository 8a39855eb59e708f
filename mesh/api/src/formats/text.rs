//! Text decoding for users' files, and the natural sort order of names.

use std::cmp::Ordering;

use encoding_rs::{DecoderResult, UTF_8};

/// Bytes that are not text in a supported encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {}", Self::WHAT)]
pub struct NotText {
    /// The line of the first invalid byte, counted from 1.
    pub line: usize,
}

impl NotText {
    /// The cause and the remedy.
    pub const WHAT: &str = "the text is not UTF-8: save the file in that encoding";
}

/// Decodes UTF-8, or UTF-16 that begins with a byte order mark. The mark is removed.
///
/// # Errors
/// A byte is invalid in that encoding.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let mut decoder = UTF_8.new_decoder();
    let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(capacity.expect("the bytes fit into memory"));
    match decoder.decode_to_string_without_replacement(bytes, &mut text, true).0 {
        DecoderResult::InputEmpty => Ok(text),
        _ => Err(NotText { line: lines(&text).count() }),
    }
}

/// Decodes as [`decode`] does, but replaces invalid bytes. This suits formats such as PEM, which
/// are ASCII except in comments, and whose parser refuses the replacement character anywhere else.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

/// Splits text into lines that are numbered from 1. As in YAML, a line ends with LF, CRLF or CR.
/// If the text ends with one of them, its last line is empty.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.split("\r\n").flat_map(|part| part.split(['\n', '\r'])))
}

/// `n2` before `n10`: runs of digits are compared as numbers, as Docker sorts names.
#[must_use]
pub fn natural(mut a: &str, mut b: &str) -> Ordering {
    fn digits(text: &str) -> (&str, &str) {
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
    }
    loop {
        let ((a_digits, a_rest), (b_digits, b_rest)) = (digits(a), digits(b));
        if !a_digits.is_empty() && !b_digits.is_empty() {
            let (a_number, b_number) =
                (a_digits.trim_start_matches('0'), b_digits.trim_start_matches('0'));
            let order = a_number.len().cmp(&b_number.len()).then_with(|| a_number.cmp(b_number));
            if order != Ordering::Equal {
                return order;
            }
            (a, b) = (a_rest, b_rest);
            continue;
        }
        let (mut a_chars, mut b_chars) = (a.chars(), b.chars());
        match (a_chars.next(), b_chars.next()) {
            (None, None) => return Ordering::Equal,
            (a_char, b_char) if a_char != b_char => return a_char.cmp(&b_char),
            _ => (a, b) = (a_chars.as_str(), b_chars.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_sorted_by_their_numbers() {
        let mut names = ["n10", "n9", "n", "m20", "n09a", "n1-2", "n1-10"];
        names.sort_by(|a, b| natural(a, b));
        assert_eq!(names, ["m20", "n", "n1-2", "n1-10", "n9", "n09a", "n10"]);
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "a=é\nb=2\n";
        let units = |text: &str| "\u{feff}".encode_utf16().chain(text.encode_utf16()).collect();
        let wide: Vec<u16> = units(text);
        let saved: [Vec<u8>; 4] = [
            text.into(),
            format!("\u{feff}{text}").into(),
            wide.iter().flat_map(|unit| unit.to_le_bytes()).collect(),
            wide.iter().flat_map(|unit| unit.to_be_bytes()).collect(),
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(decode(b"a=1\r\nb=2").unwrap(), "a=1\r\nb=2");
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line() {
        let latin1 = b"a=\xef\xbf\xbd\r\nb=\xe9\nc=3";
        let (odd_length, lone_surrogate) = (b"\xff\xfea\0\n\0b", b"\xfe\xff\0a\0\n\xd8\0\0b");
        for bytes in [&latin1[..], b"a\n\xe9", odd_length, lone_surrogate] {
            assert_eq!(decode(bytes), Err(NotText { line: 2 }), "{bytes:?}");
        }
    }

    #[test]
    fn each_kind_of_line_end_counts_once() {
        let lines: Vec<_> = lines("a\r\nb\rc\n\nd").collect();
        assert_eq!(lines, [(1, "a"), (2, "b"), (3, "c"), (4, ""), (5, "d")]);
    }
}
