//! The cluster's state, as `shoal doctor` reads it once.

use std::collections::BTreeMap;

use shoal_api::{
    ListNodesResponse, Node, NodeState, OverviewRequest, OverviewResponse, Page, Service,
    ServiceStatus, Task,
};
use shoal_client::Client;
use shoal_docker_model::human::now_ns;

pub(super) struct Snapshot {
    pub(super) listed: ListNodesResponse,
    pub(super) services: Vec<Service>,
    /// These two by service ID.
    pub(super) statuses: BTreeMap<String, ServiceStatus>,
    tasks: BTreeMap<String, Vec<Task>>,
    /// Empty from an older leader.
    pub(super) overview: OverviewResponse,
    /// By the leader's clock, if it tells it.
    pub(super) now_ns: u64,
}

impl Snapshot {
    pub(super) async fn read(client: &Client) -> anyhow::Result<Self> {
        let mut listed = client.list_nodes().await?;
        listed.nodes.sort_by(|a, b| a.id.cmp(&b.id));
        let (services, statuses) = client.services_with_status().await?;
        let statuses = statuses.into_iter().map(|it| (it.service_id.clone(), it)).collect();
        let mut tasks = BTreeMap::<_, Vec<_>>::new();
        for task in client.tasks_and_forwarders(&[], &[]).await? {
            tasks.entry(task.service_id.clone()).or_default().push(task);
        }
        let mut page = Page { limit: 500, ..Page::default() };
        page.set_sort(shoal_api::SortKey::Failures);
        let request = OverviewRequest { services: Some(page), ..<_>::default() };
        let overview = if_supported(client.overview(request).await)?;
        let now_ns = if overview.time_ns == 0 { now_ns() } else { overview.time_ns };
        Ok(Self { listed, services, statuses, tasks, overview, now_ns })
    }

    /// With its forwarders and its history.
    pub(super) fn tasks(&self, service: &Service) -> impl Iterator<Item = &Task> + use<'_> {
        self.tasks.get(&service.id).into_iter().flatten()
    }

    pub(super) fn node(&self, id: &str) -> Option<&Node> {
        self.listed.nodes.get(self.listed.nodes.binary_search_by_key(&id, |it| &it.id).ok()?)
    }

    pub(super) fn runs(&self, task: &Task) -> bool {
        shoal_client::runs(task)
            && self.node(&task.node_id).is_some_and(|it| it.state() != NodeState::Down)
    }

    /// `web.1 on n2`.
    pub(super) fn name(&self, task: &Task) -> String {
        self.node(&task.node_id)
            .map_or_else(|| task.name(), |it| format!("{} on {}", task.name(), it.hostname()))
    }
}

/// Takes a call that an older release lacks for an empty response.
pub(super) fn if_supported<T: Default>(response: anyhow::Result<T>) -> anyhow::Result<T> {
    let is_transient = |it: &tonic::Status| it.code() != tonic::Code::FailedPrecondition;
    match response {
        Err(error) if error.downcast_ref().is_some_and(is_transient) => Err(error),
        response => Ok(response.unwrap_or_default()),
    }
}

/// Whether a task has this name, hostname or overlay address.
pub(super) fn is_called(task: &Task, word: &str) -> bool {
    let hostname = task
        .spec
        .as_ref()
        .and_then(|it| it.container.as_ref())
        .map(|it| it.hostname.replace("{{.Task.Slot}}", &task.slot.to_string()));
    let mut addresses =
        task.attachments.iter().filter(|it| it.vni != 0).flat_map(|it| [&it.address, &it.address6]);
    let names = [Some(task.name()), Some(shoal_api::template::task_name(task)), hostname];
    !word.is_empty()
        && !task.state().is_terminal()
        && (names.iter().flatten().any(|it| it == word)
            || addresses.any(|it| it.split('/').next() == Some(word)))
}
