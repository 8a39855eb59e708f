//! The runtime of this node's new tasks: chosen once, when the daemon starts.

use std::fmt;

use shoal_agent::executor::docker;
use shoal_cli::config::{Config, Runtime};
use tracing::{info, warn};

/// A runtime, and what is known of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    /// For the agent.
    pub runtime: shoal_agent::Runtime,
    /// Of the Docker Engine; `None` without one.
    pub release: Option<String>,
}

/// `native`, or `docker 29.3.1`.
impl fmt::Display for Chosen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.runtime, &self.release) {
            (shoal_agent::Runtime::Native, _) => f.write_str("native"),
            (shoal_agent::Runtime::Docker, None) => f.write_str("docker"),
            (shoal_agent::Runtime::Docker, Some(release)) => write!(f, "docker {release}"),
        }
    }
}

/// Chooses, and says once in the log what and why.
pub async fn choose(config: &Config) -> Chosen {
    let socket = config.docker_socket.display();
    let release = match config.runtime {
        Runtime::Native => None,
        Runtime::Docker | Runtime::Auto => docker::release(&config.docker_socket).await,
    };
    let (runtime, why) = match (config.runtime, &release) {
        (Runtime::Native, _) => (shoal_agent::Runtime::Native, "as configured".to_owned()),
        (Runtime::Docker, Some(_)) => (shoal_agent::Runtime::Docker, "as configured".to_owned()),
        (Runtime::Docker, None) => {
            warn!(%socket, "no Docker Engine responds: tasks wait for it");
            (shoal_agent::Runtime::Docker, "as configured".to_owned())
        }
        (Runtime::Auto, Some(_)) => {
            (shoal_agent::Runtime::Docker, format!("a Docker Engine responds at {socket}"))
        }
        (Runtime::Auto, None) => {
            (shoal_agent::Runtime::Native, format!("no Docker Engine responds at {socket}"))
        }
    };
    let chosen = Chosen { runtime, release };
    info!(runtime = %chosen, why, "selected the runtime for new tasks");
    chosen
}
