//! Reads JSON objects as Go's decoder does: keys may have any case, and `null` means absent.
//!
//! Image builders and Docker's clients rely on both. The target's fields have lower-case names.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize as _, Deserializer};
use serde_json::{Map, Value};

pub(crate) fn from_object<T: DeserializeOwned>(
    fields: Map<String, Value>,
) -> serde_json::Result<T> {
    let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
    serde_json::from_value(fields.map(|(key, value)| (key.to_lowercase(), value)).collect())
}

/// Deserializes a field that holds such an object.
pub(crate) fn like_go<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    Option::deserialize(deserializer)?.map(from_object).transpose().map_err(D::Error::custom)
}
