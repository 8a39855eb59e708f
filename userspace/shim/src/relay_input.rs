//! Passes the caller's standard input on to a command, without ever blocking.
//!
//! The caller is read only while the command has room, or the relay could wait for a command that
//! waits for the relay to take its output.

use std::fs::File;
use std::io::{self, IsTerminal as _, Stdin};
use std::os::fd::AsFd as _;

use nix::errno::Errno;
use nix::fcntl::{SpliceFFlags, splice};
use nix::poll::{PollFd, PollFlags};
use nix::unistd::{read, write};
use shoal_api::bulk::PIECE_BYTES;

/// The bytes that are read at a time where they cannot be spliced.
const COPY_BYTES: usize = 64 << 10;

/// The way from the caller to the command.
pub(super) struct Input {
    caller: Stdin,
    /// It does not block.
    command: File,
    can_splice: bool,
    /// Either end is one.
    has_terminal: bool,
    /// What has been read and not written yet.
    pending: Vec<u8>,
    /// The command has had no room for the last piece.
    is_full: bool,
}

impl Input {
    /// The kernel moves the pages into the pipe, without a copy.
    pub(super) fn to_pipe(command: File) -> Self {
        let (caller, has_terminal) = (io::stdin(), io::stdin().is_terminal());
        Self {
            caller,
            has_terminal,
            command,
            can_splice: true,
            pending: Vec::new(),
            is_full: false,
        }
    }

    pub(super) fn to_terminal(command: File) -> Self {
        Self { can_splice: false, has_terminal: true, ..Self::to_pipe(command) }
    }

    /// The event after which to [`advance`](Self::advance).
    pub(super) fn awaited(&self) -> PollFd<'_> {
        match self.is_full {
            true => PollFd::new(self.command.as_fd(), PollFlags::POLLOUT),
            false => PollFd::new(self.caller.as_fd(), PollFlags::POLLIN),
        }
    }

    /// Passes on what it can. Returns `false` when the caller's input has ended, or the command
    /// has closed its own.
    pub(super) fn advance(&mut self) -> io::Result<bool> {
        let was_full = std::mem::take(&mut self.is_full);
        let moved = match self.can_splice {
            // The caller may have nothing more, and a socket would block.
            true if was_full => return Ok(true),
            true => {
                let flags = SpliceFFlags::SPLICE_F_NONBLOCK;
                splice(&self.caller, None, &self.command, None, PIECE_BYTES, flags)
            }
            false => self.copy(),
        };
        match moved {
            Ok(length) => return Ok(length > 0),
            Err(Errno::EAGAIN) => self.is_full = self.can_splice || !self.pending.is_empty(),
            Err(Errno::EINVAL) if self.can_splice => self.can_splice = false,
            // `nohup` gives its command an input that cannot be read.
            Err(Errno::EPIPE | Errno::EBADF) => return Ok(false),
            // This is how a terminal ends.
            Err(Errno::EIO) if self.has_terminal => return Ok(false),
            Err(errno) => return Err(errno.into()),
        }
        Ok(true)
    }

    fn copy(&mut self) -> nix::Result<usize> {
        if self.pending.is_empty() {
            let mut piece = [0; COPY_BYTES];
            let length = read(&self.caller, &mut piece)?;
            self.pending.extend_from_slice(&piece[..length]);
        }
        let length = write(&self.command, &self.pending)?;
        self.pending.drain(..length);
        self.is_full = !self.pending.is_empty();
        Ok(length)
    }
}
