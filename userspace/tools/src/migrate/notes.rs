//! Notes for the user to read before running the script: each difference from the Swarm.

use std::fmt::Display;

use shoal_api::escape::terminal;

/// Lines that are safe on a terminal and in a comment.
#[derive(Debug, Default)]
pub struct Notes(Vec<String>);

impl Notes {
    /// Adds a note about an object, such as `service web`.
    pub fn add(&mut self, object: impl Display, note: impl Display) {
        self.0.push(terminal(&format!("{object}: {note}")).into_owned());
    }

    /// Names the fields of an object that nothing consumed.
    pub fn left(&mut self, object: impl Display, paths: &[String]) {
        if !paths.is_empty() {
            self.add(object, format!("not migrated: {}", paths.join(", ")));
        }
    }

    pub fn lines(&self) -> &[String] {
        &self.0
    }
}
