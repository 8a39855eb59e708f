//! Settings of which one of a few words is chosen.

use clap::ValueEnum;
use serde::Deserialize;

/// How the uplinks' XDP program is attached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Xdp {
    /// Native XDP where it is faster, without taking a link down: on most NICs from the next boot
    /// on, and on virtio while small packets dominate.
    #[default]
    Auto,
    /// As auto; NICs that coalesce in hardware or have an unknown driver also get it at boot.
    Boot,
    /// Native XDP, or fail. Many NICs briefly lose their link when it is attached.
    Native,
    /// Generic XDP, which is slower than TC; for tests.
    Generic,
    /// TC only.
    Off,
}

/// How the answers of this node's tasks reach clients that asked another node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Replies {
    /// Back through the ingress node; works on every network.
    #[default]
    Tunnel,
    /// Direct server return (DSR), from the ingress node's address. The network must allow that
    /// source address; most clouds do not.
    Dsr,
    /// DSR on the data path interface while a probe between three nodes shows that the network
    /// allows it; otherwise tunnel.
    Auto,
}

/// Which implementation of WireGuard encrypts traffic between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Wireguard {
    /// The kernel's module.
    #[default]
    Kernel,
    /// wireguard-go, which must be installed. Slower; for kernels without the module.
    Userspace,
}

/// When a task's image is asked for at its registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ImagePull {
    /// At every task start, as in Docker: the tag may have moved to another image.
    #[default]
    Always,
    /// Only if the image is not on this node.
    Missing,
}

/// What runs this node's new tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Runtime {
    /// The runtime that the node already has. At its first start: the Docker Engine if there is
    /// one, otherwise native.
    #[default]
    Auto,
    /// The Docker Engine.
    Docker,
    /// The built-in runtime; needs no Docker Engine.
    Native,
}

/// How log lines look.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One human-readable line per event.
    #[default]
    Text,
    /// One JSON object per event.
    Json,
}
