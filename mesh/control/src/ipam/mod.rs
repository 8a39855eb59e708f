//! Allocation of subnets, addresses, ports and numbers.

pub(crate) mod allocator;
pub(crate) mod pool;
pub(crate) mod ports;
pub(crate) mod quarantine;
pub(crate) mod subnets;
pub(crate) mod taken_numbers;
