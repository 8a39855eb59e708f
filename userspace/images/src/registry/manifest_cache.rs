//! Keeps recent manifests by digest, so that an unchanged image costs only a HEAD request.
//!
//! Docker Hub counts the GET requests for manifests against its rate limit, and not HEAD requests.

use std::num::NonZero;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;

use crate::digest::Digest;

const ENTRIES: NonZero<usize> = NonZero::new(512).expect("it is not zero");
/// Larger manifests are not kept. An index of twenty platforms has about 10 kB.
const BYTES_MAX: usize = 32 << 10;

/// A repository's URL and a digest. Access to one repository gives no manifest of another.
type Key = (String, String);

/// Clones share the entries.
#[derive(Clone, Debug)]
pub(super) struct ManifestCache(Arc<Mutex<LruCache<Key, Vec<u8>>>>);

impl Default for ManifestCache {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(LruCache::new(ENTRIES))))
    }
}

impl ManifestCache {
    pub(super) fn has_any_of(&self, repository: &str) -> bool {
        self.0.lock().iter().any(|((known, _), _)| known == repository)
    }

    pub(super) fn get(&self, repository: &str, digest: &str) -> Option<Vec<u8>> {
        self.0.lock().get(&(repository.to_owned(), digest.to_owned())).cloned()
    }

    pub(super) fn put(&self, repository: &str, manifest: &[u8]) {
        if manifest.len() <= BYTES_MAX {
            let key = (repository.to_owned(), Digest::of(manifest).to_string());
            self.0.lock().put(key, manifest.to_vec());
        }
    }
}
