//! Copies of a volume: a tar archive that verifies itself, and the rounds of a move.
//!
//! The archive's format is pax, with two additions that other readers ignore: a global header whose
//! comment is the manifest, and, after the end marker, a block with the checksum of all that
//! precedes it. An archive with a manifest must have the checksum. Any other must have its end
//! marker.

mod extents;
mod format;
mod ledger;
mod output;
mod pack;
mod rounds;
#[cfg(test)]
mod rounds_tests;
mod scan;
mod spool;
mod survey;
#[cfg(test)]
mod tests;
mod unpack;
mod walk;

pub use self::format::{Checksum, LABELS_MAX_BYTES, Labels};
pub use self::output::Sink;
pub use self::pack::{Packed, pack};
pub use self::rounds::{Received, Receiver, Round, Sender};
pub use self::survey::Survey;
pub use self::unpack::{ImportError, unpack};
