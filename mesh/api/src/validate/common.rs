//! Checks that several kinds of object share.

use super::error::{Invalid, MAX_SPEC_BYTES};

/// Checks the name of a service or network: it must be a DNS label.
pub(super) fn name(name: &str) -> Result<(), Invalid> {
    if name.len() > 63 {
        return Err(Invalid::NameTooLong);
    }
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let ok = edge(name.chars().next()) && edge(name.chars().last()) && name.chars().all(inner);
    if ok { Ok(()) } else { Err(Invalid::Name) }
}

pub(super) fn size(what: &'static str, bytes: usize) -> Result<(), Invalid> {
    if bytes > MAX_SPEC_BYTES {
        return Err(Invalid::TooLarge { what, bytes, most: MAX_SPEC_BYTES });
    }
    Ok(())
}
