//! Compose files from disks and standard input, with the user's environment.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use shoal_stack::{HostContext, Project, Stack, Text, check_name};

/// Bytes of a file: more than what is refused.
const BYTES_MAX: u64 = (4 << 20) + 1;

/// Which files describe a stack.
#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Files {
    /// Compose file, or - for standard input. Repeatable; later files override earlier ones.
    #[arg(
        short,
        long = "compose-file",
        value_name = "FILE",
        required = true,
        value_delimiter = ','
    )]
    compose_file: Vec<String>,
    /// Also enable services with this profile; * enables all. Environment variable:
    /// COMPOSE_PROFILES.
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
}

/// A stack's name.
///
/// # Errors
/// Services could not be called so.
pub fn name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

impl Files {
    /// The files as one.
    ///
    /// # Errors
    /// One cannot be read, or means nothing.
    pub fn project(&self) -> anyhow::Result<Project> {
        self.with_outside(|texts, outside| Ok(Project::read(texts, outside)?))
    }

    /// What a stack of this name is to be.
    ///
    /// # Errors
    /// A file cannot be read, or means nothing.
    pub fn stack(&self, name: &str) -> anyhow::Result<Stack> {
        self.with_outside(|texts, outside| Ok(Project::read(texts, outside)?.stack(name, outside)?))
    }

    fn with_outside<T>(
        &self,
        then: impl FnOnce(&[Text], &HostContext<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let text = |name: &String| {
            let bytes = match name.as_str() {
                "-" => all(io::stdin().lock(), BYTES_MAX),
                path => read(Path::new(path), BYTES_MAX),
            };
            let name = if name == "-" { "standard input" } else { name };
            let bytes = bytes.with_context(|| format!("cannot read {name}"))?;
            anyhow::Ok(Text { name: name.to_owned(), bytes })
        };
        let texts: Vec<Text> = self.compose_file.iter().map(text).collect::<Result<_, _>>()?;
        let first = self.compose_file.first().map_or("-", String::as_str);
        // Standard input has no directory but the one where the command is typed.
        let first = if first == "-" { Path::new("x") } else { Path::new(first) };
        let first = std::path::absolute(first).context("cannot determine the current directory")?;
        let directory = first.parent().map_or_else(|| PathBuf::from("/"), Path::to_owned);
        let outside = HostContext {
            directory: &directory,
            profiles: &self.profile,
            variable: &|name| std::env::var(name).ok(),
            read: &read,
        };
        then(&texts, &outside)
    }
}

fn read(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    all(File::open(path)?, most)
}

fn all(from: impl Read, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(most).read_to_end(&mut bytes)?;
    Ok(bytes)
}
