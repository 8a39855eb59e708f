//! Positions in the user's files, and what is wrong or ignored there.

use std::fmt;
use std::sync::Arc;

use shoal_api::text::{self, NotText};

/// A line of a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct At {
    file: Arc<str>,
    /// From 1; 0 means the file as a whole.
    line: usize,
    /// A variable that the text here lacks: it is unset or empty, and no default applies. The
    /// position follows its text through long forms and merges, so only what is deployed is judged.
    pub(crate) unset: Option<Arc<str>>,
}

impl At {
    /// A line, from 1, or the whole file for 0.
    pub(crate) fn new(file: &Arc<str>, line: usize) -> Self {
        Self { file: Arc::clone(file), line, unset: None }
    }

    /// The line, from 1.
    pub(crate) fn line(&self) -> usize {
        self.line
    }

    /// What is wrong here.
    pub fn error(&self, what: impl Into<String>) -> Error {
        Error { at: self.clone(), what: what.into() }
    }

    /// What is worth a word here.
    pub(crate) fn note(&self, what: impl Into<String>) -> Note {
        Note { at: self.clone(), what: what.into() }
    }
}

/// The text of a file, whatever editor or shell has saved it.
pub(crate) fn decode(file: &str, bytes: &[u8]) -> Result<String, Error> {
    text::decode(bytes).map_err(|NotText { line }| {
        let at = At::new(&Arc::from(file), line);
        at.error(NotText::WHAT)
    })
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => f.write_str(&self.file),
            line => write!(f, "{}:{line}", self.file),
        }
    }
}

/// Something in the user's files that cannot be: where, what, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{at}: {what}")]
pub struct Error {
    /// Where it is.
    pub at: At,
    /// The cause, and what helps.
    pub what: String,
}

/// Something that is ignored, or taken otherwise than its author may think.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Note {
    /// Where it is.
    pub at: At,
    /// What becomes of it.
    pub what: String,
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.at, self.what)
    }
}
