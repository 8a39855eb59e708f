//! Findings about the differences between the managers' state and the nodes' data planes.
//!
//! Every agent tells the leader how its kernel is whenever that changes, and compares the kernel
//! with its plan twice a minute. So one question to any manager tells of the whole cluster, also of
//! nodes that cannot be asked any more.

mod bypass;
mod check;
mod encryption;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::{
    Encryption, ListNodesResponse, Network, Node, NodeProgress, NodeState, Obstacle, Task,
    TaskState,
};
use shoal_client::Client;
use tokio::time::{Instant, sleep};

use self::check::{Check, add_fault};
use crate::finding::{Area, Finding, Severity, State};
use crate::firewall;
use crate::floating::Reports;
use crate::snapshot::Snapshot;

/// How long a node may take to follow a change, or to tell a new leader of itself, before that is a
/// finding.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between two snapshots until then.
const PAUSE: Duration = Duration::from_millis(200);

/// Reads a snapshot, and reads it again while it has faults that may pass within moments.
pub async fn settled(client: &Client) -> anyhow::Result<Snapshot> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let mut goals = BTreeMap::new();
    loop {
        let mut snapshot = Snapshot::read(client).await?;
        hold_to_first(&mut goals, &mut snapshot.progress);
        if !may_pass(&checks(&snapshot)) || Instant::now() >= deadline {
            return Ok(snapshot);
        }
        sleep(PAUSE).await;
    }
}

/// Returns at least one finding for each node, followed by firewall rules that may help, and by the
/// floating IPs that nobody announces.
pub(crate) fn findings(snapshot: &Snapshot) -> Vec<Finding> {
    let Snapshot { listed: ListNodesResponse { nodes, .. }, progress, addresses, .. } = snapshot;
    let mut checks = checks(snapshot);
    let bypass_rule = bypass::annotate(nodes, progress, &mut checks);
    let floating = Reports::new(nodes, progress);
    let of_floating = floating.warnings(addresses, &snapshot.tasks);
    let (mut findings, mut closed) = (Vec::new(), BTreeSet::new());
    for (node, mut checks) in nodes.iter().zip(checks) {
        let own =
            progress.iter().filter(|it| it.node_id == node.id && node.state() == NodeState::Ready);
        let of_host = own.flat_map(|it| &it.kernel).flat_map(|kernel| &kernel.warnings);
        let of_floating = of_floating.iter().filter(|(id, _)| *id == node.id).map(|it| &it.1);
        checks.extend(of_host.chain(of_floating).map(|text| (State::Warning, text.clone())));
        for failure in snapshot.tunnel_failures.iter().filter(|_| node.id == snapshot.own_id) {
            add_fault(&mut checks, failure.clone());
        }
        for (state, message) in checks {
            if let State::Closed(port, protocol) = state {
                closed.insert((port, protocol));
            }
            let severity = match state {
                State::Ok | State::Mended => Severity::Ok,
                State::Warning => Severity::Warning,
                _ => Severity::Error,
            };
            let finding = Area::Network.finding(severity, node.hostname(), message);
            findings.push(Finding { node: Some(Box::new((node.id.clone(), state))), ..finding });
        }
    }
    let rules = closed.into_iter().map(|(port, protocol)| firewall::advice(port, protocol));
    findings.extend(rules.chain(bypass_rule).map(|rule| Area::Firewall.ok("", rule)));
    let unannounced = addresses.iter().flat_map(|address| floating.problems(address));
    findings.extend(unannounced.map(|problem| Area::Address.error("", problem)));
    findings
}

/// The checks of each node, in the order of the nodes.
fn checks(snapshot: &Snapshot) -> Vec<Vec<Check>> {
    let nodes = &snapshot.listed.nodes;
    let encryption = snapshot.cluster.encryption.unwrap_or_default();
    let mut checks = examine(nodes, &snapshot.progress, &encryption);
    examine_managers(&snapshot.listed, &mut checks);
    examine_tasks(nodes, &snapshot.tasks, &mut checks);
    examine_subnets(nodes, &snapshot.networks, &mut checks);
    checks
}

