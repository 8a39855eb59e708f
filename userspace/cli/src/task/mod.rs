//! `shoal task`, and the table of tasks that `service ps` and `node ps` print too.

mod backends;
mod drain;
mod slot;

use std::collections::BTreeMap;

use clap::Subcommand;
use shoal_api::{Node, NodeState, Service, SlotAction, Task, TaskState};
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::{ago, capitalized, now_ns};
use shoal_docker_model::resolve::resolve;
use shoal_terminal::listing::{Format, Listing, Output, short};
use shoal_terminal::say;

use crate::image::without_digest;
use crate::{exec, inspect, logs};

/// Verbs of `shoal task`.
#[derive(Subcommand)]
pub enum Verb {
    /// List the tasks of all services.
    #[command(visible_alias = "list")]
    Ls(List),
    /// Show the logs of a task.
    Logs(logs::Args),
    /// Run a command in a running task on any node.
    Exec(exec::Args),
    /// Send no new connections to tasks. They keep running, and keep their connections.
    Drain(drain::Args),
    /// Send new connections to drained tasks again.
    Resume(drain::Args),
    /// Stop the tasks of single slots, and keep those without a task until `task start`.
    ///
    /// A stopped slot keeps its volumes, and stays stopped through updates.
    Stop(slot::Stop),
    /// Start a task in slots that are stopped, or whose task has exited for good.
    Start(slot::Slots),
    /// Stop the tasks of single slots and start new ones, one slot after the other.
    Restart(slot::Stop),
    /// Show details of tasks, as JSON.
    Inspect {
        /// Output format: json, or a Go template such as '{{.Status.State}}'.
        #[arg(short, long, value_name = "FORMAT")]
        format: Option<Format>,
        /// IDs or names.
        #[arg(required = true, value_name = "TASK")]
        tasks: Vec<String>,
    },
}

/// How tasks are listed.
#[derive(clap::Args, Clone)]
pub struct List {
    #[command(flatten)]
    output: Output,
    /// Do not truncate IDs and errors.
    #[arg(long)]
    no_trunc: bool,
    /// Show IDs instead of service and node names.
    #[arg(long)]
    no_resolve: bool,
    /// Filter by id or name (prefix), node, service, label (of the service) or
    /// desired-state=running|shutdown|….
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
}

const FILTERS: &[&str] = &["desired-state", "id", "label", "name", "node", "service"];

const STATES: &[&str] = &[
    "new",
    "pending",
    "assigned",
    "accepted",
    "preparing",
    "ready",
    "starting",
    "running",
    "complete",
    "shutdown",
    "failed",
    "rejected",
    "remove",
    "orphaned",
];

const COLUMNS: &[(&str, &str)] = &[
    ("ID", "ID"),
    ("NAME", "Name"),
    ("IMAGE", "Image"),
    ("NODE", "Node"),
    ("DESIRED STATE", "DesiredState"),
    ("CURRENT STATE", "CurrentState"),
    ("ERROR", "Error"),
    ("PORTS", "Ports"),
];

/// Errors are cut to this many characters in a table, as Docker does.
const ERROR_LENGTH_MAX: usize = 30;

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Logs(args) => logs::run(client, args).await,
        Verb::Exec(args) => exec::run(client, args).await,
        Verb::Drain(args) => drain::run(client, args, true).await,
        Verb::Resume(args) => drain::run(client, args, false).await,
        Verb::Stop(it) => slot::run(client, &it.slots, SlotAction::Stop, it.force).await,
        Verb::Start(slots) => slot::run(client, &slots, SlotAction::Start, false).await,
        Verb::Restart(it) => slot::run(client, &it.slots, SlotAction::Restart, it.force).await,
        Verb::Inspect { format, tasks: words } => {
            let tasks = client.task_candidates(&words).await?;
            let attachments = tasks.iter().flat_map(|task| &task.attachments);
            let ids = attachments.map(|it| it.network_id.clone()).collect();
            let networks: Vec<shoal_api::Network> = client.meant(ids).await?;
            let networks = networks.into_iter().map(|it| (it.id.clone(), it)).collect();
            let found = Vec::from_iter(words.iter().map(|word| resolve(word, &tasks)));
            let documents =
                Vec::from_iter(found.iter().flatten().map(|it| inspect::task(it, &networks)));
            say(&inspect::formatted(&documents, format.as_ref())?);
            Ok(found.into_iter().try_for_each(|it| it.map(drop))?)
        }
        Verb::Ls(list) => {
            let (tasks, nodes) =
                (client.tasks_and_forwarders(&[], &[]).await?, client.nodes().await?);
            let services = client.services().await?;
            say(&show(tasks, &nodes, &services, &list)?);
            Ok(())
        }
    }
}

