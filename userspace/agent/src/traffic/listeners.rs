//! A task's listening TCP sockets and their accept queues.
//!
//! Each costs one hash lookup in the kernel, however many connections the task has.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;

use shoal_api::{PortConfig, Protocol};
use shoal_routing::outlier::Queue;

use super::Findings;
use crate::host::sock_diag::SockDiag;

/// Published ports that are watched, and as many others.
const PORTS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Listeners {
    socket: SockDiag,
    address: Ipv4Addr,
    /// A server on one of these addresses gets the published ports too, by [`super::Steering`].
    overlays: Vec<Ipv4Addr>,
    /// Each with whether it was ever open: only then can it be closed.
    published: BTreeMap<u16, bool>,
    /// Those that only virtual IPs lead to.
    others: BTreeMap<u16, Ipv4Addr>,
}

/// Returns the target ports that are watched. A server may open and close those of a range for each
/// call, so they are left out.
fn published_tcp(ports: &[PortConfig]) -> impl Iterator<Item = u16> {
    let ports = ports.iter().filter(|it| it.protocol() == Protocol::Tcp && it.ports() == 1);
    ports.filter_map(|it| u16::try_from(it.target_port).ok()).take(PORTS_MAX)
}

impl Listeners {
    /// * `known` - what an earlier daemon found.
    pub(super) fn open(
        netns: &OwnedFd,
        (address, overlays): (Ipv4Addr, Vec<Ipv4Addr>),
        ports: &[PortConfig],
        known: &Findings,
    ) -> io::Result<Self> {
        let ports = published_tcp(ports);
        let was_open = |port| known.closed == Some(port) || known.opened.contains(&port);
        let published = ports.map(|port| (port, was_open(port))).collect();
        Ok(Self {
            socket: SockDiag::open(netns)?,
            address,
            overlays,
            published,
            others: BTreeMap::new(),
        })
    }

    /// The published ports that were ever open.
    pub(super) fn opened(&self) -> BTreeSet<u16> {
        self.published.iter().filter(|(_, was_open)| **was_open).map(|(port, _)| *port).collect()
    }

    /// For a task that has listened, with no record on which ports, as under an earlier release: if
    /// it has none of them open, it has closed them.
    pub(super) fn recall_open(&mut self) {
        // The dump is slow, but also shows sockets that are bound to another address.
        if !self.published.is_empty()
            && self.read().0.is_empty()
            && let Ok(all) = self.socket.listeners()
            && !all.into_iter().any(|(port, _)| self.published.contains_key(&port))
            && let Some(was_open) = self.published.values_mut().next()
        {
            *was_open = true;
        }
    }

    /// Finds the ports that are not published.
    pub(super) fn discover(&mut self) {
        let Ok(all) = self.socket.listeners() else { return };
        let others = all.into_iter().filter_map(|(port, address)| match address {
            _ if address.is_loopback() || self.published.contains_key(&port) => None,
            IpAddr::V4(address) if !address.is_unspecified() => Some((port, address)),
            _ => Some((port, self.address)),
        });
        self.others = others.take(PORTS_MAX).collect();
    }

    /// The queues of the open ports, and a published port that was closed.
    pub(super) fn read(&mut self) -> (Vec<Queue>, Option<u16>) {
        let others = self.others.iter().map(|(port, ip)| self.socket.listener(*ip, *port));
        let (mut queues, mut closed) = (Vec::from_iter(others.flatten().flatten()), None);
        for (port, was_open) in &mut self.published {
            // An error says nothing about the task.
            let mut addresses = [&self.address].into_iter().chain(&self.overlays);
            let found = addresses.find_map(|it| self.socket.listener(*it, *port).transpose());
            let Ok(queue) = found.transpose() else { continue };
            *was_open |= queue.is_some();
            closed = closed.or_else(|| (*was_open && queue.is_none()).then_some(*port));
            queues.extend(queue);
        }
        (queues, closed)
    }
}
