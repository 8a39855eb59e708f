//! The programs that hooks enter by tail call.

pub(crate) mod affinity;
pub(crate) mod answer;
pub(crate) mod begin;
pub(crate) mod delivery;
pub(crate) mod direct;
pub(crate) mod dnat;
pub(crate) mod egress;
pub(crate) mod encrypt;
pub(crate) mod reject;
pub(crate) mod request;
