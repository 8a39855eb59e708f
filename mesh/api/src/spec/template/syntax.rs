//! Go template syntax: the parser for the placeholders of specs and for the CLI's `--format`.
//!
//! The crate `gtmpl` is not used: its last release is of 2021.

#![allow(missing_docs, reason = "the parts of the syntax tree are named as in Go")]

use serde_json::Value;

/// Nobody needs as many brackets or blocks within each other, and each takes some of the stack.
const DEEPEST: usize = 64;

/// What differs between the users of the parser.
pub struct Dialect {
    /// The functions that may be called.
    pub functions: &'static [&'static str],
    /// Reads a string with its double quotes; `None` if it has an unknown escape sequence.
    pub unquote: fn(&str) -> Option<String>,
}

/// A part of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Node {
    Text(String),
    Show(Pipe),
    /// A new variable, with its `$`.
    Declare(String, Pipe),
    /// Another value for one that is there.
    Assign(String, Pipe),
    If(Condition, Vec<Node>, Vec<Node>),
    With(Condition, Vec<Node>, Vec<Node>),
    /// Ends the loop around it.
    Break,
    /// Goes on with the next item of the loop around it.
    Continue,
    Range {
        /// None, that of the item, or those of index and item.
        names: Vec<String>,
        over: Pipe,
        each: Vec<Node>,
        none: Vec<Node>,
    },
}

/// What a block depends on, and the variable that has its value in there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub name: Option<String>,
    pub value: Pipe,
}

/// Calls, of which each gets what the one before it gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pipe(pub Vec<Call>);

/// A function and what it gets, or a value alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub function: Option<String>,
    pub operands: Vec<Operand>,
}

/// A value, or where it is found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operand {
    Literal(Value),
    Dot(Vec<String>),
    Variable(String, Vec<String>),
    Group(Pipe, Vec<String>),
}

impl Node {
    /// The last name of each path in it.
    pub fn fields<'n>(&'n self, found: &mut Vec<&'n str>) {
        let (pipe, blocks): (_, [&[Self]; 2]) = match self {
            Self::Text(_) | Self::Break | Self::Continue => return,
            Self::Show(pipe) | Self::Declare(_, pipe) | Self::Assign(_, pipe) => (pipe, [&[], &[]]),
            Self::If(condition, then, other) | Self::With(condition, then, other) => {
                (&condition.value, [then, other])
            }
            Self::Range { over, each, none, .. } => (over, [each, none]),
        };
        pipe.fields(found);
        blocks.into_iter().flatten().for_each(|node| node.fields(found));
    }
}

impl Pipe {
    fn fields<'n>(&'n self, found: &mut Vec<&'n str>) {
        for operand in self.0.iter().flat_map(|call| &call.operands) {
            match operand {
                Operand::Literal(_) => {}
                Operand::Dot(path) | Operand::Variable(_, path) => {
                    found.extend(path.last().map(String::as_str));
                }
                Operand::Group(pipe, path) => {
                    pipe.fields(found);
                    found.extend(path.last().map(String::as_str));
                }
            }
        }
    }
}

/// Where in the template a piece stands.
#[derive(Clone, Copy)]
struct Place {
    /// How many more brackets and blocks there may be within each other.
    deepest: usize,
    in_range: bool,
    dialect: &'static Dialect,
}

impl Place {
    fn top(dialect: &'static Dialect) -> Self {
        Self { deepest: DEEPEST, in_range: false, dialect }
    }

    fn deeper(self) -> Result<Self, String> {
        let deepest =
            self.deepest.checked_sub(1).ok_or("brackets or blocks are nested too deep")?;
        Ok(Self { deepest, ..self })
    }
}

/// Text, or what stands between braces.
enum Piece<'t> {
    Text(&'t str),
    Action(&'t str),
}

/// Reads a whole template.
///
/// # Errors
/// What is not understood.
pub fn nodes(text: &str, dialect: &'static Dialect) -> Result<Vec<Node>, String> {
    let pieces = pieces(text)?;
    let mut pieces = pieces.iter();
    let (nodes, end) = block(&mut pieces, Place::top(dialect))?;
    match end {
        None => Ok(nodes),
        Some(end) => Err(format!("unexpected {{{{{end}}}}}")),
    }
}

/// Reads what stands between the braces of one action, if that is a single call or value.
pub(super) fn call(inside: &str, dialect: &'static Dialect) -> Option<Call> {
    let [call] = pipe(inside, Place::top(dialect)).ok()?.0.try_into().ok()?;
    Some(call)
}

fn pieces(text: &str) -> Result<Vec<Piece<'_>>, String> {
    let (mut pieces, mut rest, mut trims) = (Vec::new(), text, false);
    while let Some((before, after)) = rest.split_once("{{") {
        let length = action(after).ok_or_else(|| format!("no }}}} in {text:?}"))?;
        let inside = &after[..length];
        let before = if trims { before.trim_start() } else { before };
        let trimmed = inside.strip_prefix("- ").or_else(|| inside.strip_prefix("-\n"));
        pieces.push(Piece::Text(if trimmed.is_some() { before.trim_end() } else { before }));
        let inside = trimmed.unwrap_or(inside);
        let ended = inside.strip_suffix(" -");
        trims = ended.is_some();
        pieces.push(Piece::Action(ended.unwrap_or(inside).trim()));
        rest = &after[length + 2..];
    }
    pieces.push(Piece::Text(if trims { rest.trim_start() } else { rest }));
    Ok(pieces)
}

