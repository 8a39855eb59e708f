//! Accept queue monitor: detects a running task that no longer accepts connections on its published
//! TCP ports.
//!
//! Once a second, the kernel is asked for each port's listening socket (`sock_diag(7)`). That is
//! one hash look-up, however many connections the task has, and the task sees nothing of it. While
//! connections wait, it is asked ten times as often: a busy server's queue shrinks now and then.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::OwnedFd;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ipnetwork::IpNetwork;
use shoal_api::{Protocol, Task};
use shoal_routing::Condition;

use crate::sock_diag::{Queue, SockDiag};

/// Looks in a row at an accept queue that does not shrink, before the task counts as stuck.
const STUCK_LOOKS: u32 = 20;
/// Between two looks while connections wait.
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Ports of a task that are watched.
const PORTS_MAX: usize = 8;

const COMPLAINT: &str = "the task does not accept connections on port ";

/// One port, and what the last looks found there.
#[derive(Debug, Default)]
struct Port {
    number: u16,
    /// Only a port that was seen open can be closed.
    was_open: bool,
    /// The queue's length when it last was empty or shorter than before, and now.
    lengths: (u32, u32),
    looks: u32,
}

/// A port on which a task does not accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) port: u16,
    /// Nothing listens there. Otherwise the accept queue is stuck.
    pub(crate) is_closed: bool,
}

/// Watches one task.
#[derive(Debug)]
pub(crate) struct AcceptMonitor {
    /// In the task's network namespace, which it keeps alive.
    socket: SockDiag,
    address: Ipv4Addr,
    ports: Vec<Port>,
}

impl AcceptMonitor {
    /// Whether the task has anything to watch.
    pub(crate) fn is_needed(task: &Task) -> bool {
        address(task).is_some() && ports(task).next().is_some()
    }

    /// * `refusing` - what an earlier daemon found.
    pub(crate) fn open(
        task: &Task,
        netns: &OwnedFd,
        refusing: Option<Refusal>,
    ) -> io::Result<Self> {
        let socket = SockDiag::open(netns)?;
        let known = refusing.map(|it| it.port);
        let port = |number| Port { number, was_open: known == Some(number), ..Port::default() };
        let ports = ports(task).map(port).collect();
        let address = address(task).unwrap_or(Ipv4Addr::UNSPECIFIED);
        let mut accepting = Self { socket, address, ports };
        accepting.look();
        Ok(accepting)
    }

    /// Waits until the task refuses otherwise than `known`.
    pub(crate) async fn changed(&mut self, known: Option<Refusal>) -> Option<Refusal> {
        loop {
            // On the full second, so that all tasks wake the daemon once.
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let left = 1_000_000_000 - u64::from(now.subsec_nanos());
            let is_in_doubt = known.is_none() && self.ports.iter().any(|it| it.lengths.1 != 0);
            let left = Duration::from_nanos(left);
            tokio::time::sleep(if is_in_doubt { BACKLOG_POLL_INTERVAL } else { left }).await;
            let refusing = self.look();
            if refusing != known {
                return refusing;
            }
        }
    }

    fn look(&mut self) -> Option<Refusal> {
        let mut refusing = None;
        for port in &mut self.ports {
            // An error says nothing about the task.
            let Ok(queue) = self.socket.listener(self.address, port.number) else { continue };
            if !port.accepts(queue) {
                let refusal = Refusal { port: port.number, is_closed: queue.is_none() };
                refusing.get_or_insert(refusal);
            }
        }
        refusing
    }
}

impl Port {
    /// Takes the result of a look.
    fn accepts(&mut self, queue: Option<Queue>) -> bool {
        let Some(Queue { waiting, backlog }) = queue else {
            self.lengths = (0, 0);
            return !self.was_open;
        };
        self.was_open = true;
        if waiting == 0 || waiting < self.lengths.1 || self.lengths.1 == 0 {
            (self.lengths.0, self.looks) = (waiting, 0);
        }
        (self.lengths.1, self.looks) = (waiting, self.looks.saturating_add(1));
        // A busy server may have the same few connections waiting at each look.
        self.looks < STUCK_LOOKS || waiting <= self.lengths.0 && waiting <= backlog
    }
}

impl Refusal {
    /// What the task's status says meanwhile.
    pub(crate) fn complaint(self) -> String {
        format!("{COMPLAINT}{}/tcp", self.port)
    }

    /// Reads a [complaint](Self::complaint). The next look tells whether the port is closed.
    pub(crate) fn of_complaint(text: &str) -> Option<Self> {
        let port = text.strip_prefix(COMPLAINT)?.strip_suffix("/tcp")?.parse().ok()?;
        Some(Self { port, is_closed: false })
    }

    pub(crate) fn condition(self) -> Condition {
        if self.is_closed { Condition::Closed } else { Condition::NotAccepting }
    }
}

/// The task's address on the ingress network.
fn address(task: &Task) -> Option<Ipv4Addr> {
    let ingress = task.attachments.iter().find(|attachment| attachment.vni == 0)?;
    match ingress.address.parse::<IpNetwork>().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Not those of a range: a server may open and close these for each call.
fn ports(task: &Task) -> impl Iterator<Item = u16> {
    let ports = task.ports.iter().filter(|it| it.protocol() == Protocol::Tcp && it.ports() == 1);
    ports.filter_map(|port| u16::try_from(port.target_port).ok()).take(PORTS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_refusing_when_it_was_closed_or_its_queue_only_grows() {
        let accepts = |looks: &[Option<u32>]| {
            let mut port = Port::default();
            let queue = |waiting| Queue { waiting, backlog: 8 };
            looks.iter().map(|look| port.accepts(look.map(queue))).last().unwrap()
        };
        assert!(accepts(&[None, None]), "it was never open");
        assert!(!accepts(&[Some(0), None]));
        assert!(accepts(&[Some(0), None, Some(0)]));
        let rising = |looks: usize| [vec![Some(0), Some(1)], vec![Some(2); looks - 1]].concat();
        assert!(accepts(&rising(19)) && !accepts(&rising(20)));
        assert!(accepts(&[Some(1); 99]), "the same few wait");
        assert!(accepts(&[1, 1, 2, 5, 7, 6, 8].map(Some).repeat(9)), "it is busy");
        assert!(!accepts(&[Some(9); 20]), "it is full");
        assert!(accepts(&[vec![Some(9); 30], vec![Some(0)]].concat()));
    }
}
