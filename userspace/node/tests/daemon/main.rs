//! The daemon from outside, on hosts that are network namespaces of the test's own.
//!
//! All but `cli` need root and a kernel with XDP and tcx or clsact; without root each test says
//! that it was skipped.

mod causes;
mod cli;
mod hosts;
mod life;
mod loops;
mod moving;
mod recovery;
mod service;
mod strangers;
