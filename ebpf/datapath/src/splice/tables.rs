//! The table of spliced connections.

use crate::{
    abi::{FlowKey, Splice},
    cookie::CookieTables,
    external::ExternalTables,
};

/// `SPLICES`. An entry goes with its flow's binding.
pub trait SpliceTables: ExternalTables + CookieTables {
    /// A flow's splice. It need not show later changes.
    fn splice(&self, flow: &FlowKey) -> Option<&Splice>;

    /// Changes it in place.
    fn edit_splice(&self, flow: &FlowKey, edit: impl FnOnce(&mut Splice));

    /// Stores one in place of any other; false if the table is full.
    fn put_splice(&self, flow: &FlowKey, splice: &Splice) -> bool;

    /// A key that only this node knows.
    fn secret(&self) -> u64;
}
