//! Docker's Engine API in front of a cluster: what the `docker` command, docker-py and bollard ask
//! of an engine in Swarm mode, answered by Shoal's managers.
//!
//! It decides nothing, and remembers only which commands clients started in tasks: each request
//! becomes calls of the daemon's gRPC services, which are handed in, and their answers
//! get Docker's names, statuses and words. What belongs to an engine and not to a cluster
//! (containers, images, volumes) goes to the host's Docker Engine. Without one, `native` shows this
//! node's tasks and images, `volumes` its volumes, and the rest says that it is missing.
//!
//! `server` reads requests and bounds what a client can hold; `version` finds out what a client
//! speaks; `routes` has the endpoints; `response` writes the objects that clients read.
//! The specs in them are those of `shoal-docker-model`.

mod audit;
mod body;
mod daemon;
mod disconnect;
mod drain;
mod engine;
mod error;
mod execs;
mod linger;
mod logs;
mod native;
mod quota;
mod read_only;
mod request;
mod routes;
mod server;
mod stall;
mod terminal;
#[cfg(test)]
mod tests;
mod version;
mod volumes;
mod worker;

pub use execs::{Enter, Exec};
pub use server::{Access, ForOthers, ForTls, serve, serve_tasks};
