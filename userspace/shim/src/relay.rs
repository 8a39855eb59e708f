//! Passes on what a command in a task says and hears, for whoever runs `shoal task exec`.
//!
//! One loop and no thread. The command's end of each pipe is its own; when it has ended, what it
//! said is passed on to the last byte, and nobody waits for others who hold its streams.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::sys::stat::Mode;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, dup2_stderr, dup2_stdin, dup2_stdout, pipe2, setsid};
use serde::{Deserialize, Serialize};
use shoal_api::bulk::PIECE_BYTES;

use super::blocking::Blocking;
use super::relay_input::Input;
use super::{sys, terminal};

/// A command's standard streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Streams {
    /// The caller's own, which must not be a terminal: the command could type into it, as the
    /// kernel allowed before Linux 6.2. Health checks use these, so a signal to the caller kills
    /// the command's whole process group.
    #[default]
    Own,
    /// Pipes, from and to the caller's.
    Pipes {
        /// Whether it hears what the caller does.
        stdin: bool,
    },
    /// A terminal of the task's own, shown on the caller's.
    Terminal {
        /// Whether it hears what the caller does.
        stdin: bool,
    },
}

/// Said with the terminal.
const READY: &[u8] = b"ready";

/// Both ends of a command's streams, before the fork.
pub(super) enum Relay {
    /// There is nothing to pass on.
    Own,
    Pipes {
        /// What it hears, if it does.
        stdin: Option<(OwnedFd, OwnedFd)>,
        stdout: (OwnedFd, OwnedFd),
        stderr: (OwnedFd, OwnedFd),
    },
    /// The terminal is made in the task, and comes by this socket.
    Terminal { stdin: bool, here: OwnedFd, there: OwnedFd },
}

impl Relay {
    pub(super) fn new(streams: Streams) -> io::Result<Self> {
        let pipe = || pipe2(OFlag::O_CLOEXEC);
        Ok(match streams {
            Streams::Own => Self::Own,
            Streams::Pipes { stdin } => Self::Pipes {
                stdin: if stdin { Some(pipe()?) } else { None },
                stdout: pipe()?,
                stderr: pipe()?,
            },
            Streams::Terminal { stdin } => {
                let kind = (AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC);
                let (here, there) = socketpair(kind.0, kind.1, None, kind.2)?;
                Self::Terminal { stdin, here, there }
            }
        })
    }

    /// Makes the command's ends the streams of this process, which is the command's.
    pub(super) fn take(self) -> nix::Result<()> {
        // In its caller's process group, `kill 0` in the task would signal the daemon.
        setsid()?;
        match self {
            Self::Own => Ok(()),
            Self::Pipes { stdin, stdout, stderr } => {
                match stdin {
                    Some((read, _write)) => dup2_stdin(read)?,
                    None => dup2_stdin(open("/dev/null", OFlag::O_RDONLY, Mode::empty())?)?,
                }
                dup2_stdout(stdout.1)?;
                dup2_stderr(stderr.1)
            }
            Self::Terminal { there, .. } => {
                let callers = io::stdout().as_fd().try_clone_to_owned();
                let terminal = terminal::take()?;
                // The command may ask for the size before the other process has the terminal.
                if let Ok(callers) = callers {
                    let _ = sys::copy_window_size(callers.as_fd(), terminal.as_fd());
                }
                terminal::hand_over(&terminal, &there, READY)
            }
        }
    }
}

/// The caller's ends.
struct Ends {
    /// What the caller says goes there, until the caller has said all.
    stdin: Option<Input>,
    /// What the command says comes from there, until nobody speaks any more.
    output: [Option<File>; 2],
    /// The task's terminal.
    terminal: Option<OwnedFd>,
}

/// Which descriptors a wait has found ready.
struct Ready {
    signals: bool,
    output: [bool; 2],
    input: bool,
}

/// Passes everything on until the command has ended; gives its exit code.
pub(super) fn serve(relay: Relay, command: Pid) -> io::Result<i32> {
    let mut wanted = SigSet::empty();
    let ending = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT];
    ending.into_iter().chain([Signal::SIGCHLD, Signal::SIGWINCH]).for_each(|it| wanted.add(it));
    wanted.thread_block()?;
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    let signals = SignalFd::with_flags(&wanted, flags)?;
    let is_check = matches!(relay, Relay::Own);
    let mut ends = Ends::of(relay)?;
    let is_typed_into = ends.terminal.is_some() && ends.stdin.is_some();
    let _raw = is_typed_into.then(Raw::new);
    ends.fit_window();
    let mut piece = vec![0; PIECE_BYTES];
    // One that ended before its signal was blocked is found here.
    let mut code = ended(command)?;
    loop {
        if let Some(code) = code {
            for stream in 0..ends.output.len() {
                while ends.pass_output(stream, &mut piece)? {}
            }
            return Ok(code);
        }
        let ready = ends.wait(&signals)?;
        while ready.signals
            && let Some(info) = signals.read_signal()?
        {
            let signal = i32::try_from(info.ssi_signo).unwrap_or_default();
            match Signal::try_from(signal) {
                Ok(Signal::SIGWINCH) => ends.fit_window(),
                Ok(Signal::SIGCHLD) if code.is_none() => code = ended(command)?,
                Ok(Signal::SIGCHLD) | Err(_) => {}
                Ok(received) => {
                    // The command dies with this process, but its children would not. The group
                    // does not exist before the command has started.
                    let _ = killpg(command, if is_check { Signal::SIGKILL } else { received });
                    return Ok(128 + signal);
                }
            }
        }
        for stream in (0..ready.output.len()).filter(|stream| ready.output[*stream]) {
            ends.pass_output(stream, &mut piece)?;
        }
        match ends.stdin.as_mut().filter(|_| ready.input).map(Input::advance) {
            Some(Ok(false)) => ends.stdin = None,
            Some(Err(error)) => {
                // Before its input is closed, or it would take a part for the whole.
                let _ =
                    killpg(command, Signal::SIGKILL).or_else(|_| kill(command, Signal::SIGKILL));
                return Err(error);
            }
            Some(Ok(true)) | None => {}
        }
    }
}

