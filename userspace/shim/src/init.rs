//! The task's first process, from the fork to the exec.
//!
//! It is process 1 of the task's own process namespace, and stays it: the command replaces it, or
//! with `--init` runs below it, as in Docker. It takes turns with the shim over one socket: `go`
//! when its cgroup is right, then it makes namespaces and root and says `ready`; at `start` it
//! gives up its privileges and runs the command. That the socket closes says that the command runs;
//! anything else on it is why it does not.

use std::convert::Infallible;
use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::pty::ptsname_r;
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, fchmod, fstat};
use nix::unistd::{
    AccessFlags, Gid, Uid, access, dup2_stderr, dup2_stdin, dup2_stdout, execve, fchdir, fchown,
    getcwd, pipe, read, sethostname, setsid, write,
};

use super::protocol::Config;
use super::user::{self, Identity};
use super::{mounts, privileges, reaper, settings, sys, terminal};

/// Said by the shim: the cgroup is right.
pub(super) const GO: &[u8] = b"go";
/// Said by the task: namespaces and root are made.
pub(super) const READY: &[u8] = b"ready";
/// Said by the shim: run the command.
pub(super) const START: &[u8] = b"start";

/// Where commands are looked for when the task's environment does not say; Docker's default.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Exit code when the command cannot run, as shells have it.
const CANNOT_RUN: i32 = 127;

/// Runs in the child and does not return: the command takes over, or the reason goes over
/// `control` and the process ends.
///
/// * `data` - of the task's secrets and configs.
pub(super) fn run(config: &Config, control: &OwnedFd, output: [&OwnedFd; 2], data: OwnedFd) -> ! {
    let done = set_up(config, control, output, data).and_then(|parameters| {
        // The task's interfaces are there now, which some parameters are about.
        settings::set_parameters(parameters, config)?;
        become_command(config, Some(control))
    });
    let Err(error) = done;
    // Nobody is left to tell when even this fails: the shim sees the exit.
    let _ = write(control, error.as_bytes());
    std::process::exit(CANNOT_RUN)
}

/// Everything up to the moment before the command; returns at `start`, with the way to the kernel
/// parameters.
fn set_up(
    config: &Config,
    control: &OwnedFd,
    output: [&OwnedFd; 2],
    data: OwnedFd,
) -> Result<OwnedFd, String> {
    // Without the shim nobody would record how the task ends.
    prctl::set_pdeathsig(Signal::SIGKILL)
        .map_err(|errno| failed("set the parent-death signal", errno))?;
    setsid().map_err(|errno| failed("start a session", errno))?;
    hear(control, GO)?;
    let namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWCGROUP;
    unshare(namespaces).map_err(|errno| failed("create namespaces", errno))?;
    if !config.host_network {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|errno| failed("create the network namespace", errno))?;
        sys::set_loopback_up().map_err(|error| format!("set the loopback up: {error}"))?;
    }
    sethostname(&config.hostname).map_err(|errno| failed("set the host name", errno))?;
    let parameters = mounts::enter_root(config, data).map_err(|error| error.to_string())?;
    if config.tty {
        let terminal =
            terminal::take().map_err(|errno| failed("allocate a pseudo-terminal", errno))?;
        let name = ptsname_r(&terminal).map_err(|errno| failed("find the terminal", errno))?;
        mounts::console(&name).map_err(|error| error.to_string())?;
        terminal::hand_over(&terminal, control, READY)
            .map_err(|errno| failed("signal readiness", errno))?;
    } else {
        standard_streams(output, config.open_stdin)
            .map_err(|errno| failed("set standard streams", errno))?;
        write(control, READY).map_err(|errno| failed("signal readiness", errno))?;
    }
    hear(control, START)?;
    Ok(parameters)
}

/// Waits for the shim's word.
fn hear(control: &OwnedFd, word: &[u8]) -> Result<(), String> {
    let mut buffer = [0; 16];
    let length = read(control, &mut buffer).map_err(|errno| failed("read from the shim", errno))?;
    if &buffer[..length] == word { Ok(()) } else { Err("the shim has exited".into()) }
}

fn standard_streams([stdout, stderr]: [&OwnedFd; 2], open_stdin: bool) -> nix::Result<()> {
    let stdin = if open_stdin {
        // Opened for writing too, so that the pipe always has a writer.
        let (pipe, _writer) = pipe()?;
        open(format!("/proc/self/fd/{}", pipe.as_raw_fd()).as_str(), OFlag::O_RDWR, Mode::empty())?
    } else {
        open("/dev/null", OFlag::O_RDONLY, Mode::empty())?
    };
    dup2_stdin(stdin.as_fd())?;
    dup2_stdout(stdout.as_fd())?;
    dup2_stderr(stderr.as_fd())
}

