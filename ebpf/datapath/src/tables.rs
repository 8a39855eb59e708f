//! The tables that a packet is looked up in: maps in the kernel, collections in the test bed.

use crate::{
    policy::PolicyTables, respond::RespondTables, runs::RunTables, search::SearchTables,
    splice::SpliceTables,
};

/// The tables of all directories, for hooks and stages. No method blocks or fails half-way.
pub trait Tables: SpliceTables + RespondTables + RunTables + SearchTables + PolicyTables {}

impl<T: SpliceTables + RespondTables + RunTables + SearchTables + PolicyTables> Tables for T {}
