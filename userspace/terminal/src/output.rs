//! Command output: results on stdout, warnings and errors on stderr.
//!
//! Images, workers and users choose much of that text, so everything here escapes control
//! characters. Line feeds pass, since they are layout: whoever puts a value on one line escapes it
//! with [`escape::terminal`] first. Only a task's own output goes past this file.

use std::io::{ErrorKind, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use shoal_api::escape;
pub use shoal_api::escape::printable_json;

/// Takes the place of the standard macro, so that no warning is left unescaped.
#[macro_export]
macro_rules! eprint {
    ($($argument:tt)*) => { std::eprint!("{}", $crate::output::lines(&format!($($argument)*))) };
}

/// As `eprint!` above.
#[macro_export]
macro_rules! eprintln {
    () => { std::eprintln!() };
    ($($argument:tt)*) => { std::eprintln!("{}", $crate::output::lines(&format!($($argument)*))) };
}

/// See [`keep_template_controls`].
static KEEPS_CONTROLS: AtomicBool = AtomicBool::new(false);

/// An error with its causes on one line; what the daemon answered in its own words.
pub fn sentence(error: &anyhow::Error) -> String {
    lines(&shoal_client::error::describe(error))
}

/// Escapes text that has its own layout. A certificate or a config may end its lines with CR LF,
/// which hides nothing.
pub fn lines(text: &str) -> String {
    text.split("\r\n").map(escape::terminal_lines).collect::<Vec<_>>().join("\r\n")
}

/// A value as JSON on one line.
pub fn json_line(value: &Value) -> String {
    printable_json(&value.to_string())
}

/// Lets the colors of the user's own template through [`say`]. A command with a template prints
/// nothing else on stdout, and the template escapes each value itself.
pub fn keep_template_controls() {
    KEEPS_CONTROLS.store(true, Ordering::Relaxed);
}

/// Prints an answer to stdout.
///
/// `shoal service ls | head -1` ends quietly: the reader has what it wanted.
pub fn say(text: &str) {
    let text = if KEEPS_CONTROLS.load(Ordering::Relaxed) { text.to_owned() } else { lines(text) };
    let mut stdout = std::io::stdout().lock();
    if let Err(error) = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        if error.kind() != ErrorKind::BrokenPipe {
            eprintln!("cannot write the output: {error}");
            std::process::exit(1);
        }
        std::process::exit(0);
    }
}

/// Whether the user says yes. The prompt goes to stderr, so that stdout holds only the result.
///
/// # Errors
/// Standard input cannot be read.
pub fn confirm(warning: &str) -> std::io::Result<bool> {
    eprint!("{warning}\nAre you sure you want to continue? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(answer.trim().eq_ignore_ascii_case("y"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_of_the_daemon_says_that_it_is_one() {
        let status = anyhow::Error::from(tonic::Status::not_found("service x not found"));
        assert_eq!(sentence(&status), "Error response from daemon: service x not found");
        let nested = anyhow::anyhow!("no such file").context("cannot read the spec");
        assert_eq!(sentence(&nested), "cannot read the spec: no such file");
    }

    #[test]
    fn an_error_cannot_act_on_the_terminal() {
        let status = anyhow::Error::from(tonic::Status::internal("a\u{1b}[2J\rb"));
        assert_eq!(sentence(&status), r"Error response from daemon: a\u{1b}[2J\rb");
        assert_eq!(sentence(&anyhow::anyhow!("one\u{7}\ntwo")), "one\\u{7}\ntwo");
    }

    #[test]
    fn lines_may_end_with_cr_lf_but_not_be_overwritten() {
        assert_eq!(lines("a\r\nb\rc\r\r\n"), "a\r\nb\\rc\\r\r\n");
    }
}
