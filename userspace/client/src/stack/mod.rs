//! Plans the deployment of a stack, from its files and the cluster's current objects.

pub mod carry_over;
pub mod differences;
pub mod obstacles;
pub mod plan;
pub mod present;
