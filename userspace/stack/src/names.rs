//! Names of a stack's objects, and the labels that tell whose they are.

/// Docker's label for the stack that an object belongs to.
pub const NAMESPACE_LABEL: &str = shoal_api::labels::STACK;
/// Docker's label for the image as the file names it, without the digest that was found for it.
pub const IMAGE_LABEL: &str = shoal_api::labels::STACK_IMAGE;

/// The name that something of a stack has in the cluster.
pub(crate) fn scoped(stack: &str, key: &str) -> String {
    format!("{stack}_{key}")
}

/// Whether a stack may be called so: its services' names begin with it, and are found by DNS.
///
/// # Errors
/// One sentence about what is wrong.
pub fn check_name(name: &str) -> Result<(), String> {
    let inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let begins = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if begins && name.len() < 62 && name.chars().all(inner) {
        return Ok(());
    }
    Err(format!("invalid stack name {name:?}: use letters, digits, - and _"))
}
