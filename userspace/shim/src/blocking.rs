//! A standard stream that blocks, although its owner may have set `O_NONBLOCK`.
//!
//! The flag is shared with the caller's other programs, so it must not be cleared.

use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Reads and writes a descriptor without a buffer.
pub struct Blocking<F>(pub F);

impl<F: AsFd> Blocking<F> {
    fn when_ready(
        &self,
        event: PollFlags,
        mut call: impl FnMut(&F) -> nix::Result<usize>,
    ) -> io::Result<usize> {
        loop {
            match call(&self.0) {
                Err(Errno::EAGAIN) => {}
                result => return Ok(result?),
            }
            poll(&mut [PollFd::new(self.0.as_fd(), event)], PollTimeout::NONE)?;
        }
    }
}

impl<F: AsFd> Read for Blocking<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.when_ready(PollFlags::POLLIN, |fd| nix::unistd::read(fd, buffer))
    }
}

impl<F: AsFd> Write for Blocking<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.when_ready(PollFlags::POLLOUT, |fd| nix::unistd::write(fd, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
