//! The tables that a packet is looked up in: maps in the kernel, collections in the test bed.

use crate::{nat::NatTables, respond::RespondTables};

/// The tables of all directories, for hooks and stages. No method blocks or fails half-way.
pub trait Tables: NatTables + RespondTables {}

impl<T: NatTables + RespondTables> Tables for T {}
