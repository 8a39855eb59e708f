//! Packet formats: parsing, writing and checksums. Nothing here reads a table.

pub mod bytes;
pub mod checksum;
pub(crate) mod echo;
pub mod inner_source;
pub mod ip;
pub mod layout;
pub mod options;
pub mod packet;
pub mod protocol;
