//! Manager addresses, and the order in which to try them.
//!
//! The managers say who they are; that is kept on disk, and beside it the names by which the
//! operator knows them. Names are looked up anew at each try: where all managers have moved, they
//! lead to the new addresses. A leader that a follower named is tried alone, once.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_runtime::task_files;

/// The known managers.
#[derive(Debug)]
pub(crate) struct Managers {
    file: PathBuf,
    kept: Kept,
    turn: usize,
    /// Named as the leader by another.
    leader: Option<String>,
    /// Where the cluster was last recovered by force; tried last.
    pub(crate) recovered: Option<String>,
}

/// The file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Kept {
    /// By the operator; tried after all others, should those have moved.
    given: Vec<String>,
    /// As the managers said last.
    known: Vec<String>,
}

/// What an earlier release wrote is a list of the known ones.
#[derive(Deserialize)]
#[serde(untagged)]
enum OnDisk {
    Kept(Kept),
    Known(Vec<String>),
}

impl Managers {
    /// What the last daemon knew, and what the operator gives; without the latter, what he gave
    /// last.
    pub(crate) fn open(file: PathBuf, given: Vec<String>) -> io::Result<Self> {
        let mut kept = match fs::read(&file) {
            // A damaged file is worth less than the addresses that were given.
            Ok(json) => match serde_json::from_slice(&json) {
                Ok(OnDisk::Kept(kept)) => kept,
                Ok(OnDisk::Known(known)) => Kept { known, ..Kept::default() },
                Err(_) => Kept::default(),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => Kept::default(),
            Err(error) => return Err(error),
        };
        let is_new = !given.is_empty() && given != kept.given;
        if is_new {
            kept.given = given;
        }
        let managers = Self { file, kept, turn: 0, leader: None, recovered: None };
        if is_new {
            managers.keep();
        }
        Ok(managers)
    }

    /// The managers told who they are.
    pub(crate) fn update(&mut self, addrs: &[String]) {
        if addrs.is_empty() || addrs == self.kept.known {
            return;
        }
        addrs.clone_into(&mut self.kept.known);
        self.keep();
    }

    /// A full disk must not keep the agent from its tasks.
    fn keep(&self) {
        if let Err(error) = write(&self.file, &self.kept) {
            tracing::warn!(file = %self.file.display(), %error, "failed to save the list of managers");
        }
    }

    /// A follower named the leader.
    pub(crate) fn prefer(&mut self, leader: String) {
        self.leader = Some(leader);
    }

    /// Every address, those that the managers said first.
    pub(crate) fn all(&self) -> Vec<String> {
        let mut all = Vec::new();
        for addr in self.kept.known.iter().chain(&self.kept.given) {
            if !all.contains(addr) {
                all.push(addr.clone());
            }
        }
        all
    }

    /// The addresses to try now, the most promising first: those that the managers said, beginning
    /// with another one each time, and then those that were given.
    ///
    /// * `tried` - those to leave out, unless that leaves none.
    pub(crate) fn next(&mut self, tried: &[String]) -> Vec<String> {
        if let Some(leader) = self.leader.take() {
            return vec![leader];
        }
        let mut all = self.all();
        all.extend(self.recovered.clone().filter(|addr| !all.contains(addr)));
        let known = all.iter().take_while(|addr| self.kept.known.contains(addr)).count();
        all[..known].rotate_left(self.turn % known.max(1));
        self.turn = self.turn.wrapping_add(1);
        if all.iter().any(|addr| !tried.contains(addr)) {
            all.retain(|addr| !tried.contains(addr));
        }
        all
    }
}

fn write(file: &Path, kept: &Kept) -> io::Result<()> {
    let json = serde_json::to_vec_pretty(kept).expect("lists of strings have a JSON form");
    task_files::replace(file, &json)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(addrs: &[&str]) -> Vec<String> {
        addrs.iter().map(|&addr| addr.to_owned()).collect()
    }

    #[test]
    fn what_the_managers_said_survives_a_restart_and_comes_first() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("managers.json");
        let mut managers = Managers::open(file.clone(), strings(&["a:1"])).unwrap();
        assert_eq!(managers.next(&[]), ["a:1"]);
        assert_eq!(managers.next(&strings(&["a:1"])), ["a:1"]);
        managers.update(&strings(&["b:1", "c:1"]));
        let mut managers = Managers::open(file, strings(&["a:1"])).unwrap();
        assert_eq!(managers.next(&[]), ["b:1", "c:1", "a:1"]);
        assert_eq!(managers.next(&[]), ["c:1", "b:1", "a:1"]);
        managers.prefer("d:1".into());
        assert_eq!(managers.next(&[]), ["d:1"]);
        assert_eq!(managers.next(&strings(&["c:1"])), ["b:1", "a:1"]);
    }

    #[test]
    fn names_that_were_given_once_are_kept_beside_what_the_managers_say() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("managers.json");
        let mut managers = Managers::open(file.clone(), strings(&["name:1", "b:1"])).unwrap();
        managers.update(&strings(&["b:1"]));
        let managers = Managers::open(file.clone(), vec![]).unwrap();
        assert_eq!(managers.all(), ["b:1", "name:1"]);
        let managers = Managers::open(file.clone(), strings(&["other:1"])).unwrap();
        assert_eq!(managers.all(), ["b:1", "other:1"]);
        let managers = Managers::open(file.clone(), vec![]).unwrap();
        assert_eq!(managers.all(), ["b:1", "other:1"]);
        // A manager gives its own address, which the others may have told it, too.
        let managers = Managers::open(file.clone(), strings(&["c:1", "a:1", "c:1"])).unwrap();
        assert_eq!(managers.all(), ["b:1", "c:1", "a:1"]);

        let check = |content: &str, expected: &[&str]| {
            fs::write(&file, content).unwrap();
            assert_eq!(Managers::open(file.clone(), vec![]).unwrap().all(), expected);
        };
        check(r#"["a:1", "b:1"]"#, &["a:1", "b:1"]);
        check("{", &[]);
    }

    #[test]
    fn without_any_address_there_is_none_to_try() {
        let dir = tempfile::tempdir().unwrap();
        let mut managers = Managers::open(dir.path().join("managers.json"), vec![]).unwrap();
        assert_eq!(managers.next(&[]), [""; 0]);
    }
}
