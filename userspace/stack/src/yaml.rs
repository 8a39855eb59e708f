//! Loads a YAML file as a tree.
//!
//! `granit-parser` reads the syntax. This file resolves aliases and `<<`, refuses duplicate keys,
//! and enforces limits. A plain `on`, `0440` or `22:22` stays text, as in Docker's command line.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, StrInput, Tag};
use serde_json::Value as Json;
use shoal_api::text;

use crate::at::{self, At, Error};
use crate::budget::Budget;
use crate::node::{Map, NODE_BYTES, Node, Value};

/// Secrets and configs have files of their own; what describes services is never so large.
const MEBIBYTES_MAX: usize = 4;
/// Parts inside each other. Compose files have some ten; functions that call themselves for each
/// would run out of stack with some thousand.
const DEPTH_MAX: usize = 64;
/// Bytes of a key. Every note about a service repeats its key.
const KEY_MAX: usize = 1_024;

/// Makes a tree of a file.
///
/// # Errors
/// It is no YAML, has two meanings, or is too large.
pub(crate) fn read(file: &Arc<str>, bytes: &[u8], budget: &Budget) -> Result<Node, Error> {
    let empty = || At::new(file, 0).error("the file is empty: define services under `services:`");
    load(file, bytes, budget)?.ok_or_else(empty)
}

/// Returns `None` for a file without content.
fn load(file: &Arc<str>, bytes: &[u8], budget: &Budget) -> Result<Option<Node>, Error> {
    if bytes.len() > MEBIBYTES_MAX << 20 {
        return Err(At::new(file, 0).error(format!(
            "the file is larger than {MEBIBYTES_MAX} MiB: is it a Compose file? Put data in files \
             referenced by `secrets` and `configs`"
        )));
    }
    let text = at::decode(file, bytes)?;
    let events = Parser::new_from_str(&text);
    Reader { file, text: &text, events, anchors: BTreeMap::new(), budget }.document()
}

/// Loads another kind of YAML or JSON file, within the limits for Compose files. Every scalar
/// becomes a string, and keys with an empty value are omitted.
///
/// # Errors
/// The file is invalid, ambiguous or too large.
pub fn yaml_to_json(file: &str, bytes: &[u8]) -> Result<Json, Error> {
    fn convert(node: Node) -> Json {
        match node.value {
            Value::Null => Json::Null,
            Value::Text(text) => text.into(),
            Value::List(items) => items.into_iter().map(convert).collect(),
            Value::Map(map) => {
                let entries = map.into_iter().map(|(key, node)| (key, convert(node)));
                entries.filter(|(_, value)| !value.is_null() && value != "").collect()
            }
        }
    }
    Ok(load(&file.into(), bytes, &Budget::default())?.map_or(Json::Null, convert))
}

struct Reader<'t> {
    file: &'t Arc<str>,
    text: &'t str,
    events: Parser<'t, StrInput<'t>>,
    anchors: BTreeMap<usize, Anchored>,
    budget: &'t Budget,
}

/// What aliases stand for.
struct Anchored {
    node: Node,
    bytes: usize,
    height: usize,
}

impl<'t> Reader<'t> {
    fn next(&mut self) -> Result<(Event<'t>, At), Error> {
        match self.events.next_event() {
            Some(Ok((event, span))) => Ok((event, At::new(self.file, span.start.line()))),
            Some(Err(error)) => Err(syntax_error(self.file, self.text, &error)),
            None => Ok((Event::stream_end(), At::new(self.file, 0))),
        }
    }

    /// The one document of the file; others may only be empty.
    fn document(mut self) -> Result<Option<Node>, Error> {
        let mut root = None;
        loop {
            let (event, at) = self.next()?;
            match event {
                Event::StreamEnd { .. } => return Ok(root),
                event if !event.is_node() => {}
                event => {
                    let node = self.node(event, at, 0)?;
                    if node.value == Value::Null {
                        continue;
                    }
                    if root.is_some() {
                        return Err(node.at.error(
                            "multiple YAML documents (`---`) are not supported: split the file, \
                             and pass each with -c",
                        ));
                    }
                    root = Some(node);
                }
            }
        }
    }

