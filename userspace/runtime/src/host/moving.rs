//! The two nodes of a move: one sends a volume in rounds, and the other stages them.
//!
//! Each side lives as long as its call. If that ends before the commit, the source is as it was,
//! and the target deletes what it has staged.

use std::path::PathBuf;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};
use shoal_api::{ReceiveVolumeRequest, SendVolumeRequest, VolumePiece, VolumeRef};
use shoal_images::bulk::{self, QUEUE};
use shoal_images::volume::{Receiver, Sender, Survey};
use tokio::sync::mpsc;

use super::pieces;
use super::place::Place;
use super::runtimes::Runtimes;
use crate::disk_usage::room_bytes;
use crate::native::volumes::{VolumeError, blocking, failed, scratch_name};

/// The outcome of each round on the target.
type Outcomes = mpsc::Sender<Result<(), VolumeError>>;

impl Runtimes {
    /// Sends a round for each request. A round ends with a last piece, or with an error.
    ///
    /// # Errors
    /// There is no such volume, its files are not on this node, or it is outdated.
    pub fn send_volume(
        &self,
        volume: VolumeRef,
        mut requests: BoxStream<'static, SendVolumeRequest>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, VolumePiece>, VolumeError>> {
        Box::pin(async move {
            let place = self.place(volume, true).await?;
            place.source(false).await?;
            let mut sender = Some(Sender::new(rand::random(), &self.state_dir));
            let (output, pieces) = mpsc::channel(QUEUE);
            tokio::spawn(async move {
                let mut is_first = true;
                while let Some(SendVolumeRequest { is_final, .. }) = requests.next().await
                    && let Some(current) = sender.take()
                {
                    let sent = send(&place, current, is_first, is_final, output.clone()).await;
                    let outcome = sent.map(|next| sender = (!is_final).then_some(next));
                    // The caller may be gone.
                    let _ = output.send(pieces::end(&outcome)).await;
                    is_first = false;
                }
            });
            Ok(pieces::with_keepalive(pieces))
        })
    }

    /// Stages the rounds of a move, and yields an item when each is on disk.
    ///
    /// # Errors
    /// The volume is mounted, or not empty without `replace`.
    pub fn receive_volume(
        &self,
        volume: VolumeRef,
        replace: bool,
        requests: BoxStream<'static, ReceiveVolumeRequest>,
    ) -> BoxFuture<'_, Result<BoxStream<'static, Result<(), VolumeError>>, VolumeError>> {
        Box::pin(async move {
            let (place, state_dir) = (self.target(volume, replace).await?, self.state_dir.clone());
            let (caller, mut outcomes) = mpsc::channel(1);
            // A task of its own, so that it cleans up after a caller that has gone.
            tokio::spawn(async move {
                let scratch = scratch_name();
                let received =
                    receive(&place, &scratch, state_dir, replace, requests, &caller).await;
                place.discard(scratch).await;
                if let Err(error) = received {
                    let _ = caller.send(Err(error)).await;
                }
            });
            Ok(stream::poll_fn(move |context| outcomes.poll_recv(context)).boxed())
        })
    }
}

/// Sends one round, and returns the sender for the next.
async fn send(
    place: &Place,
    mut sender: Sender,
    is_first: bool,
    is_final: bool,
    output: mpsc::Sender<VolumePiece>,
) -> Result<Sender, VolumeError> {
    let volume = place.source(false).await?;
    let users = if is_final { Some(place.unmounted().await?) } else { None };
    let root = PathBuf::from(&volume.mountpoint);
    let (round, sender) = blocking(move || {
        let root = volume.mountpoint.as_ref();
        let round = is_first.then(|| Survey::of(root)).transpose().and_then(|survey| {
            let sink = pieces::sink(output, survey.map_or(0, |it| it.archive_bytes()));
            sender.round(root, volume.labels, survey.as_ref(), is_final, sink)
        });
        Ok((round.map_err(|error| failed("read", root, &error))?, sender))
    })
    .await?;
    if let Some(before) = users {
        place.check_unchanged(root, round.survey(), &before).await?;
    }
    blocking(|| round.finish().map_err(|it| VolumeError::Failed(it.to_string()))).await?;
    Ok(sender)
}

/// Stages rounds until one is to be committed.
async fn receive(
    place: &Place,
    scratch: &str,
    state_dir: PathBuf,
    replace: bool,
    mut requests: BoxStream<'static, ReceiveVolumeRequest>,
    caller: &Outcomes,
) -> Result<(), VolumeError> {
    let staged = place.stage(scratch).await?;
    let mut receiver = Receiver::new(staged.clone(), state_dir);
    loop {
        let ((feed, input), root, mut commit) = (bulk::pipe(), staged.clone(), false);
        let applying = blocking(move || {
            let received = receiver.round(input, &|| room_bytes(&root));
            Ok((received.map_err(|error| VolumeError::Invalid(error.to_string()))?, receiver))
        });
        let pieces = requests.by_ref().map(|request| {
            commit = request.commit;
            request.piece.unwrap_or_default()
        });
        let feeding = async {
            pieces::feed(pieces, feed).await;
            Ok(())
        };
        let received;
        ((received, receiver), ()) = tokio::try_join!(applying, feeding)?;
        if commit {
            // In an earlier round, a task may have changed a file's mode between two reads.
            if !received.is_verified {
                return Err(VolumeError::Failed(
                    "the copy differs from the source: check the disks of both nodes, and try again"
                        .into(),
                ));
            }
            place
                .commit((scratch, staged.clone()), received.labels, replace, || caller.is_closed())
                .await?;
        }
        if caller.send(Ok(())).await.is_err() || commit {
            return Ok(());
        }
    }
}
