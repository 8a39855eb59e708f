//! The host's own network: interfaces, routes, neighbours, ports and sysctls.

pub(crate) mod ethtool;
pub(crate) mod forwarding;
pub(crate) mod host_checks;
pub(crate) mod host_link;
pub(crate) mod interfaces;
pub(crate) mod ipsec;
pub(crate) mod local_routes;
pub(crate) mod loopback;
pub(crate) mod mtu;
pub(crate) mod neighbours;
pub(crate) mod net;
pub(crate) mod netlink;
pub(crate) mod ports;
pub(crate) mod pseudo_addresses;
pub(crate) mod reserved_ports;
pub(crate) mod routes;
pub(crate) mod saved_listeners;
pub(crate) mod servers;
