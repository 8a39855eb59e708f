//! The fields of an object of the Docker Engine API, which are consumed as they are read.
//!
//! Whatever is left at the end was not carried over, be it a field that Shoal lacks or one of a
//! newer engine. So nobody has to keep a list of them.

use serde_json::{Map, Value};
use shoal_docker_model::Mirror;

/// A part of an object. Paths are names joined by dots. A consumed field becomes null.
pub struct Fields<'v>(Option<&'v mut Value>);

impl Fields<'_> {
    /// Reads a copy of an object. Returns what `read` made of it, and the paths that it left.
    pub fn read<T>(object: &Value, read: impl FnOnce(Fields<'_>) -> T) -> (T, Vec<String>) {
        let (mut object, mut paths) = (object.clone(), Vec::new());
        let made = read(Fields(Some(&mut object)));
        left(&object, "", &mut paths);
        paths.sort();
        (made, paths)
    }

    /// Looks at a field without consuming it.
    pub fn peek(&self, path: &str) -> &Value {
        let part = self.0.as_deref().unwrap_or(&Value::Null);
        path.split('.').fold(part, |part, name| &part[name])
    }

    /// The fields below one. That it exists counts as read, what it holds does not.
    pub fn part(&mut self, path: &str) -> Fields<'_> {
        let mut part = self.slot(path);
        if let Some(Value::Object(map)) = &mut part {
            map.entry("").or_insert(Value::Null);
        }
        Fields(part)
    }

    /// Consumes a field with all that it holds.
    pub fn take(&mut self, path: &str) -> Value {
        self.slot(path).map(Value::take).unwrap_or_default()
    }

    /// Consumes a field if `convert` understands it. Null otherwise.
    pub fn convert<T: Into<Value>>(
        &mut self,
        path: &str,
        convert: impl FnOnce(&Value) -> Option<T>,
    ) -> Value {
        let Some(slot) = self.slot(path) else { return Value::Null };
        let Some(converted) = convert(slot) else { return Value::Null };
        slot.take();
        converted.into()
    }

    /// Consumes a string. Empty if the field is none.
    pub fn text(&mut self, path: &str) -> String {
        let text = self.convert(path, |it| it.as_str().map(str::to_owned));
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Consumes a field, and returns null if it is what applies anyway.
    pub fn unless(&mut self, path: &str, default: impl Into<Value>) -> Value {
        self.skip(path, default);
        self.take(path)
    }

    /// Consumes a field only if it is what applies anyway.
    pub fn skip(&mut self, path: &str, default: impl Into<Value>) {
        self.convert(path, |it| (*it == default.into()).then_some(()));
    }

    /// Consumes the fields of `M` that a Compose file has unchanged. Returns their keys and the
    /// `converted` ones, without empty entries.
    pub fn compose<M: Mirror>(&mut self, mut converted: Value) -> Value {
        for key in M::compose_keys() {
            converted[key.compose] = self.unless(key.json, key.default);
        }
        compact(converted)
    }

    /// Consumes fields that are the old cluster's own records, not settings.
    pub fn state(&mut self, paths: &[&str]) {
        for path in paths {
            self.take(path);
        }
    }

    /// Reads each item of a list.
    pub fn each<T>(&mut self, path: &str, mut read: impl FnMut(Fields<'_>) -> Option<T>) -> Vec<T> {
        let items = self.slot(path).and_then(Value::as_array_mut).into_iter().flatten();
        items.filter_map(|item| read(Fields(Some(item)))).collect()
    }

    /// A missing field is added as null, which marks its parent as read.
    fn slot(&mut self, path: &str) -> Option<&mut Value> {
        path.split('.').try_fold(self.0.as_deref_mut()?, |part, name| {
            Some(part.as_object_mut()?.entry(name).or_insert(Value::Null))
        })
    }
}

/// Collects what is left. Zero, false and `{}` count: in an unknown field they may be settings.
fn left(value: &Value, path: &str, paths: &mut Vec<String>) {
    match value {
        Value::Null => {}
        Value::String(text) if text.is_empty() => {}
        Value::Array(items) if items.is_empty() => {}
        Value::Array(items) if is_partly_read(value) => {
            for (at, item) in items.iter().enumerate() {
                left(item, &format!("{path}[{at}]"), paths);
            }
        }
        Value::Object(map) if is_partly_read(value) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (name, field) in map {
                left(field, &format!("{path}{dot}{name}"), paths);
            }
        }
        _ => paths.push(path.to_owned()),
    }
}

fn is_partly_read(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(is_partly_read),
        Value::Object(map) => map.values().any(is_partly_read),
        other => other.is_null(),
    }
}

/// A map without its null and empty entries. What the other entries hold stays as it is.
pub fn compact(value: Value) -> Value {
    let Value::Object(map) = value else { return value };
    let is_set = |value: &Value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
        Value::Bool(_) | Value::Number(_) => true,
    };
    map.into_iter().filter(|(_, value)| is_set(value)).collect::<Map<_, _>>().into()
}

/// Nanoseconds as a duration of a Compose file.
pub fn duration(nanos: &Value) -> Option<String> {
    Some(match nanos.as_u64()? {
        nanos if nanos % 1_000_000_000 == 0 => format!("{}s", nanos / 1_000_000_000),
        nanos if nanos % 1_000_000 == 0 => format!("{}ms", nanos / 1_000_000),
        nanos => format!("{nanos}ns"),
    })
}
