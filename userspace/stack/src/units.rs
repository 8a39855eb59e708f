//! Sizes, durations, CPUs, commands and permissions as people write them, in Compose files and as
//! flags.
//!
//! Each function gives the value, or one sentence that says what to write.
//!
//! Source: `docker/go-units`, size.go; `docker/cli`, opts/opts.go; `google/shlex`.

use std::str::FromStr;

pub use shoal_api::duration::nanos;
pub use shoal_api::size::parse as bytes;

/// A number of any type, also in YAML's forms `65_536`, `0x10` and `3.0`.
pub(crate) fn number<T: FromStr>(text: &str) -> Result<T, String> {
    let plain = text.replace('_', "");
    let plain = match plain.strip_prefix("0x") {
        Some(digits) => {
            u64::from_str_radix(digits, 16).map(|it| it.to_string()).unwrap_or_default()
        }
        None => plain.strip_suffix(".0").unwrap_or(&plain).to_owned(),
    };
    plain.parse().map_err(|_| format!("'{text}' is not a valid number here"))
}

/// `0.5`, `2`, `1/4` CPUs, in billionths.
///
/// # Errors
/// Not such a number, in Docker's words.
pub fn cpus(text: &str) -> Result<u64, String> {
    let error = || {
        format!("failed to parse {text} as a rational number: use a number of CPUs, such as 0.5")
    };
    if let Some((over, under)) = text.split_once('/') {
        let (over, under): (u64, u64) =
            (over.parse().map_err(|_| error())?, under.parse().map_err(|_| error())?);
        let nanos = u128::from(over) * 1_000_000_000;
        if under == 0 {
            return Err(error());
        }
        if nanos % u128::from(under) != 0 {
            return Err("value is too precise".to_owned());
        }
        return u64::try_from(nanos / u128::from(under)).map_err(|_| error());
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.chars().all(|c| c.is_ascii_digit());
    if !digits(whole) || !digits(fraction) || (whole.is_empty() && fraction.is_empty()) {
        return Err(error());
    }
    let fraction = fraction.trim_end_matches('0');
    if fraction.len() > 9 {
        return Err("value is too precise".to_owned());
    }
    let number = |text: &str| if text.is_empty() { Ok(0) } else { text.parse::<u64>() };
    let whole = number(whole).map_err(|_| error())?;
    let nanos = number(&format!("{fraction:0<9}")).map_err(|_| error())?;
    whole.checked_mul(1_000_000_000).and_then(|whole| whole.checked_add(nanos)).ok_or_else(error)
}

/// `true`, and what YAML 1.1 and Docker take for it.
///
/// # Errors
/// No truth.
pub fn truth(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" => Ok(true),
        "false" | "no" | "off" | "n" => Ok(false),
        _ => Err(format!("'{text}' is neither true nor false")),
    }
}

/// `0440`: permission bits, as `chmod` reads them.
///
/// Docker takes `440` for a decimal number, so whoever wrote one for it, as 256 for 0400, is still
/// understood: in octal digits, it would give others more than the owner.
///
/// # Errors
/// No permissions.
pub fn mode(text: &str) -> Result<u32, String> {
    let is_octal = text.starts_with('0');
    let digits = text.strip_prefix("0o").or_else(|| text.strip_prefix("0O")).unwrap_or(text);
    let is_usual = |mode: &u32| ((mode >> 3) | mode) & 7 & !(mode >> 6) == 0;
    let octal = u32::from_str_radix(digits, 8).ok().filter(|mode| is_octal || is_usual(mode));
    let mode = octal.or_else(|| digits.parse().ok().filter(|_| !is_octal));
    let mode = mode.filter(|mode| *mode <= 0o7777 && !digits.starts_with('+'));
    mode.ok_or_else(|| format!("'{text}' is not a file mode: use octal digits such as 0440"))
}

/// A command of a flag, as a shell would split it: quotes and backslashes, nothing else.
///
/// # Errors
/// Quotes that do not end.
pub fn words(text: &str) -> Result<Vec<String>, String> {
    split(text, false, |c| c)
}

