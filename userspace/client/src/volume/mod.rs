//! Finds, copies and moves the data of volumes.

pub mod locations;
pub mod moving;
mod rounds;
pub mod transfer;
