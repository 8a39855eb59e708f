//! Starter: holds a container before its task's first instruction, until its network is ready.
//!
//! An engine makes a container's network namespace only with the first process in it. So that
//! process is ours: it calls the daemon, waits for its word, and becomes the task
//! ([`STARTER`]). In the container it is a file in `/dev`, which the engine makes anew
//! for each, so that nothing is left in an image.

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use shoal_shim::STARTER;
use shoal_shim::protocol::{STARTER_SOCKET, STARTER_SOCKET_INSIDE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::selinux;

/// The program where the container has it.
pub(super) const PROGRAM: &str = "/dev/shoal/start";
/// The program on this host, beside the tasks' directories.
const FILE: &str = "starter";
/// A hard link to the socket, which stays after the start: for `docker cp`, the engine needs the
/// source of every mount.
const MOUNT_SOURCE: &str = "starter.mount";

/// What the program hears: its command begins, and the daemon says why it does not run.
pub(super) const BEGIN: u8 = 0;
/// The container does not begin; why follows as a text, which its user reads.
const REFUSED: u8 = 1;
/// Its command begins, and the program itself says why it does not run.
pub(super) const BEGIN_AND_TELL: u8 = 2;

/// A container's first process, which waits to become the task.
#[derive(Debug)]
pub(super) struct Starter {
    stream: UnixStream,
    /// As this host counts.
    pub(super) pid: u32,
    /// First word of what it is to run.
    command: String,
}

/// What a container has to see, with where that is on this host.
pub(super) fn mounts(state_dir: &Path, task_dir: &Path) -> [(PathBuf, &'static str); 2] {
    [(state_dir.join(FILE), PROGRAM), (task_dir.join(MOUNT_SOURCE), STARTER_SOCKET_INSIDE)]
}

/// Whether any container has been made on this node.
pub(super) fn is_installed(state_dir: &Path) -> bool {
    state_dir.join(FILE).exists()
}

/// Puts the program where containers find it, unless it is there.
pub(super) fn install(state_dir: &Path, task_dir: &Path) -> io::Result<()> {
    let path = state_dir.join(FILE);
    if fs::read(&path).is_ok_and(|found| found == STARTER) {
        selinux::share(&path);
        return Ok(());
    }
    // Containers that begin right now keep the one that they have, and other tasks may be at it,
    // too.
    let new = task_dir.join(FILE);
    let mut file = fs::File::create(&new)?;
    file.write_all(STARTER)?;
    file.set_permissions(fs::Permissions::from_mode(0o755))?;
    drop(file);
    selinux::share(&new);
    fs::rename(new, path)
}

/// Waits for the call of a container that is yet to be made.
pub(super) fn listen(task_dir: &Path) -> io::Result<UnixListener> {
    let [path, link] = [STARTER_SOCKET, MOUNT_SOURCE].map(|name| task_dir.join(name));
    let new_link = link.with_extension("new");
    for stale in [&path, &new_link] {
        match fs::remove_file(stale) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    // A socket's address holds 108 bytes, a path more: the directory goes in by descriptor.
    let dir = fs::File::open(task_dir)?;
    let address = format!("/proc/self/fd/{}/{STARTER_SOCKET}", dir.as_raw_fd());
    let listener = selinux::with_shared_socket(|| UnixListener::bind(address))?;
    selinux::share(&path);
    // The task's user calls, whoever that is.
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
    fs::hard_link(path, &new_link)?;
    fs::rename(new_link, link)?;
    Ok(listener)
}

/// Whether a task's container was made and has not been told to begin.
pub(super) fn waits(task_dir: &Path) -> bool {
    task_dir.join(STARTER_SOCKET).exists()
}

impl Starter {
    /// Takes the container's call.
    ///
    /// * `command` - first word of what it is to run.
    pub(super) async fn accept(listener: &UnixListener, command: String) -> io::Result<Self> {
        let (stream, _) = listener.accept().await?;
        let pid = stream.peer_cred()?.pid().and_then(|pid| pid.try_into().ok());
        let pid = pid.ok_or_else(|| io::Error::other("the caller has no process id"))?;
        Ok(Self { stream, pid, command })
    }

    /// Lets the task begin.
    ///
    /// * `how` - [`BEGIN`] or [`BEGIN_AND_TELL`].
    ///
    /// # Errors
    /// Why it could not, in Docker's words.
    pub(super) async fn go(mut self, task_dir: &Path, how: u8) -> Result<(), String> {
        let lost = |error: io::Error| format!("the container does not respond: {error}");
        // First, so that no daemon after this one starts a second task for one that has begun.
        fs::remove_file(task_dir.join(STARTER_SOCKET)).map_err(lost)?;
        self.stream.write_all(&[how]).await.map_err(lost)?;
        let mut errno = Vec::new();
        self.stream.read_to_end(&mut errno).await.map_err(lost)?;
        match <[u8; 4]>::try_from(errno.as_slice()) {
            Ok(errno) => Err(reason(&self.command, Errno::from_raw(i32::from_le_bytes(errno)))),
            Err(_) => Ok(()),
        }
    }

    /// Ends the container before it began.
    pub(super) async fn refuse(mut self, why: &str) {
        // Without a reader the container has ended already.
        let _ = self.stream.write_all(&[&[REFUSED], why.as_bytes()].concat()).await;
    }
}

/// Why a command does not run.
fn reason(command: &str, errno: Errno) -> String {
    match errno {
        Errno::ENOENT if command.contains('/') => {
            format!("exec: {command:?}: stat {command}: no such file or directory")
        }
        Errno::ENOENT => format!("exec: {command:?}: executable file not found in $PATH"),
        errno => format!("exec: {command:?}: {}", errno.desc().to_lowercase()),
    }
}

#[cfg(test)]
mod tests {
    use std::{process, thread};

    use super::*;

    #[test]
    fn a_command_that_does_not_run_is_said_in_dockers_words() {
        let check = |command: &str, errno, expected: &str| {
            assert_eq!(reason(command, errno), format!("exec: {command:?}: {expected}"));
        };
        check("x", Errno::ENOENT, "executable file not found in $PATH");
        check("/x", Errno::ENOENT, "stat /x: no such file or directory");
        check("x", Errno::EACCES, "permission denied");
        check("x", Errno::ENOEXEC, "exec format error");
    }

    #[test]
    fn the_program_is_replaced_only_by_another_and_by_many_tasks_at_once() {
        let (dir, tasks) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path = dir.path().join(FILE);
        fs::write(&path, "of another release").unwrap();
        thread::scope(|scope| {
            for number in 0..8 {
                let (dir, task_dir) = (dir.path(), tasks.path().join(number.to_string()));
                fs::create_dir(&task_dir).unwrap();
                scope.spawn(move || install(dir, &task_dir).unwrap());
            }
        });
        let first = fs::metadata(&path).unwrap();
        install(dir.path(), tasks.path()).unwrap();
        let second = fs::metadata(&path).unwrap();
        assert_eq!(first.modified().unwrap(), second.modified().unwrap());
        assert_eq!(
            (first.len(), first.permissions().mode() & 0o777),
            (STARTER.len() as u64, 0o755)
        );
    }

    #[tokio::test]
    async fn a_container_that_ended_before_it_began_is_no_task() {
        let root = tempfile::tempdir().unwrap();
        // Longer than a socket's address.
        let dir = root.path().join("x".repeat(200));
        fs::create_dir(&dir).unwrap();
        let listener = listen(&dir).unwrap();
        let place = fs::File::open(&dir).unwrap();
        let path = format!("/proc/self/fd/{}/{STARTER_SOCKET}", place.as_raw_fd());
        let caller = UnixStream::connect(path).await.unwrap();
        let starter = Starter::accept(&listener, "x".into()).await.unwrap();
        assert_eq!(starter.pid, process::id());
        drop(caller);
        assert!(waits(&dir));
        let error = starter.go(&dir, BEGIN).await.unwrap_err();
        assert!(error.starts_with("the container does not respond: "), "{error}");
        assert!(!waits(&dir));
    }
}
