//! Configuration of the daemon and the CLI. In order of precedence: flags, `SHOAL_*` variables, one
//! TOML file, the defaults.
//!
//! The only crate that reads the environment. Nothing here touches the network or the kernel:
//! what has to be found out on the machine (addresses, the cgroup mount) stays `None` and is looked
//! up in `daemon::host`.

mod address;
mod choices;
mod duration;
mod environment;
mod error;
mod file;
mod flows;
mod list;
mod offers;
pub mod parse;
mod setting;
mod size;
mod sources;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnetwork::IpNetwork;

pub use address::{Advertise, IpOrInterface, host_name};
pub use choices::{ImagePull, LogFormat, Replies, Runtime, Wireguard, Xdp};
pub use environment::Environment;
pub use error::ConfigError;
pub use offers::Offers;
pub use setting::Setting;
use sources::Merged;
pub use sources::{DEFAULT_SOCKET, Flags, SETTINGS};

pub use self::file::DEFAULT_FILE;

/// Where Docker's own packages have the engine listen.
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// Everything the daemon is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Identity, Raft log, tasks.
    pub state_dir: PathBuf,
    /// The local socket.
    pub socket: PathBuf,
    /// On a BPF file system.
    pub pin_dir: PathBuf,
    /// `None`: below the cgroup2 mount.
    pub cgroup_root: Option<PathBuf>,
    /// Where a manager's gRPC server listens.
    pub listen_addr: SocketAddr,
    /// `None`: it is detected.
    pub advertise_addr: Option<Advertise>,
    /// `None`: the advertised one.
    pub data_path_addr: Option<IpOrInterface>,
    /// VXLAN's UDP port.
    pub data_path_port: u16,
    /// Where nodes must be to send by any way; `None`: anywhere.
    pub data_path_allow: Option<Vec<IpNetwork>>,
    /// Names and patterns. Empty: the interface that has the data path address, and all that have a
    /// default route.
    pub uplinks: Vec<String>,
    /// `None`: the host name.
    pub name: Option<String>,
    /// How XDP is attached.
    pub xdp: Xdp,
    /// Capacity of the flow table. `None`: it follows the host's memory.
    pub flows_max: Option<u32>,
    /// How answers reach clients of other nodes.
    pub replies: Replies,
    /// Names and patterns of uplinks by which they leave straight in any case.
    pub dsr_uplinks: Vec<String>,
    /// What encrypts.
    pub wireguard: Wireguard,
    /// `None`: the data path address, and the cluster's port.
    pub wireguard_endpoint: Option<SocketAddr>,
    /// Entries of lists that cannot mean what they say. No errors: 0.1.0 starts with them.
    pub doubts: Vec<String>,
    /// Where an address must be to answer published ports; everywhere if empty.
    pub publish_on: Vec<IpNetwork>,
    /// When tasks' images are asked for.
    pub image_pull: ImagePull,
    /// Bytes of an unpacked image.
    pub image_size_max: u64,
    /// From an image's last use to its end; zero is for ever.
    pub image_keep: Duration,
    /// Names and networks.
    pub insecure_registries: Vec<String>,
    /// Of Docker Hub.
    pub registry_mirrors: Vec<String>,
    /// What runs new tasks.
    pub runtime: Runtime,
    /// Where the Docker Engine is asked.
    pub docker_socket: PathBuf,
    /// Where clients of the Docker Engine API are answered; `None`: nowhere.
    pub api_socket: Option<PathBuf>,
    /// Who may ask there beside root.
    pub api_group: Option<String>,
    /// Where they are answered from other machines; `None`: nowhere.
    pub api_addr: Option<SocketAddr>,
    /// Certificates for that.
    pub api_tls: PathBuf,
    /// Where metrics are served; `None`: nowhere.
    pub metrics_addr: Option<SocketAddr>,
    /// Holds the token that scrapers must send.
    pub metrics_token_file: Option<PathBuf>,
    /// Certificates, if scrapers must show one.
    pub metrics_tls: Option<PathBuf>,
    /// A filter of `tracing-subscriber`.
    pub log_level: String,
    /// How lines look.
    pub log_format: LogFormat,
    /// What this host has beside CPUs and memory.
    pub offers: Offers,
    /// Where a service manager waits to hear that the daemon serves. No setting: systemd gives it.
    pub notify_socket: Option<PathBuf>,
}

/// Bytes that an image may unpack to unless somebody says otherwise: more than almost any has.
const IMAGE_SIZE_MAX: u64 = 16 << 30;
/// A week: whoever goes back to what ran before the last update need not wait for a registry.
const IMAGE_KEEP: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Ports that VXLAN may use.
const DATA_PATH_PORTS: std::ops::RangeInclusive<u16> = 1024..=49_151;

