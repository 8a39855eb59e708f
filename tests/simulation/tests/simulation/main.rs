//! Whole clusters under many seeds, with consensus in memory and with Raft.

/// Declares one test for each part of the seeds, so that the parts run side by side.
macro_rules! parts {
    ($run:ident: $($name:ident $part:literal),*) => {
        mod the_cluster_keeps_its_promises_under_chaos {
            $(#[test] fn $name() { super::$run($part) })*
        }
    };
}

mod in_memory;
mod raft;