/// Makes a pipe hold a whole piece, so that its two processes take turns less often. Any other
/// descriptor stays as it is.
pub fn widen(end: impl AsFd) {
    let wanted = i32::try_from(PIECE_BYTES).expect("a piece is small");
    if fcntl(&end, FcntlArg::F_GETPIPE_SZ).is_ok_and(|size| size < wanted) {
        // At the user's limit of pipe buffers, the copy is only slower.
        let _ = fcntl(&end, FcntlArg::F_SETPIPE_SZ(wanted));
    }
}

fn ended(command: Pid) -> io::Result<Option<i32>> {
    match waitpid(command, Some(WaitPidFlag::WNOHANG)) {
        Ok(WaitStatus::Exited(_, code)) => Ok(Some(code)),
        Ok(WaitStatus::Signaled(_, signal, _)) => Ok(Some(128 + signal as i32)),
        Ok(_) | Err(Errno::EINTR) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

impl Ends {
    fn of(relay: Relay) -> io::Result<Self> {
        let file = |end: OwnedFd| -> io::Result<File> {
            fcntl(&end, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
            widen(&end);
            Ok(File::from(end))
        };
        // The command's own ends are closed here, or none of them would ever be seen to end.
        Ok(match relay {
            Relay::Own => Self { stdin: None, output: [None, None], terminal: None },
            Relay::Pipes { stdin, stdout, stderr } => {
                stdin.iter().for_each(|_| widen(io::stdin()));
                widen(io::stdout());
                Self {
                    stdin: stdin.map(|(_, write)| file(write).map(Input::to_pipe)).transpose()?,
                    output: [Some(file(stdout.0)?), Some(file(stderr.0)?)],
                    terminal: None,
                }
            }
            Relay::Terminal { stdin, here, there } => {
                drop(there);
                let mut word = [0; READY.len()];
                let (_, terminal) = sys::read_with_descriptor(here.as_fd(), &mut word)?;
                // It could not be made: the command says why on its way out.
                let Some(terminal) = terminal else {
                    return Ok(Self { stdin: None, output: [None, None], terminal: None });
                };
                let input = if stdin {
                    Some(Input::to_terminal(file(terminal.try_clone()?)?))
                } else {
                    None
                };
                let output = [Some(file(terminal.try_clone()?)?), None];
                Self { stdin: input, output, terminal: Some(terminal) }
            }
        })
    }

    /// Waits until there is something to do.
    fn wait(&self, signals: &SignalFd) -> io::Result<Ready> {
        let readable = |fd| PollFd::new(fd, PollFlags::POLLIN);
        let [stdout, stderr] =
            self.output.each_ref().map(|end| Some(readable(end.as_ref()?.as_fd())));
        let wanted = [
            Some(readable(signals.as_fd())),
            stdout,
            stderr,
            self.stdin.as_ref().map(Input::awaited),
        ];
        let mut fds = Vec::from_iter(wanted.iter().flatten().cloned());
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let mut results = fds.iter().map(|fd| fd.any().unwrap_or(true));
        let [signals, stdout, stderr, input] =
            wanted.map(|fd| fd.is_some() && results.next() == Some(true));
        Ok(Ready { signals, output: [stdout, stderr], input })
    }

    /// Passes on one piece of standard output (0) or standard error (1). Returns whether there was
    /// one.
    fn pass_output(&mut self, stream: usize, piece: &mut [u8]) -> io::Result<bool> {
        let Some(end) = &mut self.output[stream] else { return Ok(false) };
        match end.read(piece) {
            Ok(length @ 1..) if stream == 0 => {
                Blocking(io::stdout()).write_all(&piece[..length])?;
            }
            Ok(length @ 1..) => Blocking(io::stderr()).write_all(&piece[..length])?,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            // A terminal that nobody holds any more gives an error.
            Ok(_) | Err(_) => self.output[stream] = None,
        }
        Ok(true)
    }

    /// Gives the task's terminal the size of the caller's.
    fn fit_window(&self) {
        if let Some(terminal) = &self.terminal {
            // Who has none keeps the kernel's.
            let _ = sys::copy_window_size(io::stdout().as_fd(), terminal.as_fd());
        }
    }
}

/// The caller's terminal, which passes keys on as they are until this is dropped.
pub struct Raw(Termios);

impl Raw {
    /// `None` where the caller types at no terminal.
    #[must_use]
    pub fn new() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(io::stdin(), SetArg::TCSANOW, &raw).ok()?;
        Some(Self(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing.
        let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &self.0);
    }
}