/// By service, slot and node, the newest of a slot first.
fn sort(tasks: &mut [Task]) {
    let key = |task: &Task| {
        let created = task.meta.as_ref().map_or(0, |meta| meta.created_at_ns);
        let node = if task.slot == 0 { task.node_id.clone() } else { String::new() };
        let newest = std::cmp::Reverse((created, task.version()));
        (
            task.service_name.clone(),
            task.external_backend().map(str::to_owned),
            task.slot,
            node,
            newest,
        )
    };
    tasks.sort_by_cached_key(key);
}

/// The table of those tasks that the user wants to see.
///
/// # Errors
/// A filter that there is not.
pub fn show(
    tasks: Vec<Task>,
    nodes: &[Node],
    services: &[Service],
    list: &List,
) -> anyhow::Result<String> {
    let names = Names::new(nodes, services, list.no_resolve);
    Ok(render(wanted(tasks, &names, list)?, &names, list, now_ns()))
}

/// The same, but a table has one row for each external backend. Programs get each forwarder.
///
/// # Errors
/// As above.
pub fn show_by_backend(
    tasks: Vec<Task>,
    nodes: &[Node],
    services: &[Service],
    list: &List,
) -> anyhow::Result<String> {
    if list.output.quiet || list.output.format != Format::Table {
        return show(tasks, nodes, services, list);
    }
    let names = Names::new(nodes, services, list.no_resolve);
    let mut tasks = wanted(tasks, &names, list)?;
    let merged = backends::merge(&mut tasks, |it| names.node(it).to_owned());
    Ok(render(tasks, &Names { merged: Some(&merged), ..names }, list, now_ns()))
}

fn wanted(mut tasks: Vec<Task>, names: &Names<'_>, list: &List) -> anyhow::Result<Vec<Task>> {
    let filters = Filters::new(&list.filter, FILTERS)?;
    if let Some(state) = filters.values("desired-state").find(|state| !is_state(state)) {
        anyhow::bail!("Invalid desired-state filter: '{state}'");
    }
    tasks.retain(|task| is_wanted(task, &filters, names));
    name_silent_nodes(&mut tasks, names);
    Ok(tasks)
}

/// Says of tasks that wait for a silent node that their state is only the last one known.
fn name_silent_nodes(tasks: &mut [Task], names: &Names<'_>) {
    for task in tasks.iter_mut().filter(|task| task.desired_state() <= TaskState::Running) {
        let node = names.nodes.get(task.node_id.as_str()).filter(|it| it.silent_since().is_some());
        let status = task.status.as_mut().filter(|status| status.err.is_empty());
        if let Some((node, status)) = node.zip(status) {
            status.err = match node.state() {
                NodeState::Down => "waits for its node: Down".into(),
                _ => "waits for its node: Unknown".into(),
            };
            if !task.bound_volumes.is_empty() {
                let volumes = task.bound_volumes.join(" ");
                status.err += &format!("; `shoal volume abandon {volumes}` ends the wait");
            }
        }
    }
}

fn is_state(word: &str) -> bool {
    STATES.contains(&word.to_ascii_lowercase().as_str())
}

/// What tasks, nodes and services are called.
#[derive(Clone)]
struct Names<'a> {
    nodes: BTreeMap<&'a str, &'a Node>,
    services: BTreeMap<&'a str, &'a Service>,
    no_resolve: bool,
    /// By the id of each forwarder that stands for all of its backend.
    merged: Option<&'a BTreeMap<String, backends::Merged>>,
}

impl<'a> Names<'a> {
    fn new(nodes: &'a [Node], services: &'a [Service], no_resolve: bool) -> Self {
        Self {
            nodes: nodes.iter().map(|node| (node.id.as_str(), node)).collect(),
            services: services.iter().map(|service| (service.id.as_str(), service)).collect(),
            no_resolve,
            merged: None,
        }
    }