    fn node(&mut self, event: Event<'t>, at: At, depth: usize) -> Result<Node, Error> {
        let too_deep = || at.error(format!("values are nested more than {DEPTH_MAX} deep"));
        if depth >= DEPTH_MAX {
            return Err(too_deep());
        }
        let (anchor, value) = match event {
            Event::Alias { anchor_id, .. } => {
                let Some(anchored) = self.anchors.get(&anchor_id) else {
                    return Err(at.error("an alias refers to itself"));
                };
                if depth + anchored.height > DEPTH_MAX {
                    return Err(too_deep());
                }
                self.budget.take(anchored.bytes, &at)?;
                return Ok(Node { at, value: anchored.node.value.clone() });
            }
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                (anchor_id, scalar(value, style, tag.as_deref(), &at)?)
            }
            Event::SequenceStart { anchor_id, tag, .. } => {
                check_tag(tag.as_deref(), &["seq"], &at)?;
                let mut items = Vec::new();
                loop {
                    match self.next()? {
                        (Event::SequenceEnd { .. }, _) => break (anchor_id, Value::List(items)),
                        (event, at) => items.push(self.node(event, at, depth + 1)?),
                    }
                }
            }
            Event::MappingStart { anchor_id, tag, .. } => {
                check_tag(tag.as_deref(), &["map"], &at)?;
                (anchor_id, Value::Map(self.map(depth)?))
            }
            _ => return Err(at.error("unexpected end of file")),
        };
        let node = Node { at, value };
        // What is in lists and maps was counted when it was read.
        self.budget.take(NODE_BYTES + node.as_text().map_or(0, str::len), &node.at)?;
        if anchor != 0 {
            let (bytes, height) = (node.bytes(), node.height());
            self.budget.take(bytes, &node.at)?;
            self.anchors.insert(anchor, Anchored { node: node.clone(), bytes, height });
        }
        Ok(node)
    }

    fn map(&mut self, depth: usize) -> Result<Map, Error> {
        let mut map = Map::new();
        let mut merged = Vec::new();
        loop {
            let (event, at) = self.next()?;
            let (key, is_merge) = match event {
                Event::MappingEnd { .. } => break,
                Event::Scalar { value: key, style, .. } => {
                    let is_merge = matches!(style, ScalarStyle::Plain { .. }) && key == "<<";
                    (key.into_owned(), is_merge)
                }
                _ => {
                    return Err(at.error(
                        "a key must be a scalar: quote a string that begins with {, [ or *",
                    ));
                }
            };
            if key.len() > KEY_MAX {
                return Err(at.error(format!("a key has more than {KEY_MAX} bytes: shorten it")));
            }
            let (event, value_at) = self.next()?;
            let node = self.node(event, value_at, depth + 1)?;
            if is_merge {
                merged.push(Node { at, ..node });
                continue;
            }
            self.budget.take(key.len(), &at)?;
            match map.entry(key) {
                Entry::Vacant(entry) => {
                    entry.insert(Node { at, ..node });
                }
                Entry::Occupied(entry) => {
                    return Err(at.error(format!(
                        "duplicate key '{}', also on line {}: keep one of them",
                        entry.key(),
                        entry.get().at.line()
                    )));
                }
            }
        }
        merged.into_iter().try_for_each(|node| merge(&mut map, node))?;
        Ok(map)
    }
}

/// `<<: *one` or `<<: [*one, *other]`: keys that the map does not have itself.
fn merge(map: &mut Map, node: Node) -> Result<(), Error> {
    match node.value {
        Value::Null => Ok(()),
        Value::Map(more) => {
            for (key, node) in more {
                map.entry(key).or_insert(node);
            }
            Ok(())
        }
        Value::List(nodes) if nodes.iter().all(|node| matches!(node.value, Value::Map(_))) => {
            nodes.into_iter().try_for_each(|node| merge(map, node))
        }
        _ => Err(node.at.error("`<<` requires an alias of a mapping, or a list of such aliases")),
    }
}

fn scalar(
    text: Cow<'_, str>,
    style: ScalarStyle,
    tag: Option<&Tag>,
    at: &At,
) -> Result<Value, Error> {
    check_tag(tag, &["str", "int", "float", "bool", "null"], at)?;
    let is_null = match tag {
        Some(tag) => tag.suffix() == "null",
        None => {
            matches!(style, ScalarStyle::Plain { .. })
                && matches!(text.as_ref(), "" | "~" | "null" | "Null" | "NULL")
        }
    };
    Ok(if is_null { Value::Null } else { Value::Text(text.into_owned()) })
}

