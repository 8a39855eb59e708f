//! Prints warnings, the command's own and the managers'.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use shoal_api::escape;

/// A stack's plan anticipates the managers' warnings, and a write may be retried.
static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints those that this command has not printed yet.
pub fn print(warnings: impl IntoIterator<Item = impl AsRef<str>>) {
    for warning in warnings {
        let text = warning.as_ref();
        if PRINTED.lock().unwrap_or_else(PoisonError::into_inner).insert(text.to_owned()) {
            eprintln!("WARNING: {}.", escape::terminal(text));
        }
    }
}

/// Prints warnings that may end with a command, and therefore get no period.
pub fn print_each(warnings: Vec<String>) {
    for warning in warnings {
        eprintln!("WARNING: {warning}");
    }
}
