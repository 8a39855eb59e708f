//! What a service asks of its nodes that none of them has: the managers count the nodes that fail,
//! and people need the names.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::{
    Node, NodeAvailability, NodeState, Obstacle, Placement, Platform, Service, Task, TaskState,
    constraint,
};

use super::room::{self, Amount};
use crate::client::Client;
use crate::human;

/// Values or nodes that one sentence names.
const NAMED_MAX: usize = 5;
/// How long the end of a wait is put off to learn what is free.
const LAST_WORD: Duration = Duration::from_secs(2);

/// The scheduler's error, with the names of what the nodes lack. One that has them stays as it is.
pub fn explain(err: &str, service: &Service, nodes: &[Node]) -> String {
    if !err.starts_with("no suitable node") || err.contains("); ") {
        return err.to_owned();
    }
    let mut unmet = needs(service, nodes);
    if unmet.is_empty() && err.contains("insufficient resources") {
        unmet.extend(room::shortage(service));
    }
    [vec![err.to_owned()], unmet].concat().join("; ")
}

/// Whether a task that waits with this error can run once others have ended.
pub(super) fn lacks_only_room(err: &str, service: &Service, nodes: &[Node]) -> bool {
    const ROOM: [&str; 3] = ["insufficient resources", "port already in use", "max replicas"];
    !err.starts_with("no suitable node")
        || ROOM.iter().any(|words| err.contains(words)) && needs(service, nodes).is_empty()
}

/// Why no node gets a task of a global service, if none does. There is no task that could say it.
pub(super) fn nowhere(service: &Service, nodes: &[Node]) -> Option<String> {
    if !service.mode().is_global() {
        return None;
    }
    let placement = placement(service);
    let absent = |node: &Node| Some(format!("{} {}", node.hostname(), absence(node)?));
    let absent: Vec<_> = fitting(&placement, nodes).map(absent).collect::<Option<_>>()?;
    let why =
        if absent.is_empty() { misplaced(&placement, nodes).join("; ") } else { some(absent) };
    (!why.is_empty()).then_some(why)
}

fn placement(service: &Service) -> Placement {
    service.spec.as_ref().and_then(|spec| spec.placement()).cloned().unwrap_or_default()
}

/// The nodes that meet all constraints and have one of the platforms.
fn fitting<'n>(placement: &Placement, nodes: &'n [Node]) -> impl Iterator<Item = &'n Node> {
    let constraints = constraint::parse(&placement.constraints).ok();
    nodes.iter().filter(move |node| {
        constraints.as_ref().is_some_and(|all| constraint::matches(all, node))
            && constraint::platform_fits(&placement.platforms, node)
    })
}

/// Why a node takes no new tasks of any service.
fn absence(node: &Node) -> Option<&'static str> {
    match node.availability() {
        _ if node.state() == NodeState::Unknown && node.silent_since().is_some() => {
            Some("is silent")
        }
        _ if node.state() != NodeState::Ready => Some("is down"),
        NodeAvailability::Drain => Some("is drained"),
        NodeAvailability::Pause => Some("is paused"),
        _ if node.obstacle() != Obstacle::None => Some("has a problem that `shoal node ls` shows"),
        _ => None,
    }
}

/// A sentence for each need that no node meets.
fn needs(service: &Service, nodes: &[Node]) -> Vec<String> {
    let mut unmet = misplaced(&placement(service), nodes);
    let wish = Amount::wished(service);
    let offers: Vec<_> = nodes.iter().map(Amount::offered).collect();
    let memory = offers.iter().map(|it| it.memory_bytes).max().unwrap_or_default();
    if wish.memory_bytes > memory {
        let [wish, most] = [wish.memory_bytes, memory].map(human::bytes);
        unmet.push(format!("a task reserves {wish} of memory, and no node has more than {most}"));
    }
    let cpus = offers.iter().map(|it| it.nano_cpus).max().unwrap_or_default();
    if wish.nano_cpus > cpus {
        let [wish, most] = [wish.nano_cpus, cpus].map(room::cpus);
        unmet.push(format!("a task reserves {wish} CPUs, and no node has more than {most}"));
    }
    for kind in wish.generic.keys() {
        if !offers.iter().any(|offer| offer.generic.contains_key(kind)) {
            unmet.push(format!("no node offers the resource {kind}"));
        }
    }
    unmet
}

