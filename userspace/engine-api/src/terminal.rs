//! A terminal between a client and a command's process, as wide and high as the client's.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll, ready};

use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The client's side of it.
#[derive(Debug)]
pub struct Terminal {
    ours: OwnedFd,
    /// Who shows it to the command.
    process: OwnedFd,
}

/// Both sides, before there is a process.
pub struct Sides {
    ours: OwnedFd,
    theirs: OwnedFd,
}

impl Sides {
    /// A new terminal, which passes on everything as it is: the command has one of its own.
    pub fn new(width: u16, height: u16) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let ours = openpt(flags)?;
        unlockpt(&ours)?;
        let theirs = ioctl_tiocgptpeer(&ours, flags)?;
        let mut settings = tcgetattr(&theirs)?;
        settings.make_raw();
        tcsetattr(&theirs, OptionalActions::Now, &settings)?;
        set_size(&ours, width, height)?;
        ioctl_fionbio(&ours, true)?;
        Ok(Self { ours, theirs })
    }

    /// One of the process's streams.
    pub fn stream(&self) -> io::Result<Stdio> {
        Ok(self.theirs.try_clone()?.into())
    }

    /// What is left here once there is a process.
    ///
    /// * `pid` - of one that nobody has waited for.
    pub fn shown_by(self, pid: u32) -> io::Result<Terminal> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let process = pidfd_open(pid.ok_or(io::ErrorKind::NotFound)?, PidfdFlags::empty())?;
        Ok(Terminal { ours: self.ours, process })
    }
}

impl Terminal {
    /// To read what is shown, or to type.
    #[allow(
        deprecated,
        reason = "a file keeps its descriptor open, which is all that the unsafe successor asks for"
    )]
    pub fn stream(&self) -> io::Result<Stream> {
        Ok(Stream(AsyncFd::new(File::from(self.ours.try_clone()?))?))
    }

    /// Makes it as large as the client's.
    pub fn resize(&self, width: u16, height: u16) -> io::Result<()> {
        set_size(&self.ours, width, height)?;
        // It is not the terminal of the process's session, so the kernel does not say.
        Ok(pidfd_send_signal(&self.process, Signal::WINCH)?)
    }
}

fn set_size(terminal: &OwnedFd, width: u16, height: u16) -> io::Result<()> {
    let size = Winsize { ws_row: height, ws_col: width, ws_xpixel: 0, ws_ypixel: 0 };
    Ok(tcsetwinsize(terminal, size)?)
}

/// What is shown, and what is typed, without a thread for either.
pub struct Stream(AsyncFd<File>);

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.0.poll_read_ready(cx))?;
            let free = buffer.initialize_unfilled();
            if let Ok(read) = ready.try_io(|file| file.get_ref().read(free)) {
                buffer.advance(read?);
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.0.poll_write_ready(cx))?;
            if let Ok(written) = ready.try_io(|file| file.get_ref().write(bytes)) {
                return Poll::Ready(written);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The command's process holds the other side.
        Poll::Ready(Ok(()))
    }
}
