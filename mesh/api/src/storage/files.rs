//! Common code of secrets and configs: a task reads both as files.
//!
//! They differ in who may read them, how large they may be, and where their files are in a task.
//! [`FileKind`] says which one is meant.

use crate::validate::plain_path;
use crate::{Config, ContainerSpec, FileReference, Kind, Secret};

/// Secret or config.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileKind {
    /// A [`Secret`].
    Secret,
    /// A [`Config`].
    Config,
}

impl FileKind {
    /// The kind's name for users.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }

    /// The data must be smaller than this, in bytes; Docker's limits.
    #[must_use]
    pub fn too_large(self) -> usize {
        match self {
            Self::Secret => 500 * 1_024,
            Self::Config => 1_000 * 1_024,
        }
    }

    /// The directory in a task for files whose target is a relative path.
    fn directory(self) -> &'static str {
        match self {
            Self::Secret => "/run/secrets",
            Self::Config => "/",
        }
    }
}

impl From<FileKind> for Kind {
    fn from(kind: FileKind) -> Self {
        match kind {
            FileKind::Secret => Self::Secret,
            FileKind::Config => Self::Config,
        }
    }
}

impl FileReference {
    /// Path of the file in the task.
    #[must_use]
    pub fn path(&self, kind: FileKind) -> String {
        let directory = if self.target.starts_with('/') { "" } else { kind.directory() };
        format!("/{}", plain_path(&format!("{directory}/{}", self.target)))
    }

    /// Permissions of the file.
    #[must_use]
    pub fn mode_bits(&self) -> u32 {
        self.mode.unwrap_or(0o444)
    }
}

impl ContainerSpec {
    /// All files that the task reads, secrets first.
    pub fn files(&self) -> impl Iterator<Item = (FileKind, &FileReference)> {
        let secrets = self.secrets.iter().map(|reference| (FileKind::Secret, reference));
        secrets.chain(self.configs.iter().map(|reference| (FileKind::Config, reference)))
    }
}

macro_rules! files {
    ($($file:ident),*) => {
        $(impl $file {
            /// The spec's name; empty while there is no spec.
            #[must_use]
            pub fn name(&self) -> &str {
                self.spec.as_ref().map_or("", |spec| &spec.name)
            }

            /// The object without its data, as lists and watches show it.
            #[must_use]
            pub fn without_data(&self) -> Self {
                let mut file = self.clone();
                if let Some(spec) = &mut file.spec {
                    spec.data.clear();
                }
                file
            }
        })*
    };
}

files!(Secret, Config);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FileSpec;

    #[test]
    fn a_target_begins_where_its_kind_has_its_place() {
        let check = |target: &str, secret: &str, config: &str| {
            let reference = FileReference { target: target.into(), ..FileReference::default() };
            assert_eq!(reference.path(FileKind::Secret), secret, "{target}");
            assert_eq!(reference.path(FileKind::Config), config, "{target}");
        };
        check("key", "/run/secrets/key", "/key");
        check("tls/./key", "/run/secrets/tls/key", "/tls/key");
        check("/etc//key", "/etc/key", "/etc/key");
        check("../key", "/run/key", "/key");
    }

    #[test]
    fn a_list_shows_all_but_the_data() {
        let spec = FileSpec { name: "key".into(), data: vec![1].into(), ..FileSpec::default() };
        let secret = Secret { id: "s".into(), spec: Some(spec), ..Secret::default() };
        let shown = secret.without_data();
        assert_eq!((shown.name(), shown.id.as_str()), ("key", "s"));
        assert!(shown.spec.unwrap().data.is_empty());
    }
}
