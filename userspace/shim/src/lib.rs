//! Shim of one task: a small process that outlives the daemon.
//!
//! Forked for each task by a process that the native executor starts once ([`launcher`]), and that
//! has no threads; `shoal shim --dir TASK_DIR` does the same for one task. It forks away from the
//! daemon, makes the task's namespaces, waits for the word to start, keeps the output and records
//! how the task ended. It decides nothing: when to start, stop or remove is the daemon's to say
//! over a socket (`protocol.rs`). A task cannot outlive its shim.

mod attach;
mod complaints;
mod copy;
mod devices;
pub mod exec;
mod executable;
mod files;
mod init;
mod inject_secrets;
pub mod launcher;
pub mod logs;
mod mounting;
mod mounts;
pub mod netns;
mod output;
mod populate;
pub mod priority;
mod privileges;
pub mod protocol;
mod reaper;
mod relay;
mod remount;
mod seccomp;
mod server;
mod settings;
mod sys;
mod terminal;
mod uncover;
mod user;
mod waiting;

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socketpair, sockopt};
use nix::sys::time::{TimeVal, TimeValLike};
use nix::unistd::{Pid, chdir, dup2_stderr, dup2_stdin, dup2_stdout, pipe2, read, setsid, write};

use complaints::complain;
pub use executable::own_program;
pub use mounts::inside;
use protocol::{COMPLAINTS, CONFIG, Config, EXIT, LAYER, LOCK, SOCKET};
pub use remount::{has_mounted, remount_socket};
use shoal_images::remove_tree;
pub use sys::{close_inherited, read_with_descriptors};

/// The executable of `bin/shoal-starter.rs`, with which an engine's containers begin.
pub static STARTER: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/starter"));

/// How long the namespaces and the root may take to make.
const SET_UP_SECONDS: i64 = 20;

/// Why the shim does not run.
#[derive(Debug, thiserror::Error)]
enum ShimError {
    /// The daemon calls it otherwise.
    #[error(
        "usage: shoal shim --dir TASK_DIR, --exec TASK_DIR, --launcher, --lend PID TASK_DIR FILES, \
         or --uncover PID TASK_DIR PLAN"
    )]
    Usage,
    /// A step failed.
    #[error("{what}: {source}")]
    Step { what: &'static str, source: io::Error },
    /// The task's first process could not make its root; its own words.
    #[error("{0}")]
    Task(String),
}

/// Runs `shoal shim`; `args` is what follows the word `shim`.
///
/// Must be called before the process has a second thread. Returns to its caller's process only
/// when the task is ready to start (exit code 0) or cannot be (1, with a sentence on standard
/// error); the shim itself goes on in the background.
///
/// In the place of `--dir`, `--launcher` starts the shims of all tasks (`launcher.rs`), `--exec`
/// runs a further command in a task (`exec.rs`), `--copy` reads or writes its files (`copy.rs`),
/// `--lend` gives a container of an engine its secrets and configs (`inject_secrets.rs`), and
/// `--uncover` shows it the mounts around its image's volumes (`uncover.rs`).
pub fn main(args: impl IntoIterator<Item = OsString>) -> ! {
    priority::give_up();
    if let Err(error) = executable::run_read_only() {
        eprintln!("run from a read-only mount of this program: {error}");
        std::process::exit(1)
    }
    let mut args = args.into_iter();
    let flag = args.next().unwrap_or_default();
    let done = match flag.to_str() {
        Some("--exec") => exec::run(args),
        Some("--copy") => copy::run(args),
        Some("--lend") => inject_secrets::run(args).map(|()| 0),
        Some("--uncover") => uncover::run(args).map(|()| 0),
        Some("--launcher") => launcher::run().map(|()| 0),
        Some("--dir") => directory(args).and_then(|dir| launch(&dir)).map(|()| 0),
        _ => Err(ShimError::Usage),
    };
    let code = match done {
        Ok(code) => code,
        Err(error) => {
            // Standard error may be closed by now.
            let _ = writeln!(io::stderr(), "{error}");
            1
        }
    };
    std::process::exit(code)
}

/// The process that the daemon waits for: forks the shim and passes on how it fared.
fn launch(dir: &Path) -> Result<(), ShimError> {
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

fn directory(mut args: impl Iterator<Item = OsString>) -> Result<PathBuf, ShimError> {
    match (args.next(), args.next()) {
        (Some(dir), None) => Ok(dir.into()),
        _ => Err(ShimError::Usage),
    }
}

/// The shim: says `ok` or why not over `tell`, then serves until the task has ended.
fn keep(tell: &OwnedFd) -> i32 {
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
fn prepare() -> Result<server::Shim, ShimError> {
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
fn allow_threads() -> io::Result<()> {
    Ok(setns(File::open("/proc/self/ns/pid")?, CloneFlags::CLONE_NEWPID)?)
}

/// Cuts the shim off from the daemon's streams; complaints go to a file.
fn own_streams() -> io::Result<()> {
    let complaints = OpenOptions::new().create(true).append(true).open(COMPLAINTS)?;
    let null = OpenOptions::new().read(true).write(true).open("/dev/null")?;
    dup2_stdin(null.as_fd())?;
    dup2_stdout(complaints.as_fd())?;
    dup2_stderr(complaints.as_fd())?;
    Ok(())
}

/// Takes the record lock that says that this task has a shim. It goes with the process, and only
/// with it: a forked child has no part in it.
fn lock() -> io::Result<File> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(LOCK)?;
    fcntl(&file, FcntlArg::F_SETLK(&write_lock()))?;
    Ok(file)
}

/// A lock for writing on a whole file, as `fcntl` wants it.
pub fn write_lock() -> libc::flock {
    let kind = libc::c_short::try_from(libc::F_WRLCK).expect("the kernel's own constant fits");
    let whence = libc::c_short::try_from(libc::SEEK_SET).expect("the kernel's own constant fits");
    libc::flock { l_type: kind, l_whence: whence, l_start: 0, l_len: 0, l_pid: 0 }
}

fn join(cgroup: &Path, pid: Pid) -> io::Result<()> {
    fs::write(cgroup.join("cgroup.procs"), pid.to_string())
}

fn remove_stale(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn step(what: &'static str, source: io::Error) -> ShimError {
    ShimError::Step { what, source }
}
