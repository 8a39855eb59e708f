//! Recognises the volumes into which an import is written.

use bollard::models::Volume;

/// The label of a staging volume, and the start of its name.
pub(super) const STAGING: &str = "shoal.import";

/// The label alone does not tell, since an archive can bring any.
pub(super) fn is_staging(volume: &Volume) -> bool {
    volume.name.starts_with(STAGING) && volume.labels.contains_key(STAGING)
}
