//! The programs that hooks enter by tail call, one for each IP family.
//!
//! A stage parses the packet again, and counts it in its hook's place.

pub mod admit;
pub mod answer;
pub mod begin;
pub mod bind;
pub mod challenge;
mod deliver;
pub mod direct;
pub mod egress;
pub mod encrypt;
pub mod forwarder;
pub mod from_server;
pub mod guard;
pub mod host;
pub mod mesh;
pub mod offer;
pub mod overlay;
pub mod permit;
pub mod query;
pub mod reject;
pub mod review;
pub mod search;
pub mod splice_down;
pub mod splice_up;
pub mod tag;
pub mod task;
pub mod to_server;
pub mod untag;
pub mod uplink;
