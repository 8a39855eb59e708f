//! Peer failure detection without managers: whether other hosts respond ([`Detector`]), and whether
//! their tasks can take connections ([`queries`]).
//!
//! The result is an [`LocalView`], which the rings follow. A thread of its own does the work, so
//! that neither a disk nor a busy runtime delays it.

mod message;
mod queries;
mod surveys;
mod watcher;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use shoal_api::{EncryptionReport, Reachability};
use shoal_loops::supervise_thread;
use shoal_routing::driver::ProbeResponses;
use shoal_routing::encryption::{self, Listener};
use shoal_routing::outlier::Symptoms;
use shoal_routing::suspicion::Detector;
use tokio::sync::watch;

use self::message::Message;
pub(crate) use self::surveys::Survey;
pub(crate) use self::watcher::Wiring;
use self::watcher::{Event, Findings, Watcher};
use crate::data_path::Others;

/// Datagrams that may wait for the thread. More are dropped, as a network would.
const QUEUE: usize = 4_096;

/// A handle to the thread, which ends when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct Peers {
    findings: Arc<Findings>,
    events: Arc<SyncSender<Event>>,
    encryption: watch::Sender<Option<EncryptionReport>>,
}

impl Peers {
    /// Starts the thread, which waits for [`begin`](Self::begin). Without an address or a kernel
    /// that stores responses, nothing is probed.
    pub(crate) fn watch(
        own: Option<SocketAddr>,
        responses: Option<ProbeResponses>,
        wiring: Wiring,
    ) -> Self {
        let (events, inbox) = sync_channel(QUEUE);
        let findings = Arc::new(Findings {
            epoch: Instant::now(),
            detector: Mutex::new(Detector::new(rand::random())),
            unreachable: Mutex::default(),
            symptoms: Mutex::default(),
            shuts_down: AtomicBool::new(false),
        });
        let wireguard = wiring.wireguard.clone();
        if let Some((own, responses)) = own.zip(responses) {
            let start = || {
                let watcher = Watcher::open(own, responses, wiring, Arc::clone(&findings))?;
                let run = move || supervise_thread("reachability", || watcher.run(&inbox));
                std::thread::Builder::new().name("reachability".into()).spawn(run)?;
                io::Result::Ok(())
            };
            if let Err(error) = start() {
                tracing::warn!(%error, "cannot probe the other nodes");
            }
        }
        let peers =
            Self { findings, events: Arc::new(events), encryption: watch::Sender::default() };
        wireguard.iter().for_each(|wireguard| wireguard.listen(peers.listener()));
        peers
    }

    /// Lets the thread probe and respond. The conditions of this node's tasks must be known.
    pub(crate) fn begin(&self) {
        // It fails if there is no thread.
        let _ = self.events.send(Event::Wake);
    }

    fn listener(&self) -> Listener {
        let (events, reports) = (Arc::downgrade(&self.events), self.encryption.clone());
        Box::new(move |event| match event {
            encryption::Event::Received(node, datagram) => {
                if let Some((events, message)) = events.upgrade().zip(Message::read(datagram)) {
                    let _ = events.try_send(Event::Decrypted(node, message));
                }
            }
            encryption::Event::Report(report) => drop(reports.send_replace(report.cloned())),
        })
    }

    /// This node's keys, and whom it reaches through WireGuard.
    pub(crate) fn encryption(&self) -> watch::Receiver<Option<EncryptionReport>> {
        self.encryption.subscribe()
    }

    /// Passes datagrams on to the thread.
    pub(crate) fn receiver(&self) -> Others {
        let events: Weak<_> = Arc::downgrade(&self.events);
        Box::new(move |from, datagram| {
            if let Some((events, message)) = events.upgrade().zip(Message::read(datagram)) {
                let _ = events.try_send(Event::Received(from, message));
            }
        })
    }

    /// The evidence for the managers.
    pub(crate) fn report(&self) -> Option<Reachability> {
        let report = self.findings.detector.lock().report(self.findings.epoch.elapsed());
        (report != Reachability::default()).then_some(report)
    }

    /// As in [`Detector::loss`].
    pub(crate) fn loss(&self) -> u8 {
        self.findings.detector.lock().loss()
    }

    /// Sets what surveys learn of one of this node's tasks.
    pub(crate) fn share(&self, task_id: &str, symptoms: Option<Symptoms>) {
        let mut all = self.findings.symptoms.lock();
        match symptoms {
            Some(symptoms) => all.insert(task_id.to_owned(), symptoms),
            None => all.remove(task_id),
        };
    }

    /// Asks how the other backends of a ring are.
    pub(crate) fn survey(&self, ring: u32, backend: u32) -> Survey {
        let survey = Survey::default();
        let _ = self.events.try_send(Event::Survey { ring, backend, survey: survey.clone() });
        survey
    }

    /// Host names of the nodes that do not respond.
    #[must_use]
    pub fn unreachable(&self) -> Vec<String> {
        let mut names: Vec<_> = self.findings.unreachable.lock().values().cloned().collect();
        names.sort();
        names
    }

    /// From now on this node fails health checks, and the others avoid its tasks.
    pub(crate) fn shut_down(&self) {
        self.findings.shuts_down.store(true, Ordering::Relaxed);
        let _ = self.events.try_send(Event::Wake);
    }
}
