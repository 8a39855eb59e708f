//! Attaches the programs to NICs, with TC and XDP.

pub(crate) mod accept;
pub(crate) mod clsact;
pub(crate) mod links;
pub(crate) mod offloads;
pub(crate) mod steer;
pub(crate) mod uplinks;
pub(crate) mod xdp;
pub(crate) mod xdp_judge;
pub(crate) mod xdp_sampler;
