//! A task's output, read from the disk that its shim writes it to ([`shoal_shim::logs`]).
//!
//! [`Reader`] gives what is there, from a point on and as it grows. Who may read and where it goes
//! is not known here.

pub use shoal_shim::logs::reader::Reader;
pub use shoal_shim::logs::record::Record;
