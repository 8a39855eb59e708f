//! Clusters without hosts: [`sim`] runs one under a seed, [`scale`] one of any size.
//!
//! A crate of its own, because it is optimised in debug builds too and the lab need not be.

pub mod scale;
pub mod sim;
