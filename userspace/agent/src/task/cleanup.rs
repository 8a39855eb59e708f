//! What is removed of a task after its end, and when it leaves the history. No step gives up.

use super::context::TaskLoop;
use super::waiting::retry;

impl TaskLoop {
    /// Removes what an ended task has left in the kernel.
    pub(super) async fn clean(&mut self) {
        // Its sockets would keep the task's namespace.
        self.registration = None;
        let id = self.task.id.clone();
        self.context.name_server.release(&id).await;
        let failure = "failed to clean up the task; retrying";
        retry(&id, failure, self, |it| Box::pin(it.try_clean())).await;
    }

    /// Detaches the task even if its executor fails to remove it.
    async fn try_clean(&mut self) -> Result<(), String> {
        let removed = self.controller.remove().await.map_err(|error| error.to_string());
        let detached = self.context.dataplane.detach(self.task.id.clone(), Vec::new()).await;
        removed.and_then(|()| detached.map_err(|error| error.to_string()))
    }

    /// Deletes what its executor keeps for users: anonymous volumes, and an engine's output.
    pub(super) async fn forget(&mut self) {
        let failure = "failed to delete the task's state; retrying";
        retry(&self.task.id, failure, &mut self.controller, |it| it.forget()).await;
    }

    /// Deletes all that is left of the task.
    pub(super) async fn remove(&mut self) {
        self.forget().await;
        let (context, id) = (&self.context, &self.task.id);
        if let Err(error) = context.files.remove(id) {
            tracing::warn!(task.id = %id, %error, "failed to delete a removed task's files");
        }
        context.reporter.forget(id);
        context.observations.forget(id);
        context.conditions.set(id, None);
        tracing::debug!(task.id = %id, "task removed");
    }
}
