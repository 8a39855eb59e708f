//! The programs that are attached to interfaces.
//!
//! They decide on [plain](crate::wire::ip::Ip::is_plain) TCP and UDP packets that need no search,
//! and leave all others to a [stage](crate::stages). `fast_path.rs` has the way of a known flow.

pub(crate) mod cookie_xdp;
pub(crate) mod decrypted_tc;
pub(crate) mod external_xdp;
pub(crate) mod fast_path;
pub(crate) mod host_tc;
pub(crate) mod ingress_tc;
pub(crate) mod ingress_xdp;
pub(crate) mod l3_tc;
pub(crate) mod mesh_tc;
pub(crate) mod names_tc;
pub(crate) mod overlay_tc;
pub(crate) mod own_address;
pub(crate) mod reply_xdp;
pub(crate) mod request_xdp;
pub(crate) mod run_xdp;
pub(crate) mod sender;
pub(crate) mod tag_xdp;
pub(crate) mod task_tc;
pub(crate) mod verdict_xdp;