/// Bytes up to the closing braces, not counting those in a quoted text.
pub(super) fn action(text: &str) -> Option<usize> {
    let mut at = 0;
    while !text[at..].starts_with("}}") {
        let next = text[at..].chars().next()?;
        at += if matches!(next, '"' | '`') { quoted(&text[at..])? } else { next.len_utf8() };
    }
    Some(at)
}

/// Bytes of the quoted text that this begins with.
fn quoted(text: &str) -> Option<usize> {
    let quote = text.chars().next()?;
    let mut escaped = false;
    let end = text.char_indices().skip(1).find(|(_, letter)| {
        let ends = *letter == quote && !escaped;
        escaped = *letter == '\\' && !escaped && quote == '"';
        ends
    });
    end.map(|(at, _)| at + 1)
}

/// Reads up to the end of a block, and says what ended it: `end`, or `else` with what follows.
fn block<'t>(
    pieces: &mut std::slice::Iter<'_, Piece<'t>>,
    place: Place,
) -> Result<(Vec<Node>, Option<&'t str>), String> {
    let place = place.deeper()?;
    let mut nodes = Vec::new();
    while let Some(piece) = pieces.next() {
        let inside = match piece {
            Piece::Text("") => continue,
            Piece::Text(text) => {
                nodes.push(Node::Text(text.replace("\\t", "\t").replace("\\n", "\n")));
                continue;
            }
            Piece::Action(inside) => *inside,
        };
        if inside.starts_with("/*") {
            continue;
        }
        let (word, rest) = inside.split_once(char::is_whitespace).unwrap_or((inside, ""));
        match word {
            "end" | "else" => return Ok((nodes, Some(inside))),
            "if" | "with" | "range" => nodes.push(branch(pieces, (word, rest), inside, place)?),
            "break" | "continue" if !place.in_range => {
                return Err(format!("{{{{{word}}}}} outside {{{{range}}}}"));
            }
            "break" => nodes.push(Node::Break),
            "continue" => nodes.push(Node::Continue),
            _ => nodes.push(statement(inside, place)?),
        }
    }
    Ok((nodes, None))
}

/// A variable that gets a value, or a value to show.
fn statement(inside: &str, place: Place) -> Result<Node, String> {
    if inside.starts_with('$')
        && let Some((name, value)) = inside.split_once('=')
    {
        let declared = name.strip_suffix(':');
        let name = declared.unwrap_or(name).trim_end();
        if name[1..].chars().all(|letter| letter.is_alphanumeric() || letter == '_') {
            let (name, value) = (name.to_owned(), pipe(value, place)?);
            return Ok(match declared {
                Some(_) => Node::Declare(name, value),
                None => Node::Assign(name, value),
            });
        }
    }
    Ok(Node::Show(pipe(inside, place)?))
}

/// Reads a block with its condition, up to its own end.
fn branch<'t>(
    pieces: &mut std::slice::Iter<'_, Piece<'t>>,
    (word, condition): (&str, &'t str),
    whole: &str,
    place: Place,
) -> Result<Node, String> {
    let (names, condition) = match condition.split_once(":=") {
        Some((names, condition)) if names.trim_start().starts_with('$') => {
            (names.split(',').map(|name| name.trim().to_owned()).collect(), condition)
        }
        _ => (Vec::new(), condition),
    };
    let value = pipe(condition, place)?;
    let unended = || format!("no {{{{end}}}} for {{{{{whole}}}}}");
    let inner = Place { in_range: place.in_range || word == "range", ..place };
    let (then, end) = block(pieces, inner)?;
    let other = match end.ok_or_else(unended)?.strip_prefix("else").map(str::trim) {
        None => Vec::new(),
        Some("") => {
            let (other, end) = block(pieces, place)?;
            end.filter(|end| *end == "end").ok_or_else(unended)?;
            other
        }
        // `else if` ends with the whole.
        Some(inner) => {
            let (word, rest) = inner.split_once(char::is_whitespace).unwrap_or((inner, ""));
            if !matches!(word, "if" | "with") {
                return Err(format!("{{{{else {inner}}}}} is not supported"));
            }
            let place = place.deeper()?;
            vec![branch(pieces, (word, rest), whole, place)?]
        }
    };
    if word == "range" {
        return Ok(Node::Range { names, over: value, each: then, none: other });
    }
    let condition = Condition { name: names.into_iter().next(), value };
    Ok(match word {
        "if" => Node::If(condition, then, other),
        _ => Node::With(condition, then, other),
    })
}

