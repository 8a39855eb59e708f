//! The one owner of the lower half: everything that touches the kernel's tables goes through here,
//! one thing at a time.
//!
//! Assignments become a plan, and the plan is applied; when that fails it is tried again with
//! growing delays, and newer assignments take the failed plan's place. Before the first full set
//! nothing is applied: what an earlier daemon left pinned goes on forwarding untouched. What drifts
//! from the plan afterwards (another program's doing, an interface made anew) is repaired in turn.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use shoal_api::{Assignments, KernelReport, RouteNode};
use shoal_loops::{End, lasting};
use shoal_routing::lower::Filter;
use shoal_routing::plan::Gap;
use shoal_routing::{Directory, Lower, Names, State, TaskLink};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

use crate::backoff::Backoff;
use crate::traces::{self, Sighting, Traces};

/// Commands that may wait; more senders than that wait themselves.
const QUEUE: usize = 64;
/// First delay before a failed plan is tried again.
const RETRY_FIRST: Duration = Duration::from_millis(100);
/// Longest delay: an operator who repaired the cause sees the effect soon.
const RETRY_MOST: Duration = Duration::from_secs(5);

/// How often the kernel is compared with the plan: it takes some milliseconds, and what it mends is
/// rare.
const RESYNC: Duration = Duration::from_secs(30);

/// Troubles that the managers are told of: the first ones say enough.
const TROUBLES_MAX: usize = 10;

/// Ids of the other nodes, by their data-path addresses.
pub(crate) type Nodes = BTreeMap<Ipv4Addr, String>;

/// Packets and bytes by reason.
pub type Counters = BTreeMap<String, (u64, u64)>;

/// Why the kernel did not do what was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KernelError {
    /// The lower half's own words.
    #[error("{0}")]
    Lower(String),
    /// The agent has been shut down.
    #[error("the agent has been shut down")]
    Stopped,
}

/// A handle to the owner of the lower half.
#[derive(Clone, Debug)]
pub struct Kernel {
    commands: mpsc::Sender<Command>,
    held: watch::Receiver<u64>,
    names: watch::Receiver<Names>,
    nodes: watch::Receiver<Nodes>,
    report: watch::Receiver<KernelReport>,
    wants_probe: bool,
}

type Answer<T> = oneshot::Sender<Result<T, KernelError>>;

#[derive(Debug)]
enum Command {
    Assign(Arc<Assignments>, oneshot::Sender<Result<(), Gap>>),
    Attach(TaskLink, OwnedFd, Answer<()>),
    Detach(String, Vec<u8>, Answer<()>),
    Probed(bool, Answer<()>),
    Counters(Answer<Counters>),
    Choices(Answer<Vec<(String, String)>>),
    Directory(Answer<Directory>),
    Trace(Filter, mpsc::Sender<Sighting>, Answer<()>),
    /// Somebody who looked at packets is gone.
    Untrace,
    Stop(Answer<()>),
}

impl Kernel {
    /// Gives the lower half to its owner, a task of the current runtime.
    pub(crate) fn start<L: Lower>(lower: L, node_id: String) -> Self {
        Self::start_with(lower, node_id, RESYNC)
    }

    fn start_with<L: Lower>(lower: L, node_id: String, resync_every: Duration) -> Self {
        let (commands, inbox) = mpsc::channel(QUEUE);
        let (held, held_seen) = watch::channel(0);
        let (names, names_seen) = watch::channel(Names::default());
        let (nodes, nodes_seen) = watch::channel(Nodes::default());
        let (report, report_seen) = watch::channel(KernelReport::default());
        let wants_probe = lower.wants_probe();
        let owner = Owner {
            lower,
            node_id,
            state: State::default(),
            held,
            names,
            nodes,
            report,
            repairs: 0,
            refusal: None,
            backoff: Backoff::new(RETRY_FIRST, RETRY_MOST),
            recalled: false,
            retry_at: None,
            resync_at: None,
            resync_every,
            traces: Traces::default(),
        };
        tokio::spawn(lasting("kernel", owner.run(inbox)));
        let (held, names, nodes) = (held_seen, names_seen, nodes_seen);
        Self { commands, held, names, nodes, report: report_seen, wants_probe }
    }

    /// Raft index of the plan that the kernel holds; 0 before the first one.
    #[must_use]
    pub fn held_index(&self) -> u64 {
        *self.held.borrow()
    }

