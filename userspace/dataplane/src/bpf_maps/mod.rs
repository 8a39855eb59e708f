//! The contents of the BPF maps, one file for each kind of table.

pub(crate) mod aborts;
pub(crate) mod accounts;
pub(crate) mod address_links;
pub(crate) mod addresses;
pub(crate) mod binding_ports;
pub(crate) mod bindings;
pub(crate) mod cookies;
pub(crate) mod endpoint_cache;
pub(crate) mod endpoints;
pub(crate) mod flow_growth;
pub(crate) mod flow_sweep;
pub(crate) mod flow_table;
pub(crate) mod forwarders;
pub(crate) mod inner_maps;
pub(crate) mod ipsec;
pub(crate) mod maps;
pub(crate) mod meter;
pub(crate) mod nodes;
pub(crate) mod own_ports;
pub(crate) mod rings;
pub(crate) mod route_classes;
pub(crate) mod screening;
pub(crate) mod tables;
pub(crate) mod task_flows;
pub(crate) mod xdp_nics;
