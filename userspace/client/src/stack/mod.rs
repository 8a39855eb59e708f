//! Plans the deployment of a stack, from its files and the cluster's current objects.

pub mod carry_over;
pub mod checks;
pub mod current;
pub mod differences;
pub mod plan;
