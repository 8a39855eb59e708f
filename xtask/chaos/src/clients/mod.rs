//! The clients, which run during every step and record what goes wrong. They judge nothing.

pub mod callers;
mod connections;
mod database;
mod pressure;
mod requests;
mod sessions;
pub mod wire;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{ScopedJoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::cluster::{Cluster, Entry, Task};
use crate::plan::{Feature, Host, Service, value};

/// Forged SYNs a second.
const FLOOD_RATE: u32 = 2_000;
/// Between two rounds of a client, and two looks at the tasks.
const PACE: Duration = Duration::from_millis(100);

/// With those of the steps before, more than the sets of three small flow tables hold.
const IDLE_PER_STEP: usize = 800;

/// Something that went wrong for a client.
#[derive(Clone, Debug)]
pub struct Incident {
    pub entry: Entry,
    pub at: Instant,
    pub kind: Kind,
    pub detail: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A request on a new connection failed.
    Failed { began: Instant, how: How },
    /// A task could not resolve a service's name.
    Unresolved,
    /// A long connection ended, or never responded again.
    Broken(Flow),
    /// A long connection did not respond for seconds.
    Stalled(Flow),
    /// A UDP session or a sticky client reached another task.
    Moved(Flow),
    /// A UDP session got no response although the step was over.
    Silent,
    /// The forbidden client reached a task, or a task a forbidden port.
    Admitted,
    /// A client got the response to another client's datagram.
    Misdirected,
    /// The database lacks acknowledged rows.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Its SYNs were neither accepted nor refused.
    Ignored,
    /// It was accepted, and got no response in time.
    Late,
    /// It was refused or reset, or got an error.
    Error,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flow {
    /// The ID of its task, or the host that its external backend sees.
    pub task: String,
}

impl Flow {
    pub fn forwarder(&self) -> Option<Host> {
        value(&self.task).ok()
    }
}

/// What the clients did during a step.
#[derive(Debug, Default)]
pub struct Log {
    /// Responses that they got.
    pub responses: usize,
    pub incidents: Vec<Incident>,
}

/// Every task that ran during a step, and when it was last seen.
pub type Census = BTreeMap<String, (Task, Instant)>;

trait Client: Send {
    /// Before a step, in a settled cluster.
    fn prepare(&mut self, _log: &mut Log) {}
    fn round(&mut self, log: &mut Log);
    /// After a step, in a settled cluster.
    fn verify(&mut self, _cluster: &Cluster, _log: &mut Log) {}
}

pub struct Clients(Vec<Box<dyn Client>>);

impl Log {
    fn add(&mut self, entry: Entry, kind: Kind, detail: impl std::fmt::Display) {
        self.incidents.push(Incident {
            entry,
            at: Instant::now(),
            kind,
            detail: format!("{detail:#}"),
        });
    }

    /// The next response that has reached a socket, without its token.
    fn datagram(&mut self, entry: Entry, socket: &UdpSocket) -> Option<String> {
        let mut buffer = [0; 192];
        let length = socket.recv(&mut buffer).ok()?;
        let text = String::from_utf8_lossy(&buffer[..length]);
        let ((response, token), own) =
            (text.split_once('\n').unwrap_or_default(), wire::token(socket));
        if token != own {
            self.add(entry, Kind::Misdirected, format!("{own} got the response {text:?}"));
        }
        Some(response.to_owned())
    }

