//! Objects as Go reads and writes them: names in any case, `null` for what is not said, and what is
//! empty left out. An object keeps what it does not know.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// What goes by a name that an object does not know.
pub type Rest = Map<String, Value>;

/// Whether a value says anything; what does not is left out, as Go's `omitempty` has it.
pub trait IsSet {
    /// Whether it does.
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

/// Whether a field is shown.
///
/// * `always` - is not empty where it is shown though it says nothing.
pub fn shows(always: &[&str], value: &impl IsSet) -> bool {
    !always.is_empty() || value.is_set()
}

/// Makes types of the API. Each field has its name in JSON; `always` shows it though it is empty.
macro_rules! object {
    ($(
        $(#[$about:meta])*
        $name:ident { $($(#[$what:meta])* $field:ident: $type:ty = $key:literal $($always:ident)?,)* }
    )*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $($(#[$what])* pub $field: $type,)*
            /// What this release does not know.
            pub rest: $crate::object::Rest,
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap as _;
                let mut map = serializer.serialize_map(None)?;
                $(
                    if $crate::object::shows(&[$(stringify!($always))?], &self.$field) {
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

        impl $crate::object::IsSet for $name {
            fn is_set(&self) -> bool {
                true
            }
        }
    )*};
}
pub(crate) use object;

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
    fn names_are_read_in_any_case_and_null_says_nothing() {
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
    fn an_object_of_empty_things_says_nothing() {
        assert!(!json!({ "CredentialSpec": null, "Seccomp": { "Mode": "" } }).is_set());
        assert!(json!({ "NoNewPrivileges": true }).is_set());
    }
}
