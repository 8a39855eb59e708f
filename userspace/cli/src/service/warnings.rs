//! Warnings about a spec that is valid, but probably not what its author means.

use shoal_api::{ServiceSpec, validate};

use super::shared_volumes;

/// Prints those that a change brings about.
///
/// * `before` - the spec until then, if there was one.
pub fn warn(before: Option<&ServiceSpec>, now: &ServiceSpec) {
    let known = before.map(validate::service_warnings).unwrap_or_default();
    for warning in validate::service_warnings(now).iter().filter(|it| !known.contains(it)) {
        eprintln!("WARNING: {warning}.");
    }
    warn_beside_notes(before, now);
}

/// The same without those that a stack's notes have, with file and line.
pub fn warn_beside_notes(before: Option<&ServiceSpec>, now: &ServiceSpec) {
    if let Some(warning) = shared_volumes::warning(before, now) {
        eprintln!("{warning}");
    }
}