    /// Runs a request on a new connection.
    fn request<T>(&mut self, entry: Entry, request: impl FnOnce() -> Result<T>) -> Option<T> {
        let began = Instant::now();
        let response = request().map_err(|error| {
            let how = match error.downcast_ref().map(std::io::Error::kind) {
                Some(ErrorKind::TimedOut) => How::Ignored,
                Some(ErrorKind::WouldBlock) => How::Late,
                _ => How::Error,
            };
            self.add(entry, Kind::Failed { began, how }, error);
        });
        self.responses += usize::from(response.is_ok());
        response.ok()
    }
}

impl Clients {
    /// Like all methods, it must be called in the client's network namespace.
    pub fn new(cluster: &Cluster) -> Result<Self> {
        let [web, edge, db, legacy] = [Service::Web, Service::Edge, Service::Db, Service::Legacy]
            .map(|it| cluster.entries(it));
        let filtered = if cluster.has(Feature::Filters) {
            [&*web, &edge, &db, &legacy].concat()
        } else {
            db.clone()
        };
        let mut all: Vec<Box<dyn Client>> = vec![
            Box::new(connections::Connections::new(&web, 40)),
            Box::new(connections::Connections::new(&edge, 20)),
            Box::new(connections::Connections::new(&legacy, 20)),
            Box::new(sessions::Datagrams::new(&web)?),
            Box::new(database::Writer::new(db)),
        ];
        if cluster.has(Feature::Affinity) {
            all.push(Box::new(sessions::Sticky::new(&web)));
        }
        if cluster.has(Feature::SmallTable) {
            all.push(Box::new(connections::Connections::idle(&web, IDLE_PER_STEP)));
        }
        if cluster.has(Feature::ScarcePorts) {
            all.push(Box::new(pressure::Queries::new(legacy[0])));
        }
        for entry in web.iter().take(3).filter(|_| cluster.has(Feature::Busy)) {
            all.push(Box::new(pressure::Load(*entry)));
        }
        for &entry in edge.iter().step_by(2).filter(|_| cluster.has(Feature::Intruder)) {
            let targets = cluster.forbidden_to_tasks().collect();
            all.push(Box::new(pressure::Intruder { entry, targets }));
        }
        // One each, so that a dead address delays no other.
        for entry in web.into_iter().chain(edge).chain(legacy) {
            all.push(Box::new(requests::Requests::new(entry)));
        }
        for entry in filtered {
            all.push(Box::new(requests::Forbidden(entry)));
        }
        Ok(Self(all))
    }

    /// Runs all clients during `step`, which must leave the cluster settled or fail.
    pub fn during<T>(
        &mut self,
        cluster: &Cluster,
        step: impl FnOnce() -> Result<T>,
    ) -> (Result<T>, Log, Census) {
        let mut log = Log::default();
        self.0.iter_mut().for_each(|client| client.prepare(&mut log));
        let [is_over, is_settled, is_verified] = &[(); 3].map(|()| AtomicBool::new(false));
        let flooded =
            [Service::Web, Service::Legacy].into_iter().flat_map(|it| cluster.entries(it));
        let flooded = Vec::from_iter(flooded.map(|it| it.address));
        let _flood = cluster.has(Feature::Flood).then(|| cluster.lab.flood(flooded, FLOOD_RATE));
        std::thread::scope(|scope| {
            let census = scope.spawn(|| census(cluster, is_verified));
            let threads = self.0.iter_mut().map(|client| {
                scope.spawn(move || {
                    let mut log = Log::default();
                    while !is_over.load(Ordering::SeqCst) {
                        client.round(&mut log);
                        sleep(PACE);
                    }
                    if is_settled.load(Ordering::SeqCst) {
                        client.verify(cluster, &mut log);
                    }
                    log
                })
            });
            let threads: Vec<_> = threads.collect();
            let outcome = step();
            is_settled.store(outcome.is_ok(), Ordering::SeqCst);
            is_over.store(true, Ordering::SeqCst);
            for Log { responses, incidents } in threads.into_iter().map(join) {
                log.responses += responses;
                log.incidents.extend(incidents);
            }
            // A task that is exiting must be seen to have gone.
            sleep(3 * PACE);
            is_verified.store(true, Ordering::SeqCst);
            log.incidents.sort_by_key(|it| it.at);
            (outcome, log, join(census))
        })
    }
}

fn census(cluster: &Cluster, is_over: &AtomicBool) -> Census {
    let mut census = Census::new();
    loop {
        let (is_last, now) = (is_over.load(Ordering::SeqCst), Instant::now());
        census.extend(cluster.tasks().into_iter().map(|(id, task)| (id, (task, now))));
        if is_last {
            return census;
        }
        sleep(PACE);
    }
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().expect("a panic ends the process")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_with_another_clients_token_is_an_incident() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let (entry, mut log) =
            (Entry { service: Service::Web, address, host: None }, Log::default());
        for (token, incidents) in [(wire::token(&socket), 0), ("198.18.0.1:53".to_owned(), 1)] {
            socket.send_to(format!("task 1\n{token}").as_bytes(), address).unwrap();
            assert_eq!(log.datagram(entry, &socket).unwrap(), "task 1");
            assert_eq!(log.incidents.len(), incidents);
        }
    }
}
