//! Clients that expect to keep their task without a connection: UDP sessions and sticky clients.

use std::net::UdpSocket;
use std::time::Instant;

use anyhow::Result;

use super::wire::{self, Source, TIMEOUT};
use super::{Client, Flow, Kind, Log, PACE};
use crate::cluster::{Cluster, Entry};

const SESSIONS: usize = 20;

/// The tasks that a client has had, the present one last.
#[derive(Default)]
struct Session(Vec<String>);

impl Session {
    /// Returns the task that the client has left. A return to an earlier one is no move of its own:
    /// it undoes one that has been judged.
    fn reached(&mut self, task: &str) -> Option<Flow> {
        if let Some(at) = self.0.iter().position(|it| it == task) {
            self.0.truncate(at + 1);
            return None;
        }
        let left = self.0.last().map(|task| Flow { task: task.clone() });
        self.0.push(task.to_owned());
        left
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
        for it in &mut self.0 {
            while let Some(response) = log.datagram(it.entry, &it.socket) {
                if let Some(identity) = log.request(it.entry, || wire::identity(&response)) {
                    if let Some(left) = it.session.reached(&identity.task) {
                        let detail = format!("a UDP session moved to task {}", identity.task);
                        log.add(it.entry, Kind::Moved(left), detail);
                    }
                    it.heard = Instant::now();
                }
            }
            wire::send_datagram(&it.socket);
        }
    }

    fn verify(&mut self, _: &Cluster, log: &mut Log) {
        self.round(log);
        let settled = Instant::now();
        while self.0.iter().any(|it| it.heard < settled) && settled.elapsed() < TIMEOUT {
            std::thread::sleep(PACE);
            self.round(log);
        }
        for it in &self.0 {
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
    fn prepare(&mut self, log: &mut Log) {
        self.round(log);
    }

    fn round(&mut self, log: &mut Log) {
        self.turn += 1;
        let entry = self.entries[self.turn % self.entries.len()];
        for (source, session) in &mut self.clients {
            let Some(identity) = log.request(entry, || source.ask(entry.address, "")) else {
                return;
            };
            if session.reached(&identity.task).is_some() {
                // Tasks that stand in keep no clients, so the step's first task must explain it.
                let left = Flow { task: session.0[0].clone() };
                let detail = format!("a sticky client moved to task {}", identity.task);
                log.add(entry, Kind::Moved(left), detail);
            }
        }
    }

    fn verify(&mut self, _: &Cluster, log: &mut Log) {
        (0..self.entries.len()).for_each(|_| self.round(log));
        for (_, session) in &mut self.clients {
            session.0 = Vec::from_iter(session.0.pop());
        }
    }
}