    /// The node's name, or its id where nobody knows it.
    fn node<'t>(&'t self, task: &'t Task) -> &'t str {
        match self.nodes.get(task.node_id.as_str()) {
            Some(node) if !self.no_resolve => node.hostname(),
            _ => &task.node_id,
        }
    }

    /// `web.1`, and where there is one task for each node `web.NODEID`.
    fn task(&self, task: &Task) -> String {
        let service = self.services.get(task.service_id.as_str());
        let is_global = match service {
            Some(service) => service.mode().is_global(),
            // Gone already.
            None => task.slot == 0,
        };
        let own = if self.no_resolve { &task.service_id } else { &task.service_name };
        match is_global {
            _ if task.is_forwarder() => format!("{own}.{}", task.place()),
            true => format!("{own}.{}", task.node_id),
            false => format!("{own}.{}", task.slot),
        }
    }
}

fn is_wanted(task: &Task, filters: &Filters, names: &Names<'_>) -> bool {
    let service = names.services.get(task.service_id.as_str());
    let spec = service.and_then(|service| service.spec.as_ref());
    let none = BTreeMap::new();
    let node = names.nodes.get(task.node_id.as_str());
    let resolved = Names { no_resolve: false, ..names.clone() };
    filters.any("id", |id| task.id.starts_with(id))
        && filters.any("name", |name| resolved.task(task).starts_with(name))
        && filters
            .any("desired-state", |state| task.desired_state().word() == state.to_ascii_lowercase())
        && filters.any("node", |word| {
            let is_name = !names.nodes.contains_key(word);
            task.node_id == word || (is_name && node.is_some_and(|node| node.hostname() == word))
        })
        && filters.any("service", |word| task.service_id == word || task.service_name == word)
        && filters.labels("label", spec.map_or(&none, |spec| &spec.labels))
}

/// The table of tasks; older ones of a slot are drawn under the newest.
fn render(mut tasks: Vec<Task>, names: &Names<'_>, list: &List, now_ns: u64) -> String {
    sort(&mut tasks);
    let mut listing = Listing::new(COLUMNS);
    let mut previous = None;
    for task in &tasks {
        let name = names.task(task);
        let place = (&task.service_id, name.clone(), task.is_forwarder().then_some(&task.node_id));
        let is_older = previous.as_ref() == Some(&place);
        previous = Some(place);
        let indent = if is_older { " \\_ " } else { "" };
        let status = task.status.clone().unwrap_or_default();
        let id = if list.no_trunc { task.id.clone() } else { short(&task.id) };
        let container = task.spec.as_ref().and_then(|spec| spec.container.as_ref());
        let state = capitalized(task.state().word());
        let service = names.services.get(task.service_id.as_str());
        let is_canary = service.is_some_and(|service| service.is_canary(task));
        let is_stopped = !is_older && service.is_some_and(|it| it.is_slot_stopped(task.slot));
        let merged = names.merged.and_then(|it| it.get(&task.id));
        let standby = service.and_then(|it| backends::standby(it, task));
        let marks = [
            standby.as_deref(),
            is_canary.then_some("canary"),
            is_stopped.then_some("stopped"),
            merged.map_or_else(|| task.traffic(), |it| it.traffic.as_deref()),
            status.nat64.then_some("NAT64"),
            status.nat46.then_some("NAT46"),
        ];
        let marks = Vec::from_iter(marks.into_iter().flatten());
        let mark =
            if marks.is_empty() { String::new() } else { format!(" ({})", marks.join(", ")) };
        let cells = vec![
            id,
            format!("{indent}{name}"),
            match task.is_forwarder() {
                true => "(external)".to_owned(),
                false => container.map(|spec| without_digest(&spec.image)).unwrap_or_default(),
            },
            merged.map_or_else(|| names.node(task), |it| &it.nodes).to_owned(),
            capitalized(task.desired_state().word()),
            format!("{state} {}{mark}", ago(status.timestamp_ns, now_ns)),
            error(&status.err, list.no_trunc),
            shoal_terminal::ports::show_host(&task.ports),
        ];
        let extra = vec![
            // What a script asks for, without the words around it.
            ("State", task.state().word().into()),
            ("NodeID", task.node_id.clone().into()),
            ("FullID", task.id.clone().into()),
            ("Slot", task.slot.into()),
            ("Canary", is_canary.into()),
            ("Stopped", is_stopped.into()),
            ("Traffic", task.traffic().unwrap_or_default().into()),
            ("Backend", task.external_backend().unwrap_or_default().into()),
            ("NAT64", status.nat64.into()),
            ("NAT46", status.nat46.into()),
            ("PID", status.pid.into()),
        ];
        listing.push(&task.id, cells, extra);
    }
    listing.render(&list.output)
}

