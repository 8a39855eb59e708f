//! Carries the rounds of a move from the source to the target.
//!
//! Dropping a [`Rounds`] ends both calls, and the target deletes what it has staged.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use futures::StreamExt as _;
use futures::stream::BoxStream;
use shoal_api::{ReceiveVolumeRequest, ReceiveVolumeResponse, SendVolumeRequest, VolumeRef};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::transfer::{COMMIT_TIMEOUT, Chunks, Meter, in_time, next_piece, on_node};
use crate::node::NodeRuntime;

/// The slowest rate, in bytes per second, at which a target is expected to read its copy back.
const VERIFY_RATE_MIN: u64 = 10 << 20;

/// The open calls to both nodes, for one volume.
pub(super) struct Rounds {
    source: String,
    to_source: mpsc::Sender<SendVolumeRequest>,
    pieces: Chunks,
    target: String,
    to_target: mpsc::Sender<ReceiveVolumeRequest>,
    receipts: BoxStream<'static, Result<ReceiveVolumeResponse>>,
    /// What all rounds have sent.
    total_bytes: u64,
}

impl Rounds {
    /// * `replace` - the target's own files of that volume may be deleted.
    pub(super) async fn open(
        volume: VolumeRef,
        from: &NodeRuntime<'_>,
        to: &NodeRuntime<'_>,
        replace: bool,
    ) -> Result<Self> {
        let ((to_source, rounds), (to_target, requests)) = (mpsc::channel(1), mpsc::channel(4));
        let volume = Some(volume);
        to_source.send(SendVolumeRequest { volume: volume.clone(), is_final: false }).await?;
        to_target.send(ReceiveVolumeRequest { volume, replace, ..<_>::default() }).await?;
        let (pieces, receipts) = tokio::join!(
            in_time(from.send_volume(rounds.into())),
            in_time(to.receive_volume(requests.into()))
        );
        Ok(Self {
            source: from.name.clone(),
            to_source,
            pieces: pieces.flatten().map_err(|error| on_node(&from.name, error))?,
            target: to.name.clone(),
            to_target,
            receipts: receipts.flatten().map_err(|error| on_node(&to.name, error))?,
            total_bytes: 0,
        })
    }

    /// Copies what has changed since the last round, and returns its size once it is on disk.
    ///
    /// * `is_final` - the volume is not mounted, and the verified copy becomes the target's volume.
    pub(super) async fn next(&mut self, is_final: bool, meter: Meter) -> Result<u64> {
        let Self { source, to_source, pieces, target, to_target, receipts, total_bytes } = self;
        let (before, mut meter, mut is_sent) = (*total_bytes, meter(), false);
        let feed = async {
            // If the source has gone, its stream says why.
            to_source.send(SendVolumeRequest { volume: None, is_final }).await.ok();
            while !is_sent {
                let piece = next_piece(pieces).await.map_err(|error| on_node(source, error))?;
                meter(&piece);
                (is_sent, *total_bytes) = (piece.last, *total_bytes + piece.data.len() as u64);
                let (commit, piece) = (is_final && piece.last, Some(piece));
                let sent = in_time(to_target.send(ReceiveVolumeRequest {
                    piece,
                    commit,
                    ..<_>::default()
                }));
                // The target's response says why it takes no more.
                if sent.await.map_err(|error| on_node(target, error))?.is_err() {
                    break;
                }
            }
            sleep(COMMIT_TIMEOUT + Duration::from_secs(*total_bytes / VERIFY_RATE_MIN)).await;
            Err(anyhow!("node {target} did not finish the copy: check its disk"))
        };
        tokio::select! {
            receipt = receipts.next() => {
                let receipt = receipt.context("the connection was lost").flatten();
                receipt.map_err(|error| on_node(target, error))
            }
            failed = feed => failed,
        }?;
        anyhow::ensure!(
            is_sent,
            "node {target} has confirmed an incomplete copy: check its daemon"
        );
        Ok(*total_bytes - before)
    }
}
