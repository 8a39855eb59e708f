//! Starts a task's shim, and prepares the task in it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socketpair, sockopt};
use nix::sys::time::TimeVal;
use nix::sys::time::TimeValLike as _;
use nix::unistd::{Pid, chdir, dup2_stderr, dup2_stdin, dup2_stdout, pipe2, read, setsid, write};
use shoal_images::remove_tree;

use crate::complaints::complain;
use crate::error::{ShimError, step};
use crate::protocol::{COMPLAINTS, CONFIG, Config, EXIT, LAYER, SOCKET};
use crate::task_dir::{join, lock, remove_stale};
use crate::{init, server, sys};

/// The executable of `bin/shoal-starter.rs`, with which an engine's containers begin.
pub static STARTER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/starter"));

/// How long the namespaces and the root may take to make.
pub(crate) const SET_UP_SECONDS: i64 = 20;

/// The process that the daemon waits for: forks the shim and passes on how it fared.
pub(crate) fn launch(dir: &Path) -> Result<(), ShimError> {
    sys::close_on_exec_from(sys::FIRST).map_err(|source| step("close file descriptors", source))?;
    chdir(dir).map_err(|errno| step("enter the task's directory", errno.into()))?;
    let (hear, tell) = pipe2(OFlag::O_CLOEXEC).map_err(|errno| step("pipe", errno.into()))?;
    if sys::fork().map_err(|errno| step("fork", errno.into()))?.is_none() {
        drop(hear);
        std::process::exit(keep(&tell));
    }
    drop(tell);
    // One read, not all until the end: the task's first process holds the other end until its exec.
    let mut answer = [0; 4_096];
    let length = read(&hear, &mut answer).map_err(|errno| step("hear", errno.into()))?;
    match String::from_utf8_lossy(&answer[..length]).as_ref() {
        "ok" => Ok(()),
        "" => Err(ShimError::Task("the shim died while it prepared the task".into())),
        answer => Err(ShimError::Task(answer.to_owned())),
    }
}

/// The shim: says `ok` or why not over `tell`, then serves until the task has ended.
pub(crate) fn keep(tell: &OwnedFd) -> i32 {
    match prepare() {
        Ok(mut shim) => {
            // The daemon may be gone: the shim serves the next one.
            let _ = write(tell, b"ok");
            if let Err(error) = shim.serve() {
                complain(&format!("shim: {error}"));
                return 1;
            }
            shim.leave();
            0
        }
        Err(error) => {
            let _ = write(tell, error.to_string().as_bytes());
            1
        }
    }
}

/// Everything up to a task that waits for its start.
pub(crate) fn prepare() -> Result<server::Shim, ShimError> {
    setsid().map_err(|errno| step("start a session", errno.into()))?;
    let data = io::stdin().as_fd().try_clone_to_owned();
    let data = data.map_err(|source| step("receive the files' data", source))?;
    own_streams().map_err(|source| step("open the shim's log", source))?;
    let lock = lock().map_err(|source| step("another shim supervises this task", source))?;
    let config = fs::read(CONFIG).map_err(|source| step("read config.json", source))?;
    let config: Config = serde_json::from_slice(&config)
        .map_err(|error| step("read config.json", io::Error::other(error)))?;
    if let Some(cgroup) = &config.shim_cgroup {
        join(cgroup, Pid::this()).map_err(|source| step("enter the shims' cgroup", source))?;
    }
    // A task that is prepared a second time finds nothing of the first.
    remove_tree(Path::new(LAYER)).map_err(|source| step("remove an old layer", source))?;
    for stale in [SOCKET, EXIT] {
        remove_stale(Path::new(stale)).map_err(|source| step("remove old files", source))?;
    }
    let listener = UnixListener::bind(SOCKET).map_err(|source| step("listen", source))?;
    let pipe = || pipe2(OFlag::O_CLOEXEC).map_err(|errno| step("pipe", errno.into()));
    let ((stdout, task_stdout), (stderr, task_stderr)) = (pipe()?, pipe()?);
    let (control, task_control) =
        socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)
            .map_err(|errno| step("socketpair", errno.into()))?;
    setsockopt(&control, sockopt::ReceiveTimeout, &TimeVal::seconds(SET_UP_SECONDS))
        .map_err(|errno| step("set a timeout", errno.into()))?;

    // The next process to be forked is number 1 of a namespace of its own.
    unshare(CloneFlags::CLONE_NEWPID).map_err(|errno| step("unshare", errno.into()))?;
    let Some(task) = sys::fork().map_err(|errno| step("fork the task", errno.into()))? else {
        // Its copies of the shim's ends: the shim must see its own death only.
        drop((listener, stdout, stderr, control, lock));
        init::run(&config, &task_control, [&task_stdout, &task_stderr], data)
    };
    // The shim never reads the data: it stays, and what it had read would stay with it.
    drop((task_control, task_stdout, task_stderr, data));
    for cgroup in &config.cgroups {
        join(cgroup, task).map_err(|source| step("enter the task's cgroup", source))?;
    }
    write(&control, init::GO).map_err(|errno| step("signal the task to continue", errno.into()))?;
    let mut word = [0; 4_096];
    let terminal = match sys::read_with_descriptor(control.as_fd(), &mut word) {
        Ok((length, terminal)) if &word[..length] == init::READY => terminal,
        Ok((0, _)) => {
            return Err(ShimError::Task(
                "the task died while its root file system was set up".into(),
            ));
        }
        Ok((length, _)) => {
            return Err(ShimError::Task(String::from_utf8_lossy(&word[..length]).into_owned()));
        }
        Err(errno) => return Err(step("wait for the task's rootfs setup", errno.into())),
    };
    // All that a terminal shows is standard output.
    let stdout = terminal.unwrap_or(stdout);
    if config.log.needs_threads() {
        allow_threads().map_err(|source| step("return to the shim's PID namespace", source))?;
    }
    server::Shim::new(task, control, [stdout, stderr], config.log, listener, lock)
        .map_err(|source| step("supervise the task", source))
}

/// The kernel gives no threads to a process whose children would be in another PID namespace. The
/// shim forks no more from here on.
pub(crate) fn allow_threads() -> io::Result<()> {
    Ok(setns(File::open("/proc/self/ns/pid")?, CloneFlags::CLONE_NEWPID)?)
}

/// Cuts the shim off from the daemon's streams; complaints go to a file.
pub(crate) fn own_streams() -> io::Result<()> {
    let complaints = OpenOptions::new().create(true).append(true).open(COMPLAINTS)?;
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    dup2_stdin(null.as_fd())?;
    dup2_stdout(complaints.as_fd())?;
    dup2_stderr(complaints.as_fd())?;
    Ok(())
}
