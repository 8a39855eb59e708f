//! Further commands in tasks, as clients ask for them: each is made, started and asked about by
//! requests of its own, so they are remembered in between.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::terminal::Terminal;
use crate::time;

/// Commands that are remembered: clients ask for the exit code of one that has ended.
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
    /// Once it has ended.
    pub code: Option<i32>,
}

/// All that are remembered by their ids, the oldest first.
#[derive(Clone, Default)]
pub struct Execs(Arc<Mutex<VecDeque<(String, Kept)>>>);

impl Execs {
    fn kept(&self) -> std::sync::MutexGuard<'_, VecDeque<(String, Kept)>> {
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
        all.push_back((id, kept));
        if all.len() > KEPT {
            all.pop_front();
        }
    }

    /// The one of that id; `None` if it was never there, or long ago.
    pub fn get(&self, id: &str) -> Option<Kept> {
        self.kept().iter().find(|(known, _)| known == id).map(|(_, kept)| kept.clone())
    }

    /// Notes something of one of this node.
    pub fn note(&self, id: &str, note: impl FnOnce(&mut Here)) {
        let mut all = self.kept();
        let found = all.iter_mut().find(|(known, _)| known == id);
        if let Some((_, Kept::Here(here))) = found {
            note(here);
        }
    }
}
