//! Functions of Go's templates, and those that Docker adds: `json`, `join`, `split`, `lower`,
//! `upper`, `title`, `pad` and `truncate`.
//!
//! Where Go would stop with an error, as for an index that is not there, the result is empty.

use std::cmp::Ordering;

use serde_json::Value;

use super::NO_VALUE;
use crate::output::json_line;

/// All names.
pub const NAMES: [&str; 23] = [
    "and", "eq", "ge", "gt", "index", "join", "json", "le", "len", "lower", "lt", "ne", "not",
    "or", "pad", "print", "printf", "println", "slice", "split", "title", "truncate", "upper",
];

/// Those that leave a table's header as it is, as in Docker.
pub const KEEP_HEADERS: [&str; 7] =
    ["join", "json", "lower", "split", "title", "truncate", "upper"];

/// Whether Go takes a value for true: not false, zero, empty or missing.
pub fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(items) => !items.is_empty(),
    }
}

/// How a value is printed.
pub fn text(value: &Value) -> String {
    match value {
        Value::Null => NO_VALUE.to_owned(),
        Value::String(text) => text.clone(),
        value => json_line(value),
    }
}

/// Calls one of [`NAMES`].
pub fn call(name: &str, values: &[Value]) -> Value {
    let none = Value::Null;
    let [first, second, third] = [0, 1, 2].map(|at| values.get(at).unwrap_or(&none));
    let number =
        |value: &Value| value.as_u64().and_then(|it| usize::try_from(it).ok()).unwrap_or(0);
    match name {
        "and" => values
            .iter()
            .find(|value| !is_true(value))
            .or_else(|| values.last())
            .unwrap_or(&none)
            .clone(),
        "or" => values
            .iter()
            .find(|value| is_true(value))
            .or_else(|| values.last())
            .unwrap_or(&none)
            .clone(),
        "not" => (!is_true(first)).into(),
        "eq" => {
            values.iter().skip(1).any(|other| order(first, other) == Some(Ordering::Equal)).into()
        }
        "ne" => (order(first, second) != Some(Ordering::Equal)).into(),
        "lt" => order(first, second).is_some_and(Ordering::is_lt).into(),
        "le" => order(first, second).is_some_and(Ordering::is_le).into(),
        "gt" => order(first, second).is_some_and(Ordering::is_gt).into(),
        "ge" => order(first, second).is_some_and(Ordering::is_ge).into(),
        "index" => values.iter().skip(1).fold(first.clone(), |value, key| {
            let found = match (&value, key) {
                (Value::Object(items), key) => items.get(&text(key)),
                (Value::Array(items), key) => key.as_u64().and_then(|_| items.get(number(key))),
                _ => None,
            };
            found.cloned().unwrap_or_else(|| "".into())
        }),
        "len" => match first {
            Value::String(text) => text.len().into(),
            Value::Array(items) => items.len().into(),
            Value::Object(items) => items.len().into(),
            _ => 0.into(),
        },
        "slice" => {
            let to = values.get(2).map_or(usize::MAX, number);
            let (skip, take) = (number(second), to.saturating_sub(number(second)));
            match first {
                Value::Array(items) => items.iter().skip(skip).take(take).cloned().collect(),
                first => text(first).chars().skip(skip).take(take).collect::<String>().into(),
            }
        }
        "json" => json_line(first).into(),
        "join" => {
            let items = first.as_array().map_or(&[][..], Vec::as_slice);
            items.iter().map(text).collect::<Vec<_>>().join(&text(second)).into()
        }
        "split" => text(first).split(&text(second)).collect(),
        "lower" => text(first).to_lowercase().into(),
        "upper" => text(first).to_uppercase().into(),
        "title" => title(&text(first)).into(),
        "pad" => {
            let [before, after] = [second, third].map(|count| " ".repeat(number(count).min(1_000)));
            format!("{before}{}{after}", text(first)).into()
        }
        "truncate" => text(first).chars().take(number(second)).collect::<String>().into(),
        "printf" => format(&text(first), &values[values.len().min(1)..]).into(),
        "println" => format!("{}\n", values.iter().map(text).collect::<Vec<_>>().join(" ")).into(),
        _ => values.iter().map(text).collect::<String>().into(),
    }
}

/// `None` where values of different kinds cannot be compared.
fn order(one: &Value, other: &Value) -> Option<Ordering> {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => one.as_f64()?.partial_cmp(&other.as_f64()?),
        (Value::String(one), Value::String(other)) => Some(one.cmp(other)),
        // JSON omits the fields that have Go's zero value.
        (Value::Null, Value::Number(other)) => 0.0_f64.partial_cmp(&other.as_f64()?),
        (Value::Number(one), Value::Null) => one.as_f64()?.partial_cmp(&0.0),
        (Value::Null, other) | (other, Value::Null) => (!is_true(other)).then_some(Ordering::Equal),
        (one, other) => (one == other).then_some(Ordering::Equal),
    }
}

