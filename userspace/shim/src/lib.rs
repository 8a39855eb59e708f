//! Shim of one task: a small process that outlives the daemon.
//!
//! Forked for each task by a process that the native executor starts once ([`launcher`]), and that
//! has no threads; `shoal shim --dir TASK_DIR` does the same for one task. It forks away from the
//! daemon, makes the task's namespaces, waits for the word to start, keeps the output and records
//! how the task ended. It decides nothing: when to start, stop or remove is the daemon's to say
//! over a socket (`protocol.rs`). A task cannot outlive its shim.

mod attach;
mod blocking;
mod complaints;
mod copy;
mod devices;
mod error;
pub mod exec;
mod executable;
mod files;
mod init;
mod inject_secrets;
mod launch;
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
mod relay_input;
mod remount;
mod seccomp;
mod server;
mod settings;
mod sys;
mod task_dir;
mod terminal;
mod uncover;
mod user;
mod waiting;

use std::ffi::OsString;
use std::io::{self, Write};

pub use executable::own_program;
pub use mounts::inside;
pub use relay::widen as widen_pipe;
pub use remount::{has_mounted, remount_socket};
pub use sys::{close_inherited, read_with_descriptors};

use self::error::ShimError;
pub use self::launch::STARTER;
use self::launch::launch;
use self::task_dir::directory;
pub use self::task_dir::write_lock;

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
