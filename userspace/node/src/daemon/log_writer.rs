//! Writes the daemon's log, with the control characters in each event escaped.
//!
//! Events quote images, workers and strangers. Whatever they say, an event stays one line and does
//! not act on the terminal of whoever reads it.

use std::io::{self, Write};

use shoal_api::escape;
use shoal_config::LogFormat;
use shoal_terminal::output::printable_json;

/// Takes one whole event with each write, as `tracing-subscriber` gives them.
pub struct LogWriter<W> {
    /// JSON keeps its exact values.
    pub format: LogFormat,
    /// Where the lines go.
    pub to: W,
}

impl<W: Write> Write for LogWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let line = match self.format {
            LogFormat::Text => escape::terminal(&text).into_owned(),
            LogFormat::Json => printable_json(&text),
        };
        self.to.write_all((line + "\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "a\u{1b}[2J\nb\u{9b}";

    fn logged(format: LogFormat) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let to = std::sync::Arc::new(file.reopen().unwrap());
        let log = tracing_subscriber::fmt().with_ansi(false);
        let log = log.with_writer(move || LogWriter { format, to: to.clone() });
        let event = || tracing::warn!(name = %NAME, "joined");
        match format {
            LogFormat::Text => tracing::subscriber::with_default(log.finish(), event),
            LogFormat::Json => tracing::subscriber::with_default(log.json().finish(), event),
        }
        let text = std::fs::read_to_string(file.path()).unwrap();
        let line = text.strip_suffix('\n').unwrap();
        assert!(!line.contains(char::is_control), "{line:?}");
        line.to_owned()
    }

    #[test]
    fn an_event_is_one_line_without_control_characters() {
        let text = logged(LogFormat::Text);
        assert!(text.contains("joined name=a") && text.contains(r"[2J\nb"), "{text}");
        let json: serde_json::Value = serde_json::from_str(&logged(LogFormat::Json)).unwrap();
        assert_eq!(json["fields"]["name"], NAME);
    }
}
