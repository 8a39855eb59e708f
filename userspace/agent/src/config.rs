//! Configuration of an agent.

use std::path::PathBuf;

use shoal_api::{NodeDescription, VolumeReport};
use shoal_images::Images;
use shoal_runtime::Runtime;
use shoal_transport::Credentials;
use tokio::sync::watch;

use crate::leader::reverse_tunnel::TunnelHandler;

/// What an agent needs to know.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id.
    pub node_id: String,
    /// The daemon's state directory.
    pub state_dir: PathBuf,
    /// `HOST:PORT` of managers to begin with, and to come back to: names are looked up at each try.
    /// Without any, those of the last start.
    pub managers: Vec<String>,
    /// This node's certificate, and whom it trusts. Whoever renews it replaces the content.
    pub credentials: Credentials,
    /// `HOST:PORT` at which this node is, or as a manager would be, reached.
    pub addr: String,
    /// Random for each start of a daemon.
    pub instance: String,
    /// What the managers are told about this node; its host name is told to the tasks too.
    pub description: NodeDescription,
    /// Address that carries the overlay's packets, without a port.
    pub data_path_addr: String,
    /// What NAT translates that address to, if this host does not have it.
    pub private_addr: Option<std::net::IpAddr>,
    /// UDP port of these packets, the same on every node.
    pub data_path_port: u16,
    /// Directory in a cgroup v2 tree, made if needed; `None` runs tasks without cgroups.
    pub cgroup_root: Option<PathBuf>,
    /// What tasks run from.
    pub images: Images,
    /// Binary with the subcommands of [`shoal_shim::main`] and [`shoal_dns::name_server::main`]; in
    /// the daemon it is [`shoal_shim::own_program`].
    pub shim_exe: PathBuf,
    /// How new tasks run. Those that are there go on as they began.
    pub runtime: Runtime,
    /// Where the Docker Engine is asked.
    pub docker_socket: PathBuf,
    /// Docker gets an image from its registry only where it has none of that name.
    pub prefer_local_images: bool,
    /// The Docker Engine was chosen earlier, and must show again that it can run a container.
    pub tests_engine: bool,
    /// Answers users who speak to this node through the managers.
    pub answer: TunnelHandler,
    /// This host's volumes; `None` until they have been listed.
    pub volumes: watch::Receiver<Option<VolumeReport>>,
}
