//! `shoal image load`: an archive on its way to the daemon.

mod all_nodes;
mod archive;

use shoal_api::{LoadImagesPiece, LoadedImage};
use shoal_client::Client;
use tokio_stream::wrappers::ReceiverStream;

use self::archive::Archive;
pub use self::archive::Args;
use crate::say;

/// Sends the archive and tells what was in it.
///
/// # Errors
/// It cannot be read, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let mut archive = Archive::open(&args).await?;
    if args.all_nodes {
        return all_nodes::run(client, archive).await;
    }
    let (pieces, sent) = tokio::sync::mpsc::channel(4);
    let reading = async move {
        while let Some(data) = archive.next().await? {
            // The daemon says why it wants no more.
            if pieces.send(LoadImagesPiece { data }).await.is_err() {
                break;
            }
        }
        anyhow::Ok(())
    };
    let mut images = client.images().await?;
    let loading = async { anyhow::Ok(images.load(ReceiverStream::new(sent)).await?.into_inner()) };
    let (loaded, ()) = tokio::try_join!(loading, reading)?;
    say(&loaded.images.iter().map(told).collect::<String>());
    Ok(())
}

fn told(image: &LoadedImage) -> String {
    if image.names.is_empty() {
        return format!("Loaded image ID: {}\n", image.id);
    }
    image.names.iter().map(|name| format!("Loaded image: {name}\n")).collect()
}
