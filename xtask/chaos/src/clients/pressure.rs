//! Clients that put the cluster under pressure: load, a shortage of ports, and a task that tries
//! what it must not reach.

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};

use super::wire::{self, Source, TIMEOUT};
use super::{Client, Kind, Log};
use crate::cluster::Entry;

/// Requests that follow each other without a pause.
const BURST: usize = 10;
/// New UDP flows in each round: three times what the ports of two servers can take.
const FLOWS: usize = 100;
/// For how many rounds each waits for its response.
const ROUNDS: usize = 30;

/// Keeps the tasks of `web` busy.
pub struct Load(pub Entry);

impl Client for Load {
    fn round(&mut self, log: &mut Log) {
        let Self(entry) = *self;
        (0..BURST).try_for_each(|_| {
            log.request(entry, || Source::fresh().ask(entry.address, "")).map(drop)
        });
    }
}

/// Sends one datagram from each of many sockets to the external backends, which respond late. A
/// datagram may be refused, but no response may reach another socket.
pub struct Queries {
    entry: Entry,
    waiting: VecDeque<UdpSocket>,
}

impl Queries {
    pub fn new(entry: Entry) -> Self {
        Self { entry, waiting: VecDeque::new() }
    }
}

impl Client for Queries {
    fn round(&mut self, log: &mut Log) {
        let due = self.waiting.len().saturating_sub(FLOWS * (ROUNDS - 1));
        for socket in self.waiting.drain(..due) {
            // An ICMP error may come before a response that is another client's.
            let _ = socket.take_error();
            while log.datagram(self.entry, &socket).is_some() {
                log.responses += 1;
            }
        }
        for client in (1..).take(FLOWS) {
            let socket = Source::Allowed(client).datagrams(self.entry.address);
            let socket = socket.expect("it is a local address");
            wire::send_datagram(&socket);
            self.waiting.push_back(socket);
        }
    }
}

/// Has a task of `edge` connect to addresses that a firewall or an allow list keeps from it.
pub struct Intruder {
    pub entry: Entry,
    pub targets: VecDeque<SocketAddr>,
}

impl Client for Intruder {
    fn round(&mut self, log: &mut Log) {
        self.targets.rotate_left(1);
        let (entry, target) = (self.entry, self.targets[0]);
        // Other clients judge whether `edge` responds.
        let stream = Source::fresh().connect(entry.address, TIMEOUT);
        let outcome = stream.and_then(|it| wire::exchange(&it, &format!("try {target}")));
        if outcome.is_ok_and(|it| it == crate::server::CONNECTED) {
            log.add(entry, Kind::Admitted, format!("a task of edge connected to {target}"));
        }
    }
}
