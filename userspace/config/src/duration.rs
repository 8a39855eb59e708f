//! Durations in the configuration, written as on the command line.

use std::str::FromStr;
use std::time::Duration;

use serde::Deserialize;

use crate::parse;

/// `10m`, `168h`; 0 is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Span(pub(super) Duration);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse::nanos(text).map(Duration::from_nanos).map(Self)
    }
}

impl TryFrom<String> for Span {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}
