//! Conversions between protobuf messages and their JSON objects, generated from a table of fields.
//!
//! A row of `mirror!` has the field's protobuf name, its type in JSON, and Docker's name:
//!
//! ```text
//! oom_score_adj: i32 = "OomScoreAdj", since 46, compose "oom_score_adj";
//! ```
//!
//! | Optional part | Meaning |
//! | --- | --- |
//! | `always` | the field is written even if it is empty |
//! | `via Adapter` | the two types differ, and this `Adapter` converts them |
//! | `since 46` | the field is new in API 1.46; see `version_compat` |
//! | `compose "key"` | a Compose file has the same value under this key; `migrate` copies it |
//!
//! After the rows, `docker_only` lists fields that are not stored, with the value that is shown,
//! `stored_only` those that Docker's JSON lacks, and `check` names a function that may refuse the
//! object.

use serde_json::Value;
use shoal_api::Words;

use crate::Error;

/// A JSON object that has the fields of a protobuf message.
pub trait Mirror {
    /// The message.
    type Stored;

    /// The fields whose values are the same in a Compose file.
    fn compose_keys() -> Vec<ComposeKey>;

    /// Copies from `stored` the fields that are newer than API 1.`version`.
    fn keep_newer(new: &mut Self::Stored, stored: &Self::Stored, version: u32);
}

/// A field whose value is the same in JSON and in a Compose file.
pub struct ComposeKey {
    /// Its name in JSON.
    pub json: &'static str,
    /// Its key in a Compose file.
    pub compose: &'static str,
    /// The value that means "not set".
    pub default: Value,
}

/// Converts a field whose stored type `S` differs from its type `J` in JSON.
pub(crate) trait Adapter<S, J> {
    fn to_json(stored: S) -> J;
    fn to_stored(json: J) -> Result<S, Error>;
}

/// Adapter for a list of objects.
pub(crate) struct List;
/// Adapter for an object that may be missing. An empty one is kept, since clients compare.
pub(crate) struct Optional;
/// Like [`Optional`], but a missing object is shown as an empty one: users' templates look into it.
pub(crate) struct NeverNull;

impl<S: TryFrom<J, Error = Error>, J: From<S>> Adapter<Vec<S>, Vec<J>> for List {
    fn to_json(stored: Vec<S>) -> Vec<J> {
        stored.into_iter().map(J::from).collect()
    }

    fn to_stored(json: Vec<J>) -> Result<Vec<S>, Error> {
        json.into_iter().map(S::try_from).collect()
    }
}

impl<S: TryFrom<J, Error = Error>, J: From<S>> Adapter<Option<S>, Option<J>> for Optional {
    fn to_json(stored: Option<S>) -> Option<J> {
        stored.map(J::from)
    }

    fn to_stored(json: Option<J>) -> Result<Option<S>, Error> {
        json.map(S::try_from).transpose()
    }
}

impl<S, J: From<S>> Adapter<Option<S>, Option<J>> for NeverNull
where
    S: TryFrom<J, Error = Error> + Default + PartialEq,
{
    fn to_json(stored: Option<S>) -> Option<J> {
        Some(stored.unwrap_or_default().into())
    }

    fn to_stored(json: Option<J>) -> Result<Option<S>, Error> {
        Ok(json.map(S::try_from).transpose()?.and_then(non_default))
    }
}

/// An enum is its own adapter: it is stored as a number, and shown as a word.
impl<E: Words> Adapter<i32, String> for E {
    fn to_json(stored: i32) -> String {
        let word = |number: i32| E::WORDS.iter().find(|(_, value)| (*value).into() == number);
        let found = word(stored).or_else(|| word(E::default().into()));
        found.expect("the table has every value").0.to_owned()
    }

    fn to_stored(json: String) -> Result<i32, Error> {
        word_or_default::<E>(&json).map(E::into)
    }
}

/// The value of an enum's word; the default for an empty one.
///
/// # Errors
/// The word is unknown.
pub fn word_or_default<E: Words>(text: &str) -> Result<E, Error> {
    if text.is_empty() { Ok(E::default()) } else { word(text) }
}

/// The value of a word that is required.
pub(crate) fn word<E: Words>(text: &str) -> Result<E, Error> {
    E::from_word(text).ok_or_else(|| Error::Invalid(format!("invalid {}: {text:?}", E::NAME)))
}

/// `None` for an empty message: that is how the cluster stores it.
pub(crate) fn non_default<T: Default + PartialEq>(message: T) -> Option<T> {
    unless(message, T::default())
}

/// `None` for a value that applies anyway: that is how the cluster stores it.
pub(crate) fn unless<T: PartialEq>(value: T, default: T) -> Option<T> {
    (value != default).then_some(value)
}

/// Defines JSON objects with `From` and `TryFrom` for their messages; the header has the syntax.
macro_rules! mirror {
    ($(
        $(#[$about:meta])*
        struct $name:ident for $stored:ident {
            $(
                $field:ident: $type:ty = $key:literal $($always:ident)?
                $(, via $via:ty)? $(, since $since:literal)? $(, compose $compose:literal)?;
            )*
        }
        $(docker_only { $($extra:ident: $extra_type:ty = $extra_key:literal => $shown:expr;)* })?
        $(stored_only { $($hidden:ident),* })?
        $(check $check:ident;)?
    )*) => {$(
        $crate::object! {
            $(#[$about])*
            $name {
                $($field: $type = $key $($always)?,)*
                $($($extra: $extra_type = $extra_key,)*)?
            }
        }

        impl From<shoal_api::$stored> for $name {
            fn from(stored: shoal_api::$stored) -> Self {
                let shoal_api::$stored { $($field,)* $($($hidden: _,)*)? } = stored;
                $($(let $field = <$via as $crate::convert::Adapter<_, _>>::to_json($field);)?)*
                Self { $($field,)* $($($extra: $shown,)*)? rest: $crate::Rest::new() }
            }
        }

        impl TryFrom<$name> for shoal_api::$stored {
            type Error = $crate::Error;

            fn try_from(json: $name) -> Result<Self, $crate::Error> {
                $($check(&json)?;)?
                let $name { $($field,)* $($($extra: _,)*)? rest: _ } = json;
                $($(let $field = <$via as $crate::convert::Adapter<_, _>>::to_stored($field)?;)?)*
                Ok(Self { $($field,)* $($($hidden: Default::default(),)*)? })
            }
        }

        impl $crate::Mirror for $name {
            type Stored = shoal_api::$stored;

            fn compose_keys() -> Vec<$crate::ComposeKey> {
                vec![$($($crate::ComposeKey {
                    json: $key,
                    compose: $compose,
                    default: serde_json::json!(<$type>::default()),
                },)?)*]
            }

            #[allow(unused_variables, reason = "most objects have no newer field")]
            fn keep_newer(new: &mut Self::Stored, stored: &Self::Stored, version: u32) {
                $($(if version < $since {
                    new.$field.clone_from(&stored.$field);
                })?)*
            }
        }
    )*};
}
pub(crate) use mirror;
