//! Images that nobody uses: which of them go by themselves, and which when somebody says so.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use shoal_api::Reference;

use super::{Images, Known, Removed};
use crate::digest::Digest;
use crate::error::ImageError;
use crate::store::Store;

/// What went when somebody cleared up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// For each image what became of it.
    pub removed: Vec<Vec<Removed>>,
    /// What their files took.
    pub bytes: u64,
}

impl Images {
    /// Makes a name that was pulled somebody's own: it stays until somebody takes it away.
    ///
    /// # Errors
    /// The disk fails.
    pub fn keep(&self, reference: &Reference) -> Result<(), ImageError> {
        let name = reference.by_tag().to_string();
        let kept = self.store()?.change(|names| {
            if let Some(meaning) = names.get_mut(&name) {
                meaning.used_s = None;
            }
        });
        kept.map_err(|source| ImageError::Store { what: "pin an image", source })
    }

    /// Removes what came with tasks and none has used for `keep`, and the longest unused earlier
    /// while the disk is nearly full. `false` if it is so all the same.
    ///
    /// * `keep` - counts as an hour at least.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn tidy(&self, now: SystemTime, keep: Duration) -> Result<bool, ImageError> {
        let now_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let store = self.store()?;
        let done = tokio::task::spawn_blocking(move || store.tidy(now_s, keep.as_secs())).await;
        done.map_err(io::Error::other)
            .flatten()
            .map_err(|source| ImageError::Store { what: "remove unused images", source })
    }

    /// Removes images that no task uses, if they are to go.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn prune(
        &self,
        goes: impl Fn(&Known) -> bool + Send + 'static,
    ) -> Result<Pruned, ImageError> {
        let store = self.store()?;
        let done = tokio::task::spawn_blocking(move || prune(&store, goes)).await;
        done.map_err(io::Error::other)
            .flatten()
            .map_err(|source| ImageError::Store { what: "remove unused images", source })
    }
}

fn prune(store: &Store, goes: impl Fn(&Known) -> bool) -> io::Result<Pruned> {
    let mut gone = store.list();
    gone.retain(|known| known.tasks.is_empty() && goes(known));
    let layers: HashSet<&Digest> = gone.iter().flat_map(|known| known.config.layers()).collect();
    let sizes: Vec<_> = layers.into_iter().map(|layer| (layer, store.layer_bytes(layer))).collect();
    // An image that came without a name has its id for one.
    let ids = gone.iter().map(|known| known.image.to_string());
    store.forget(&gone.iter().flat_map(|known| known.names.clone()).chain(ids).collect())?;
    let freed = sizes.iter().filter(|(layer, _)| !store.has_layer(layer));
    Ok(Pruned {
        bytes: freed.map(|(_, bytes)| bytes).sum(),
        removed: gone.iter().map(|it| store.removed(&it.image, &it.names)).collect(),
    })
}