/// Measures each node by what it had to hold when it was first looked at: in a cluster where tasks
/// come and go there is always something newer, and who follows is not behind.
///
/// * `goals` - by node, from one look to the next.
fn hold_to_first(goals: &mut BTreeMap<String, u64>, progress: &mut [NodeProgress]) {
    for node in progress {
        // It may be less than at first: an index that turned out not to concern the node.
        let goal = goals.entry(node.node_id.clone()).or_insert(node.wanted_index);
        node.wanted_index = node.wanted_index.min(*goal);
    }
}

/// Whether waiting may make a finding go, whatever else is wrong.
fn may_pass(findings: &[Vec<Check>]) -> bool {
    findings.iter().flatten().any(|(state, _)| matches!(state, State::Late | State::Closed(..)))
}

/// What there is to say of each node.
fn examine(nodes: &[Node], progress: &[NodeProgress], now: &Encryption) -> Vec<Vec<Check>> {
    let progress: BTreeMap<&str, &NodeProgress> =
        progress.iter().map(|it| (it.node_id.as_str(), it)).collect();
    let usual = usual_mtu(progress.values().filter_map(|it| it.kernel.as_ref()?.mtu()));
    let usual = (!encryption::spans_the_internet(nodes, now)).then_some(usual);
    let of = |node: &Node| examine_node(node, progress.get(node.id.as_str()).copied(), usual);
    let mut all: Vec<_> = nodes.iter().map(of).collect();
    examine_paths(nodes, &progress, &mut all);
    encryption::examine(nodes, &progress, now, &mut all);
    for (node, findings) in nodes.iter().zip(&mut all).filter(|(_, it)| it.is_empty()) {
        let kernel = progress.get(node.id.as_str()).and_then(|it| it.kernel.as_ref());
        let status = kernel.and_then(shoal_api::KernelReport::dataplane_status).unwrap_or_default();
        let note = |label, text: String| (!text.is_empty()).then(|| format!("; {label} {text}"));
        let notes = [
            note("serves on", status.uplinks.join(", ")),
            note("excluded interface", status.not_served),
            kernel
                .and_then(|it| crate::local::xdp_summary(&it.nics, it.xdp_percent))
                .map(|it| format!("; {it}")),
            encryption::note(node, now),
        ];
        let note: String = notes.into_iter().flatten().collect();
        findings.push((State::Ok, format!("data plane is in sync{note}")));
    }
    all
}

/// Managers that the others do not reach: they hear nothing, and do not count for a majority.
///
/// * `findings` - those of each node.
fn examine_managers(listed: &ListNodesResponse, findings: &mut [Vec<Check>]) {
    let is_reached = |node: &Node| {
        node.id == listed.leader_id
            || listed.reachable.contains(&node.id)
            // That a node is down is said of it.
            || node.state() != NodeState::Ready
    };
    for (node, findings) in listed.nodes.iter().zip(findings) {
        if let Some(manager) = node.manager.as_ref().filter(|_| !is_reached(node)) {
            let addr = &manager.addr;
            findings.retain(|(state, _)| *state != State::Ok);
            let finding =
                format!("the leader cannot reach this manager at {addr}: is its port closed?");
            // One that has just started is found in a moment.
            let port = node.manager_port().unwrap_or_default();
            findings.push((State::Closed(port, "tcp"), finding));
        }
    }
}

/// What running tasks lack, such as a process that listens on a published port.
///
/// * `findings` - those of each node.
fn examine_tasks(nodes: &[Node], tasks: &[Task], findings: &mut [Vec<Check>]) {
    for (node, findings) in nodes.iter().zip(findings) {
        let here = tasks.iter().filter(|task| task.node_id == node.id);
        for task in here.filter(|task| task.state() == TaskState::Running) {
            let err = task.status.as_ref().map_or("", |status| &status.err);
            if !err.is_empty() {
                findings.retain(|(state, _)| *state != State::Ok);
                findings.push((State::Task, format!("task {}: {err}", task.name())));
            }
        }
    }
}

