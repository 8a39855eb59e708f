//! Servers that a benchmark runs as plain processes in a network namespace.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use shoal_tests::lab::{CLIENT, Lab, netns, wait_for};

use super::peers::EXCHANGE;

/// Image and command of a task that only holds a network for a [`Server`].
pub const HOLDER: [&str; 3] = ["rootfs:/", "sleep", "1d"];

/// Until a task is there and serves.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A process that ends with this value.
pub struct Server(Child);

impl Server {
    /// Runs a command in a network namespace.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn spawn(lab: &Lab, netns: &Path, command: &mut Command) -> Result<Self> {
        let name = command.get_program().to_string_lossy().into_owned();
        let log = std::fs::File::create(lab.dir().join("bench.log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = netns::inside(netns, || command.spawn())?;
        Ok(Self(child.with_context(|| format!("cannot run {name} in {}", netns.display()))?))
    }

    /// Runs the server of exchanges there.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn of_exchanges(lab: &Lab, netns: &Path) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        Self::spawn(lab, netns, command.args(["serve", &EXCHANGE.to_string()]))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until the client can connect.
pub fn wait_until_listens(lab: &Lab, target: SocketAddr) -> Result<()> {
    let connect = || TcpStream::connect_timeout(&target, Duration::from_secs(1)).map(drop);
    wait_for(&format!("a server at {target}"), START_TIMEOUT, || Ok(lab.inside(CLIENT, connect)??))
}
