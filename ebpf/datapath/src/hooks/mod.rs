//! The programs that are attached to interfaces.

pub(crate) mod decrypted_tc;
pub(crate) mod host_tc;
pub(crate) mod ingress_tc;
pub(crate) mod ingress_xdp;
pub(crate) mod l3_tc;
pub(crate) mod mesh_tc;
pub(crate) mod names_tc;
pub(crate) mod overlay_tc;
pub(crate) mod reply_xdp;
pub(crate) mod task_tc;
