//! `shoal image load --all-nodes`: streams an archive to every node. It is read once, so the
//! slowest node sets the pace.

use std::io;

use anyhow::{Result, bail, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use shoal_api::escape::terminal;
use shoal_api::{Node, NodeState};
use shoal_client::Client;
use shoal_client::node::NodeApi;
use shoal_client::node::images::{Chunk, load};
use tokio::sync::mpsc;

use super::archive::Archive;
use crate::{say, sentence};

/// Loads it wherever a node is up, and tells for each what came of it.
///
/// # Errors
/// The archive cannot be read, or a node has not got it.
pub async fn run(client: &Client, archive: Archive) -> Result<()> {
    let nodes = client.nodes().await?;
    let (up, down): (Vec<&Node>, Vec<_>) =
        nodes.iter().partition(|node| node.state() == NodeState::Ready);
    ensure!(!up.is_empty(), "no node is up");
    let (mut senders, mut loading) = (Vec::new(), FuturesUnordered::new());
    for &node in &up {
        let (sender, pieces) = mpsc::channel(4);
        senders.push(sender);
        loading.push(async move {
            let loaded = async { load(NodeApi::connect(client, &node.id).await?, pieces).await };
            (terminal(node.hostname()), loaded.await)
        });
    }
    let mut missing: Vec<_> = down.iter().map(|node| terminal(node.hostname())).collect();
    for name in &missing {
        eprintln!("{name}: is down");
    }
    let telling = async {
        while let Some((name, loaded)) = loading.next().await {
            match loaded {
                Ok(told) => {
                    let told = told.lines().map(|line| format!("{name}: {line}\n"));
                    say(&told.collect::<String>());
                }
                Err(error) => {
                    eprintln!("{name}: {}", sentence(&error));
                    missing.push(name);
                }
            }
        }
    };
    let (read, ()) = tokio::join!(pass_on(archive, senders), telling);
    read?;
    if !missing.is_empty() {
        bail!(
            "{} of {} nodes did not receive the images: {}",
            missing.len(),
            nodes.len(),
            missing.join(", ")
        );
    }
    Ok(())
}

/// Gives every node all of it, or none the end.
async fn pass_on(mut archive: Archive, senders: Vec<mpsc::Sender<Chunk>>) -> Result<()> {
    loop {
        let piece = match archive.next().await {
            Ok(Some(data)) => data,
            Ok(None) => return Ok(()),
            Err(error) => {
                // Nobody must take what came until now for the whole.
                for sender in &senders {
                    let _ = sender.send(Err(io::Error::other("the archive is truncated"))).await;
                }
                return Err(error);
            }
        };
        let mut is_wanted = false;
        for sender in &senders {
            // A node that wants no more says why.
            is_wanted |= sender.send(Ok(piece.clone())).await.is_ok();
        }
        if !is_wanted {
            return Ok(());
        }
    }
}
