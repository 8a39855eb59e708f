//! The oracles: the guarantees, as clients and operators can observe them.

pub mod doctor;
pub mod leaks;
pub mod policy;
pub mod settled;
pub mod step;

use crate::plan::Oracle;

/// A guarantee that did not hold.
#[derive(Clone, Debug)]
pub struct Violation {
    pub oracle: Oracle,
    pub detail: String,
}

impl Violation {
    pub fn new(oracle: Oracle, detail: impl std::fmt::Display) -> Self {
        Self { oracle, detail: format!("{detail:#}") }
    }
}
