//! A tree as YAML: what `stack config` shows, and what can be deployed again.

use std::fmt::Write as _;

use shoal_api::escape::yaml_scalar;

use crate::node::{Node, Value};

/// The tree, with a newline at the end.
pub(crate) fn yaml(node: &Node) -> String {
    let mut text = String::new();
    write(&mut text, node, 0);
    text
}

fn write(out: &mut String, node: &Node, indent: usize) {
    let start = " ".repeat(indent);
    match &node.value {
        Value::Map(map) if !map.is_empty() => {
            for (key, node) in map {
                let _ = write!(out, "{start}{}:", yaml_scalar(key));
                below(out, node, indent + 2);
            }
        }
        Value::List(items) if !items.is_empty() => {
            for item in items {
                // The first line of a part stands behind the dash.
                let mut text = String::new();
                write(&mut text, item, indent + 2);
                let _ = write!(out, "{start}- {}", text.trim_start_matches(' '));
            }
        }
        _ => {
            let _ = writeln!(out, "{start}{}", flat(node));
        }
    }
}

fn below(out: &mut String, node: &Node, indent: usize) {
    match &node.value {
        Value::Null => out.push('\n'),
        Value::Map(map) if !map.is_empty() => {
            out.push('\n');
            write(out, node, indent);
        }
        Value::List(items) if !items.is_empty() => {
            out.push('\n');
            write(out, node, indent);
        }
        _ => {
            let _ = writeln!(out, " {}", flat(node));
        }
    }
}

fn flat(node: &Node) -> String {
    match &node.value {
        Value::Null => "null".to_owned(),
        Value::Text(text) => yaml_scalar(text).into_owned(),
        Value::List(_) => "[]".to_owned(),
        Value::Map(_) => "{}".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::budget::Budget;

    /// Mostly what means something in YAML.
    const TEXT: &str = concat!(
        r#"([a0-9 '"\\:,#&*!|>%@`?~<=.\[\]{}\n\r\t\x00\x1b\x7f\u{85}\u{a0}\u{2028}\u{feff}-]"#,
        r"|null|NULL|true|<<|---|(?s:.)){0,8}|[a-zA-Z0-9_./@+-]{1,5}"
    );

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 2_000,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_text_is_read_back_as_a_key_a_value_and_an_item(text in TEXT) {
            let scalar = yaml_scalar(&text);
            let file = format!("block:\n  {scalar}: {scalar}\nflow: {{{scalar}: [{scalar}]}}\n");
            let root = crate::yaml::read(&Arc::from("f"), file.as_bytes(), &Budget::default())?;
            let below = |name| root.get(name).and_then(|map| map.get(&text)).map(|it| &it.value);
            prop_assert_eq!(below("block"), Some(&Value::Text(text.clone())));
            let Some(Value::List(items)) = below("flow") else { panic!("no list in {file}") };
            prop_assert_eq!(Vec::from_iter(items.iter().map(Node::as_text)), [Some(&*text)]);
        }
    }

    #[test]
    fn what_is_written_is_read_as_the_same() {
        for text in [
            "a: 1\nb:\n  - c: 2\n    d:\n      - x\n      - y\n  - []\n  - {}\n  -\n    - z\n",
            "a: \"\"\nb: \"on\"\n\"8\\\"0\": \"a: b\"\nc: \"x\\ny\\t\\u0007\\\\\"\nd: \" \"\ne: \"#\"\n",
            "a: -1\nb: 007\nc: 1e3\nd: '*x'\ne: '{{.Task.Slot}}'\nf: 12345678901234567890\ng:\n",
        ] {
            let read = |text: &str| {
                let mut node =
                    crate::yaml::read(&Arc::from("f"), text.as_bytes(), &Budget::default())
                        .unwrap();
                clear(&mut node);
                node
            };
            let node = read(text);
            let written = yaml(&node);
            assert_eq!(read(&written), node, "{written}");
        }
    }

    /// Both stand on other lines.
    fn clear(node: &mut Node) {
        node.at = crate::at::At::new(&Arc::from("f"), 0);
        match &mut node.value {
            Value::List(items) => items.iter_mut().for_each(clear),
            Value::Map(map) => map.values_mut().for_each(clear),
            _ => {}
        }
    }
}