    /// Changes of [`held_index`](Self::held_index).
    pub(crate) fn held(&self) -> watch::Receiver<u64> {
        self.held.clone()
    }

    /// What names mean on the networks, as of the plan that the kernel holds.
    pub(crate) fn names(&self) -> watch::Receiver<Names> {
        self.names.clone()
    }

    /// The other nodes, as of the plan that the kernel holds.
    pub(crate) fn nodes(&self) -> watch::Receiver<Nodes> {
        self.nodes.clone()
    }

    /// How the kernel is, for the managers.
    pub(crate) fn report(&self) -> watch::Receiver<KernelReport> {
        self.report.clone()
    }

    /// See [`Lower::wants_probe`].
    pub(crate) fn wants_probe(&self) -> bool {
        self.wants_probe
    }

    /// See [`Lower::probed`].
    pub(crate) async fn probed(&self, carries_foreign: bool) -> Result<(), KernelError> {
        self.ask(|done| Command::Probed(carries_foreign, done)).await
    }

    /// What the data plane counted.
    ///
    /// # Errors
    /// When the counters cannot be read, or the agent was shut down.
    pub async fn counters(&self) -> Result<Counters, KernelError> {
        self.ask(Command::Counters).await
    }

    /// What the data plane chose at load.
    ///
    /// # Errors
    /// When the agent was shut down.
    pub async fn choices(&self) -> Result<Vec<(String, String)>, KernelError> {
        self.ask(Command::Choices).await
    }

    /// Who stands behind the numbers of the tables.
    ///
    /// # Errors
    /// When the agent was shut down.
    pub async fn directory(&self) -> Result<Directory, KernelError> {
        self.ask(Command::Directory).await
    }

    /// Has the kernel tell of the packets that the filter takes, until what is returned is dropped.
    ///
    /// # Errors
    /// When its programs cannot be exchanged, or the agent was shut down.
    pub async fn trace(&self, filter: Filter) -> Result<mpsc::Receiver<Sighting>, KernelError> {
        let (to, sightings) = mpsc::channel(traces::QUEUE);
        let (commands, end) = (self.commands.clone(), to.clone());
        // From now on, since whoever asks may go away before there is an answer.
        tokio::spawn(async move {
            // Without an owner nothing is traced any more.
            tokio::select! {
                () = end.closed() => {}
                () = commands.closed() => {}
            }
            let _ = commands.send(Command::Untrace).await;
        });
        self.ask(|done| Command::Trace(filter, to, done)).await?;
        Ok(sightings)
    }

    /// Takes assignments and returns after the first attempt to apply them. `Ok` too when that
    /// failed: it is tried again until newer ones replace them.
    pub(crate) async fn assign(&self, assignments: Arc<Assignments>) -> Result<(), Gap> {
        let (done, answer) = oneshot::channel();
        // Without an owner there is no session that could care.
        if self.commands.send(Command::Assign(assignments, done)).await.is_err() {
            return Ok(());
        }
        answer.await.unwrap_or(Ok(()))
    }

    /// Gives a task one of its networks.
    pub(crate) async fn attach(&self, link: TaskLink, netns: OwnedFd) -> Result<(), KernelError> {
        self.ask(|done| Command::Attach(link, netns, done)).await
    }

    /// Takes a task's interfaces away, but for those with the numbers in `kept`.
    pub(crate) async fn detach(&self, task_id: String, kept: Vec<u8>) -> Result<(), KernelError> {
        self.ask(|done| Command::Detach(task_id, kept, done)).await
    }

    /// Lets the lower half go once everything before is done.
    pub(crate) async fn stop(&self) {
        // An owner that is gone already is what is asked for.
        let _ = self.ask(Command::Stop).await;
    }

    async fn ask<T>(&self, command: impl FnOnce(Answer<T>) -> Command) -> Result<T, KernelError> {
        let (done, answer) = oneshot::channel();
        self.commands.send(command(done)).await.map_err(|_| KernelError::Stopped)?;
        answer.await.map_err(|_| KernelError::Stopped)?
    }
}