/// Whether a host reaches subnets by itself that networks have: new networks keep clear of them,
/// but a host may join later.
///
/// * `findings` - those of each node.
fn examine_subnets(nodes: &[Node], networks: &[Network], findings: &mut [Vec<Check>]) {
    for (node, findings) in nodes.iter().zip(findings) {
        for network in networks {
            for subnet in node.subnets_overlapping(network) {
                add_fault(
                    findings,
                    format!(
                        "its subnet {subnet} overlaps network {}, whose tasks cannot reach hosts \
                         there. Recreate the network with another --subnet",
                        network.name()
                    ),
                );
            }
        }
    }
}

/// Between which nodes the data path carries nothing, or short packets only: by both ends, as a
/// firewall may close one direction, and either may be the one at fault. Nodes that were apart find
/// each other again within moments.
///
/// * `findings` - those of each node.
fn examine_paths(
    nodes: &[Node],
    progress: &BTreeMap<&str, &NodeProgress>,
    findings: &mut [Vec<Check>],
) {
    // A node that is down responds to nobody, and neither does one that has no probe socket.
    let answers = |id: &String| {
        let node = nodes.iter().find(|node| node.id == *id && node.state() == NodeState::Ready)?;
        let kernel = progress.get(id.as_str())?.kernel.as_ref()?;
        kernel.answers_probes.then(|| node.hostname())
    };
    for (node, findings) in nodes.iter().zip(findings) {
        let kernel = progress.get(node.id.as_str()).and_then(|it| it.kernel.as_ref());
        let Some(kernel) = kernel.filter(|_| node.state() == NodeState::Ready) else { continue };
        let names = |ids: &[String]| ids.iter().filter_map(answers).collect::<Vec<_>>().join(", ");
        let (lost, closed): (Vec<_>, Vec<_>) =
            kernel.silent_nodes.iter().cloned().partition(|id| kernel.lost_nodes.contains(id));
        let (lost, silent, narrow) = (names(&lost), names(&closed), names(&kernel.narrow_nodes));
        if !lost.is_empty() {
            let finding = format!(
                "it cannot reach {lost}: their data path addresses respond neither on port {}/udp \
                 nor to ping or TCP. Check routes, VPN and NAT, or a firewall that drops all \
                 traffic",
                node.data_path_port()
            );
            findings.push((State::Late, finding));
        }
        if !silent.is_empty() {
            let port = node.data_path_port();
            let finding = format!(
                "its packets to {silent} get no response: port {port}/udp is closed between them"
            );
            findings.push((State::Closed(port, "udp"), finding));
        }
        if !narrow.is_empty() {
            let mtu = kernel.mtu().unwrap_or_default();
            let finding = format!("its packets of {mtu} bytes are dropped on the path to {narrow}");
            findings.push((State::Late, finding));
        }
    }
}

fn examine_node(node: &Node, progress: Option<&NodeProgress>, usual: Option<u32>) -> Vec<Check> {
    let state = node.state();
    if state != NodeState::Ready {
        let message = node.status.as_ref().map_or("", |status| &status.message);
        let why = if message.is_empty() { String::new() } else { format!(": {message}") };
        let finding = format!("is {}{why}; its data plane is not being updated", state.word());
        return vec![(State::Wrong, finding)];
    }
    let mut findings = Vec::new();
    if node.obstacle() != Obstacle::None {
        let finding = format!("is unschedulable: {}", node.obstacle().sentence());
        findings.push((State::Wrong, finding));
    }
    let Some(progress) = progress else {
        findings.push((State::Late, "has not reported its data plane's status".to_owned()));
        return findings;
    };
    if !progress.version_skew.is_empty() {
        findings.push((State::Wrong, progress.version_skew.clone()));
    }
    let (held, wanted) = (progress.held_index, progress.wanted_index);
    if held < wanted {
        let finding = format!("its data plane is behind: it has applied index {held} of {wanted}");
        findings.push((State::Late, finding));
    }
    let Some(kernel) = &progress.kernel else {
        if findings.is_empty() {
            let finding = "data plane is in sync; it has not reported its details yet";
            findings.push((State::Ok, finding.to_owned()));
        }
        return findings;
    };
    findings.extend(kernel.troubles.iter().map(|trouble| (State::Wrong, trouble.clone())));
    if kernel.is_detached() {
        findings.push((State::Late, "its BPF programs are not attached".to_owned()));
    }
    if let Some((mtu, usual)) = kernel.mtu().zip(usual).filter(|(mtu, usual)| mtu != usual) {
        let finding = format!(
            "its uplink's MTU is {mtu}, but most nodes use {usual}: large packets are lost between \
             them"
        );
        findings.push((State::Wrong, finding));
    }
    if kernel.repairs > 0 {
        let finding = format!(
            "its data plane has drifted, and needed {} repairs since the daemon started",
            kernel.repairs
        );
        findings.push((State::Mended, finding));
    }
    findings
}

