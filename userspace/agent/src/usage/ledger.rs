//! Counters for each service that never fall, though its tasks come and go.
//!
//! Prometheus takes a counter that falls for one that began at zero, and would show all of the rest
//! as new traffic. So what ended tasks had counted is carried forward, in a file across restarts.
//! If a task was lost without a last reading, its service really begins at zero again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use shoal_runtime::task_files;

use super::tasks::{Ended, Measured, State};
use super::totals::Totals;

/// How long a service keeps its series after its last task on this node, for the last scrapes.
const LINGER: Duration = Duration::from_secs(5 * 60);

/// A service's tasks on this node, together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceFigures {
    /// Of the service.
    pub name: String,
    /// If it is not empty, the figures are only those of this external backend.
    pub backend: String,
    /// With those of tasks that have ended.
    pub totals: Totals,
    /// Connections.
    pub open: u64,
    /// The working set.
    pub memory_bytes: u64,
}

/// The accounts of all services by name, and of their external backends.
#[derive(Debug)]
pub(super) struct Ledger {
    file: PathBuf,
    /// `None` until the first scrape.
    accounts: Option<BTreeMap<String, Account>>,
    is_saved: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Account {
    /// What is added to the running tasks' totals.
    offset: Totals,
    /// The tasks whose totals were last added to it.
    tasks: BTreeSet<String>,
    #[serde(skip)]
    empty_since: Option<Instant>,
}

impl Ledger {
    pub(super) fn new(file: PathBuf) -> Self {
        Self { file, accounts: None, is_saved: true }
    }

    /// The figures of all services, by the tasks' latest readings. [`Self::save`] must follow
    /// before anybody sees them.
    pub(super) fn figures(&mut self, state: &mut State, now: Instant) -> Vec<ServiceFigures> {
        let accounts = self.accounts.get_or_insert_with(|| {
            // Without the file, each service begins with what its running tasks have counted.
            let saved = std::fs::read(&self.file).unwrap_or_default();
            serde_json::from_slice(&saved).unwrap_or_default()
        });
        for ended in state.ended.replace(Vec::new()).unwrap_or_default() {
            let Ended { id, accounts: names, totals } = ended;
            for name in names {
                let account = accounts.entry(name).or_default();
                account.offset = account.offset.plus(totals);
                account.tasks.remove(&id);
            }
            self.is_saved = false;
        }
        let mut running = BTreeMap::<&str, Vec<(&String, &Measured)>>::new();
        for (id, task) in &state.running {
            for name in &task.accounts {
                running.entry(name).or_default().push((id, task));
                if !accounts.contains_key(name) {
                    accounts.insert(name.clone(), Account::default());
                }
            }
        }
        let mut all = Vec::new();
        accounts.retain(|name, account| {
            let tasks = running.remove(name.as_str()).unwrap_or_default();
            if tasks.iter().any(|(_, task)| task.is_unread) {
                return true;
            }
            let (name, backend) = name.split_once(' ').unwrap_or((name, ""));
            let (name, backend) = (name.to_owned(), backend.to_owned());
            let mut figures = ServiceFigures { name, backend, ..ServiceFigures::default() };
            for (_, task) in &tasks {
                figures.totals = figures.totals.plus(task.totals);
                figures.open += task.open;
                figures.memory_bytes += task.memory_bytes;
            }
            if !account.tasks.iter().eq(tasks.iter().map(|(id, _)| *id)) {
                if account.tasks.iter().any(|id| !state.running.contains_key(id)) {
                    account.offset = Totals::default().minus(figures.totals);
                }
                account.tasks = tasks.iter().map(|(id, _)| (*id).clone()).collect();
                self.is_saved = false;
            }
            account.empty_since = tasks.is_empty().then(|| account.empty_since.unwrap_or(now));
            if account.empty_since.is_some_and(|since| now - since > LINGER) {
                self.is_saved = false;
                return false;
            }
            all.push(ServiceFigures { totals: figures.totals.plus(account.offset), ..figures });
            true
        });
        all
    }

    /// Writes the file, if tasks have come or gone.
    pub(super) fn save(&mut self) {
        let Some(accounts) = self.accounts.as_ref().filter(|_| !self.is_saved) else { return };
        let text = serde_json::to_vec(accounts).expect("numbers and names are JSON");
        match task_files::replace(&self.file, &text) {
            Ok(()) => self.is_saved = true,
            Err(error) => {
                tracing::debug!(%error, "service counters will reset when the daemon restarts");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::Task;

    use super::super::{MeasuredTasks, Total};
    use super::*;

    struct Daemon(MeasuredTasks, Ledger);

    fn task(id: &str) -> Task {
        Task {
            id: id.into(),
            service_id: "s".into(),
            service_name: "web".into(),
            ..Task::default()
        }
    }

    impl Daemon {
        fn start(dir: &tempfile::TempDir) -> Self {
            Self(MeasuredTasks::default(), Ledger::new(dir.path().join("ledger")))
        }

        fn run(&self, id: &str, bytes: u64) {
            self.0.begin(&task(id), 0, false);
            self.0.lock().running.get_mut(id).unwrap().totals[Total::SentBytes] = bytes;
        }

        fn scrape(&mut self, now: Instant) -> Option<u64> {
            let figures = self.1.figures(&mut self.0.lock(), now);
            self.1.save();
            figures.first().map(|service| service.totals[Total::SentBytes])
        }
    }

    #[test]
    fn a_counter_outlasts_tasks_and_daemons_and_falls_only_to_zero() {
        let (dir, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let mut daemon = Daemon::start(&dir);
        daemon.run("a", 100);
        daemon.run("b", 20);
        assert_eq!(daemon.scrape(now), Some(120));
        daemon.0.end("a");
        daemon.run("c", 3);
        assert_eq!(daemon.scrape(now), Some(123));

        let mut daemon = Daemon::start(&dir);
        daemon.run("b", 25);
        daemon.0.expect(&task("c"));
        assert_eq!(daemon.scrape(now), None, "it is not known yet whether c runs");
        daemon.0.begin(&task("c"), 0, true);
        assert_eq!(daemon.scrape(now), None, "nor what it has counted");
        daemon.run("c", 4);
        assert_eq!(daemon.scrape(now), Some(129));

        let mut daemon = Daemon::start(&dir);
        daemon.run("b", 30);
        assert_eq!(daemon.scrape(now), Some(0), "c ended while no daemon ran");
        daemon.run("b", 37);
        daemon.0.end("b");
        assert_eq!(daemon.scrape(now), Some(7));
        assert_eq!(daemon.scrape(now + 2 * LINGER), None);
    }
}
