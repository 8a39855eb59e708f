//! Text decoding for users' files, and the natural sort order of names.

use std::cmp::Ordering;

/// A file that holds something else, or text in an encoding that is not to be told from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {}", Self::WHAT)]
pub struct NotText {
    /// Where it ceases to be text, from 1.
    pub line: usize,
}

impl NotText {
    /// The cause, and what helps.
    pub const WHAT: &str = "the text is not UTF-8: save the file in that encoding";
}

/// UTF-8, with or without a mark at the beginning, or UTF-16 with one, as some editors and shells
/// of Windows write it. Lines end with a line feed, also where old ones ended with a carriage
/// return alone.
///
/// # Errors
/// It has another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let wide = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> =
            bytes.as_chunks::<2>().0.iter().map(|pair| unit([pair[0], pair[1]])).collect();
        String::from_utf16(&units).ok()
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => std::str::from_utf8(bytes).map(str::to_owned).ok(),
    };
    let text = text.ok_or_else(|| {
        let valid = std::str::from_utf8(bytes).map_or_else(|error| error.valid_up_to(), str::len);
        NotText { line: 1 + bytes[..valid].iter().filter(|&&byte| byte == b'\n').count() }
    })?;
    let text = text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text);
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// The same of a file in which only ASCII counts, such as a certificate between a few words in any
/// encoding.
#[must_use]
pub fn decode_ascii(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())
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
        let old = text.replace('\n', "\r");
        let saved: [Vec<u8>; 5] = [
            text.into(),
            format!("\u{feff}{text}").into(),
            old.into(),
            wide.iter().flat_map(|unit| unit.to_le_bytes()).collect(),
            wide.iter().flat_map(|unit| unit.to_be_bytes()).collect(),
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(decode(b"a=1\r\nb=2").unwrap(), "a=1\r\nb=2");
        assert_eq!(decode(b"a=1\nb=\xe9").unwrap_err(), NotText { line: 2 });
        assert_eq!(decode_ascii(b"Andr\xe9\na"), "Andr\u{fffd}\na");
    }
}