/// Who holds the lower half.
struct Owner<L> {
    lower: L,
    node_id: String,
    state: State,
    held: watch::Sender<u64>,
    names: watch::Sender<Names>,
    nodes: watch::Sender<Nodes>,
    report: watch::Sender<KernelReport>,
    /// Steps that repairs took.
    repairs: u64,
    /// What the kernel said when it was asked last, if it refused.
    refusal: Option<String>,
    /// Whether the plans go on from what the kernel held before.
    recalled: bool,
    backoff: Backoff,
    /// When a failed plan is tried again.
    retry_at: Option<Instant>,
    /// When the kernel is compared with the plan next; not before a plan was applied.
    resync_at: Option<Instant>,
    resync_every: Duration,
    traces: Traces,
}

impl<L: Lower> Owner<L> {
    async fn run(mut self, mut inbox: mpsc::Receiver<Command>) -> End {
        self.tell();
        loop {
            let (retry_at, resync_at) = (self.retry_at, self.resync_at);
            tokio::select! {
                command = inbox.recv() => match command {
                    Some(Command::Stop(done)) => {
                        if self.traces.filter().is_some() {
                            self.stop_tracing().await;
                        }
                        drop(self.lower);
                        // Nobody may be waiting any more.
                        let _ = done.send(Ok(()));
                        return End::Told;
                    }
                    Some(command) => self.serve(command).await,
                    None => return End::Told,
                },
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                    self.apply().await;
                }
                // Not while a newer plan is tried again: the old one is not to be repaired.
                () = sleep_until(resync_at.unwrap_or_else(Instant::now)),
                    if resync_at.is_some() && retry_at.is_none() =>
                {
                    self.resync().await;
                }
            }
        }
    }

    /// Does one thing. Who asked may have gone: then the answer is dropped.
    async fn serve(&mut self, command: Command) {
        match command {
            Command::Assign(assignments, done) => {
                let taken = self.state.apply(&assignments);
                if taken.is_ok() {
                    self.backoff.reset();
                    self.apply().await;
                }
                let _ = done.send(taken);
            }
            Command::Attach(link, netns, done) => {
                let result = self.lower.attach(&link, netns.as_fd()).await;
                let _ = done.send(result.map(drop).map_err(lower_error));
            }
            Command::Detach(task_id, kept, done) => {
                let result = self.lower.detach(&task_id, &kept).await;
                let _ = done.send(result.map_err(lower_error));
            }
            Command::Probed(carries_foreign, done) => {
                let result = self.lower.probed(carries_foreign).await;
                self.tell();
                let _ = done.send(result.map_err(lower_error));
            }
            Command::Counters(done) => {
                let _ = done.send(self.lower.counters().map_err(lower_error));
            }
            Command::Choices(done) => {
                let _ = done.send(Ok(self.lower.choices()));
            }
            Command::Directory(done) => {
                let _ = done.send(Ok(self.state.directory()));
            }
            Command::Trace(filter, to, done) => {
                self.traces.add(filter, to);
                let teller = self.traces.teller();
                let result = self.lower.trace(self.traces.filter(), &teller).await;
                let _ = done.send(result.map_err(lower_error));
            }
            Command::Untrace => {
                self.traces.sweep();
                match self.traces.filter() {
                    None => self.stop_tracing().await,
                    filter => {
                        let teller = self.traces.teller();
                        if let Err(error) = self.lower.trace(filter, &teller).await {
                            tracing::warn!(%error, "a trace keeps a wider filter than it needs");
                        }
                    }
                }
            }
            Command::Stop(_) => unreachable!("taken by the loop"),
        }
    }

    async fn stop_tracing(&mut self) {
        if let Err(error) = self.lower.trace(None, &self.traces.teller()).await {
            tracing::warn!(%error, "traced programs stay until the next repair");
        }
    }

    async fn apply(&mut self) {
        if !self.recalled {
            match self.lower.held() {
                Ok(held) => self.state.recall(&held),
                Err(error) => tracing::warn!(
                    error = %lower_error(error),
                    "what the kernel held cannot be read: connections of tasks that own their \
                     part of the ring no more may break"
                ),
            }
            self.recalled = true;
        }
        let plan = self.state.plan(&self.node_id);
        for problem in self.state.problems() {
            tracing::warn!(%problem, index = plan.index, "an assignment cannot be used");
        }
        match self.lower.apply(&plan).await {
            Ok(steps) => {
                tracing::debug!(index = plan.index, steps, "plan applied");
                self.retry_at = None;
                self.resync_at.get_or_insert_with(|| Instant::now() + self.resync_every);
                self.backoff.reset();
                self.names.send_replace(self.state.names().clone());
                let others = self.others();
                self.nodes.send_if_modified(|nodes| {
                    let is_news = *nodes != others;
                    *nodes = others;
                    is_news
                });
                self.refusal = None;
                // Before the index: whoever hears of that hears of this.
                self.tell();
                self.held.send_replace(plan.index);
            }
            Err(error) => {
                let delay = self.backoff.next_delay();
                tracing::warn!(
                    index = plan.index, %error, ?delay,
                    "plan not applied; it is tried again"
                );
                self.retry_at = Some(Instant::now() + delay);
                self.refusal = Some(format!("it refuses its tables: {error}"));
                self.tell();
            }
        }
    }

    fn others(&self) -> Nodes {
        let others = self.state.nodes().filter(|node| node.node_id != self.node_id);
        let by_address =
            |node: &RouteNode| Some((node.data_path_addr.parse().ok()?, node.node_id.clone()));
        others.filter_map(by_address).collect()
    }

    /// Says how the kernel is, where that is news.
    fn tell(&self) {
        let problems = self.state.problems().iter().map(ToString::to_string);
        let choices = self.lower.choices().into_iter();
        let report = KernelReport {
            dataplane: choices.map(|(key, value)| format!("{key}={value}")).collect(),
            repairs: self.repairs,
            troubles: self
                .refusal
                .iter()
                .cloned()
                .chain(self.lower.troubles())
                .chain(problems)
                .take(TROUBLES_MAX)
                .collect(),
            ..KernelReport::default()
        };
        self.report.send_if_modified(|told| {
            let news = *told != report;
            *told = report;
            news
        });
    }

    /// Repairs what differs from the plan that is held.
    async fn resync(&mut self) {
        self.refusal = None;
        match self.lower.resync().await {
            Ok(0) => {}
            Ok(steps) => {
                tracing::warn!(steps, "the kernel had drifted from the plan");
                self.repairs += steps as u64;
            }
            Err(error) => {
                let error = lower_error(error);
                tracing::warn!(%error, "the kernel cannot be compared");
                self.refusal = Some(format!("it cannot be compared with its plan: {error}"));
            }
        }
        self.tell();
        self.resync_at = Some(Instant::now() + self.resync_every);
    }
}

