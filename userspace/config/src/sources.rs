//! Every setting, named once: its flag, its variable and its key in the file follow from that.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use serde::Deserialize;

use super::address::{Advertise, IpOrInterface};
use super::choices::{ImagePull, LogFormat, Replies, Runtime, Wireguard, Xdp};
use super::duration::Span;
use super::environment::Environment;
use super::error::ConfigError;
use super::flows::Flows;
use super::list::List;
use super::setting::{Setting, help};
use super::size::Size;
use crate::parse;

/// The daemon's socket unless told otherwise.
pub const DEFAULT_SOCKET: &str = "/run/shoal/shoal.sock";

macro_rules! settings {
    (
        { $($(#[doc = $doc:literal])* $name:ident: $type:ty, $variable:literal, $value:literal,
            $default:literal;)* }
        lists { $($(#[doc = $ldoc:literal])* $list:ident: $flag:literal, $lvariable:literal, $lvalue:literal,
            $ldefault:literal, $parse:path;)* }
    ) => {
        /// The daemon's flags. Each has a variable and a key of the same name.
        #[derive(Args, Clone, Debug, Default)]
        pub struct Flags {
            $(
                $(#[doc = $doc])*
                #[arg(long, value_name = $value,
                    help = help(&[$($doc),*], $default, concat!("Environment variable: ", $variable)))]
                pub $name: Option<$type>,
            )*
            $(
                $(#[doc = $ldoc])*
                #[arg(help = help(&[$($ldoc),*], $ldefault, concat!("Repeatable. Environment variable: ",
                    $lvariable, ", comma-separated")), long = $flag, value_name = $lvalue,
                    value_parser = |text: &str| {
                    $parse(text).map(|_| text.to_owned())
                })]
                pub $list: Vec<String>,
            )*
        }

        /// The configuration file. A key that is not one of these is an error.
        #[derive(Debug, Default, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(super) struct File {
            pub(super) socket: Option<PathBuf>,
            $(pub(super) $name: Option<$type>,)*
            $($list: Option<List>,)*
        }

        /// Every setting, the socket first, which is the command line's as well.
        pub const SETTINGS: &[Setting] = &[
            Setting {
                key: "socket",
                variable: "SHOAL_SOCKET",
                default: DEFAULT_SOCKET,
                comment: &["Unix socket on which the daemon listens and to which commands connect."],
            },
            $(Setting {
                key: stringify!($name),
                variable: $variable,
                default: $default,
                comment: &[$($doc),*],
            },)*
            $(Setting {
                key: stringify!($list),
                variable: $lvariable,
                default: $ldefault,
                comment: &[$($ldoc),*],
            },)*
        ];

        /// All sources merged: what was said by the first that said it.
        #[derive(Debug, Default)]
        pub(super) struct Merged {
            $(pub(super) $name: Option<$type>,)*
            $(pub(super) $list: Vec<String>,)*
        }

        impl Merged {
            pub(super) fn new(
                flags: Flags,
                env: &Environment<'_>,
                file: File,
            ) -> Result<Self, ConfigError> {
                Ok(Self {
                    $($name: match flags.$name {
                        Some(value) => Some(value),
                        None => match env.read::<$type>($variable)? {
                            Some(value) => Some(value),
                            None => file.$name,
                        },
                    },)*
                    $($list: match flags.$list {
                        list if !list.is_empty() => list,
                        _ => match env.read::<Vec<String>>($lvariable)? {
                            Some(list) => list,
                            None => file.$list.unwrap_or_default().0,
                        },
                    },)*
                })
            }

            /// What the flags would say to the lists of file and environment.
            pub(super) fn doubts(&self) -> Vec<String> {
                let mut doubts = Vec::new();
                $(for error in self.$list.iter().filter_map(|text| $parse(text).err()) {
                    doubts.push(format!("{}: {error}", stringify!($list)));
                })*
                doubts
            }
        }
    };
}

