//! Access logs: a line for each flow of a forwarder, in the journal or on a syslog server.
//!
//! The [flow log](super::flow_log) hands the accounts over. Each receiver has a thread and a queue
//! of its own, so one that is slow holds up nothing else. Lines that do not fit are counted.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shoal_api::{LogStream, Task};
use shoal_routing::meter::Account;
use shoal_shim::logs::record::Record;
use shoal_shim::logs::{DirectSender, Receiver};

use super::access;

/// The lines that may wait for one receiver.
const QUEUE: usize = 8_192;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The way to the receiver of one service. Its thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct Sink {
    pub(super) service: String,
    pub(super) receiver: Receiver,
    queue: SyncSender<Box<Account>>,
    /// The lines that it has dropped and not told its receiver of.
    untold: Arc<AtomicU64>,
    /// Those that all sinks have dropped.
    dropped: Arc<AtomicU64>,
}

impl Sink {
    pub(super) fn start(task: &Task, receiver: Receiver, dropped: Arc<AtomicU64>) -> Arc<Self> {
        let ((queue, accounts), untold) = (mpsc::sync_channel(QUEUE), Arc::<AtomicU64>::default());
        let service = task.service_name.clone();
        Arc::new_cyclic(|sink| {
            let (sender, sink) = (DirectSender::new(receiver.clone()), sink.clone());
            let (name, count) = (service.clone(), Arc::clone(&untold));
            let driver = task.spec.as_ref().and_then(|it| it.log_driver.as_ref());
            let destination = driver.map(|it| it.options.get("syslog-address").unwrap_or(&it.name));
            let destination = destination.cloned().unwrap_or_default();
            let writer = Writer {
                service: name,
                destination,
                sender,
                sink,
                untold: count,
                is_failing: false,
            };
            let thread = std::thread::Builder::new().name("access-log".into());
            if let Err(error) = thread.spawn(move || writer.run(&accounts)) {
                tracing::error!(%error, "cannot write the access log of service {service}");
            }
            Self { service, receiver, queue, untold, dropped }
        })
    }

    /// Never waits.
    pub(super) fn write(&self, account: &Account) {
        if self.queue.try_send(Box::new(*account)).is_err() {
            self.untold.fetch_add(1, Relaxed);
            self.dropped.fetch_add(1, Relaxed);
        }
    }
}

/// The thread's side.
struct Writer {
    service: String,
    /// As the user has named it.
    destination: String,
    sender: DirectSender,
    sink: Weak<Sink>,
    untold: Arc<AtomicU64>,
    is_failing: bool,
}

impl Writer {
    fn run(mut self, accounts: &mpsc::Receiver<Box<Account>>) -> Option<()> {
        for account in accounts {
            let time_ns = account.times_ms[1] * 1_000_000;
            self.deliver(access::line(&account, &self.service), time_ns)?;
            if let dropped @ 1.. = self.untold.swap(0, Relaxed) {
                self.deliver(format!("service={} dropped={dropped}", self.service), time_ns)?;
            }
        }
        None
    }

    /// Tries until the line is sent; `None` if its last forwarder has ended before.
    fn deliver(&mut self, line: String, timestamp_ns: u64) -> Option<()> {
        let record =
            Record { timestamp_ns, stream: LogStream::Stdout, partial: false, text: line.into() };
        let mut tries = 0;
        while let Err(error) = self.sender.send(&record) {
            tries += 1;
            // The first failure may be that of a connection that was closed while it was idle.
            if tries == 1 {
                continue;
            }
            if !std::mem::replace(&mut self.is_failing, true) {
                let (service, destination) = (&self.service, &self.destination);
                tracing::warn!(%error, "cannot send the access log of {service} to {destination}");
            }
            (self.sink.strong_count() > 0).then_some(())?;
            std::thread::sleep(RETRY_INTERVAL);
        }
        self.is_failing &= tries != 0;
        Some(())
    }
}
