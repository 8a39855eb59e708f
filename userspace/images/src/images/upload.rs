//! Receives an image archive piece by piece, while a blocking thread loads it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::budget::Budget;
use crate::bulk::{self, Feed};
use crate::config::Platform;
use crate::error::ImageError;
use crate::load::{self, Loaded};
use crate::store::Store;

/// An archive on its way into the store. Dropping it before [`load`](Self::load) loads nothing.
#[derive(Debug)]
pub struct Upload {
    feed: Feed,
    /// What may still be sent.
    budget: Budget,
    loading: JoinHandle<Result<Vec<Loaded>, ImageError>>,
}

impl Upload {
    pub(super) fn begin(store: Arc<Store>, host: Platform, size_max: u64) -> Self {
        let (feed, archive) = bulk::pipe();
        let loading = spawn_blocking(move || {
            let loaded = load::load(&store, archive, &host, size_max);
            store.sweep();
            loaded
        });
        Self { feed, budget: Budget::new(size_max), loading }
    }

    /// Takes the next piece, and returns the upload for the one after it.
    ///
    /// # Errors
    /// The archive is damaged, there is no room for it, or it is more than any image may have.
    pub async fn write(self, piece: Bytes) -> Result<Self, ImageError> {
        if let Err(too_large) = self.budget.spend(piece.len() as u64) {
            drop(self.feed);
            // Its files are gone by the time that the caller hears of the error.
            let _ = self.loading.await;
            return Err(too_large.into());
        }
        if self.feed.send(piece).await {
            return Ok(self);
        }
        Err(self.load().await.expect_err("only an error ends the reading before the last piece"))
    }

    /// Puts all images of the archive into the store.
    ///
    /// # Errors
    /// It holds none, or one that cannot be used; those before it stay.
    pub async fn load(self) -> Result<Vec<Loaded>, ImageError> {
        self.feed.end().await;
        let panicked = |source| ImageError::Store { what: "load an archive", source };
        self.loading.await.map_err(|error| panicked(error.into()))?
    }
}
