//! JSON objects as Go reads and writes them: names match in any case, `null` means not set, and
//! empty fields are omitted. An object keeps its unknown fields.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// Labels, options and the like.
pub type Texts = BTreeMap<String, String>;

/// The unknown fields of an object.
pub type Rest = Map<String, Value>;

/// Go's `omitempty`: a value that is not set is omitted.
pub trait IsSet {
    /// Whether the value is not empty, zero or false.
    fn is_set(&self) -> bool;
}

impl IsSet for String {
    fn is_set(&self) -> bool {
        !self.is_empty()
    }
}

impl IsSet for bool {
    fn is_set(&self) -> bool {
        *self
    }
}

impl<T> IsSet for Option<T> {
    fn is_set(&self) -> bool {
        self.is_some()
    }
}

impl<T> IsSet for Vec<T> {
    fn is_set(&self) -> bool {
        !self.is_empty()
    }
}

impl<K, V> IsSet for BTreeMap<K, V> {
    fn is_set(&self) -> bool {
        !self.is_empty()
    }
}

macro_rules! numbers {
    ($($number:ident)*) => {$(
        impl IsSet for $number {
            fn is_set(&self) -> bool {
                *self != 0
            }
        }
    )*};
}
numbers!(u32 u64 i32 i64);

impl IsSet for Value {
    /// Looks inside: clients send objects in which nothing is set.
    fn is_set(&self) -> bool {
        match self {
            Self::Null | Self::Bool(false) => false,
            Self::Number(number) => number.as_f64() != Some(0.0),
            Self::String(text) => !text.is_empty(),
            Self::Array(items) => !items.is_empty(),
            Self::Object(fields) => fields.values().any(IsSet::is_set),
            Self::Bool(true) => true,
        }
    }
}

/// Whether `object!` writes a field. `always` is not empty if the field has that mark.
#[doc(hidden)]
pub fn is_written(always: &[&str], value: &impl IsSet) -> bool {
    !always.is_empty() || value.is_set()
}

/// Defines JSON objects. Each field has its name in JSON; `always` writes it even if it is empty.
#[macro_export]
macro_rules! object {
    ($(
        $(#[$about:meta])*
        $name:ident { $($(#[$what:meta])* $field:ident: $type:ty = $key:literal $($always:ident)?,)* }
    )*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $(#[doc = concat!("`", $key, "`.")] $(#[$what])* pub $field: $type,)*
            /// The fields that this release does not know.
            pub rest: $crate::Rest,
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap as _;
                let mut map = serializer.serialize_map(None)?;
                $(
                    if $crate::is_written(&[$(stringify!($always))?], &self.$field) {
                        map.serialize_entry($key, &self.$field)?;
                    }
                )*
                for (key, value) in &self.rest {
                    map.serialize_entry(key, value)?;
                }
                map.end()
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct Reader;
                impl<'de> serde::de::Visitor<'de> for Reader {
                    type Value = $name;

                    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                        f.write_str("an object")
                    }

                    fn visit_map<A: serde::de::MapAccess<'de>>(
                        self,
                        mut map: A,
                    ) -> Result<$name, A::Error> {
                        let mut read = $name::default();
                        while let Some(key) = map.next_key::<String>()? {
                            $(
                                if key.eq_ignore_ascii_case($key) {
                                    let value = map.next_value::<Option<$type>>();
                                    let value = value.map_err(|error| {
                                        let text = format_args!("{}: {error}", $key);
                                        <A::Error as serde::de::Error>::custom(text)
                                    })?;
                                    if let Some(value) = value {
                                        read.$field = value;
                                    }
                                    continue;
                                }
                            )*
                            read.rest.insert(key, map.next_value()?);
                        }
                        Ok(read)
                    }
                }
                deserializer.deserialize_map(Reader)
            }
        }

        impl $crate::IsSet for $name {
            fn is_set(&self) -> bool {
                true
            }
        }
    )*};
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    object! {
        /// For these tests.
        Inner { count: u64 = "Count", }
        /// For these tests.
        Outer {
            name: String = "Name" always,
            inner: Option<Inner> = "Inner",
            words: Vec<String> = "Words",
        }
    }

    fn read(value: Value) -> Outer {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn names_are_read_in_any_case_and_null_is_not_set() {
        let read = read(json!({ "name": "a", "INNER": { "cOUNT": 3 }, "Words": null }));
        assert_eq!((read.name.as_str(), read.inner.unwrap().count), ("a", 3));
        assert!(read.words.is_empty() && read.rest.is_empty());
    }

    #[test]
    fn what_is_not_known_is_kept_and_what_is_empty_is_left_out() {
        let sent = json!({ "Colour": { "Red": 1 }, "Inner": { "Count": 0, "Size": "7" } });
        let shown = serde_json::to_value(read(sent)).unwrap();
        let expected = json!({ "Name": "", "Colour": { "Red": 1 }, "Inner": { "Size": "7" } });
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_wrong_type_is_told_with_the_way_to_it() {
        let sent = json!({ "Inner": { "Count": "3" } });
        let error = serde_json::from_value::<Outer>(sent).unwrap_err().to_string();
        assert_eq!(error, "Inner: Count: invalid type: string \"3\", expected u64");
    }

    #[test]
    fn an_object_of_empty_things_is_not_set() {
        assert!(!json!({ "CredentialSpec": null, "Seccomp": { "Mode": "" } }).is_set());
        assert!(json!({ "NoNewPrivileges": true }).is_set());
    }
}
