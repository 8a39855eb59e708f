//! Users' writes, one file for each kind of object or command.

pub(crate) mod addresses;
pub(crate) mod attached;
pub(crate) mod cluster;
pub(crate) mod deny_list;
pub(crate) mod networks;
pub(crate) mod rebalance;
pub(crate) mod secrets;
pub(crate) mod slots;
pub(crate) mod task_drain;
pub(crate) mod warnings;