/// A command of a Compose file. As in Docker, a word that begins with `#` begins a comment.
///
/// # Errors
/// Quotes that do not end.
pub fn command(text: &str) -> Result<Vec<String>, String> {
    split(text, true, |c| match c {
        'n' => '\n',
        't' => '\t',
        c => c,
    })
}

/// * `escaped` - what a character stands for behind a backslash.
fn split(text: &str, has_comments: bool, escaped: fn(char) -> char) -> Result<Vec<String>, String> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            // Within single quotes a backslash is one.
            (None | Some('"'), '\\') => {
                let next = chars.next().ok_or("the command ends with a backslash")?;
                word.get_or_insert_default().push(escaped(next));
            }
            (None, c) if c.is_whitespace() => words.extend(word.take()),
            (None, '#') if has_comments && word.is_none() => {
                chars.find(|c| *c == '\n');
            }
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err("unterminated quote in the command".to_owned());
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_gos() {
        for (text, millis) in [("1m30s", 90_000), ("500ms", 500), ("1.5h", 5_400_000), ("0", 0)] {
            assert_eq!(nanos(text), Ok(millis * 1_000_000), "{text}");
        }
        assert_eq!(nanos("10"), Err("'10' has no unit: use 10s for seconds".to_owned()));
        for text in ["", "s", "1x", "-1s", "1s2", "1..5s", "soon"] {
            assert!(nanos(text).unwrap_err().starts_with("use a duration such as"), "{text}");
        }
        assert!(nanos("9999999h").is_err());
    }

    #[test]
    fn numbers_are_yamls() {
        for (text, value) in [("7", 7), ("-1", -1), ("65_536", 65_536), ("0x10", 16), ("3.0", 3)] {
            assert_eq!(number(text), Ok(value), "{text}");
        }
        for text in ["", "_", "0x", "0xg", "3.5", ".0"] {
            assert!(number::<i64>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn cpus_are_billionths() {
        let check = |text: &str, expected| assert_eq!(cpus(text), Ok(expected), "{text}");
        check("1", 1_000_000_000);
        check("0.5", 500_000_000);
        check(".001", 1_000_000);
        check("1/4", 250_000_000);
        check("2.", 2_000_000_000);
        check("0", 0);
        for bad in ["", ".", "-1", "x", "1/0", "1e3", "99999999999999"] {
            assert_eq!(
                cpus(bad),
                Err(format!(
                    "failed to parse {bad} as a rational number: use a \
                 number of CPUs, such as 0.5"
                ))
            );
        }
        assert_eq!(cpus("0.0000000001"), Err("value is too precise".to_owned()));
        assert_eq!(cpus("1/3"), Err("value is too precise".to_owned()));
    }

    #[test]
    fn truths_and_modes_are_what_people_write() {
        assert_eq!((truth("yes"), truth("Off"), truth("True")), (Ok(true), Ok(false), Ok(true)));
        assert!(truth("1").is_err() && truth("").is_err());
        for (text, bits) in
            [("0440", 0o440), ("440", 0o440), ("0o400", 0o400), ("256", 0o400), ("1777", 0o1777)]
        {
            assert_eq!(mode(text), Ok(bits), "{text}");
        }
        for text in ["", "09", "rw", "99999", "-1", "+440"] {
            assert!(mode(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_command_is_split_as_a_shell_splits_it() {
        let check = |text: &str, expected: &[&str]| {
            assert_eq!(words(text).unwrap(), expected, "{text}");
        };
        check("sh -c 'echo \"a b\"; x'", &["sh", "-c", "echo \"a b\"; x"]);
        check("a\\ b  \"c \\\" d\" ''\n", &["a b", "c \" d", ""]);
        check("a && b\\n", &["a", "&&", "bn"]);
        check("  ", &[]);
        assert!(words("a 'b").is_err() && words("a\\").is_err());
    }

    #[test]
    fn in_a_file_it_has_line_ends_and_comments() {
        assert_eq!(command("echo \"a\\tb\\n\" && \\;").unwrap(), ["echo", "a\tb\n", "&&", ";"]);
        assert_eq!(command("a#b '#c' # it's off\n-d").unwrap(), ["a#b", "#c", "-d"]);
        assert!(command("a 'b").is_err());
    }
}
