//! Rules about volumes that the command line and the Engine API share.

use crate::Volume;

impl Volume {
    /// Whether a prune removes it if it is unused. As in Docker, volumes of plugins and those with
    /// options stay.
    #[must_use]
    pub fn is_prunable(&self, named_too: bool) -> bool {
        let is_plain = self.driver == "local" && self.options.is_empty();
        is_plain && (self.anonymous || named_too)
    }
}