fn error(err: &str, no_trunc: bool) -> String {
    // A table has one line per task.
    let err = err.replace('\n', " ");
    match err.chars().count() {
        0 => String::new(),
        length if length > ERROR_LENGTH_MAX && !no_trunc => {
            let start: String = err.chars().take(ERROR_LENGTH_MAX - 1).collect();
            format!("\"{start}…\"")
        }
        _ => format!("\"{err}\""),
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        ContainerSpec, Meta, NodeDescription, PortConfig, ServiceMode, ServiceSpec, TaskSpec,
        TaskStatus,
    };

    use super::*;

    fn task(id: &str, slot: u64, created: u64, state: TaskState, err: &str) -> Task {
        let container = ContainerSpec { image: "rootfs:/".into(), ..ContainerSpec::default() };
        let desired = if state.is_terminal() { TaskState::Shutdown } else { TaskState::Running };
        Task {
            id: id.into(),
            service_id: "s".into(),
            service_name: "web".into(),
            slot,
            node_id: "node1".into(),
            meta: Some(Meta { created_at_ns: created, ..Meta::default() }),
            spec: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into()),
            status: Some(TaskStatus {
                state: state.into(),
                timestamp_ns: 1_000_000_000,
                err: err.into(),
                ..TaskStatus::default()
            }),
            desired_state: desired.into(),
            ..Task::default()
        }
    }

    #[test]
    fn older_tasks_of_a_slot_are_drawn_under_the_newest() {
        let tasks = vec![
            task("aaaaaaaaaaaaaaa", 10, 5, TaskState::Running, ""),
            task("bbbbbbbbbbbbbbb", 2, 5, TaskState::Failed, "task: non-zero exit (1)"),
            task("ccccccccccccccc", 2, 6, TaskState::Running, ""),
        ];
        let node = Node {
            id: "node1".into(),
            description: Some(NodeDescription { hostname: "n1".into(), ..Default::default() }),
            ..Node::default()
        };
        let output = Output { format: Format::Table, quiet: false };
        let list = List { output, no_trunc: false, no_resolve: false, filter: Vec::new() };
        let expected = "\
ID             NAME        IMAGE      NODE      DESIRED STATE   CURRENT STATE           ERROR                       PORTS
cccccccccccc   web.2       rootfs:/   n1        Running         Running 5 seconds ago                               
bbbbbbbbbbbb    \\_ web.2   rootfs:/   n1        Shutdown        Failed 5 seconds ago    \"task: non-zero exit (1)\"   
aaaaaaaaaaaa   web.10      rootfs:/   n1        Running         Running 5 seconds ago                               
";
        let nodes = [node];
        let names = Names::new(&nodes, &[], false);
        assert_eq!(render(tasks.clone(), &names, &list, 6_000_000_000), expected);
        let quiet = List { output: Output { quiet: true, ..list.output.clone() }, ..list.clone() };
        let ids = render(tasks.clone(), &names, &quiet, 0);
        assert_eq!(ids.lines().next(), Some("ccccccccccccccc"), "whole ids, as Docker");
        let plain = List { output: Output { format: Format::Json, quiet: false }, ..list };
        let text = render(tasks, &Names::new(&nodes, &[], true), &plain, 0);
        let first: serde_json::Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        assert_eq!((&first["Name"], &first["Node"]), (&"s.2".into(), &"node1".into()));
    }

    #[test]
    fn tasks_of_a_global_service_are_named_by_their_nodes() {
        let of = |mode: ServiceMode| Service {
            id: "s".into(),
            spec: Some(ServiceSpec { mode: mode.into(), ..ServiceSpec::default() }),
            ..Service::default()
        };
        let name = |services: &[Service], slot| {
            Names::new(&[], services, false).task(&task("a", slot, 1, TaskState::Running, ""))
        };
        assert_eq!(name(&[of(ServiceMode::Global)], 0), "web.node1");
        assert_eq!(name(&[of(ServiceMode::GlobalJob)], 0), "web.node1");
        assert_eq!(name(&[of(ServiceMode::ReplicatedJob)], 0), "web.0");
        assert_eq!(name(&[], 0), "web.node1");
        assert_eq!(name(&[], 3), "web.3");
        let list = List {
            output: Output { format: "{{.ID}} {{.Name}}".parse().unwrap(), quiet: false },
            no_trunc: false,
            no_resolve: false,
            filter: Vec::new(),
        };
        let on = |id: &str, node: &str, created| Task {
            node_id: node.into(),
            ..task(id, 0, created, TaskState::Running, "")
        };
        let tasks = vec![on("a", "n2", 1), on("b", "n1", 1), on("c", "n2", 2)];
        let services = [of(ServiceMode::Global)];
        let text = render(tasks, &Names::new(&[], &services, false), &list, 0);
        assert_eq!(text, "b web.n1\nc web.n2\na web.n2\n");
    }

    #[test]
    fn ports_of_the_tasks_own_node_are_shown() {
        let port = PortConfig {
            target_port: 80,
            published_port: 8080,
            publish_mode: 1,
            ..PortConfig::default()
        };
        let task = Task { ports: vec![port], ..task("a", 1, 1, TaskState::Running, "") };
        let list = List {
            output: Output { format: "{{.Ports}}".parse().unwrap(), quiet: false },
            no_trunc: false,
            no_resolve: false,
            filter: Vec::new(),
        };
        let text = render(vec![task], &Names::new(&[], &[], false), &list, 0);
        assert_eq!(text, "*:8080->80/tcp\n");
    }

    #[test]
    fn filters_choose_tasks() {
        let tasks =
            [task("aaa", 1, 5, TaskState::Running, ""), task("bbb", 2, 5, TaskState::Failed, "")];
        let node = Node {
            id: "node1".into(),
            description: Some(NodeDescription { hostname: "n1".into(), ..Default::default() }),
            ..Node::default()
        };
        let service = Service {
            id: "s".into(),
            spec: Some(ServiceSpec {
                labels: [("tier".to_owned(), "front".to_owned())].into(),
                ..ServiceSpec::default()
            }),
            ..Service::default()
        };
        let check = |given: &[&str], expected: &[&str]| {
            let given: Vec<Filter> = given.iter().map(|f| Filter::parse(f).unwrap()).collect();
            let filters = Filters::new(&given, FILTERS).unwrap();
            let (nodes, services) = (std::slice::from_ref(&node), std::slice::from_ref(&service));
            let ids: Vec<&str> = tasks
                .iter()
                .filter(|task| is_wanted(task, &filters, &Names::new(nodes, services, true)))
                .map(|task| task.id.as_str())
                .collect();
            assert_eq!(ids, expected, "{given:?}");
        };
        check(&[], &["aaa", "bbb"]);
        check(&["id=a"], &["aaa"]);
        check(&["name=web.2"], &["bbb"]);
        check(&["desired-state=running"], &["aaa"]);
        check(&["desired-state=SHUTDOWN"], &["bbb"]);
        check(&["service=web"], &["aaa", "bbb"]);
        check(&["service=other"], &[]);
        check(&["node=n1", "desired-state=shutdown"], &["bbb"]);
        check(&["node=n2"], &[]);
        check(&["label=tier=front"], &["aaa", "bbb"]);
        check(&["label=tier=back"], &[]);
    }

    #[test]
    fn a_long_error_is_cut_unless_asked_for() {
        let long = "No such image: rootfs:/a/very/long/path";
        assert_eq!(error(long, false), "\"No such image: rootfs:/a/very…\"");
        assert_eq!(error(long, true), format!("\"{long}\""));
    }

    #[test]
    fn a_state_that_there_is_not_is_refused_in_dockers_words() {
        let list = |filter: &str| List {
            output: Output { format: Format::Table, quiet: true },
            no_trunc: false,
            no_resolve: false,
            filter: vec![Filter::parse(filter).unwrap()],
        };
        let error = |filter| show(Vec::new(), &[], &[], &list(filter)).unwrap_err().to_string();
        assert_eq!(error("desired-state=x"), "Invalid desired-state filter: 'x'");
        assert_eq!(error("colour=red"), "Invalid filter 'colour'");
        assert!(show(Vec::new(), &[], &[], &list("desired-state=complete")).is_ok());
    }
}
