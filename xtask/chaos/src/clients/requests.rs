//! Short requests, calls by name, and the forbidden client.

use std::time::{Duration, Instant};

use super::connections::Connections;
use super::wire::{self, Source, TIMEOUT};
use super::{Client, Kind, Log, PACE};
use crate::cluster::{Cluster, Entry};
use crate::plan::Service;
use crate::server::NO_NAME;

/// A handshake that takes longer has had a retransmission.
const SLOW_HANDSHAKE: Duration = Duration::from_millis(900);

/// Asks `web` directly, or has `edge` call it.
pub struct Requests {
    entry: Entry,
    /// Those with a slow handshake stay open: their SYNs may have reached two tasks.
    kept: Connections,
}

/// Tries TCP and UDP from an address that the filters exclude.
pub struct Forbidden(pub Entry);

impl Requests {
    pub fn new(entry: Entry) -> Self {
        Self { entry, kept: Connections::new(&[], 0) }
    }
}

impl Client for Requests {
    fn prepare(&mut self, log: &mut Log) {
        self.kept.prepare(log);
    }

    fn round(&mut self, log: &mut Log) {
        self.kept.round(log);
        let entry = self.entry;
        let request = if entry.service == Service::Edge { "call" } else { "" };
        let ask = || {
            let began = Instant::now();
            let stream = Source::fresh().connect(entry.address, TIMEOUT)?;
            let is_slow = began.elapsed() > SLOW_HANDSHAKE;
            wire::identity(&wire::exchange(&stream, request)?)?;
            if is_slow { self.kept.adopt(entry, stream) } else { Ok(()) }
        };
        if log.request(entry, ask).is_none()
            && let Some(incident) = log.incidents.last_mut()
            && incident.detail.contains(NO_NAME)
        {
            incident.kind = Kind::Unresolved;
        }
    }

    fn verify(&mut self, cluster: &Cluster, log: &mut Log) {
        self.kept.verify(cluster, log);
    }
}

impl Client for Forbidden {
    fn round(&mut self, log: &mut Log) {
        let Self(entry) = *self;
        let datagrams = Source::Forbidden.datagrams(entry.address).expect("it is a local address");
        let _ = datagrams.send(b"\n");
        if Source::Forbidden.connect(entry.address, 2 * PACE).is_ok() {
            log.add(entry, Kind::Admitted, "the forbidden client connected");
        }
        if datagrams.recv(&mut [0; 64]).is_ok() {
            log.add(entry, Kind::Admitted, "the forbidden client got a datagram");
        }
    }
}
