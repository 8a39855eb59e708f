//! Leads a task's published TCP ports to a server that listens only on its hostname's address.
//!
//! That address is on an overlay network, and published ports arrive on the ingress network. Other
//! tasks get no program for this, so their packets cost nothing more.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use shoal_api::Task;
use shoal_routing::driver::Steer;
use tokio::task::spawn_blocking;

use super::listeners::published_tcp;
use super::{address, overlay_addresses};
use crate::host::sock_diag::SockDiag;
use crate::network;

/// The delay between two looks for a server that does not listen yet.
const INTERVAL: Duration = Duration::from_secs(1);

/// A task that has published TCP ports and an overlay network.
pub(crate) struct Steering {
    task_id: String,
    steer: Steer,
    /// The number of its interface on the ingress network, and its address there.
    ingress: (u8, Ipv4Addr),
    overlays: Vec<Ipv4Addr>,
    /// The ports for which no listener has been found yet.
    ports: Vec<u16>,
}

impl Steering {
    pub(crate) fn new(task: &Task, steer: Option<&Steer>) -> Option<Self> {
        let (overlays, ports) =
            (overlay_addresses(task), Vec::from_iter(published_tcp(&task.ports)));
        let ingress = (network::ingress_interface(task)?, address(task)?);
        let steer = steer.filter(|_| !overlays.is_empty() && !ports.is_empty())?.clone();
        Some(Self { task_id: task.id.clone(), steer, ingress, overlays, ports })
    }

    /// Looks for the listeners once. Returns whether every port has been found.
    pub(crate) async fn look(&mut self, netns: &OwnedFd) -> bool {
        if let Err(error) = self.try_look(netns).await {
            tracing::warn!(task.id = %self.task_id, %error, "published ports cannot reach a server that listens only on its hostname");
            self.ports.clear();
        }
        self.ports.is_empty()
    }

    /// Looks until every port has been found.
    pub(crate) async fn run(mut self, netns: OwnedFd) {
        while !self.look(&netns).await {
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn try_look(&mut self, netns: &OwnedFd) -> io::Result<()> {
        if self.ports.is_empty() {
            return Ok(());
        }
        let (sockets, (interface, own)) = (SockDiag::open(netns)?, self.ingress);
        let listens = |address, port| sockets.listener(address, port).is_ok_and(|it| it.is_some());
        // The overlay comes first: a server that binds all addresses between the two lookups must
        // not seem to have only that one.
        let on_overlay = |port| self.overlays.iter().copied().find(|it| listens(*it, port));
        let found = self.ports.iter().map(|port| (*port, on_overlay(*port), listens(own, *port)));
        let found = Vec::from_iter(found);
        if let Some(listener) =
            found.iter().find_map(|(_, other, is_own)| other.filter(|_| !is_own))
        {
            let (steer, netns) = (self.steer.clone(), netns.try_clone()?);
            let steered = spawn_blocking(move || steer(netns.as_fd(), interface, listener)).await?;
            steered.map_err(io::Error::other)?;
            // The program serves every port of that address.
            self.ports.clear();
        }
        self.ports.retain(|port| !found.iter().any(|(other, _, is_own)| other == port && *is_own));
        Ok(())
    }
}