fn title(text: &str) -> String {
    let mut begins = true;
    let letter = |letter: char| {
        let first = std::mem::replace(&mut begins, !letter.is_alphanumeric());
        if first { letter.to_uppercase().collect() } else { letter.to_string() }
    };
    text.chars().map(letter).collect()
}

/// Fills Go's verbs: `%s`, `%v`, `%d`, `%f`, `%x`, `%t`, `%q` and `%%`, with a width and a
/// precision as in `%-12.12s`.
fn format(pattern: &str, values: &[Value]) -> String {
    let (mut filled, mut values) = (String::new(), values.iter());
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('%') {
        filled += before;
        let end = after.find(|sign: char| !"+-# .".contains(sign) && !sign.is_ascii_digit());
        let Some(end) = end else {
            filled += "%!(NOVERB)";
            return filled;
        };
        let (form, verb) = (&after[..end], after[end..].chars().next().unwrap_or_default());
        rest = &after[end + verb.len_utf8()..];
        if verb == '%' {
            filled.push('%');
            continue;
        }
        filled += &match values.next() {
            Some(value) => padded(&shown(value, verb, form), form),
            None => format!("%!{verb}(MISSING)"),
        };
    }
    filled + rest
}

/// A value as a verb shows it, up to its precision.
fn shown(value: &Value, verb: char, form: &str) -> String {
    let precision = form.split_once('.').map(|(_, digits)| digits.parse().unwrap_or(0).min(1_000));
    let exact = match (verb, value) {
        ('f', Value::Number(number)) => {
            return format!("{:.*}", precision.unwrap_or(6), number.as_f64().unwrap_or_default());
        }
        ('x', Value::Number(number)) => {
            return format!("{:x}", number.as_u64().unwrap_or_default());
        }
        _ => text(value),
    };
    let cut = match precision {
        Some(most) if !value.is_number() => exact.chars().take(most).collect(),
        _ => exact,
    };
    if verb == 'q' { Value::from(cut).to_string() } else { cut }
}

/// A text in the width of its form.
fn padded(text: &str, form: &str) -> String {
    let flags = form.len() - form.trim_start_matches(['+', '-', '#', ' ', '0']).len();
    let (flags, width) = form.split_at(flags);
    let columns = width.split('.').next().and_then(|it| it.parse().ok()).unwrap_or(0).min(1_000);
    match () {
        () if flags.contains('-') => format!("{text:<columns$}"),
        () if flags.contains('0') => {
            format!("{}{text}", "0".repeat(columns.saturating_sub(text.chars().count())))
        }
        () => format!("{text:>columns$}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn functions_do_what_go_and_docker_make_of_them() {
        let check = |name: &str, values: Value, expected: Value| {
            assert!(NAMES.contains(&name));
            assert_eq!(call(name, values.as_array().unwrap()), expected, "{name} {values}");
        };
        check("and", json!([1, 0, 2]), json!(0));
        check("or", json!([0, "", "a"]), json!("a"));
        check("eq", json!([2, 1, 2]), json!(true));
        check("eq", json!([null, ""]), json!(true));
        check("eq", json!([null, false]), json!(true));
        check("eq", json!([null, "a"]), json!(false));
        check("lt", json!([null, 1]), json!(true));
        check("ne", json!(["a", 1]), json!(true));
        check("lt", json!(["a", "b"]), json!(true));
        check("le", json!([2, 2.0]), json!(true));
        check("ge", json!([1, 2]), json!(false));
        check("index", json!([{ "a": [1, 2] }, "a", 1]), json!(2));
        check("index", json!([[1], 7]), json!(""));
        check("len", json!(["ab"]), json!(2));
        check("slice", json!(["abcdef", 1, 3]), json!("bc"));
        check("json", json!([{ "a": null }]), json!("{\"a\":null}"));
        check("split", json!(["a,b", ","]), json!(["a", "b"]));
        check("title", json!(["ready to go"]), json!("Ready To Go"));
        check("pad", json!(["a", 1, 2]), json!(" a  "));
        check("truncate", json!(["abcdef", 3]), json!("abc"));
        check("print", json!(["a", 1]), json!("a1"));
        check(
            "printf",
            json!(["%-3s|%3d|%q|%%|%v", "a", 7, "b"]),
            json!("a  |  7|\"b\"|%|%!v(MISSING)"),
        );
        check(
            "printf",
            json!(["%.3s|%-5.2s|%05d|%.1f|%x|100%", "abcdef", "abc", 42, 2.25, 255]),
            json!("abc|ab   |00042|2.2|ff|100%!(NOVERB)"),
        );
    }
}
