//! Thousands of clients at one address, as behind a load balancer: each keeps a connection open
//! and asks on it now and then.
//!
//! Not `wrk`: that counts no connection that never opens, and does not say what broke one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use shoal_tests::lab::{CLIENT, Lab, http};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{MissedTickBehavior, interval, timeout};

/// How often each client asks: a load that a slow machine bears.
const PERIOD: Duration = Duration::from_secs(4);
/// How long a client waits for an answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Clients at work; they end with this value.
pub struct Crowd {
    _runtime: Runtime,
    tally: Arc<Tally>,
}

/// What the clients have seen.
struct Tally {
    began: Instant,
    /// For each client, how many answers it has had.
    answers: Vec<AtomicUsize>,
    connections: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

impl Crowd {
    /// Starts clients that ask a port by IPv4, an equal share through each host.
    pub fn start(lab: &Lab, port: u16, clients: u32) -> Result<Self> {
        let targets: Vec<_> =
            lab.nodes().iter().map(|host| (lab.addr(host), port).into()).collect();
        Self::start_at(lab, &targets, clients)
    }

    /// Starts clients, an equal share for each target.
    pub fn start_at(lab: &Lab, targets: &[SocketAddr], clients: u32) -> Result<Self> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        // Its thread begins in the namespace of the one that makes it.
        let runtime = || Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = lab.inside(CLIENT, runtime)??;
        let tally = Arc::new(Tally {
            began: Instant::now(),
            answers: (0..clients).map(|_| AtomicUsize::new(0)).collect(),
            connections: AtomicUsize::new(0),
            failures: Mutex::default(),
        });
        for (client, &target) in (0..clients).zip(targets.iter().cycle()) {
            let tally = tally.clone();
            runtime.spawn(async move {
                // So that they do not all ask at once.
                tokio::time::sleep(PERIOD * client / clients).await;
                tally.ask_for_ever(client as usize, target).await;
            });
        }
        Ok(Self { _runtime: runtime, tally })
    }

    /// How many answers each client has had so far.
    pub fn answers(&self) -> Vec<usize> {
        self.tally.answers.iter().map(|answers| answers.load(Relaxed)).collect()
    }

    /// How many clients have had no answer since [`answers`](Self::answers) gave `before`.
    pub fn unanswered_since(&self, before: &[usize]) -> usize {
        self.answers().iter().zip(before).filter(|(now, before)| now == before).count()
    }

    /// Fails where a connection or a request has.
    pub fn none_failed(&self) -> Result<()> {
        let (answers, connections) = (self.answers(), self.tally.connections.load(Relaxed));
        let (answers, seconds) = (answers.iter().sum::<usize>(), self.tally.seconds());
        println!("{seconds:.1} s: {answers} answers on {connections} connections");
        let failures = self.tally.failures.lock().unwrap();
        let first = &failures[..failures.len().min(30)];
        ensure!(failures.is_empty(), "{} failed, first:\n{}", failures.len(), first.join("\n"));
        Ok(())
    }
}

impl Tally {
    fn seconds(&self) -> f32 {
        self.began.elapsed().as_secs_f32()
    }

    async fn ask_for_ever(&self, client: usize, target: SocketAddr) {
        let mut turns = interval(PERIOD);
        turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut kept = None;
        loop {
            turns.tick().await;
            match self.ask(kept, target).await {
                Ok(connection) => {
                    self.answers[client].fetch_add(1, Relaxed);
                    kept = Some(connection);
                }
                Err(error) => {
                    let failure = format!("{:.1} s, to {target}: {error:#}", self.seconds());
                    self.failures.lock().unwrap().push(failure);
                    kept = None;
                }
            }
        }
    }

    /// Asks until an answer leaves a connection open: a task that stops closes its own.
    async fn ask(&self, mut kept: Option<Connection>, target: SocketAddr) -> Result<Connection> {
        loop {
            let mut connection = if let Some(connection) = kept.take() {
                connection
            } else {
                let stream = TcpStream::connect(target).await.context("no connection")?;
                self.connections.fetch_add(1, Relaxed);
                Connection { port: stream.local_addr()?.port(), stream, latest: None }
            };
            let asked =
                timeout(RESPONSE_TIMEOUT, connection.ask()).await.context("no answer in time");
            let Connection { port, latest, .. } = &connection;
            if asked.flatten().with_context(|| format!("from port {port}, after {latest:?}"))? {
                return Ok(connection);
            }
        }
    }
}

struct Connection {
    stream: TcpStream,
    /// The client's own.
    port: u16,
    latest: Option<http::Answer>,
}

impl Connection {
    /// Asks once, and says whether the connection stays open.
    async fn ask(&mut self) -> Result<bool> {
        self.stream.write_all(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n").await?;
        let mut bytes = Vec::with_capacity(512);
        loop {
            ensure!(self.stream.read_buf(&mut bytes).await? > 0, "it ended before the answer did");
            if let Some(body) = http::complete(&bytes)? {
                self.latest = Some(http::parse_answer(&body)?);
                return Ok(!String::from_utf8_lossy(&bytes).contains("connection: close"));
            }
        }
    }
}