/// The same for constraints and platforms alone.
fn misplaced(placement: &Placement, nodes: &[Node]) -> Vec<String> {
    let mut unmet = Vec::new();
    for text in &placement.constraints {
        let Ok(constraints) = constraint::parse(std::slice::from_ref(text)) else { continue };
        if !nodes.iter().any(|node| constraint::matches(&constraints, node)) {
            unmet.push(format!("no node meets {text}{}", present(text, nodes)));
        }
    }
    let name = |it: &Platform| format!("{}/{}", it.os, it.architecture);
    let platforms = some(placement.platforms.iter().map(name).collect());
    if !placement.platforms.is_empty()
        && !nodes.iter().any(|node| constraint::platform_fits(&placement.platforms, node))
    {
        let descriptions = nodes.iter().filter_map(|node| node.description.as_ref());
        let have = they_have(descriptions.map(|it| format!("{}/{}", it.os, it.arch)));
        let have = have.unwrap_or_default();
        unmet.push(format!("no node has a platform of the image ({platforms}){have}"));
    }
    let mut all = placement.constraints.clone();
    all.extend((!platforms.is_empty()).then(|| format!("the image's platform ({platforms})")));
    if unmet.is_empty() && all.len() > 1 && fitting(placement, nodes).next().is_none() {
        unmet.push(format!("no node meets {} together", all.join(" and ")));
    }
    unmet
}

/// `: they have hdd, ssd`, of a constraint's key.
fn present(constraint: &str, nodes: &[Node]) -> String {
    let key = constraint.split(['=', '!']).next().unwrap_or_default().trim();
    let is_label = constraint::spread_value(key, &Node::default()).is_some();
    let none = if is_label { ": none has that label" } else { "" };
    let values = nodes.iter().filter_map(|node| value(key, node)).map(str::to_owned);
    they_have(values).unwrap_or_else(|| none.to_owned())
}

/// What a constraint with this key is compared with.
fn value<'n>(key: &str, node: &'n Node) -> Option<&'n str> {
    let description = node.description.as_ref();
    Some(match key.to_ascii_lowercase().as_str() {
        "node.id" => node.id.as_str(),
        "node.hostname" => description?.hostname.as_str(),
        "node.ip" => node.status.as_ref()?.addr.as_str(),
        "node.role" if node.is_manager() => "manager",
        "node.role" => "worker",
        "node.platform.os" => description?.os.as_str(),
        "node.platform.arch" => description?.arch.as_str(),
        _ => constraint::spread_value(key, node)?,
    })
}

fn they_have(values: impl Iterator<Item = String>) -> Option<String> {
    let values: BTreeSet<_> = values.filter(|value| !value.is_empty()).collect();
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(|a, b| human::natural(a, b));
    (!values.is_empty()).then(|| format!(": they have {}", some(values)))
}

/// The first few of a list: a cluster may have a thousand nodes.
fn some(mut all: Vec<String>) -> String {
    let more = all.len().saturating_sub(NAMED_MAX);
    all.truncate(NAMED_MAX);
    let named = all.join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}

/// Adds to a reason that tells of a shortage what the nodes that fit have free.
///
/// * `tasks` - those of all services.
fn with_free(reason: &str, service: &Service, nodes: &[Node], tasks: &[Task]) -> String {
    let placement = placement(service);
    let asked = fitting(&placement, nodes).filter(|node| absence(node).is_none());
    match (room::shortage(service), some(room::free(service, asked, tasks))) {
        (Some(words), free) if !free.is_empty() => {
            reason.replacen(&words, &format!("{words}: {free}"), 1)
        }
        _ => reason.to_owned(),
    }
}

fn is_short(reason: &str, service: &Service) -> bool {
    room::shortage(service).is_some_and(|words| reason.contains(&words))
}

