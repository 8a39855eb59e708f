//! Keeps the host's DNS servers current in the `resolv.conf` of tasks that query them directly.
//!
//! Such a task's directory has a copy of the file as it was written. If the two differ, the task
//! has edited its file, which then stays as it is.

use std::fs::{self, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_dns::host_dns::{self, HostDns};
use shoal_loops::End;

const INTERVAL: Duration = Duration::from_secs(2);
pub(crate) const RESOLV_CONF: &str = "resolv.conf";

/// Which of the host's servers a task reaches.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reach {
    /// It is on the host's network, and reaches a server on loopback too.
    All,
    Routed,
}

impl Reach {
    pub(crate) fn read(self) -> HostDns {
        match self {
            Self::All => HostDns::read(),
            Self::Routed => HostDns::read_for_tasks(),
        }
    }

    /// Returns the path of the copy.
    pub(crate) fn copy_in(self, task_dir: &Path) -> PathBuf {
        task_dir.join(match self {
            Self::All => "resolv.conf.all",
            Self::Routed => "resolv.conf.routed",
        })
    }
}

/// Rewrites the files of the tasks in this directory whenever the host's servers change.
pub async fn follow(tasks_dir: PathBuf) -> End {
    let mut recent = [None, None];
    loop {
        let now = [Reach::All, Reach::Routed].map(|reach| (reach, reach.read().servers));
        let servers = Some(now.clone().map(|(_, servers)| servers));
        // The second pass finds a task that was being created during the first.
        if recent.iter().any(|before| *before != servers) {
            // A host has no server for a moment while it renews its lease.
            for (reach, servers) in now.iter().filter(|(_, servers)| !servers.is_empty()) {
                let lines =
                    servers.iter().map(|it| format!("nameserver {}\n", host_dns::shown(it)));
                let lines = String::from_iter(lines);
                for task in fs::read_dir(&tasks_dir).into_iter().flatten().flatten() {
                    if let Err(error) = rewrite(&task.path(), *reach, &lines) {
                        tracing::warn!(task = %task.file_name().display(), %error, "cannot update a task's DNS servers");
                    }
                }
            }
        }
        recent = [recent[1].take(), servers];
        tokio::time::sleep(INTERVAL).await;
    }
}

fn rewrite(task_dir: &Path, reach: Reach, nameservers: &str) -> io::Result<()> {
    let (path, copy) = (task_dir.join(RESOLV_CONF), reach.copy_in(task_dir));
    let Ok(written) = fs::read_to_string(&copy) else { return Ok(()) };
    let others = written.split_inclusive('\n').filter(|line| !line.starts_with("nameserver "));
    let text = String::from_iter([nameservers].into_iter().chain(others));
    if text == written {
        return Ok(());
    }
    // A task that holds a lease on its file must not block this thread.
    let file =
        OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let mut current = Vec::new();
    (&file).take(written.len() as u64 + 1).read_to_end(&mut current)?;
    if current != written.as_bytes() {
        return Ok(());
    }
    // The task has this very file mounted, and must never find it empty.
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    fs::write(copy, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_of_an_unedited_file_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, old) = (dir.path(), "nameserver 192.0.2.1\nnameserver 192.0.2.2\nsearch a\n");
        let after = |reach, last: u8| {
            rewrite(dir, reach, &format!("nameserver 192.0.2.{last}\n")).unwrap();
            fs::read_to_string(dir.join(RESOLV_CONF)).unwrap()
        };
        fs::write(dir.join(RESOLV_CONF), old).unwrap();
        assert_eq!(after(Reach::Routed, 3), old, "without a copy, the spec names the servers");
        fs::write(Reach::Routed.copy_in(dir), old).unwrap();
        assert_eq!(after(Reach::All, 3), old);
        assert_eq!(after(Reach::Routed, 3), "nameserver 192.0.2.3\nsearch a\n");
        assert_eq!(after(Reach::Routed, 4), "nameserver 192.0.2.4\nsearch a\n");
        fs::write(dir.join(RESOLV_CONF), old).unwrap();
        assert_eq!(after(Reach::Routed, 5), old, "the task has edited it");
    }
}