fn lower_error(error: impl std::error::Error) -> KernelError {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    KernelError::Lower(text)
}

#[cfg(test)]
mod tests {
    use std::os::fd::BorrowedFd;

    use shoal_routing::{Plan, TaskPort};

    use super::*;

    /// A kernel that only counts how often it was asked to repair itself.
    struct Drifting(watch::Sender<usize>);

    impl Lower for Drifting {
        type Error = std::convert::Infallible;

        async fn apply(&mut self, _: &Plan) -> Result<usize, Self::Error> {
            Ok(0)
        }

        async fn resync(&mut self) -> Result<usize, Self::Error> {
            self.0.send_modify(|asked| *asked += 1);
            Ok(1)
        }

        async fn attach(
            &mut self,
            _: &TaskLink,
            _: BorrowedFd<'_>,
        ) -> Result<TaskPort, Self::Error> {
            Ok(TaskPort { ifindex: 1, host_mac: [0; 6] })
        }

        async fn detach(&mut self, _: &str, _: &[u8]) -> Result<(), Self::Error> {
            Ok(())
        }

        fn counters(&self) -> Result<Counters, Self::Error> {
            Ok(Counters::new())
        }

        fn choices(&self) -> Vec<(String, String)> {
            Vec::new()
        }
    }

    #[tokio::test]
    async fn a_kernel_that_holds_a_plan_is_repaired_in_turn_and_not_before() {
        let (asked, mut seen) = watch::channel(0);
        let every = Duration::from_millis(20);
        let kernel = Kernel::start_with(Drifting(asked), "n1".into(), every);
        // Longer than some turns, and nothing is held.
        tokio::time::timeout(every * 5, seen.changed()).await.unwrap_err();
        let start = Instant::now();
        kernel.assign(Arc::new(Assignments::default())).await.unwrap();
        seen.wait_for(|asked| *asked == 3).await.unwrap();
        assert!(start.elapsed() >= every * 3, "{:?}", start.elapsed());
        let mut report = kernel.report();
        report.wait_for(|report| report.repairs >= 3).await.expect("repairs are told");
    }
}