fn pipe(text: &str, place: Place) -> Result<Pipe, String> {
    let mut rest = text;
    let pipe = calls(&mut rest, place)?;
    if rest.is_empty() { Ok(pipe) } else { Err(format!("unexpected {rest:?}")) }
}

/// Reads calls up to a closing bracket or the end.
fn calls(rest: &mut &str, place: Place) -> Result<Pipe, String> {
    let (whole, place) = (*rest, place.deeper()?);
    let mut calls = Vec::new();
    loop {
        let mut call = Call { function: None, operands: Vec::new() };
        loop {
            *rest = rest.trim_start();
            match rest.chars().next() {
                None | Some('|' | ')') => break,
                Some('(') => {
                    *rest = &rest[1..];
                    let inner = self::calls(rest, place)?;
                    let unclosed = || format!("a bracket is not closed in {{{{{whole}}}}}");
                    *rest = rest.strip_prefix(')').ok_or_else(unclosed)?;
                    let path = if rest.starts_with('.') { path(word(rest))? } else { Vec::new() };
                    call.operands.push(Operand::Group(inner, path));
                }
                Some('"' | '`') => {
                    let length =
                        quoted(rest).ok_or_else(|| format!("unterminated string {rest}"))?;
                    let (text, after) = rest.split_at(length);
                    let value = match text.strip_prefix('`') {
                        Some(raw) => Some(raw.trim_end_matches('`').to_owned()),
                        None => (place.dialect.unquote)(text),
                    };
                    let value = value.ok_or_else(|| format!("invalid string {text}"))?;
                    *rest = after;
                    call.operands.push(Operand::Literal(value.into()));
                }
                Some(_) => {
                    let word = word(rest);
                    let is_first = call.function.is_none() && call.operands.is_empty();
                    match operand(word)? {
                        Some(operand) => call.operands.push(operand),
                        None if is_first && place.dialect.functions.contains(&word) => {
                            call.function = Some(word.to_owned());
                        }
                        // A function without operands among operands.
                        None => {
                            return Err(format!(
                                "function {word:?} is not known, fields begin with a dot: {{{{.{word}}}}}"
                            ));
                        }
                    }
                }
            }
        }
        match (&call.function, call.operands.as_slice()) {
            (None, []) => return Err(format!("missing value in {{{{{whole}}}}}")),
            (None, [_]) if calls.is_empty() => {}
            (None, [_]) => {
                let to = whole.rsplit('|').next().unwrap_or_default().trim();
                return Err(format!("expected a function after the pipe, not {to:?}"));
            }
            (None, _) => return Err(format!("{whole:?} passes arguments to a non-function")),
            (Some(_), _) => {}
        }
        calls.push(call);
        match rest.strip_prefix('|') {
            Some(next) => *rest = next,
            None => return Ok(Pipe(calls)),
        }
    }
}

/// Takes a word off the beginning.
fn word<'t>(rest: &mut &'t str) -> &'t str {
    let ends = |letter: char| letter.is_whitespace() || "()|\"`".contains(letter);
    let (word, after) = rest.split_at(rest.find(ends).unwrap_or(rest.len()));
    *rest = after;
    word
}

/// `None` for a function.
fn operand(word: &str) -> Result<Option<Operand>, String> {
    if word.starts_with('.') {
        return Ok(Some(Operand::Dot(path(word)?)));
    }
    if word.starts_with('$') {
        let (name, fields) = word.split_at(word.find('.').unwrap_or(word.len()));
        return Ok(Some(Operand::Variable(name.to_owned(), path(fields)?)));
    }
    let literal = match word {
        "nil" => Some(Value::Null),
        word => serde_json::from_str(word).ok().filter(|value: &Value| !value.is_null()),
    };
    Ok(literal.map(Operand::Literal))
}

/// `.Spec.Role`; nothing and a dot alone are the whole.
fn path(word: &str) -> Result<Vec<String>, String> {
    let Some(names) = word.strip_prefix('.').filter(|names| !names.is_empty()) else {
        return Ok(Vec::new());
    };
    let name = |name: &str| {
        let good = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || c == '_');
        good.then(|| name.to_owned())
    };
    names
        .split('.')
        .map(name)
        .collect::<Option<_>>()
        .ok_or_else(|| format!("{word:?} is not a field"))
}
