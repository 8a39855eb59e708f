//! Flags of Docker's that mean nothing here, or not yet: known, and refused with one clear
//! sentence.
//!
//! Nothing that a user asks for is ignored.

/// Why a flag is refused. The value parser's error, so that it is told before anything is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Later {
    /// Plugins that hold secrets.
    #[error("is not supported yet: secrets are stored in the Raft store")]
    Driver,
    /// What only Windows has.
    #[error("is not supported: it applies only to Windows")]
    Windows,
}

/// What a refused flag would hold: nothing ever does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Never {}

fn windows(_: &str) -> Result<Never, Later> {
    Err(Later::Windows)
}

/// `--isolation=default` is what there is.
fn isolation(text: &str) -> Result<(), Later> {
    if text.is_empty() || text == "default" { Ok(()) } else { Err(Later::Windows) }
}

/// Of `create` and `update` alike.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    #[arg(long, hide = true, value_parser = windows, allow_hyphen_values = true)]
    credential_spec: Vec<Never>,
    #[arg(long, hide = true, value_parser = isolation, allow_hyphen_values = true)]
    isolation: Vec<()>,
}