/// What most have; of two that as many have, the larger.
fn usual_mtu(all: impl Iterator<Item = u32>) -> u32 {
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    all.for_each(|mtu| *counts.entry(mtu).or_default() += 1);
    counts.into_iter().max_by_key(|(mtu, count)| (*count, *mtu)).map_or(0, |(mtu, _)| mtu)
}

#[cfg(test)]
mod tests {
    use shoal_api::{DataplaneStatus, KernelReport, TcHook};
    use shoal_api::{ManagerStatus, NodeDescription, NodeStatus, TaskStatus};

    use super::*;

    pub(super) fn node(id: &str, state: NodeState) -> Node {
        let status = NodeStatus { state: state.into(), ..NodeStatus::default() };
        let description =
            Some(NodeDescription { hostname: format!("host-{id}"), ..NodeDescription::default() });
        Node { id: id.into(), status: Some(status), description, ..Node::default() }
    }

    fn down() -> Node {
        node("n1", NodeState::Down)
    }

    pub(super) fn progress(id: &str, mtu: u32) -> NodeProgress {
        let dataplane = Some(DataplaneStatus { tc: TcHook::Tcx.into(), mtu, ..<_>::default() });
        let kernel = KernelReport { dataplane, answers_probes: true, ..KernelReport::default() };
        let kernel = Some(kernel);
        NodeProgress {
            node_id: id.into(),
            held_index: 7,
            wanted_index: 7,
            kernel,
            ..<_>::default()
        }
    }

    /// The states and words of `n1`, beside two nodes that are well.
    fn check(edit: impl FnOnce(&mut Node, &mut NodeProgress), expected: &[(State, &str)]) {
        let mut nodes = ["n1", "n2", "n3"].map(|id| node(id, NodeState::Ready));
        let mut all = ["n1", "n2", "n3"].map(|id| progress(id, 1500));
        edit(&mut nodes[0], &mut all[0]);
        let findings = examine(&nodes, &all, &Encryption::default());
        for well in &findings[1..] {
            assert_eq!(*well, [(State::Ok, "data plane is in sync".to_owned())]);
        }
        assert_eq!(findings[0].len(), expected.len(), "{:?}", findings[0]);
        for ((state, text), (wanted, part)) in findings[0].iter().zip(expected) {
            assert!(state == wanted && text.contains(part), "{text} is no {part}");
        }
    }

    #[test]
    fn a_card_without_xdp_is_no_fault_and_has_its_reason() {
        let without = |_: &mut Node, it: &mut NodeProgress| {
            let kernel = it.kernel.as_mut().unwrap();
            let (name, driver, reason) =
                ("eth0".into(), "igb".into(), "XDP at the next boot".into());
            kernel.nics.push(shoal_api::NicReport { name, driver, reason, ..<_>::default() });
        };
        let told = "in sync; eth0 (igb) uses TC: XDP at the next boot";
        check(without, &[(State::Ok, told)]);
    }

    #[test]
    fn each_interface_is_named_as_served_or_not() {
        let edit = |_: &mut Node, it: &mut NodeProgress| {
            let status = it.kernel.as_mut().unwrap().dataplane.as_mut().unwrap();
            status.uplinks = vec!["eth0".into(), "wg0".into()];
            status.not_served = "ib0 (its link type is not supported)".into();
        };
        check(edit, &[(State::Ok, "; serves on eth0, wg0; excluded interface ib0 (its link type")]);
    }

