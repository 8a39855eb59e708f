//! When a task gets its networks. [`crate::network`] decides which interfaces those are.

use std::os::fd::OwnedFd;
use std::sync::Arc;

use futures::stream::{self, BoxStream, Fuse, StreamExt as _};
use shoal_api::Predefined;
use shoal_dns::name_server::Registration;
use shoal_dns::resolver;
use shoal_loops::Backoff;
use shoal_runtime::RunState;
use tokio::time::sleep;

use super::context::TaskLoop;
use super::waiting::{RETRY, retry};
use crate::dataplane::DataplaneError;
use crate::handshakes;
use crate::network::{self, NetworkError};
use crate::traffic::{Steering, Translated};

/// The attempts to attach a new task, before it is rejected.
const ATTACH_TRIES: u32 = 4;

impl TaskLoop {
    /// Returns the task's first process, or 0 if it is not known.
    async fn pid(&mut self) -> u32 {
        match self.controller.inspect().await {
            Ok(RunState::Created { pid } | RunState::Running { pid }) => pid,
            _ => 0,
        }
    }

    /// Gives the prepared task its networks.
    pub(super) async fn attach_new(&mut self) -> Result<(), String> {
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        let mut tries = 1;
        let pid = if resolver::is_needed(&self.task) { Some(self.pid().await) } else { None };
        loop {
            let netns = self.controller.netns().await.map_err(|error| error.to_string())?;
            self.paths.mark_unchanged();
            let name_server = pid.map(|pid| (&self.context.name_server, pid));
            match network::attach(&self.context.dataplane, &self.task, &netns, name_server).await {
                Ok(registration) => {
                    self.attached(registration);
                    return Ok(());
                }
                Err(error) if tries == ATTACH_TRIES => return Err(error.to_string()),
                Err(_) => tries += 1,
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Leads the published ports to where the task's servers listen now. The returned stream does
    /// the same for those that listen later. `None` means that the engine did not respond.
    pub(super) async fn steer(&mut self) -> Option<Fuse<BoxStream<'static, Translated>>> {
        let (steer, routes) = (self.context.steer.as_ref(), self.context.dataplane.routes.clone());
        let mut looks = match Steering::new(&self.task, steer, routes) {
            Some(steering) => steering.run(self.controller.netns().await.ok()?).fuse(),
            None => stream::empty().boxed().fuse(),
        };
        if let Some(translated) = looks.next().await {
            self.report_translated(&translated);
        }
        Some(looks)
    }

    /// Attaches a running task again, however long that takes. Registers it with the name server,
    /// if it is not registered yet.
    pub(super) fn attach_again(
        &self,
        netns: Option<OwnedFd>,
        pid: u32,
    ) -> impl Future<Output = Option<Registration>> + use<> {
        let (context, task) = (Arc::clone(&self.context), self.task.clone());
        // The task got its `resolv.conf` at its start, and the host's may have changed since.
        let is_new = self.registration.is_none() && task.predefined_network().is_none();
        async move {
            let (id, mut state) = (task.id.clone(), (context, task, netns?));
            let failure = "failed to reattach the task's network";
            let attached = retry(&id, failure, &mut state, |(context, task, netns)| {
                Box::pin(async move {
                    let name_server = is_new.then_some((&context.name_server, pid));
                    match network::attach(&context.dataplane, task, netns, name_server).await {
                        Err(NetworkError::Dataplane(DataplaneError::Stopped)) => Ok(None),
                        attached => attached,
                    }
                })
            });
            attached.await
        }
    }

    /// Tells the name server and the executor that the task has its interfaces.
    pub(super) fn attached(&mut self, registration: Option<Registration>) {
        match &self.registration {
            Some(known) => known.set_networks(resolver::overlays(&self.task)),
            None => self.registration = registration,
        }
        self.controller.attached(&self.task);
    }

    /// Waits for half-open connections. No node sends the task new ones any more.
    pub(super) async fn finish_handshakes(&mut self) {
        let is_on_host = self.task.predefined_network() == Some(Predefined::Host);
        if is_on_host || self.task.attachments.is_empty() {
            return;
        }
        if let Ok(netns) = self.controller.netns().await
            && let Err(error) = handshakes::completed(netns).await
        {
            tracing::debug!(task.id = %self.task.id, %error, "cannot wait for handshakes");
        }
    }
}