/// Runs the command in the place of this process, which is in the task's namespaces: as the task's
/// user, with its limits and rights.
///
/// All descriptors but the standard streams, `control` and the init are closed: none may be used
/// after it.
///
/// # Errors
/// Why it could not, in Docker's words.
pub(super) fn become_command(
    config: &Config,
    control: Option<&OwnedFd>,
) -> Result<Infallible, String> {
    let init = config.init.then(reaper::Init::shared);
    let kept = control.into_iter().chain(init.iter().flatten().map(|init| &init.0));
    // From here on, paths are the task's and its image's own words, and `/proc/self/fd` would lead
    // them to what this process still has of the host.
    sys::close_all_but(kept).map_err(|error| format!("close file descriptors: {error}"))?;
    let identity =
        user::look_up(&config.user, &config.groups).map_err(|error| error.to_string())?;
    enter_directory(if config.dir.is_empty() { "/" } else { &config.dir })?;
    let name = config.argv.first().ok_or("no command specified")?;
    let path = find(name, &config.env)?;
    let argv = strings(&config.argv)?;
    let mut env = strings(&config.env)?;
    if !config.env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.extend(strings(&[format!("HOME={}", identity.home)])?);
    }
    settings::set_limits(config)?;
    own_streams(&identity).map_err(|errno| failed("chown the standard streams", errno))?;
    sys::reset_signals().map_err(|errno| failed("reset signals", errno))?;
    privileges::drop_privileges(config, &identity)
        .map_err(|error| format!("drop privileges: {error}"))?;
    // A change of identity may have cleared it.
    prctl::set_pdeathsig(Signal::SIGKILL)
        .map_err(|errno| failed("set the parent-death signal", errno))?;
    if let Some(init) = init {
        init.and_then(reaper::Init::start)
            .map_err(|error| format!("start the init process: {error}"))?;
    }
    let path = CString::new(path).map_err(|_| format!("exec: {name:?}: invalid argument"))?;
    execve(&path, &argv, &env).map_err(|errno| format!("exec: {name:?}: {}", reason(errno)))
}

/// Makes a directory of the task's root the current one.
fn enter_directory(dir: &str) -> Result<(), String> {
    let failed = |reason: String| format!("chdir to cwd ({dir:?}) failed: {reason}");
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let directory = openat2(AT_FDCWD, dir, how).map_err(|errno| match errno {
        Errno::ELOOP => failed("it has a symlink loop, or a magic link of /proc".into()),
        errno => failed(reason(errno)),
    })?;
    fchdir(&directory).map_err(|errno| failed(reason(errno)))?;
    // The kernel names no directory that this root does not reach.
    let path = getcwd().map_err(|errno| failed(reason(errno)))?;
    if path.is_absolute() { Ok(()) } else { Err(failed("it is outside of the task's root".into())) }
}

/// Lets the task open its own `/dev/stdout` and `/dev/stderr`, also after an entrypoint has changed
/// to another user. Only a process that may trace the task can reach these pipes.
fn own_streams(identity: &Identity) -> nix::Result<()> {
    let (uid, gid) = (Uid::from_raw(identity.uid), Gid::from_raw(identity.gid));
    for stream in [io::stdout().as_fd(), io::stderr().as_fd()] {
        fchown(stream, Some(uid), Some(gid))?;
        if fstat(stream)?.st_mode & libc::S_IFMT == libc::S_IFIFO {
            fchmod(stream, Mode::from_bits_truncate(0o666))?;
        }
    }
    Ok(())
}

/// The command's file: as it is when it names a directory, else the first in `PATH` that can run.
fn find(name: &str, env: &[String]) -> Result<Vec<u8>, String> {
    if name.contains('/') {
        return match runnable(Path::new(name)) {
            Ok(()) => Ok(name.as_bytes().to_vec()),
            Err(Errno::ENOENT) => {
                Err(format!("exec: {name:?}: stat {name}: no such file or directory"))
            }
            Err(errno) => Err(format!("exec: {name:?}: {}", reason(errno))),
        };
    }
    let path = env.iter().rev().find_map(|entry| entry.strip_prefix("PATH=")).unwrap_or(PATH);
    path.split(':')
        .map(|directory| Path::new(if directory.is_empty() { "." } else { directory }).join(name))
        .find(|candidate| !name.is_empty() && runnable(candidate).is_ok())
        .map(|found| OsStr::new(&found).as_bytes().to_vec())
        .ok_or_else(|| format!("exec: {name:?}: executable file not found in $PATH"))
}

fn runnable(path: &Path) -> nix::Result<()> {
    let metadata = std::fs::metadata(path)
        .map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))?;
    if metadata.is_dir() {
        return Err(Errno::EISDIR);
    }
    access(path, AccessFlags::X_OK)
}

fn strings(texts: &[String]) -> Result<Vec<CString>, String> {
    texts
        .iter()
        .map(|text| CString::new(text.as_str()))
        .collect::<Result<_, _>>()
        .map_err(|_| "command and environment cannot contain a NUL byte".into())
}

fn failed(what: &str, errno: Errno) -> String {
    format!("{what}: {}", io::Error::from(errno))
}

/// The kernel's words as Docker's engine has them: in lower case.
fn reason(errno: Errno) -> String {
    errno.desc().to_lowercase()
}
