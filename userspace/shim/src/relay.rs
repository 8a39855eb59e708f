//! Passes on what a command in a task says and hears, for whoever runs `shoal task exec`.
//!
//! One loop and no thread. The command's end of each pipe is its own; when it has ended, what it
//! said is passed on to the last byte, and nobody waits for others who hold its streams.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::sys::stat::Mode;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, dup2_stderr, dup2_stdin, dup2_stdout, pipe2, setsid};
use serde::{Deserialize, Serialize};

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

/// Bytes that are passed on at a time: a pipe that has room at all takes so many (pipe(7)).
const PIECE: usize = 4_096;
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
    stdin: Option<File>,
    /// What the command says comes from there, until nobody speaks any more.
    output: [Option<File>; 2],
    /// The task's terminal.
    terminal: Option<OwnedFd>,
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
    loop {
        // One that ended before its signal was blocked is found here.
        if let Some(code) = ended(command)? {
            ends.pass_output()?;
            return Ok(code);
        }
        ends.wait(&signals)?;
        while let Some(info) = signals.read_signal()? {
            let signal = i32::try_from(info.ssi_signo).unwrap_or_default();
            match Signal::try_from(signal) {
                Ok(Signal::SIGWINCH) => ends.fit_window(),
                Ok(Signal::SIGCHLD) | Err(_) => {}
                Ok(received) => {
                    // The command dies with this process, but its children would not. The group
                    // does not exist before the command has started.
                    let _ = killpg(command, if is_check { Signal::SIGKILL } else { received });
                    return Ok(128 + signal);
                }
            }
        }
        ends.pass_output()?;
        ends.pass_input();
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
            Ok(File::from(end))
        };
        // The command's own ends are closed here, or none of them would ever be seen to end.
        Ok(match relay {
            Relay::Own => Self { stdin: None, output: [None, None], terminal: None },
            Relay::Pipes { stdin, stdout, stderr } => Self {
                stdin: stdin.map(|(_, write)| file(write)).transpose()?,
                output: [Some(file(stdout.0)?), Some(file(stderr.0)?)],
                terminal: None,
            },
            Relay::Terminal { stdin, here, there } => {
                drop(there);
                let mut word = [0; READY.len()];
                let (_, terminal) = sys::read_with_descriptor(here.as_fd(), &mut word)?;
                // It could not be made: the command says why on its way out.
                let Some(terminal) = terminal else {
                    return Ok(Self { stdin: None, output: [None, None], terminal: None });
                };
                let input = if stdin { Some(file(terminal.try_clone()?)?) } else { None };
                let output = [Some(file(terminal.try_clone()?)?), None];
                Self { stdin: input, output, terminal: Some(terminal) }
            }
        })
    }

    /// Waits until there is something to do. The caller is heard only while the command has room
    /// for it: else this process could wait for a command that waits for it.
    fn wait(&self, signals: &SignalFd) -> io::Result<()> {
        let own = io::stdin();
        let mut fds = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        let output = self.output.iter().flatten();
        fds.extend(output.map(|end| PollFd::new(end.as_fd(), PollFlags::POLLIN)));
        if let Some(stdin) = &self.stdin {
            let has_room = ready(stdin.as_fd(), PollFlags::POLLOUT);
            fds.push(match has_room {
                true => PollFd::new(own.as_fd(), PollFlags::POLLIN),
                false => PollFd::new(stdin.as_fd(), PollFlags::POLLOUT),
            });
        }
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }

    /// All that the command has said until now.
    fn pass_output(&mut self) -> io::Result<()> {
        let mut piece = [0; PIECE];
        for (at, end) in self.output.iter_mut().enumerate() {
            while let Some(file) = end {
                match file.read(&mut piece) {
                    Ok(length @ 1..) if at == 0 => io::stdout().write_all(&piece[..length])?,
                    Ok(length @ 1..) => io::stderr().write_all(&piece[..length])?,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    // A terminal that nobody holds any more gives an error.
                    Ok(_) | Err(_) => *end = None,
                }
            }
        }
        io::stdout().flush()
    }

    /// A piece of what the caller says, if there is one and room for it.
    fn pass_input(&mut self) {
        let Some(stdin) = &mut self.stdin else { return };
        let own = io::stdin();
        if !ready(stdin.as_fd(), PollFlags::POLLOUT) || !ready(own.as_fd(), PollFlags::POLLIN) {
            return;
        }
        let mut piece = [0; PIECE];
        let passed = match nix::unistd::read(own.as_fd(), &mut piece) {
            Ok(length @ 1..) => stdin.write_all(&piece[..length]).is_ok(),
            Err(Errno::EINTR | Errno::EAGAIN) => true,
            Ok(_) | Err(_) => false,
        };
        // The caller has said all, or the command hears no more.
        if !passed {
            self.stdin = None;
        }
    }

    /// Gives the task's terminal the size of the caller's.
    fn fit_window(&self) {
        if let Some(terminal) = &self.terminal {
            // Who has none keeps the kernel's.
            let _ = sys::copy_window_size(io::stdout().as_fd(), terminal.as_fd());
        }
    }
}

/// Whether one of the events has come, or the end of the stream.
fn ready(fd: BorrowedFd<'_>, events: PollFlags) -> bool {
    let mut fds = [PollFd::new(fd, events)];
    poll(&mut fds, PollTimeout::ZERO).is_ok_and(|count| count > 0)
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
