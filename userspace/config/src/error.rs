//! Configuration errors: what is wrong with a source of settings.

use std::path::PathBuf;

/// Why the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The named file is not there or not readable.
    #[error("cannot read the configuration file {path}: {source}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: std::io::Error,
    },
    /// The file is not TOML, has a key we do not know or a value of the wrong kind.
    #[error("configuration file {path}: {message}")]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, in one line.
        message: String,
    },
    /// An environment variable does not parse.
    #[error("environment variable {variable}={value:?}: {message}")]
    Environment {
        /// Its name.
        variable: String,
        /// Its value.
        value: String,
        /// What was expected.
        message: String,
    },
}
