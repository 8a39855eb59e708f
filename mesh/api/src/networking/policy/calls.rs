//! The records of who has called whom: their identity, their sums and their words.

use super::ports::Ports;
use crate::{CallRecord, PeerKind, Protocol};

/// The most records that a node keeps and reports.
pub const RECORDS_MAX: usize = 4_096;

/// What tells records apart: service, kind of peer, peer, protocol and port.
pub type RecordKey = (String, i32, String, u32, u32);

impl CallRecord {
    /// Its identity.
    #[must_use]
    pub fn key(&self) -> RecordKey {
        (self.service.clone(), self.kind, self.peer.clone(), self.protocol, self.port)
    }

    /// The same record with zero counts.
    #[must_use]
    pub fn of_key((service, kind, peer, protocol, port): RecordKey) -> Self {
        Self { service, kind, peer, protocol, port, ..Self::default() }
    }

    /// Adds the counts of another record.
    pub fn add(&mut self, other: &Self) {
        self.accepted = self.accepted.saturating_add(other.accepted);
        self.denied = self.denied.saturating_add(other.denied);
        self.logged = self.logged.saturating_add(other.logged);
        self.last_ns = self.last_ns.max(other.last_ns);
        self.rate += other.rate;
        self.denial_rate += other.denial_rate;
    }

    /// The packets that the rules do not allow, whether or not they have passed.
    #[must_use]
    pub const fn violations(&self) -> u64 {
        self.denied.saturating_add(self.logged)
    }

    /// Its port, if it is one of TCP or UDP.
    #[must_use]
    pub fn ports(&self) -> Option<Ports> {
        let mut protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
        let protocol = protocols.find(|it| it.ip_number() == self.protocol)?;
        Some(Ports::single(protocol, self.port.try_into().ok().filter(|it| *it != 0)?))
    }

    /// `5432/tcp`, `icmp`, or `other` for the sum of several ports.
    #[must_use]
    pub fn port_name(&self) -> String {
        match (self.ports(), self.protocol) {
            (Some(Ports::Range(protocol, port, _)), _) => format!("{port}/{}", protocol.word()),
            (_, 0) => "other".to_owned(),
            (_, 1 | 58) => "icmp".to_owned(),
            (_, number) => format!("protocol {number}"),
        }
    }

    /// Who has called, and who was called.
    #[must_use]
    pub fn ends(&self) -> [String; 2] {
        let service = if self.service.is_empty() { "(containers)" } else { &self.service };
        let peer = match self.kind() {
            _ if self.peer.is_empty() => "(others)".to_owned(),
            PeerKind::Container => format!("{} (container)", self.peer),
            PeerKind::Service | PeerKind::Unknown | PeerKind::External => self.peer.clone(),
        };
        match self.kind() {
            PeerKind::External => [service.to_owned(), peer],
            _ => [peer, service.to_owned()],
        }
    }
}
