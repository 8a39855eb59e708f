//! `docker network connect` and `disconnect`.
//!
//! A stopped container finds the change at its next start. For one that runs, the managers change
//! its task, and the task's loop its interfaces; what that does not reach in time is taken back.

use std::collections::BTreeSet;
use std::fs;

use futures::future::BoxFuture;
use prost::Message;
use shoal_api::{AttachRequest, ConnectContainerRequest, PrepareContainerRequest};
use tokio::time::timeout;

use super::EngineError;
use super::shared::{
    ATTACH_TIMEOUT, AttachedContainers, DESIRED_NETWORKS, LABEL, PrepareError, RETRY_INTERVAL,
    Shared, attach_request,
};
use crate::task_files::{replace, usable_id};

/// When a change has taken longer than [`ATTACH_TIMEOUT`].
const TOO_LATE: &str = "IP address allocation timed out: check whether the subnet is exhausted, or \
                        restart the container";

impl AttachedContainers {
    /// Puts a prepared container on one more network, or takes it from one.
    ///
    /// # Errors
    /// See [`PrepareError`].
    pub fn connect(
        self,
        request: ConnectContainerRequest,
    ) -> BoxFuture<'static, Result<(), PrepareError>> {
        Box::pin(async move {
            // A client that goes away leaves nothing half-done.
            let changed = tokio::spawn(async move { self.change(request).await });
            changed.await.map_err(|error| PrepareError::Unchanged(error.to_string()))?
        })
    }

    async fn change(&self, request: ConnectContainerRequest) -> Result<(), PrepareError> {
        // The label is the user's to write, and this is a directory's name.
        if !usable_id(&request.key) {
            return Err(PrepareError::Unknown);
        }
        let _alone = self.shared.connecting.lock().await;
        let file = self.shared.dir(&request.key).join(DESIRED_NETWORKS);
        let before = fs::read(&file).ok().and_then(|desired| Message::decode(&*desired).ok());
        let before: PrepareContainerRequest = before.ok_or(PrepareError::Unknown)?;
        let desired = match self.shared.changed(before.clone(), &request) {
            Ok(desired) => desired,
            Err(refusal) => {
                // So that it is true: a daemon may have been killed within this very change.
                let reached = self.shared.reconnect(&request.key, &before, &before).await;
                return Err(reached.err().map_or(refusal, PrepareError::Unchanged));
            }
        };
        self.check(&desired)?;
        // First, for a container that starts meanwhile.
        replace(&file, &desired.encode_to_vec())?;
        if let Err(why) = self.shared.reconnect(&request.key, &before, &desired).await {
            replace(&file, &before.encode_to_vec())?;
            return Err(PrepareError::Unchanged(why));
        }
        Ok(())
    }
}

impl Shared {
    fn changed(
        &self,
        mut desired: PrepareContainerRequest,
        request: &ConnectContainerRequest,
    ) -> Result<PrepareContainerRequest, PrepareError> {
        let network = request.network.clone().unwrap_or_default();
        let name = |word: &str| {
            let names = &self.names;
            names.borrow().network(word).map_or_else(|| word.to_owned(), |it| it.name.clone())
        };
        let wanted = name(&network.target);
        let known = desired.networks.iter().position(|it| name(&it.target) == wanted);
        let refused = |why| Err(PrepareError::Connected(why));
        match (known, request.disconnect) {
            (None, false) => desired.networks.push(network),
            (Some(_), true) if desired.networks.len() == 1 => {
                return refused(format!(
                    "network {wanted} is the container's only one: remove it instead"
                ));
            }
            (Some(at), true) => drop(desired.networks.remove(at)),
            (Some(_), false) => {
                return refused(format!("the container is on network {wanted} already"));
            }
            (None, true) => return refused(format!("the container is not on network {wanted}")),
        }
        Ok(desired)
    }

    /// Gives a container other networks, if it runs.
    async fn reconnect(
        &self,
        key: &str,
        before: &PrepareContainerRequest,
        desired: &PrepareContainerRequest,
    ) -> Result<(), String> {
        let (engine, connections) = (&self.node.engine, &self.node.connections);
        let text = |error: EngineError| error.to_string();
        let Some((id, name)) = engine.with_label(LABEL, key).await.map_err(text)? else {
            return Ok(());
        };
        let ask = |task_id, desired: &PrepareContainerRequest| {
            self.ask(AttachRequest {
                task_id,
                ..attach_request(&id, name.clone(), desired.clone())
            })
        };
        let wanted = self.vnis(desired);
        let reach = async {
            let (mut news, mut asked) = (connections.0.subscribe(), None);
            // It may stop meanwhile, or start anew with another task.
            while engine.pid(&id).await.map_err(text)?.is_some() {
                match connections.of(&id) {
                    Some(now) if now.networks == wanted => break,
                    Some(now) if asked.as_ref() != Some(&now.task_id) => {
                        ask(now.task_id.clone(), desired).await?;
                        asked = Some(now.task_id);
                    }
                    _ => drop(timeout(RETRY_INTERVAL, news.changed()).await),
                }
            }
            Ok(())
        };
        let reached =
            timeout(ATTACH_TIMEOUT, reach).await.unwrap_or_else(|_| Err(TOO_LATE.to_owned()));
        // Also where the managers gave no answer: they may have done it.
        if reached.is_err()
            && let Some(now) = connections.of(&id)
            && let Err(error) = ask(now.task_id, before).await
        {
            tracing::warn!(
                error,
                key,
                "a container's networks may be out of date until it restarts"
            );
        }
        reached
    }

    fn vnis(&self, desired: &PrepareContainerRequest) -> BTreeSet<u32> {
        let names = &self.names;
        let names = names.borrow();
        desired.networks.iter().filter_map(|it| Some(names.network(&it.target)?.vni)).collect()
    }
}
