//! Further commands in tasks, as clients ask for them: each is made, started and asked about by
//! requests of its own, so they are remembered in between.

use shoal_docker_model::time;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::error::Error;
use crate::terminal::Terminal;

/// Commands that are remembered beside those that run: clients ask for the exit code of one that
/// has ended.
const KEPT: usize = 256;

/// A command for a task.
#[derive(Clone, Debug, Default)]
pub struct Exec {
    /// Directory in which the executor keeps the task.
    pub task_dir: String,
    /// The command and its arguments.
    pub argv: Vec<String>,
    /// `NAME=value`, beside what the task has.
    pub env: Vec<String>,
    /// Working directory; empty means the task's.
    pub dir: String,
    /// `USER[:GROUP]`; empty means the task's.
    pub user: String,
    /// Whether it gets a terminal.
    pub terminal: bool,
    /// Rows and columns with which that terminal begins.
    pub size: Option<[u16; 2]>,
    /// Whether it hears what the client says.
    pub stdin: bool,
    /// The client does not want its standard output.
    pub mutes_stdout: bool,
    /// The client does not want its standard error.
    pub mutes_stderr: bool,
}

/// Makes the process that runs a command in a task.
pub type Enter = Arc<dyn Fn(&Exec) -> std::process::Command + Send + Sync>;

/// One that a client asked for.
#[derive(Clone, Debug)]
pub enum Kept {
    /// In a task of this node that the native runtime has.
    Here(Here),
    /// In a container of this host's engine, which remembers the rest.
    Engines,
    /// On another node, which remembers the rest.
    There {
        /// The node.
        node_id: String,
        /// What that node calls it. Clients never see this: it may equal another command's id.
        exec_id: String,
    },
}

/// One of this node.
#[derive(Clone, Debug, Default)]
pub struct Here {
    /// What the client called the task.
    pub container: String,
    /// What it wants to run.
    pub exec: Exec,
    /// Where its client's is shown, while it runs.
    pub terminal: Option<Arc<Terminal>>,
    /// How far it has come.
    pub stage: Stage,
}

/// A command runs once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// Nobody has started it yet.
    #[default]
    Made,
    /// It has been started.
    Running,
    /// With its exit code.
    Ended(i32),
}

struct Entry {
    id: String,
    kept: Kept,
    /// While it has any, it is not forgotten.
    leases: usize,
}

/// Keeps a command remembered until all clones are dropped.
#[derive(Clone)]
pub struct Lease {
    _release: Arc<Release>,
}

struct Release {
    execs: Execs,
    id: String,
}

impl Drop for Release {
    /// The command becomes the newest, since its client is about to ask for the exit code.
    fn drop(&mut self) {
        let mut all = self.execs.kept();
        let at = all.iter().position(|entry| entry.id == self.id);
        if let Some(mut entry) = at.and_then(|at| all.remove(at)) {
            entry.leases = entry.leases.saturating_sub(1);
            all.push_back(entry);
        }
    }
}

/// All that are remembered by their ids, the oldest first.
#[derive(Clone, Default)]
pub struct Execs(Arc<Mutex<VecDeque<Entry>>>);

impl Execs {
    fn kept(&self) -> std::sync::MutexGuard<'_, VecDeque<Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers one under a new id, and gives that.
    pub fn add(&self, kept: Kept) -> String {
        // Tells two apart that are made at the same time.
        static MADE: AtomicUsize = AtomicUsize::new(0);
        let made = MADE.fetch_add(1, Ordering::Relaxed);
        let id = format!("{:032x}{made:032x}", time::now());
        self.keep(id.clone(), kept);
        id
    }

    /// Remembers one by the id that this host's engine gave it.
    pub fn keep(&self, id: String, kept: Kept) {
        let mut all = self.kept();
        all.push_back(Entry { id, kept, leases: 0 });
        let idle = all.iter().filter(|entry| entry.leases == 0).count();
        let mut surplus = idle.saturating_sub(KEPT);
        all.retain(|entry| {
            let goes = surplus > 0 && entry.leases == 0;
            surplus -= usize::from(goes);
            !goes
        });
    }

    /// The one of that id; `None` if it was never there, or long ago.
    pub fn get(&self, id: &str) -> Option<Kept> {
        self.kept().iter().find(|entry| entry.id == id).map(|entry| entry.kept.clone())
    }

    /// Keeps one remembered, if it is now.
    pub fn lease(&self, id: &str) -> Lease {
        if let Some(entry) = self.kept().iter_mut().find(|entry| entry.id == id) {
            entry.leases += 1;
        }
        Lease { _release: Arc::new(Release { execs: self.clone(), id: id.to_owned() }) }
    }

    /// Notes something of one of this node; `None` if there is no such one.
    pub fn note<T>(&self, id: &str, note: impl FnOnce(&mut Here) -> T) -> Option<T> {
        match &mut self.kept().iter_mut().find(|entry| entry.id == id)?.kept {
            Kept::Here(here) => Some(note(here)),
            _ => None,
        }
    }

    /// Takes the one start that a command of this node has.
    ///
    /// # Errors
    /// It has been started before.
    pub fn begin(&self, id: &str) -> Result<(), Error> {
        let begun = self.note(id, |here| match here.stage {
            Stage::Made => {
                here.stage = Stage::Running;
                Ok(())
            }
            Stage::Running => Err(Error::conflict(format!("exec command {id} is already running"))),
            Stage::Ended(_) => Err(Error::conflict(format!("exec command {id} has already run"))),
        });
        begun.unwrap_or_else(|| Err(Error::not_found(format!("No such exec instance: {id}"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_remembered_while_it_runs_and_for_a_while_after() {
        let execs = Execs::default();
        let add = |count| (0..count).for_each(|_| drop(execs.add(Kept::Engines)));
        let [long, idle] = [(); 2].map(|()| execs.add(Kept::Engines));
        let lease = execs.lease(&long);
        add(2 * KEPT);
        assert!(execs.get(&long).is_some() && execs.get(&idle).is_none());
        drop(lease);
        add(KEPT - 1);
        assert!(execs.get(&long).is_some());
        add(1);
        assert!(execs.get(&long).is_none());
    }
}
