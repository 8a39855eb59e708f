//! Settings of which one of a few words is chosen.

use clap::ValueEnum;
use serde::Deserialize;

/// How the uplinks' XDP program is attached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Xdp {
    /// Native where the driver is known to keep the link up for it, otherwise none: TC does the
    /// work.
    #[default]
    Auto,
    /// Native or an error. Many cards lose their link for a moment when it comes.
    Native,
    /// In the kernel's generic hook, which is slower than TC: for tests.
    Generic,
    /// Never.
    Off,
}

/// How the answers of this node's tasks reach clients that asked another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Replies {
    /// Back through that node: works in every network.
    #[default]
    Tunnel,
    /// Straight to the client, from that node's address: only where the network lets it pass, which
    /// most clouds do not.
    Dsr,
    /// Straight by the data path's interface while a probe between three nodes shows that the
    /// network lets it pass, else back through that node.
    Auto,
}

/// When a task's image is asked for at its registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ImagePull {
    /// At each start of a task, as in Docker: its name may mean another image by now.
    #[default]
    Always,
    /// Only where it is not on this node.
    Missing,
}

/// What runs this node's new tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Runtime {
    /// The Docker Engine, where its socket answers when the daemon starts; else the daemon itself.
    #[default]
    Auto,
    /// The Docker Engine.
    Docker,
    /// The daemon itself; no engine is needed.
    Native,
}

/// How log lines look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One readable line per event.
    #[default]
    Text,
    /// One JSON object per event.
    Json,
}
