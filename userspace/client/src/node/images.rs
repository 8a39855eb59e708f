//! Loads an image archive on another node.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use serde_json::Value;
use shoal_api::escape::terminal;
use shoal_proxy::response::{ResponseError, deadline};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio_stream::wrappers::ReceiverStream;

use super::api::{NodeApi, stream_body};

/// How long a node may take nothing of the archive, and so hold up all others.
const STALL_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 5 * 60 });
/// How long a node may take to unpack it: 16 GiB at 5 MiB/s.
const UNPACK_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 60 * 60 });

/// A part of the archive. An error aborts the upload.
pub type Chunk = io::Result<Bytes>;

/// Loads the archive on one node, and returns the node's report.
pub async fn load(mut api: NodeApi, chunks: mpsc::Receiver<Chunk>) -> Result<String> {
    let (sender, body) = mpsc::channel(2);
    let body = stream_body(ReceiverStream::new(body));
    let request = Request::post("/images/load").header(CONTENT_TYPE, "application/x-tar");
    let lines = api.call(request.body(body)?, feed(chunks, sender)).await?;
    let mut report = String::new();
    for line in serde_json::Deserializer::from_slice(&lines).into_iter::<Value>() {
        let line = line.context("the node's response is not JSON")?;
        if let Some(error) = line["error"].as_str() {
            bail!("{}", terminal(error));
        }
        report.push_str(line["stream"].as_str().unwrap_or_default());
    }
    Ok(report)
}

/// Passes the archive on to one node's request, and ends when that node has had its time.
async fn feed(mut chunks: mpsc::Receiver<Chunk>, body: mpsc::Sender<Chunk>) -> ResponseError {
    // Room to break off, so that a node that wakes up does not take a part for the whole.
    let last = body.clone().try_reserve_owned();
    while let Some(chunk) = chunks.recv().await {
        match body.send_timeout(chunk, STALL_TIMEOUT).await {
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
    drop((chunks, body, last));
    deadline(UNPACK_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::api::tests::replying;

    /// Loads so many chunks on a node that neither reads nor responds.
    async fn check(count: usize, after: Duration) {
        let (sender, chunks) = mpsc::channel(1);
        let sending = async move {
            for _ in 0..count {
                // It fails once the node is given up, and the other nodes go on.
                let _ = sender.send(Ok(vec![0; 64 << 10].into())).await;
            }
        };
        let node = replying(String::new()).await;
        let (loaded, ()) = tokio::join!(load(node, chunks), sending);
        assert_eq!(loaded.unwrap_err().downcast_ref(), Some(&ResponseError::Timeout { after }));
    }

    #[tokio::test]
    async fn a_node_that_stops_reading_or_never_responds_is_given_up() {
        tokio::join!(check(100, STALL_TIMEOUT), check(1, UNPACK_TIMEOUT));
    }
}
