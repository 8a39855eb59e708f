//! The program that each container begins with, and that becomes its task.
//!
//! It knows nothing but the socket beside it. There it waits until the daemon has given the
//! container its network, and runs the task's command in its own place, as the same process.
//! `build.rs` makes one of it that needs no library of any image; `docker/starter.rs` is
//! the other end.

use std::env;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

const SOCKET: &str = "/dev/shoal/socket";
/// Words of the daemon: the command does not begin, and why follows.
const REFUSED: u8 = 1;
/// It begins, and nobody else tells its user why it does not run.
const TELL: u8 = 2;
/// Ends with this where nobody lets the task begin, as `docker run` does of its own faults.
const NOT_BEGUN: u8 = 125;
/// Ends with this where the command cannot run, as shells do.
const NOT_FOUND: u8 = 127;

fn main() -> ExitCode {
    let mut command = env::args_os().skip(1);
    let (Some(program), Ok(mut daemon)) = (command.next(), UnixStream::connect(SOCKET)) else {
        return ExitCode::from(NOT_BEGUN);
    };
    let mut word = [REFUSED];
    if daemon.read_exact(&mut word).is_err() || word == [REFUSED] {
        let mut why = String::new();
        if daemon.read_to_string(&mut why).is_ok_and(|length| length > 0) {
            eprintln!("shoal: {why}");
        }
        return ExitCode::from(NOT_BEGUN);
    }
    // The socket closes with the program's beginning, which is how the daemon hears of it.
    let error = Command::new(&program).args(command).exec();
    if word == [TELL] {
        eprintln!("shoal: exec: {program:?}: {error}");
    }
    let number = error.raw_os_error().unwrap_or_default();
    // Without a daemon there is nobody to tell.
    let _ = daemon.write_all(&number.to_le_bytes());
    ExitCode::from(NOT_FOUND)
}
