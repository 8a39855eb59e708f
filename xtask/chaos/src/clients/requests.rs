//! Clients that keep nothing: short requests, calls by name, and the forbidden client.

use super::wire::Source;
use super::{Client, Kind, Log, PACE};
use crate::cluster::Entry;
use crate::plan::Service;
use crate::server::NO_NAME;

/// Asks `web` directly, or has `edge` call it.
pub struct Requests(pub Entry);

/// Tries TCP and UDP from an address that the filters exclude.
pub struct Forbidden(pub Entry);

impl Client for Requests {
    fn round(&mut self, log: &mut Log) {
        let Self(entry) = *self;
        let request = if entry.service == Service::Edge { "call" } else { "" };
        if log.request(entry, || Source::fresh().ask(entry.address, request)).is_none()
            && let Some(incident) = log.incidents.last_mut()
            && incident.detail.contains(NO_NAME)
        {
            incident.kind = Kind::Unresolved;
        }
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
