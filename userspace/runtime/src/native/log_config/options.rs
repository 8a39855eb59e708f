//! Reads the options of a task's log driver.

use std::collections::BTreeMap;

use crate::ExecutorError;

/// As Go's `strconv.ParseBool` reads it.
pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err("use true or false".into()),
    }
}

/// A driver's options.
pub(super) struct LogOptions<'a>(pub(super) &'a BTreeMap<String, String>);

impl LogOptions<'_> {
    pub(super) fn only(&self, driver: &str, known: &[&str]) -> Result<(), ExecutorError> {
        match self.0.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(ExecutorError(format!(
                "unknown log option {name:?} for the driver {driver}, which has {}",
                known.join(", ")
            ))),
            None => Ok(()),
        }
    }

    /// `None` for one that is missing or empty.
    ///
    /// * `parse` - its error says what would be right.
    pub(super) fn read<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ExecutorError> {
        let Some(value) = self.0.get(name).filter(|value| !value.is_empty()) else {
            return Ok(None);
        };
        let invalid =
            |why| ExecutorError(format!("invalid value for log option {name}: {value:?}: {why}"));
        parse(value).map(Some).map_err(invalid)
    }
}
