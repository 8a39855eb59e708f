//! A command that runs beside a test, and ends with it.

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::Lab;

/// The command, with the lines of its stdout and stderr.
#[derive(Debug)]
pub struct Background {
    child: Child,
    lines: Receiver<String>,
}

impl Lab {
    /// Starts a command in a host's network namespace.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn background(&self, host: &str, command: &mut Command) -> Result<Background> {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = self.inside(host, || command.spawn())?;
        let mut child = child.with_context(|| format!("cannot run {command:?}"))?;
        let (to, lines) = channel();
        follow(child.stdout.take().context("stdout is a pipe")?, to.clone());
        follow(child.stderr.take().context("stderr is a pipe")?, to);
        Ok(Background { child, lines })
    }
}

fn follow(pipe: impl Read + Send + 'static, to: Sender<String>) {
    let mut lines = BufReader::new(pipe).lines().map_while(Result::ok);
    std::thread::spawn(move || lines.try_for_each(|line| to.send(line)));
}

impl Background {
    /// Skips to the next line that contains `text`.
    ///
    /// # Errors
    /// None comes within 30 s.
    pub fn line_with(&self, text: &str) -> Result<String> {
        let (deadline, mut skipped) = (Instant::now() + Duration::from_secs(30), Vec::new());
        loop {
            let line = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            match line.with_context(|| format!("no line with {text:?} after {skipped:?}"))? {
                line if line.contains(text) => return Ok(line),
                line => skipped.push(line),
            }
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
