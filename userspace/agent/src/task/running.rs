//! A task whose command runs: its readiness, what is watched meanwhile, and the ways to stop it.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt as _;
use shoal_api::TaskStatus;
use shoal_runtime::health::{Monitor, Unhealthy};
use shoal_runtime::{Controller, Exit, RunState};
use tokio::time::{sleep, timeout};

use super::context::TaskLoop;
use super::status::End;
use super::waiting::{RETRY, retry};
use crate::host::eviction::{DiskPressure, TaskData, Writer};
use crate::host::host_shutdown;
use crate::readiness;
use crate::task_state::desired_state::{DesiredState, reached, reconnected};
use crate::traffic::{Findings, Monitors};

impl TaskLoop {
    /// Waits until the started task can serve, and then watches it until its end.
    pub(super) async fn started(&mut self, pid: u32, adopted: bool) -> End {
        self.context.observations.observer(&self.task.id).started(pid);
        self.context.measured.begin(&self.task, pid, adopted);
        let mut health = self.health(false);
        let mut desired = self.desired.clone();
        let evicted = self.evicted();
        let netns = if adopted { self.controller.netns().await.ok() } else { None };
        let attached = self.attach_again(netns, pid);
        // Its health check may need names that the former name server does not know.
        let registers = async {
            if let Some(registration) = attached.await {
                self.registration = Some(registration);
            }
            std::future::pending::<Infallible>().await
        };
        let first_failure = std::sync::Once::new();
        let failing = |err| {
            first_failure.call_once(|| {
                self.context
                    .reporter
                    .report(&self.task.id, TaskStatus { err, ..self.status.clone() });
            });
        };
        let serves = async {
            // Labels are the last resort, since Traefik's own service often names a dummy port.
            if health.is_none() && self.task.ports.is_empty() {
                readiness::wait(pid, &readiness::proxied(&self.task.service_labels)).await;
            }
            let missing = readiness::wait(pid, &self.task.ports).await;
            match &mut health {
                Some(health) => {
                    let is_initialising = || readiness::listens_only_locally(pid);
                    health.healthy(failing, is_initialising).await.map(|()| missing)
                }
                None => Ok(missing),
            }
        };
        let missing = tokio::select! {
            never = registers => match never {},
            serves = serves => match serves {
                Ok(missing) => missing,
                Err(unhealthy) => return self.stop_unhealthy(unhealthy).await,
            },
            () = reached(&mut desired, DesiredState::Stop) => return self.stop().await,
            (pressure, writer) = evicted => return self.evict(pressure, writer).await,
            exit = wait(&mut self.controller, &self.task.id) => return End::exited(exit),
        };
        let findings = Findings {
            has_wrong_port: health.is_none()
                && self.task.readiness().is_none()
                && missing.as_ref().is_some_and(|it| it.is_wrong_port),
            unopened: missing.map(|missing| missing.to_string()),
            is_unchecked: self.task.readiness().is_some(),
            ..Findings::recall(&self.status)
        };
        self.status.pid = pid;
        self.running(adopted, health, findings).await
    }

    /// Returns the monitor of the task's health check, if it has one.
    pub(super) fn health(&self, adopted: bool) -> Option<Monitor> {
        let observer = self.context.observations.observer(&self.task.id);
        Monitor::of(&self.controller.healthcheck()?, self.controller.runner()?, observer, adopted)
    }

