//! The tables that a packet is looked up in: maps in the kernel, collections in the test bed.

use crate::{
    external::ExternalTables, respond::RespondTables, runs::RunTables, search::SearchTables,
};

/// The tables of all directories, for hooks and stages. No method blocks or fails half-way.
pub trait Tables: ExternalTables + RespondTables + RunTables + SearchTables {}

impl<T: ExternalTables + RespondTables + RunTables + SearchTables> Tables for T {}
