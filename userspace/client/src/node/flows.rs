//! Follows the flow log of one node, which logs only while somebody is connected to it.

use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use shoal_api::{FlowsRequest, FlowsResponse};
use tokio::time::timeout;

use super::runtime::NodeRuntime;

/// A node responds every second, also without events.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

impl<'a> NodeRuntime<'a> {
    /// Streams what the node logs. The last item is always an error, also if the node is silent.
    pub fn follow_flows(self, request: FlowsRequest) -> BoxStream<'a, Result<FlowsResponse>> {
        let opened = stream::once(async move { self.flows(request).await }).try_flatten().boxed();
        let responses = stream::unfold(Some(opened), |responses| async move {
            let mut responses = responses?;
            Some(match timeout(SILENCE_TIMEOUT, responses.next()).await {
                Ok(Some(Ok(response))) => (Ok(response), Some(responses)),
                Ok(Some(Err(error))) => (Err(error), None),
                Ok(None) | Err(_) => (Err(anyhow!("the node does not respond")), None),
            })
        });
        responses.boxed()
    }
}
