//! `shoal image load --all-nodes`: streams an archive to every node. It is read once, so the
//! slowest node sets the pace.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http_body_util::StreamBody;
use http_body_util::combinators::BoxBody;
use hyper::Request;
use hyper::body::Frame;
use hyper::header::CONTENT_TYPE;
use serde_json::Value;
use shoal_api::escape::terminal;
use shoal_api::{Node, NodeState};
use shoal_proxy::response::{ResponseError, deadline};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio_stream::wrappers::ReceiverStream;

use super::Archive;
use crate::client::Client;
use crate::node_api::NodeApi;
use crate::{say, sentence};

/// How long a node may take nothing of the archive, and so hold up all others.
const STALL_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 5 * 60 });
/// How long a node may take to unpack it: 16 GiB at 5 MiB/s.
const UNPACK_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 60 * 60 });

type Piece = io::Result<Frame<Bytes>>;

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
async fn pass_on(mut archive: Archive, senders: Vec<mpsc::Sender<Piece>>) -> Result<()> {
    loop {
        let piece = match archive.next().await {
            Ok(Some(data)) => Bytes::from(data),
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
            is_wanted |= sender.send(Ok(Frame::data(piece.clone()))).await.is_ok();
        }
        if !is_wanted {
            return Ok(());
        }
    }
}

/// Loads it on one node; gives the node's words.
async fn load(mut api: NodeApi, pieces: mpsc::Receiver<Piece>) -> Result<String> {
    let (sender, body) = mpsc::channel(2);
    let body = BoxBody::new(StreamBody::new(ReceiverStream::new(body)));
    let request = Request::post("/images/load").header(CONTENT_TYPE, "application/x-tar");
    let lines = api.call(request.body(body)?, feed(pieces, sender)).await?;
    let mut told = String::new();
    for line in serde_json::Deserializer::from_slice(&lines).into_iter::<Value>() {
        let line = line.context("the node's response is not JSON")?;
        if let Some(error) = line["error"].as_str() {
            bail!("{}", terminal(error));
        }
        told.push_str(line["stream"].as_str().unwrap_or_default());
    }
    Ok(told)
}

/// Passes the archive on to one node's request, and ends when that node has had its time.
async fn feed(mut pieces: mpsc::Receiver<Piece>, body: mpsc::Sender<Piece>) -> ResponseError {
    // Room to break off, so that a node that wakes up does not take a part for the whole.
    let last = body.clone().try_reserve_owned();
    while let Some(piece) = pieces.recv().await {
        match body.send_timeout(piece, STALL_TIMEOUT).await {
            Ok(()) => {}
            // Its response says why it wants no more.
            Err(SendTimeoutError::Closed(_)) => break,
            Err(SendTimeoutError::Timeout(_)) => {
                if let Ok(last) = last {
                    last.send(Err(io::ErrorKind::TimedOut.into()));
                }
                return ResponseError::Timeout { after: STALL_TIMEOUT };
            }
        }
    }
    drop((pieces, body, last));
    deadline(UNPACK_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_api::tests::replying;

    /// Loads so many pieces on a node that neither reads nor responds.
    async fn check(count: usize, after: Duration) {
        let (sender, pieces) = mpsc::channel(1);
        let sending = async move {
            for _ in 0..count {
                // It fails once the node is given up, and the other nodes go on.
                let _ = sender.send(Ok(Frame::data(vec![0; 64 << 10].into()))).await;
            }
        };
        let node = replying(String::new()).await;
        let (loaded, ()) = tokio::join!(load(node, pieces), sending);
        assert_eq!(loaded.unwrap_err().downcast_ref(), Some(&ResponseError::Timeout { after }));
    }

    #[tokio::test]
    async fn a_node_that_stops_reading_or_never_responds_is_given_up() {
        tokio::join!(check(100, STALL_TIMEOUT), check(1, UNPACK_TIMEOUT));
    }
}
