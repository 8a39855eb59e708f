//! The protobuf schema, read from the protos, so that a new field is tested without being named.

use prost::bytes::Buf as _;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

const PROTOS: [&str; 7] = [
    include_str!("../../../../../mesh/api/proto/shoal/v1/dispatcher.proto"),
    include_str!("../../../../../mesh/api/proto/shoal/v1/logs.proto"),
    include_str!("../../../../../mesh/api/proto/shoal/v1/manager.proto"),
    include_str!("../../../../../mesh/api/proto/shoal/v1/metrics.proto"),
    include_str!("../../../../../mesh/api/proto/shoal/v1/objects.proto"),
    include_str!("../../../../../mesh/api/proto/shoal/v1/proxy.proto"),
    include_str!("../../../../../mesh/api/proto/shoal/v1/specs.proto"),
];

/// `callers.rs` proves that a worker can call no others.
const SERVICES: [&str; 4] = ["Ca", "Dispatcher", "LogBroker", "ProxyBroker"];

#[derive(Clone, Debug)]
pub struct Field {
    /// The message that has it.
    pub of: &'static str,
    pub name: &'static str,
    number: u32,
    kind: &'static str,
}

/// What a field is set to.
#[derive(Clone, Debug)]
pub enum Value {
    Text(String),
    Number(u64),
}

/// The statements between the braces of a message or service; `None` if there is no such block.
fn block(keyword: &str, name: &str) -> Option<Vec<&'static str>> {
    let head = format!("\n{keyword} {name} {{");
    let rest = PROTOS.iter().find_map(|proto| Some(proto.split_once(&head)?.1))?;
    let (mut depth, mut statements) = (1, Vec::new());
    let lines = rest.lines().map(|line| line.split("//").next().unwrap());
    for statement in lines.flat_map(|line| line.split_inclusive([';', '{', '}'])) {
        match statement.chars().last() {
            Some('{') => depth += 1,
            Some('}') if depth == 1 => break,
            Some('}') => depth -= 1,
            Some(';') => statements.push(statement.trim().trim_end_matches(';')),
            _ => assert_eq!(statement.trim(), "", "a statement of {name} spans lines"),
        }
    }
    Some(statements)
}

/// Each method that a worker can call, as `Service/Method`, with the message of its request.
pub fn methods() -> Vec<(String, &'static str)> {
    let of = |service| {
        block("service", service).unwrap().into_iter().map(move |rpc| {
            let (name, rest) = rpc.strip_prefix("rpc ").unwrap().split_once('(').unwrap();
            let request = rest.split_once(')').unwrap().0.trim_start_matches("stream ");
            (format!("{service}/{name}"), request)
        })
    };
    SERVICES.into_iter().flat_map(of).collect()
}

/// The fields of a message; `None` if the name is that of a scalar or an enum.
pub fn fields(message: &'static str) -> Option<Vec<Field>> {
    let field = |statement: &'static str| {
        let (declared, number) = statement.split_once(" = ").unwrap();
        let (kind, name) = declared.rsplit_once(' ').unwrap();
        let kind = kind.trim_start_matches("repeated ").trim_start_matches("optional ");
        Field { of: message, name, number: number.parse().unwrap(), kind }
    };
    Some(block("message", message)?.into_iter().map(field).collect())
}

/// The path to every scalar of a message, through all the messages in it.
pub fn leaves(message: &'static str) -> Vec<Vec<Field>> {
    let Some(fields) = fields(message) else { return vec![Vec::new()] };
    let below = |field: Field| {
        leaves(field.kind).into_iter().map(move |rest| [vec![field.clone()], rest].concat())
    };
    fields.into_iter().flat_map(below).collect()
}

impl Field {
    pub fn is_message(&self) -> bool {
        fields(self.kind).is_some()
    }

    pub fn takes(&self, value: &Value) -> bool {
        let is_text = matches!(self.kind, "string" | "bytes") || self.kind.starts_with("map<");
        is_text == matches!(value, Value::Text(_))
    }
}

/// An encoded message with a scalar set. In a list of messages, the last one gets it.
pub fn with(message: &[u8], path: &[Field], value: &Value) -> Vec<u8> {
    let (field, rest) = path.split_first().unwrap();
    // Of a field that is there twice the last value counts, and a list gets both.
    let mut encoded = message.to_vec();
    match value {
        _ if !rest.is_empty() => {
            let (before, inner, after) = split_at_last(message, field.number);
            encoded = [before, after, &delimited(field.number, &with(inner, rest, value))].concat();
        }
        Value::Text(text) if field.kind.starts_with("map<") => {
            let entry = [delimited(1, text.as_bytes()), delimited(2, text.as_bytes())].concat();
            encoded.extend(delimited(field.number, &entry));
        }
        Value::Text(text) => encoded.extend(delimited(field.number, text.as_bytes())),
        // All bits set are not a number.
        Value::Number(bits) if field.kind == "double" => {
            encode_key(field.number, WireType::SixtyFourBit, &mut encoded);
            encoded.extend(bits.to_le_bytes());
        }
        Value::Number(number) => {
            encode_key(field.number, WireType::Varint, &mut encoded);
            encode_varint(*number, &mut encoded);
        }
    }
    encoded
}

fn delimited(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut encoded);
    encode_varint(bytes.len() as u64, &mut encoded);
    [&encoded, bytes].concat()
}

/// What stands before the last message of a field, that message, and what follows it.
fn split_at_last(message: &[u8], number: u32) -> (&[u8], &[u8], &[u8]) {
    let (mut found, mut rest) = ((message, &[][..], &[][..]), message);
    while !rest.is_empty() {
        let before = &message[..message.len() - rest.len()];
        let (of, wire_type) = decode_key(&mut rest).unwrap();
        let length = decode_varint(&mut rest).unwrap();
        if wire_type == WireType::LengthDelimited {
            let inner = &rest[..usize::try_from(length).unwrap()];
            rest.advance(inner.len());
            if of == number {
                found = (before, inner, rest);
            }
        }
    }
    found
}
