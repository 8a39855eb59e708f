//! Every setting, named once: its flag, its variable and its key in the file follow from that.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use serde::Deserialize;

use super::address::{Advertise, IpOrInterface};
use super::choices::{ImagePull, LogFormat, Replies, Runtime, Xdp};
use super::duration::Span;
use super::environment::Environment;
use super::error::ConfigError;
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
                    help = help(&[$($doc),*], $default, concat!("Also ", $variable, " in the environment")))]
                pub $name: Option<$type>,
            )*
            $(
                $(#[doc = $ldoc])*
                #[arg(help = help(&[$($ldoc),*], $ldefault, concat!("May be given several times. Also ",
                    $lvariable, " in the environment, with commas")), long = $flag, value_name = $lvalue,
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
                comment: &["Socket that the daemon listens on, and that every command asks."],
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
    /// Directory that keeps the node's identity, the Raft log and the tasks.
    state_dir: PathBuf, "SHOAL_STATE_DIR", "DIR", "/var/lib/shoal";
    /// Directory on a BPF file system for pinned maps and links.
    pin_dir: PathBuf, "SHOAL_PIN_DIR", "DIR", "/sys/fs/bpf/shoal";
    /// Parent cgroup (version 2) of the tasks.
    cgroup_root: PathBuf, "SHOAL_CGROUP_ROOT", "DIR", "the cgroup2 mount + /shoal";
    /// Address and port that a manager listens on.
    listen_addr: SocketAddr, "SHOAL_LISTEN_ADDR", "IP:PORT", "0.0.0.0:2377";
    /// Address that the other nodes reach this one at.
    advertise_addr: Advertise, "SHOAL_ADVERTISE_ADDR", "IP|INTERFACE[:PORT]",
        "detected";
    /// Address that carries the packets between nodes.
    data_path_addr: IpOrInterface, "SHOAL_DATA_PATH_ADDR", "IP|INTERFACE", "the advertised one";
    /// UDP port that carries the packets between nodes, the same on all of them.
    data_path_port: u16, "SHOAL_DATA_PATH_PORT", "PORT", "4789";
    /// Name of this node.
    name: String, "SHOAL_NAME", "NAME", "the host name";
    /// How the XDP program is attached to the uplinks.
    xdp: Xdp, "SHOAL_XDP", "MODE", "auto";
    /// How the answers of this node's tasks reach clients that asked another node.
    replies: Replies, "SHOAL_REPLIES", "MODE", "tunnel";
    /// When a task's image is asked for at its registry.
    image_pull: ImagePull, "SHOAL_IMAGE_PULL", "WHEN", "always";
    /// Most that one image may unpack to.
    image_size_max: Size, "SHOAL_IMAGE_SIZE_MAX", "SIZE", "16g";
    /// How long an image that a task brought stays after its last use, 0 for ever; less while the
    /// disk is nearly full.
    image_keep: Span, "SHOAL_IMAGE_KEEP", "DURATION", "168h";
    /// What runs this node's new tasks; those that run go on as they began.
    runtime: Runtime, "SHOAL_RUNTIME", "RUNTIME", "auto";
    /// Socket of the Docker Engine.
    docker_socket: PathBuf, "SHOAL_DOCKER_SOCKET", "PATH", "/var/run/docker.sock";
    /// Socket at which the daemon answers `docker` and other clients of the Docker Engine API.
    /// Whoever can open it, a user or a task, is as good as root on every node.
    api_socket: PathBuf, "SHOAL_API_SOCKET", "PATH", "";
    /// Group that may open that socket, by its name or number.
    api_group: String, "SHOAL_API_GROUP", "GROUP", "root's";
    /// Address at which the same clients are answered from other machines, with certificates on
    /// both sides.
    api_addr: SocketAddr, "SHOAL_API_ADDR", "IP:PORT", "";
    /// Directory with ca.pem, cert.pem and key.pem for that address: whom it believes, and what it
    /// shows.
    api_tls: PathBuf, "SHOAL_API_TLS", "DIR", "/etc/shoal/tls";
    /// Log filter: error, warn, info, debug, trace, or one per module.
    log_level: String, "SHOAL_LOG_LEVEL", "FILTER", "info";
    /// How log lines look.
    log_format: LogFormat, "SHOAL_LOG_FORMAT", "FORMAT", "text";
} lists {
    /// Network whose nodes' packets may come by any interface and from any MAC address, or 'none'.
    /// Those of other nodes must come the way that leads to them.
    data_path_allow: "data-path-allow", "SHOAL_DATA_PATH_ALLOW", "CIDR|none", "all networks",
        parse::network_or_none;
    /// Interface that clients come in by and tasks leave by, or several as in 'eth*'.
    uplink: "uplink", "SHOAL_UPLINK", "INTERFACE",
        "all with an address", parse::interface;
    /// Uplink by which answers leave straight to their clients, whatever replies says, or several
    /// as in 'eth*'.
    dsr_uplink: "dsr-uplink", "SHOAL_DSR_UPLINK", "INTERFACE", "", parse::interface;
    /// Network whose addresses on this node answer published ports.
    publish_on: "publish-on", "SHOAL_PUBLISH_ON", "CIDR", "all of the uplinks'", parse::network;
    /// Registry that may speak plain HTTP or have any certificate, by its name or its network.
    /// Those on the loopback always may.
    insecure_registries: "insecure-registry", "SHOAL_INSECURE_REGISTRIES", "HOST[:PORT]|CIDR", "",
        parse::registry;
    /// Mirror of Docker Hub, which is asked for its images first.
    registry_mirrors: "registry-mirror", "SHOAL_REGISTRY_MIRRORS", "URL", "", parse::mirror;
    /// Label of this host, for constraints on engine.labels.KEY.
    labels: "label", "SHOAL_LABELS", "KEY=VALUE", "", parse::label;
    /// Generic resource of this host: GPU=UUID1 by name, or SSD=3 by number.
    node_generic_resources: "node-generic-resource", "SHOAL_NODE_GENERIC_RESOURCES", "KIND=VALUE", "",
        parse::owned;
}}
