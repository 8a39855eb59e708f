//! Certificates, roots and tokens, through the public interface.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod chains;
mod properties;
mod roots;
