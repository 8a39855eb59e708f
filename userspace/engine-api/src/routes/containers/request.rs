//! Reads the parts of a container's creation request.

use serde_json::{Map, Value, json};

/// What a request says of each of its networks.
pub(super) fn endpoints(asked: &Map<String, Value>) -> impl Iterator<Item = (&String, &Value)> {
    let endpoints = asked.get("NetworkingConfig").and_then(|it| it["EndpointsConfig"].as_object());
    endpoints.into_iter().flatten()
}

/// An object in an object; what is none is replaced by one.
pub(super) fn part<'a>(of: &'a mut Map<String, Value>, name: &str) -> &'a mut Map<String, Value> {
    let value = of.entry(name).or_insert_with(|| json!({}));
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("it is one")
}
