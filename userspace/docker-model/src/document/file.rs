//! A secret or a config.

use shoal_api::Meta;

use crate::time;
use crate::{FileSpec, object};

object! {
    /// In Docker's order, which users see.
    File {
        id: String = "ID" always,
        version: Version = "Version" always,
        created: String = "CreatedAt" always,
        updated: String = "UpdatedAt" always,
        spec: FileSpec = "Spec" always,
    }

    /// What a writer must have seen.
    Version { index: u64 = "Index" always, }
}

impl File {
    /// With what data there is.
    #[must_use]
    pub fn of(id: &str, meta: Option<&Meta>, spec: &shoal_api::FileSpec) -> Self {
        let meta = meta.copied().unwrap_or_default();
        Self {
            id: id.to_owned(),
            version: Version { index: meta.version, ..Version::default() },
            created: time::rfc3339(meta.created_at_ns),
            updated: time::rfc3339(meta.updated_at_ns),
            spec: FileSpec::of(spec),
            ..Self::default()
        }
    }
}
