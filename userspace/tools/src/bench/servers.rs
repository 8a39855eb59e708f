//! The temporary services of `shoal bench`.
//!
//! If the command is killed, its servers exit by themselves, and the next run removes the services.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use shoal_api::{
    ContainerSpec, CreateServiceRequest, NetworkAttachmentConfig, Node, PortConfig, Protocol,
    RemoveServiceRequest, RestartCondition, Service, ServiceMode, ServiceSpec, TaskSpec, TaskState,
};
use shoal_client::Client;
use shoal_docker_model::human::now_ns;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

/// Its value is the Unix time, in seconds, after which no run uses the service.
const EXPIRES: &str = "shoal-bench.expires";
const PREFIX: &str = "shoal-bench-";
/// How long the servers may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);
/// How long their removal may take, during which signals are ignored.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// The same server twice: in the host's network, and behind a published port.
pub struct Servers<'c> {
    client: &'c Client,
    name: String,
}

/// The ports that the cluster has chosen for the server behind the mesh.
#[derive(Clone, Copy)]
pub struct Published {
    pub tcp: u16,
    pub udp: Option<u16>,
}

impl<'c> Servers<'c> {
    pub fn new(client: &'c Client) -> Self {
        Self { client, name: format!("{PREFIX}{:08x}", rand::random::<u32>()) }
    }

    /// What the names of both services begin with, and what their servers respond.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Starts both on a node, for at most `lifetime`.
    pub async fn start(
        &self,
        node: &Node,
        binary: &Path,
        direct_port: u16,
        with_udp: bool,
        lifetime: Duration,
    ) -> Result<Published> {
        let lifetime = (START_TIMEOUT + lifetime).as_secs();
        let binary = binary.to_str().context("the path of the binary is not UTF-8")?;
        let expires = (now_ns() / 1_000_000_000 + lifetime).to_string();
        let exit = format!("--exit-after={lifetime}s");
        let mut control = self.client.control().await?;
        let mut ids = Vec::new();
        for (suffix, port) in [("direct", direct_port), ("mesh", 8080)] {
            let port_flag = format!("--port={port}");
            let args = [binary, "responder", &port_flag, &exit, "--linger=0s"].into_iter();
            let container = ContainerSpec {
                image: "rootfs:/".to_owned(),
                args: args.chain(with_udp.then_some("--udp")).map(str::to_owned).collect(),
                env: vec![format!("SHOAL_TASK_NAME={}", self.name)],
                user: "65534".to_owned(),
                ..ContainerSpec::default()
            };
            let mut task = TaskSpec { container: Some(container), ..TaskSpec::default() };
            task.placement
                .get_or_insert_default()
                .constraints
                .push(format!("node.id=={}", node.id));
            task.restart.get_or_insert_default().set_condition(RestartCondition::None);
            let mut spec = ServiceSpec {
                name: format!("{}-{suffix}", self.name),
                labels: [(EXPIRES.to_owned(), expires.clone())].into(),
                mode: ServiceMode::Replicated.into(),
                replicas: 1,
                ..ServiceSpec::default()
            };
            if suffix == "direct" {
                task.networks
                    .push(NetworkAttachmentConfig { target: "host".into(), ..<_>::default() });
            } else {
                let protocols =
                    [Protocol::Tcp].into_iter().chain(with_udp.then_some(Protocol::Udp));
                let published = |it: Protocol| PortConfig {
                    protocol: it.into(),
                    target_port: port.into(),
                    ..<_>::default()
                };
                spec.endpoint.get_or_insert_default().ports.extend(protocols.map(published));
            }
            let spec = Some(ServiceSpec { task: Some(task.into()), ..spec });
            let created = control.create_service(CreateServiceRequest { spec }).await?;
            ids.push(created.into_inner().service.unwrap_or_default().id);
        }
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            let tasks = self.client.tasks_of(&[&ids[0], &ids[1]], &[]).await?;
            let cause = |task: &shoal_api::Task| task.status.clone().unwrap_or_default().err;
            if let Some(task) = tasks.iter().find(|task| task.state() > TaskState::Running) {
                let cause = Some(cause(task)).filter(|cause| !cause.is_empty());
                bail!(
                    "the server does not start on {}: {}. That node needs this release at \
                     {binary} (see --binary), and port {direct_port} free (see --direct-port \
                     and --no-udp)",
                    node.hostname(),
                    cause.as_deref().unwrap_or("it has exited")
                );
            }
            let running = tasks.iter().filter(|task| task.state() == TaskState::Running);
            let port = |protocol| {
                let mut ports = running.clone().flat_map(|task| &task.ports);
                u16::try_from(ports.find(|it| it.protocol() == protocol)?.published_port).ok()
            };
            if let (2, Some(tcp)) = (running.clone().count(), port(Protocol::Tcp)) {
                return Ok(Published { tcp, udp: port(Protocol::Udp) });
            }
            let causes: String =
                tasks.iter().map(cause).find(|it| !it.is_empty()).unwrap_or_default();
            ensure!(Instant::now() < deadline, "the servers did not start in time. {causes}");
            sleep(POLL).await;
        }
    }

    /// Removes the services of this run, and those that killed runs have left.
    pub async fn remove(&self) -> Result<()> {
        let is_due = |service: &&Service| {
            let label = service.spec.as_ref().and_then(|spec| spec.labels.get(EXPIRES));
            let expires = label.and_then(|label| label.parse::<u64>().ok());
            let has_expired = expires.is_some_and(|at| at < now_ns() / 1_000_000_000);
            service.name().starts_with(if has_expired { PREFIX } else { &self.name })
        };
        let removal = async {
            for service in self.client.services().await?.iter().filter(is_due) {
                let request = RemoveServiceRequest { service_id: service.id.clone() };
                match self.client.control().await?.remove_service(request).await {
                    Err(status) if status.code() != Code::NotFound => return Err(status.into()),
                    _ => {}
                }
            }
            anyhow::Ok(())
        };
        let removed = timeout(REMOVAL_TIMEOUT, removal).await.context("timeout").flatten();
        let name = &self.name;
        removed.with_context(|| {
            format!(
                "run `shoal service rm {name}-direct {name}-mesh`, because their removal failed"
            )
        })
    }
}