    /// Watches the task until its end. Its networks are repaired meanwhile, and no fault of theirs
    /// stops it.
    pub(super) async fn running(
        &mut self,
        adopted: bool,
        mut health: Option<Monitor>,
        findings: Findings,
    ) -> End {
        let findings =
            Findings { opened: self.context.files.opened_ports(&self.task.id), ..findings };
        // The report brings the first clients.
        let mut steering = self.steer().await;
        self.report_findings(&findings);
        let netns = if adopted { self.controller.netns().await.ok() } else { None };
        let mut attaching = netns.is_some();
        let mut attached = pin!(self.attach_again(netns, self.status.pid));
        let mut desired = self.desired.clone();
        let mut evicted = pin!(self.evicted());
        let pid = self.status.pid;
        let mut unhealthy = pin!(async {
            match &mut health {
                Some(health) => health.unhealthy().await,
                None => std::future::pending().await,
            }
        });
        let mut monitors = Monitors::new(&self.task, pid, findings);
        loop {
            if monitors.needs_netns()
                && let Ok(netns) = self.controller.netns().await
            {
                let (measured, routes) =
                    (&self.context.measured, self.context.dataplane.routes.clone());
                let netns = (netns, self.context.accept_cookies.as_ref());
                monitors.start(&self.task, netns, self.context.peers.as_ref(), measured, routes);
            }
            tokio::select! {
                exit = wait(&mut self.controller, &self.task.id) => return End::exited(exit),
                () = sleep(RETRY.1), if monitors.needs_netns() => {}
                findings = monitors.changed() => self.report_findings(&findings),
                () = reached(&mut desired, DesiredState::Stop) => {
                    self.finish_handshakes().await;
                    return self.stop().await;
                }
                unhealthy = &mut unhealthy => return self.stop_unhealthy(unhealthy).await,
                (pressure, writer) = &mut evicted => {
                    return self.evict(pressure, writer).await;
                }
                registration = &mut attached, if attaching => {
                    self.attached(registration);
                    attaching = false;
                    // The interface may be a new one.
                    steering = self.steer().await;
                }
                () = sleep(RETRY.1), if steering.is_none() => steering = self.steer().await,
                Some(translated) = async { steering.as_mut()?.next().await } => {
                    self.report_translated(&translated);
                }
                Ok(()) = self.paths.changed(), if !attaching => {
                    let netns = self.controller.netns().await.ok();
                    attaching = netns.is_some();
                    attached.set(self.attach_again(netns, pid));
                }
                attachments = reconnected(self.desired.clone(), &self.task) => {
                    if let Ok(netns) = self.controller.netns().await {
                        self.task.attachments = attachments;
                        attached.set(self.attach_again(Some(netns), pid));
                        attaching = true;
                    } else if let RunState::Ended(exit) = self.run_state().await {
                        return End::exited(exit);
                    } else {
                        sleep(RETRY.0).await;
                    }
                }
            }
        }
    }

    /// Sends the stop signal, and kills the task after its grace period.
    async fn stop(&mut self) -> End {
        if let Err(error) = self.controller.shutdown().await {
            tracing::warn!(task.id = %self.task.id, %error, "failed to send the stop signal to the task");
        }
        let grace = self.desired.borrow().grace;
        let exit = match timeout(grace, wait(&mut self.controller, &self.task.id)).await {
            Ok(exit) => exit,
            Err(_) => {
                self.terminate().await;
                wait(&mut self.controller, &self.task.id).await
            }
        };
        let end = End::shutdown(exit.code);
        let cause = self.context.shutdown.has_begun().then_some(host_shutdown::MESSAGE);
        End { message: cause.or(end.message), ..end }
    }

    /// Reports that the task is unhealthy, which takes it out of the rings, and stops it.
    async fn stop_unhealthy(&mut self, unhealthy: Unhealthy) -> End {
        let end = End::failed(unhealthy.to_string());
        self.end(end.clone());
        self.stop().await;
        end
    }

    /// Waits until the task must be evicted, because its host's disk is full.
    fn evicted(&self) -> impl Future<Output = (DiskPressure, Writer)> + use<> {
        let (context, id) = (Arc::clone(&self.context), self.task.id.clone());
        let runner = self.controller.runner();
        async move {
            let data = async {
                let Some(runner) = runner else { return Ok(TaskData::default()) };
                let has_volumes = !runner.anonymous_volumes().await?.is_empty();
                runner.writes_to().await.map(|directories| TaskData { directories, has_volumes })
            };
            let data = data.await.unwrap_or_else(|error| {
                tracing::warn!(task.id = %id, %error, "cannot find the task's writable layer");
                TaskData::default()
            });
            context.eviction.evicted(&id, data).await
        }
    }

    /// Kills the task and deletes what it wrote. That includes its output, if an engine keeps it.
    async fn evict(&mut self, pressure: DiskPressure, writer: Writer) -> End {
        let end = End::failed(pressure.to_string());
        self.end(end.clone());
        let id = &self.task.id;
        retry(id, "cannot stop the task", &mut self.controller, |it| it.terminate()).await;
        wait(&mut self.controller, id).await;
        // If this fails, the data stays, and the move is repeated after the task's end.
        let _ = self.try_rescue().await;
        self.free_disk(pressure).await;
        drop(writer);
        end
    }

    /// Kills the task. A failure is only logged.
    pub(super) async fn terminate(&mut self) {
        if let Err(error) = self.controller.terminate().await {
            tracing::warn!(task.id = %self.task.id, %error, "cannot stop the task");
        }
    }

    /// Asks the executor what exists of the task, until it responds.
    pub(super) async fn run_state(&mut self) -> RunState {
        let controller = &mut self.controller;
        retry(&self.task.id, "failed to inspect the task", controller, |it| it.inspect()).await
    }
}

/// Waits for the task's end. An error of the executor does not end the wait.
async fn wait(controller: &mut Box<dyn Controller>, task_id: &str) -> Exit {
    retry(task_id, "cannot wait for the task", controller, |it| it.wait()).await
}