/// The socket that the command line talks to.
///
/// # Errors
/// A named configuration file that cannot be read, or a value that does not parse.
pub fn socket(
    flag: Option<PathBuf>,
    file: Option<&Path>,
    env: &Environment<'_>,
) -> Result<PathBuf, ConfigError> {
    if let Some(socket) = flag {
        return Ok(socket);
    }
    match env.read::<PathBuf>("SHOAL_SOCKET")? {
        Some(socket) => Ok(socket),
        None => Ok(file::read(file, env)?.socket.unwrap_or_else(|| DEFAULT_SOCKET.into())),
    }
}

/// Merges the daemon's sources.
///
/// # Errors
/// A named configuration file that cannot be read, or a value that does not parse or is out of
/// range.
pub fn load(
    flags: Flags,
    socket: Option<PathBuf>,
    file: Option<&Path>,
    env: &Environment<'_>,
) -> anyhow::Result<Config> {
    let mut read = file::read(file, env)?;
    let socket = match socket {
        Some(socket) => Some(socket),
        None => env.read("SHOAL_SOCKET")?.or_else(|| read.socket.take()),
    };
    let merged = Merged::new(flags, env, read)?;
    let doubts = merged.doubts();
    let publish_on = merged.publish_on.iter().map(|text| parse::network(text));
    let publish_on = publish_on
        .collect::<Result<_, _>>()
        .map_err(|error| anyhow::anyhow!("publish_on: {error}"))?;
    let allowed = merged.data_path_allow.iter();
    let allowed = allowed
        .filter_map(|text| parse::network_or_none(text).transpose())
        .collect::<Result<_, _>>()
        .map_err(|error| anyhow::anyhow!("data_path_allow: {error}"))?;
    let config = Config {
        state_dir: merged.state_dir.unwrap_or_else(|| "/var/lib/shoal".into()),
        socket: socket.unwrap_or_else(|| DEFAULT_SOCKET.into()),
        pin_dir: merged.pin_dir.unwrap_or_else(|| "/sys/fs/bpf/shoal".into()),
        cgroup_root: merged.cgroup_root,
        listen_addr: merged
            .listen_addr
            .unwrap_or_else(|| SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 2377)),
        advertise_addr: merged.advertise_addr,
        data_path_addr: merged.data_path_addr,
        data_path_port: merged.data_path_port.unwrap_or(4789),
        data_path_allow: (!merged.data_path_allow.is_empty()).then_some(allowed),
        uplinks: merged.uplink,
        name: merged.name.filter(|name| !name.trim().is_empty()),
        xdp: merged.xdp.unwrap_or_default(),
        flows_max: merged.flows_max.map(|flows| flows.0),
        replies: merged.replies.unwrap_or_default(),
        dsr_uplinks: merged.dsr_uplink,
        wireguard: merged.wireguard.unwrap_or_default(),
        wireguard_endpoint: merged.wireguard_endpoint,
        doubts,
        publish_on,
        image_pull: merged.image_pull.unwrap_or_default(),
        image_size_max: merged.image_size_max.map_or(IMAGE_SIZE_MAX, |size| size.0),
        image_keep: merged.image_keep.map_or(IMAGE_KEEP, |span| span.0),
        insecure_registries: merged.insecure_registries,
        registry_mirrors: merged.registry_mirrors,
        runtime: merged.runtime.unwrap_or_default(),
        docker_socket: merged.docker_socket.unwrap_or_else(|| DOCKER_SOCKET.into()),
        api_socket: merged.api_socket,
        api_group: merged.api_group,
        api_addr: merged.api_addr,
        api_tls: merged.api_tls.unwrap_or_else(|| "/etc/shoal/tls".into()),
        metrics_addr: merged.metrics_addr,
        metrics_token_file: merged.metrics_token_file,
        metrics_tls: merged.metrics_tls,
        log_level: merged.log_level.unwrap_or_else(|| "info".to_owned()),
        log_format: merged.log_format.unwrap_or_default(),
        offers: Offers::new(&merged.labels, &merged.node_generic_resources)?,
        notify_socket: env.read("NOTIFY_SOCKET")?,
    };
    let port = config.data_path_port;
    anyhow::ensure!(
        DATA_PATH_PORTS.contains(&port),
        "Datapath port number is not in valid range (1024-49151) : {port}"
    );
    if let Some(endpoint) = config.wireguard_endpoint {
        anyhow::ensure!(
            !endpoint.ip().is_unspecified() && (1..u16::MAX).contains(&endpoint.port()),
            "wireguard_endpoint: other nodes cannot send to {endpoint}: use the address at which \
             they reach this node, and a port from 1 to 65534"
        );
    }
    Ok(config)
}

#[cfg(test)]
mod tests;
