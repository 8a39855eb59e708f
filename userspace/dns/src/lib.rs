//! DNS for a node's tasks.
//!
//! [`name_server`] runs a process that answers all tasks and outlives the daemon, [`resolver`]
//! computes its responses, and [`host_dns`] reads the host's own settings. Whoever embeds this
//! crate must route the subcommand [`name_server::VERB`] to [`name_server::main`], before any
//! thread starts.

pub mod host_dns;
pub mod name_server;
pub mod resolver;
