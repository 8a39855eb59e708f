//! The setting for the capacity of the flow table.

use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::Deserialize;

/// At 85 bytes for each flow, the largest table takes 1.4 GB.
const RANGE: RangeInclusive<u32> = 1_024..=16_777_216;

/// A number of flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "i64")]
pub struct Flows(pub(super) u32);

impl TryFrom<i64> for Flows {
    type Error = String;

    fn try_from(number: i64) -> Result<Self, String> {
        let flows = u32::try_from(number).ok().filter(|flows| RANGE.contains(flows));
        flows.map(Self).ok_or_else(expected)
    }
}

impl FromStr for Flows {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse::<i64>().map_err(|_| expected())?.try_into()
    }
}

fn expected() -> String {
    format!("expected a number of flows from {} to {}", RANGE.start(), RANGE.end())
}