/// Refuses tags that would change what follows them, such as `!reset`.
fn check_tag(tag: Option<&Tag>, suffixes: &[&str], at: &At) -> Result<(), Error> {
    match tag {
        Some(tag) if !tag.core_suffix().is_some_and(|suffix| suffixes.contains(&suffix)) => {
            Err(at.error(format!("the tag '{tag}' is not supported: omit it")))
        }
        _ => Ok(()),
    }
}

/// Adds the most likely remedy to the parser's error.
fn syntax_error(file: &Arc<str>, text: &str, error: &ScanError) -> Error {
    let (kind, line) = (error.kind(), error.marker().line());
    // The parser may notice an invisible character only on the next line.
    let mut nearby = text::lines(text).skip(line.saturating_sub(2)).take(2);
    let remedy = match kind {
        _ if nearby.any(|(_, line)| line.contains('\u{a0}')) => {
            "a space near this line is a no-break space, as copied from a web page: retype it"
        }
        ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabInIndentation
        | ErrorKind::TabInPlainScalar
        | ErrorKind::TabAtBlockScalarStart => "indent with spaces: YAML does not allow tabs",
        ErrorKind::UnknownAnchor | ErrorKind::MissingAnchorOrAliasName => {
            "define it before with &NAME, or put the text in quotes"
        }
        ErrorKind::MappingValueNotAllowed => {
            "the line is indented too far, or its value contains ': ' and needs quotes"
        }
        ErrorKind::ExpectedFlowMappingSeparator | ErrorKind::ExpectedFlowSequenceSeparator => {
            "add the missing comma, or close the [ or { on this line or above"
        }
        ErrorKind::UnexpectedCharacter { character: '`' } => {
            "remove the ``` lines of Markdown, or put the text in quotes"
        }
        ErrorKind::CommentNotSeparated => "put a space before the #",
        ErrorKind::PlainScalarStartsWithDashFlowIndicator => "put the - in quotes",
        _ => "check the indentation and quoting of this line and the previous one",
    };
    At::new(file, line).error(format!("invalid YAML ({kind}): {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: impl AsRef<[u8]>) -> Result<Node, String> {
        let read = read(&Arc::from("f.yml"), text.as_ref(), &Budget::default());
        read.map_err(|error| error.to_string())
    }

    fn check(text: impl AsRef<[u8]>, expected: &str) {
        let node = parsed(text).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(crate::print::yaml(&node), expected);
    }

    fn refused(text: impl AsRef<[u8]>, expected: &str) {
        let error = parsed(text).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        check("a: 1\nb:\n  - x\n", "a: 1\nb:\n  - x\n");
        check("\u{feff}a: 1\r\nb:\r\n  - x\r\n", "a: 1\nb:\n  - x\n");
        let wide: Vec<u8> = "\u{feff}a: é\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        check(wide, "a: \"é\"\n");
        check("a: 1\rb:\r  - x\r", "a: 1\nb:\n  - x\n");
        check("---\na: 1\n---\n", "a: 1\n");
        check("a: 1\n...\n", "a: 1\n");
    }

    #[test]
    fn lines_in_brackets_and_quotes_need_no_indentation_as_in_docker() {
        let list = "a:\n  b:\n    - x\n    - z\n  c: 1\n";
        check("a:\n  b: [\n    x, z\n  ]\n  c: 1\n", list);
        check("a:\n  b: [\n  x,\n\"z\"\n]\n  c: 1\n", list);
        check(
            "é:\n  é: \"x \\\"\n  z\n\"\n",
            &crate::print::yaml(&parsed("é: {é: 'x \" z '}").unwrap()),
        );
        check("a:\n  b: 'x''\nz'\n", &crate::print::yaml(&parsed("a: {b: \"x' z\"}").unwrap()));
        refused("a:\n  b: [\n  ]\n  b: 1\n", "f.yml:4: duplicate key 'b', also on line 2");
        // Line 3 is a valid item of the list, so the missing bracket shows on line 4.
        let unclosed = parsed("a:\n  b: [x,\n  c: 1\nd: 1\n").unwrap_err();
        assert!(unclosed.starts_with("f.yml:4: invalid YAML ("), "{unclosed}");
        assert!(unclosed.ends_with("close the [ or { on this line or above"), "{unclosed}");
    }

    #[test]
    fn words_stay_what_they_are() {
        check(
            "a: on\nb: yes\nc: 22:22\nd: 0440\ne: 1.10\nf: ~\ng:\nh: 'null'\ni: !!str 5\n",
            "a: \"on\"\nb: \"yes\"\nc: \"22:22\"\nd: \"0440\"\ne: \"1.10\"\nf:\ng:\nh: \"null\"\ni: 5\n",
        );
    }

    #[test]
    fn aliases_stand_for_their_anchors_and_merges_give_way() {
        check(
            "x: &x {a: 1, b: 1}\nw: &w {b: 2, c: 2}\nz:\n  <<: [*x, *w]\n  a: 3\n",
            "w:\n  b: 2\n  c: 2\nx:\n  a: 1\n  b: 1\nz:\n  a: 3\n  b: 1\n  c: 2\n",
        );
        refused("a: &a [*a]\n", "f.yml:1: ");
        refused("a: &a 5\nb:\n  <<: *a\n", "f.yml:3: `<<` requires an alias of a mapping");
    }

    #[test]
    fn what_is_no_yaml_is_told_with_its_line_and_what_helps() {
        refused("a:\n\tb: 1\n", "f.yml:2: invalid YAML (");
        let tabs = parsed("a:\n\tb: 1\n").unwrap_err();
        assert!(tabs.ends_with("indent with spaces: YAML does not allow tabs"), "{tabs}");
        refused(
            "a: 1\nb: 2\na: 3\n",
            "f.yml:3: duplicate key 'a', also on line 1: keep one of them",
        );
        refused("a: {{.Node.Hostname}}\n", "f.yml:1: a key must be a scalar");
        let copied = parsed("a:\n\u{a0}\u{a0}b: 1\nc:\u{a0}2\nd: 1\n").unwrap_err();
        assert!(copied.contains("is a no-break space"), "{copied}");
        for (text, remedy) in [
            ("a: [x]# c", "put a space before the #"),
            ("```yaml\na: 1\n```", "remove the ``` lines of Markdown, or put the text in quotes"),
            ("a: [cat, -]", "put the - in quotes"),
            ("a: b: c", "its value contains ': ' and needs quotes"),
            ("a: *b", "or put the text in quotes"),
        ] {
            let error = parsed(text).unwrap_err();
            assert!(error.ends_with(remedy), "{error}");
        }
        refused("a: b: c\n", "f.yml:1: invalid YAML (");
        refused("a: *b\n", "f.yml:1: invalid YAML (");
        refused("a: !reset null\n", "f.yml:1: the tag '!reset' is not supported");
        refused("a: 1\n---\nb: 2\n", "f.yml:3: multiple YAML documents");
        refused("", "f.yml: the file is empty");
        refused("# nothing\n", "f.yml: the file is empty");
        refused(b"a: 1\nb: \xff\n", "f.yml:2: the text is not UTF-8");
        refused("a: \"x\nb: 1\n", "f.yml:");
    }

    #[test]
    fn what_would_fill_the_memory_is_refused() {
        refused(vec![b'#'; (4 << 20) + 1], "f.yml: the file is larger than 4 MiB");
        refused("[".repeat(100_000), "f.yml:1: ");
        refused("- ".repeat(100_000), "f.yml:1: ");
        let mut laughs = "a0: &a0 [lol, lol, lol, lol, lol, lol, lol, lol, lol, lol]\n".to_owned();
        for n in 1..12 {
            let before = format!("*a{}, ", n - 1).repeat(10);
            laughs += &format!("a{n}: &a{n} [{}]\n", before.trim_end_matches(", "));
        }
        refused(&laughs, "f.yml:");
        assert!(parsed(&laughs).unwrap_err().contains("exceeds 64 MiB"));
        // Each anchor deepens the one before.
        let mut tower = "a0: &a0 [x]\n".to_owned();
        for n in 1..100 {
            tower += &format!("a{n}: &a{n} [*a{}]\n", n - 1);
        }
        assert!(parsed(&tower).unwrap_err().contains("more than 64 deep"));
    }
}