settings! {{
    /// State directory, for the node's identity, the Raft log and tasks.
    state_dir: PathBuf, "SHOAL_STATE_DIR", "DIR", "/var/lib/shoal";
    /// Directory on a BPF filesystem for pinned maps and links.
    pin_dir: PathBuf, "SHOAL_PIN_DIR", "DIR", "/sys/fs/bpf/shoal";
    /// Parent cgroup (v2) of all tasks.
    cgroup_root: PathBuf, "SHOAL_CGROUP_ROOT", "DIR", "the cgroup2 mount + /shoal";
    /// Listen address and port of a manager.
    listen_addr: SocketAddr, "SHOAL_LISTEN_ADDR", "IP:PORT", "0.0.0.0:2377";
    /// Address advertised to the other nodes.
    advertise_addr: Advertise, "SHOAL_ADVERTISE_ADDR", "IP|INTERFACE[:PORT]",
        "detected";
    /// Address for data path (VXLAN) traffic between nodes.
    data_path_addr: IpOrInterface, "SHOAL_DATA_PATH_ADDR", "IP|INTERFACE", "the advertised address";
    /// Port for VXLAN (UDP) and the tunnel bypass (TCP); must be the same on all nodes.
    data_path_port: u16, "SHOAL_DATA_PATH_PORT", "PORT", "4789";
    /// Name of this node.
    name: String, "SHOAL_NAME", "NAME", "the hostname";
    /// XDP attach mode on the uplinks.
    xdp: Xdp, "SHOAL_XDP", "MODE", "auto";
    /// Capacity of the flow table, in connections to this node's tasks: 1,024 to 16,777,216. A
    /// larger value takes effect when the daemon restarts, and a smaller one at the next reboot.
    flows_max: Flows, "SHOAL_FLOWS_MAX", "NUMBER", "16,384 for each GiB of memory";
    /// Return path for responses from this node's tasks to clients that connected to another node,
    /// the ingress node.
    replies: Replies, "SHOAL_REPLIES", "MODE", "tunnel";
    /// WireGuard implementation, used if the cluster or a network is encrypted.
    wireguard: Wireguard, "SHOAL_WIREGUARD", "IMPLEMENTATION", "kernel";
    /// Address and UDP port at which other nodes reach this node's WireGuard, such as a forwarded
    /// port of a NAT gateway. A key rotation also uses the next port.
    wireguard_endpoint: SocketAddr, "SHOAL_WIREGUARD_ENDPOINT", "IP:PORT", "the data path address";
    /// Image pull policy: when the registry is queried for a task's image.
    image_pull: ImagePull, "SHOAL_IMAGE_PULL", "WHEN", "always";
    /// Maximum unpacked size of one image.
    image_size_max: Size, "SHOAL_IMAGE_SIZE_MAX", "SIZE", "16g";
    /// Image garbage collection: how long an image pulled for a task is kept after its last use; 0
    /// keeps it forever. Shorter under disk pressure.
    image_keep: Span, "SHOAL_IMAGE_KEEP", "DURATION", "168h";
    /// Container runtime for new tasks on this node; running tasks keep theirs.
    runtime: Runtime, "SHOAL_RUNTIME", "RUNTIME", "auto";
    /// Socket of the Docker Engine.
    docker_socket: PathBuf, "SHOAL_DOCKER_SOCKET", "PATH", "/var/run/docker.sock";
    /// Unix socket on which the daemon serves the Docker Engine API to `docker` and other clients.
    /// Any user or task that can open it has root access to every node.
    api_socket: PathBuf, "SHOAL_API_SOCKET", "PATH", "";
    /// Group, by name or GID, that may open the API socket.
    api_group: String, "SHOAL_API_GROUP", "GROUP", "root";
    /// TCP address on which the Docker Engine API is served to remote clients, with mutual TLS.
    api_addr: SocketAddr, "SHOAL_API_ADDR", "IP:PORT", "";
    /// Directory with the client CA (ca.pem), server certificate (cert.pem) and key (key.pem) for
    /// mutual TLS on `--api-addr`.
    api_tls: PathBuf, "SHOAL_API_TLS", "DIR", "/etc/shoal/tls";
    /// TCP address on which Prometheus metrics are served. Any but a loopback address requires
    /// `--metrics-token-file` or `--metrics-tls`.
    metrics_addr: SocketAddr, "SHOAL_METRICS_ADDR", "IP:PORT", "";
    /// File with the bearer token that scrapers of `--metrics-addr` must send.
    metrics_token_file: PathBuf, "SHOAL_METRICS_TOKEN_FILE", "FILE", "";
    /// Directory with the client CA (ca.pem), server certificate (cert.pem) and key (key.pem) for
    /// mutual TLS on `--metrics-addr`.
    metrics_tls: PathBuf, "SHOAL_METRICS_TLS", "DIR", "";
    /// Log level: error, warn, info, debug or trace; can be set per module.
    log_level: String, "SHOAL_LOG_LEVEL", "FILTER", "info";
    /// Log output format.
    log_format: LogFormat, "SHOAL_LOG_FORMAT", "FORMAT", "text";
} lists {
    /// Anti-spoofing exemption: CIDR of nodes whose VXLAN packets may arrive on any interface and
    /// from any MAC address, or 'none'. Packets of other nodes must arrive on the route to those
    /// nodes.
    data_path_allow: "data-path-allow", "SHOAL_DATA_PATH_ALLOW", "CIDR|none", "all networks",
        parse::network_or_none;
    /// Interface for ingress from clients and egress from tasks; accepts a pattern such as 'eth*'.
    uplink: "uplink", "SHOAL_UPLINK", "INTERFACE",
        "all interfaces with an address", parse::interface;
    /// Uplink on which responses use direct server return (DSR), regardless of `--replies`; accepts
    /// a pattern such as 'eth*'.
    dsr_uplink: "dsr-uplink", "SHOAL_DSR_UPLINK", "INTERFACE", "", parse::interface;
    /// CIDR that selects the addresses of this node on which published ports are served.
    publish_on: "publish-on", "SHOAL_PUBLISH_ON", "CIDR", "all uplink addresses", parse::network;
    /// Registry, by name or CIDR, that may use plain HTTP or an unverified certificate. Loopback
    /// registries always may.
    insecure_registries: "insecure-registry", "SHOAL_INSECURE_REGISTRIES", "HOST[:PORT]|CIDR", "",
        parse::registry;
    /// Docker Hub mirror, which is tried before Docker Hub.
    registry_mirrors: "registry-mirror", "SHOAL_REGISTRY_MIRRORS", "URL", "", parse::mirror;
    /// Label of this host, for constraints on engine.labels.KEY.
    labels: "label", "SHOAL_LABELS", "KEY=VALUE", "", parse::label;
    /// Generic resource of this host: named (GPU=UUID1) or counted (SSD=3).
    node_generic_resources: "node-generic-resource", "SHOAL_NODE_GENERIC_RESOURCES", "KIND=VALUE", "",
        parse::owned;
}}
