//! Clients that expect to keep their task without a connection: UDP sessions and sticky clients.

use std::net::UdpSocket;
use std::time::Instant;

use anyhow::Result;

use super::wire::{self, Source, TIMEOUT};
use super::{Client, Flow, Kind, Log, PACE};
use crate::cluster::{Cluster, Entry};

const SESSIONS: usize = 20;

/// The task that a client has reached last.
#[derive(Default)]
struct Session(Option<Flow>);

impl Session {
    fn reached(&mut self, task: String, who: &str, entry: Entry, log: &mut Log) {
        if let Some(former) = self.0.take_if(|it| it.task != task) {
            log.add(entry, Kind::Moved(former), format!("{who} moved to task {task}"));
        }
        self.0.get_or_insert(Flow { task, age: 0 });
    }

    fn grow_older(&mut self) {
        self.0.iter_mut().for_each(|flow| flow.age += 1);
    }
}

pub struct Datagrams(Vec<UdpSession>);

struct UdpSession {
    entry: Entry,
    socket: UdpSocket,
    session: Session,
    heard: Instant,
}

impl Datagrams {
    pub fn new(entries: &[Entry]) -> Result<Self> {
        let open = |&entry: &Entry| {
            let socket = Source::fresh().datagrams(entry.address)?;
            Ok(UdpSession { entry, socket, session: Session::default(), heard: Instant::now() })
        };
        entries.iter().cycle().take(SESSIONS).map(open).collect::<Result<_>>().map(Self)
    }
}

impl Client for Datagrams {
    fn round(&mut self, log: &mut Log) {
        let mut buffer = [0; 128];
        for it in &mut self.0 {
            while let Ok(length) = it.socket.recv(&mut buffer) {
                let response = String::from_utf8_lossy(&buffer[..length]);
                if let Some(identity) = log.request(it.entry, || wire::identity(&response)) {
                    it.session.reached(identity.task, "a UDP session", it.entry, log);
                    it.heard = Instant::now();
                }
            }
            // It reports an earlier ICMP error; `verify` finds a lasting one.
            let _ = it.socket.send(b"\n");
        }
    }

    fn verify(&mut self, _: &Cluster, log: &mut Log) {
        self.round(log);
        let settled = Instant::now();
        while self.0.iter().any(|it| it.heard < settled) && settled.elapsed() < TIMEOUT {
            std::thread::sleep(PACE);
            self.round(log);
        }
        for it in &mut self.0 {
            it.session.grow_older();
            if it.heard < settled {
                log.add(it.entry, Kind::Silent, "a UDP session gets no response");
            }
        }
    }
}

/// Each connects through one node after another.
pub struct Sticky {
    entries: Vec<Entry>,
    clients: Vec<(Source, Session)>,
    turn: usize,
}

impl Sticky {
    pub fn new(entries: &[Entry]) -> Self {
        // A client's IPv6 address is another client.
        let entries = entries.iter().copied().filter(|it| it.address.is_ipv4()).collect();
        let clients = (0..SESSIONS).map(|_| (Source::fresh(), Session::default())).collect();
        Self { entries, clients, turn: 0 }
    }
}

impl Client for Sticky {
    fn round(&mut self, log: &mut Log) {
        self.turn += 1;
        let entry = self.entries[self.turn % self.entries.len()];
        for (source, session) in &mut self.clients {
            let Some(identity) = log.request(entry, || source.ask(entry.address, "")) else {
                return;
            };
            session.reached(identity.task, "a sticky client", entry, log);
        }
    }

    fn verify(&mut self, _: &Cluster, log: &mut Log) {
        (0..self.entries.len()).for_each(|_| self.round(log));
        self.clients.iter_mut().for_each(|(_, session)| session.grow_older());
    }
}
