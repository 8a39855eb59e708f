//! Sizes in bytes, parsed and formatted as Docker does.
//!
//! Source: `docker/go-units`, size.go.

/// `1G`, `1gb`, `1024m`, `1.5GiB`, `512`: bytes, with units of 1024.
///
/// # Errors
/// Not such a size.
pub fn parse(text: &str) -> Result<u64, String> {
    let error = || format!("invalid size '{text}': use one such as 512M or 1.5G");
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let number: f64 = number.parse().map_err(|_| error())?;
    let power = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 1,
        "m" | "mb" | "mib" => 2,
        "g" | "gb" | "gib" => 3,
        "t" | "tb" | "tib" => 4,
        "p" | "pb" | "pib" => 5,
        _ => return Err(error()),
    };
    let size = number * 1024f64.powi(power);
    // 2^63: what a signed size holds, and more than any memory.
    if !(0.0..9_223_372_036_854_775_808.0).contains(&size) {
        return Err(error());
    }
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "in range")]
    Ok(size as u64)
}

/// `20MiB`, `1.953GiB`: four digits and a binary unit, as go-units' `BytesSize` has it.
#[must_use]
pub fn format(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    let unit = UNITS.len().min(1 + bytes.max(1).ilog2() as usize / 10) - 1;
    // Digits of a size to look at, not to count with.
    #[allow(clippy::cast_precision_loss, reason = "only four digits are shown")]
    let size = bytes as f64 / 1024f64.powi(i32::try_from(unit).unwrap_or(0));
    let digits = match size {
        size if size < 10.0 => 3,
        size if size < 100.0 => 2,
        size if size < 1_000.0 => 1,
        _ => 0,
    };
    let text = format!("{size:.digits$}");
    let text = if text.contains('.') { text.trim_end_matches('0') } else { &text };
    format!("{}{}", text.trim_end_matches('.'), UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units_of_1024_in_any_case() {
        for (text, size) in
            [("1G", 1 << 30), ("1gb", 1 << 30), ("1024m", 1 << 30), ("1.5 GiB", 3 << 29), ("7", 7)]
        {
            assert_eq!(parse(text), Ok(size), "{text}");
        }
        for text in ["", "G", "1x", "-1", "1..2k", "9e9", "99999999p"] {
            assert!(parse(text).unwrap_err().contains("invalid size"), "{text}");
        }
    }

    #[test]
    fn sizes_have_four_digits_and_a_binary_unit() {
        let check = |size, expected: &str| assert_eq!(format(size), expected, "{size}");
        check(0, "0B");
        check(1_023, "1023B");
        check(1_024, "1KiB");
        check(20 << 20, "20MiB");
        check(2_097_356_800, "1.953GiB");
        check(16_500_000_000, "15.37GiB");
        check(u64::MAX, "16EiB");
    }
}
