//! Networks, floating IPs, filters and the tunnel.

pub mod access;
mod access_record;
pub mod address;
pub mod bypass;
mod dataplane;
pub mod deny_list;
pub mod encryption;
pub mod names;
pub(crate) mod network;
pub(crate) mod network_members;
pub mod policy;
pub mod syn_flood;
pub mod xdp;