/// The last word of a wait, with what is free where that is too little. This takes all tasks of
/// the cluster and changes with them, so it is no part of each look.
pub(super) async fn last_word(client: &Client, service: &Service, reason: String) -> String {
    if !is_short(&reason, service) {
        return reason;
    }
    let asked = async { anyhow::Ok((client.nodes().await?, client.tasks().await?)) };
    match tokio::time::timeout(LAST_WORD, asked).await {
        Ok(Ok((nodes, tasks))) => with_free(&reason, service, &nodes, &tasks),
        _ => reason,
    }
}

/// Adds to the errors of tasks that find no room what the nodes have free.
///
/// # Errors
/// What the daemon answered.
pub async fn name_what_is_free(
    client: &Client,
    tasks: &mut [Task],
    services: &[Service],
    nodes: &[Node],
) -> anyhow::Result<()> {
    let (mut all, mut known) = (None, BTreeMap::new());
    for task in tasks.iter_mut().filter(|task| task.state() == TaskState::Pending) {
        let Some(status) = &mut task.status else { continue };
        let reason = match known.entry((task.service_id.clone(), status.err.clone())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let Some(service) = services.iter().find(|it| it.id == task.service_id) else {
                    continue;
                };
                let mut reason = explain(&status.err, service, nodes);
                if is_short(&reason, service) {
                    if all.is_none() {
                        all = Some(client.tasks().await?);
                    }
                    reason = with_free(&reason, service, nodes, all.as_deref().unwrap_or_default());
                }
                new.insert(reason)
            }
        };
        status.err.clone_from(reason);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        GenericResource, NodeDescription, NodeSpec, NodeStatus, ResourceRequirements,
        ResourceReservations, ServiceMode, ServiceSpec, TaskSpec, TaskStatus, generic_resource,
    };

    use super::*;

    fn gpus(count: u64) -> Vec<GenericResource> {
        let value = Some(generic_resource::Value::Discrete(count));
        vec![GenericResource { kind: "GPU".into(), value }]
    }

    fn node(number: usize, disk: &str) -> Node {
        Node {
            id: format!("id{number}"),
            spec: Some(NodeSpec {
                labels: [("disk".to_owned(), disk.to_owned())].into(),
                ..NodeSpec::default()
            }),
            description: Some(NodeDescription {
                hostname: format!("n{number}"),
                os: "linux".into(),
                arch: "x86_64".into(),
                memory_bytes: 8 << 30,
                nano_cpus: 2_000_000_000,
                generic: gpus(2),
                ..NodeDescription::default()
            }),
            status: Some(NodeStatus {
                state: NodeState::Ready.into(),
                addr: format!("10.0.0.{number}"),
                ..NodeStatus::default()
            }),
            ..Node::default()
        }
    }

    fn service(constraints: &[&str], wish: ResourceReservations) -> Service {
        let constraints = constraints.iter().map(|&text| text.to_owned()).collect();
        let task = TaskSpec {
            placement: Some(Placement { constraints, ..Placement::default() }),
            resources: Some(ResourceRequirements { reservations: Some(wish), ..<_>::default() }),
            ..TaskSpec::default()
        };
        let mode = ServiceMode::Global.into();
        let spec = Some(ServiceSpec { mode, task: Some(task.into()), ..ServiceSpec::default() });
        Service { spec, ..Service::default() }
    }

    fn memory(memory_bytes: u64) -> ResourceReservations {
        ResourceReservations { memory_bytes, ..<_>::default() }
    }

    #[test]
    fn what_no_node_has_is_named_with_what_they_have() {
        let nodes = [node(1, "hdd"), node(2, "nvme")];
        for (constraint, have) in [
            ("node.labels.disk==ssd", "they have hdd, nvme"),
            ("node.labels.gpu==a", "none has that label"),
            ("node.hostname==n9", "they have n1, n2"),
            ("Node.ID == x", "they have id1, id2"),
            ("node.ip==10.1.0.0/16", "they have 10.0.0.1, 10.0.0.2"),
            ("node.role!=worker", "they have worker"),
            ("node.platform.os==windows", "they have linux"),
            ("node.platform.arch==arm64", "they have x86_64"),
        ] {
            let named = format!("no node meets {constraint}: {have}");
            assert_eq!(needs(&service(&[constraint], memory(0)), &nodes), [named]);
        }
        assert_eq!(needs(&service(&["node.labels.disk==hdd"], memory(1 << 30)), &nodes), [""; 0]);
        let both = service(&["node.hostname==n2", "node.labels.disk==hdd"], memory(0));
        let named = "no node meets node.hostname==n2 and node.labels.disk==hdd together";
        assert_eq!(needs(&both, &nodes), [named]);

        let arm = Platform { os: "linux".into(), architecture: "arm64".into() };
        let arm = Placement { platforms: vec![arm], ..Placement::default() };
        let named = "no node has a platform of the image (linux/arm64): they have linux/x86_64";
        assert_eq!(misplaced(&arm, &nodes), [named]);

        let many: Vec<_> = (1..=12).map(|number| node(number, "hdd")).collect();
        assert_eq!(present("node.hostname==x", &many), ": they have n1, n2, n3, n4, n5 and 7 more");

        let large = service(&[], memory(64 << 30));
        let err = "no suitable node (insufficient resources on 2 nodes)";
        let told =
            format!("{err}; a task reserves 64GiB of memory, and no node has more than 8GiB");
        assert_eq!(explain(err, &large, &nodes), told);
        assert_eq!(explain(&told, &large, &nodes), told);
        assert_eq!(explain("exit code 1", &large, &nodes), "exit code 1");
    }

    #[test]
    fn a_shortage_is_told_with_what_the_nodes_that_fit_have_free() {
        let nodes = [node(1, "hdd"), node(2, "hdd"), node(3, "nvme")];
        let task = |node: &str, gib: u64, state: TaskState| Task {
            node_id: node.into(),
            spec: service(&[], memory(gib << 30)).spec.unwrap().task,
            generic: gpus(1),
            status: Some(TaskStatus { state: state.into(), ..TaskStatus::default() }),
            ..Task::default()
        };
        let tasks = [
            task("id1", 7, TaskState::Running),
            task("id2", 6, TaskState::Preparing),
            task("id2", 1, TaskState::Failed),
            task("id2", 1, TaskState::Pending),
            task("id3", 8, TaskState::Running),
        ];
        let check = |wish, expected: &str| {
            let service = service(&["node.labels.disk==hdd"], wish);
            let err = "no suitable node (insufficient resources on 3 nodes)";
            let told = with_free(&explain(err, &service, &nodes), &service, &nodes, &tasks);
            assert_eq!(told, format!("{err}; a task reserves {expected}"));
        };
        check(
            memory(3 << 30),
            "3GiB of memory, more than is free: n2 has 2GiB of memory, n1 has 1GiB of memory",
        );
        check(memory(2 << 30), "2GiB of memory, more than is free: n1 has 1GiB of memory");
        check(
            ResourceReservations { nano_cpus: 1_500_000_000, generic: gpus(2), ..memory(0) },
            "1.5 CPUs and 2 GPU, more than is free: \
             n1 has 2 CPUs and 1 GPU, n2 has 2 CPUs and 1 GPU",
        );
    }

    #[test]
    fn a_global_service_without_a_node_is_told_why() {
        let mut nodes = [node(1, "hdd"), node(2, "hdd"), node(3, "nvme")];
        let why = |constraint, nodes: &[Node]| nowhere(&service(&[constraint], memory(0)), nodes);
        let named = "no node meets node.labels.disk==ssd: they have hdd, nvme";
        assert_eq!(why("node.labels.disk==ssd", &nodes).as_deref(), Some(named));
        nodes[0].spec.as_mut().unwrap().set_availability(NodeAvailability::Drain);
        assert_eq!(why("node.labels.disk==hdd", &nodes), None);
        nodes[1].status.as_mut().unwrap().set_state(NodeState::Down);
        let named = "n1 is drained, n2 is down";
        assert_eq!(why("node.labels.disk==hdd", &nodes).as_deref(), Some(named));
    }
}