    #[test]
    fn a_lost_path_is_not_called_a_closed_port() {
        let edit = |_: &mut Node, it: &mut NodeProgress| {
            let kernel = it.kernel.as_mut().unwrap();
            kernel.silent_nodes = vec!["n2".into(), "n3".into()];
            kernel.lost_nodes = vec!["n3".into()];
        };
        let closed = (State::Closed(4789, "udp"), "packets to host-n2 get no response");
        check(edit, &[(State::Late, "cannot reach host-n3:"), closed]);
    }

    #[test]
    fn a_manager_that_the_leader_does_not_reach_is_told_with_its_port() {
        let manager = |id: &str, addr: &str| {
            let mut node = node(id, NodeState::Ready);
            node.manager = Some(ManagerStatus { addr: addr.into(), ..ManagerStatus::default() });
            node
        };
        let nodes = vec![
            manager("n1", "10.0.0.1:2377"),
            manager("n2", "10.0.0.2:2378"),
            node("n3", NodeState::Ready),
        ];
        let found = |reachable: &[&str]| {
            let mut findings = vec![vec![(State::Ok, String::new())]; nodes.len()];
            let listed = ListNodesResponse {
                nodes: nodes.clone(),
                leader_id: "n1".into(),
                reachable: reachable.iter().map(|&id| id.to_owned()).collect(),
            };
            examine_managers(&listed, &mut findings);
            findings.into_iter().flatten().map(|(state, _)| state).collect::<Vec<_>>()
        };
        assert_eq!(found(&["n1"]), [State::Ok, State::Closed(2378, "tcp"), State::Ok]);
        assert_eq!(found(&["n1", "n2"]), [State::Ok; 3]);
    }

    #[test]
    fn a_task_that_does_not_listen_is_a_finding_of_its_node() {
        let nodes = ["n1", "n2"].map(|id| node(id, NodeState::Ready));
        let mut findings =
            examine(&nodes, &["n1", "n2"].map(|id| progress(id, 1500)), &Encryption::default());
        let status = TaskStatus {
            state: TaskState::Running.into(),
            err: "nothing listens on port 80".into(),
            ..TaskStatus::default()
        };
        let task = Task {
            service_name: "web".into(),
            slot: 1,
            node_id: "n2".into(),
            status: Some(status),
            ..Task::default()
        };
        examine_tasks(&nodes, &[task], &mut findings);
        let well = (State::Ok, "data plane is in sync".to_owned());
        let deaf = (State::Task, "task web.1: nothing listens on port 80".to_owned());
        assert_eq!(findings, [vec![well], vec![deaf]]);
    }

    #[test]
    fn a_host_that_reaches_a_networks_subnet_by_itself_is_told() {
        let mut nodes = ["n1", "n2"].map(|id| node(id, NodeState::Ready));
        for (node, subnet) in nodes.iter_mut().zip(["10.0.0.0/16", "10.1.0.0/24"]) {
            node.description.as_mut().unwrap().subnets = vec![subnet.into()];
        }
        let mut findings =
            examine(&nodes, &["n1", "n2"].map(|id| progress(id, 1500)), &Encryption::default());
        let network = Network { subnet: "10.0.1.0/24".into(), ..Network::default() };
        examine_subnets(&nodes, &[network, Network::default()], &mut findings);
        let [told] = &findings[0][..] else { panic!("{findings:?}") };
        assert!(told.0 == State::Wrong && told.1.contains("subnet 10.0.0.0/16"), "{told:?}");
        assert_eq!(findings[1][0].0, State::Ok);
    }

    #[test]
    fn every_difference_is_a_finding_of_its_node() {
        check(|_, _| {}, &[(State::Ok, "data plane is in sync")]);
        check(|_, it| it.held_index = 5, &[(State::Late, "index 5 of 7")]);
        check(|_, it| it.version_skew = "too old".into(), &[(State::Wrong, "too old")]);
        check(|_, it| it.kernel = None, &[(State::Ok, "not reported its details")]);
        let silent = |_: &mut Node, it: &mut NodeProgress| {
            *it = NodeProgress { kernel: None, held_index: 0, ..it.clone() };
        };
        check(silent, &[(State::Late, "index 0 of 7")]);
        check(|_, it| it.node_id = "n0".into(), &[(State::Late, "has not reported")]);
        check(|_, it| *it = progress("n1", 1400), &[(State::Wrong, "MTU is 1400")]);
        check(|node, _| *node = down(), &[(State::Wrong, "is down")]);
        let full = |node: &mut Node| node.status.as_mut().unwrap().set_obstacle(Obstacle::DiskFull);
        check(|node, _| full(node), &[(State::Wrong, "is unschedulable: its disk is full")]);
        check(
            |_, it| {
                let kernel = it.kernel.as_mut().unwrap();
                kernel.dataplane.as_mut().unwrap().set_tc(TcHook::Detached);
                kernel.troubles.push("it refuses its tables".into());
                kernel.repairs = 3;
            },
            &[
                (State::Wrong, "refuses"),
                (State::Late, "not attached"),
                (State::Mended, "needed 3 repairs"),
            ],
        );
    }

    #[test]
    fn nodes_that_do_not_reach_each_other_are_told_unless_one_cannot_answer() {
        let lost = |silent: &[&str], narrow: &[&str], expected: &[(State, &str)]| {
            let ids = |ids: &[&str]| ids.iter().map(|&id| id.to_owned()).collect();
            let edit = |_: &mut Node, it: &mut NodeProgress| {
                let kernel = it.kernel.as_mut().unwrap();
                (kernel.silent_nodes, kernel.narrow_nodes) = (ids(silent), ids(narrow));
            };
            check(edit, expected);
        };
        let closed = "to host-n2, host-n3 get no response: port 4789/udp is closed";
        lost(&["n2", "n3"], &[], &[(State::Closed(4789, "udp"), closed)]);
        lost(
            &[],
            &["n2"],
            &[(State::Late, "packets of 1500 bytes are dropped on the path to host-n2")],
        );
        lost(&["gone"], &[], &[(State::Ok, "in sync")]);
        let mut nodes = ["n1", "n2"].map(|id| node(id, NodeState::Ready));
        let mut all = ["n1", "n2"].map(|id| progress(id, 1500));
        all[0].kernel.as_mut().unwrap().silent_nodes = vec!["n2".into()];
        all[1].kernel.as_mut().unwrap().answers_probes = false;
        assert_eq!(
            examine(&nodes, &all, &Encryption::default())[0][0].0,
            State::Ok,
            "a node that responds to no probe"
        );
        all[1].kernel.as_mut().unwrap().answers_probes = true;
        assert_eq!(
            examine(&nodes, &all, &Encryption::default())[0][0].0,
            State::Closed(4789, "udp")
        );
        nodes[1] = node("n2", NodeState::Down);
        assert_eq!(
            examine(&nodes, &all, &Encryption::default())[0][0].0,
            State::Ok,
            "that it is down is said of it"
        );
    }

    #[test]
    fn a_node_that_follows_is_not_behind_however_much_comes() {
        let mut goals = BTreeMap::new();
        let mut look = |held_index, wanted_index| {
            let mut all = [NodeProgress { held_index, wanted_index, ..progress("n1", 1500) }];
            hold_to_first(&mut goals, &mut all);
            examine(&[node("n1", NodeState::Ready)], &all, &Encryption::default())
                .remove(0)
                .remove(0)
                .0
        };
        assert_eq!([look(5, 7), look(6, 9), look(7, 12)], [State::Late, State::Late, State::Ok]);
        assert_eq!(look(6, 6), State::Ok, "the first one did not concern it");
    }

    #[test]
    fn what_may_pass_is_waited_for_whatever_else_is_wrong() {
        let finding = |state| vec![(state, String::new())];
        assert!(may_pass(&[finding(State::Wrong), finding(State::Late)]));
        assert!(!may_pass(&[finding(State::Wrong), finding(State::Mended)]));
    }

    #[test]
    fn the_usual_packets_are_those_of_most_nodes() {
        assert_eq!(usual_mtu([1500, 9000, 1500].into_iter()), 1500);
        assert_eq!(usual_mtu([1400, 1500].into_iter()), 1500);
        assert_eq!(usual_mtu([].into_iter()), 0);
    }
}
