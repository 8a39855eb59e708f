//! What would stop a valid stack, as far as the cluster's objects tell: ports and volumes that
//! are taken, placements that no node meets, and templates that cannot be expanded.
//!
//! What only a node knows is asked in [`preflight`](crate::preflight).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use shoal_api::constraint::{matching, unmet};
use shoal_api::template::{NodeFacts, expand_file};
use shoal_api::{
    FileKind, Node, NodeAvailability, NodeState, ResourceReservations, ServiceSpec, Task, escape,
    labels, single_ports, size,
};
use shoal_stack::{IMAGE_LABEL, Service, Stack};

use super::current::CurrentState;

/// Refuses a port that the managers would refuse when half of the stack is deployed.
///
/// * `pruned` - the stack's name, if its other services are removed first.
///
/// # Errors
/// Two services would publish one port, and not both in host mode.
pub fn ports(stack: &Stack, present: &CurrentState, pruned: Option<&str>) -> Result<()> {
    let mut replaced: BTreeSet<&str> = stack.services.iter().map(|it| &*it.spec.name).collect();
    replaced.extend(
        pruned.into_iter().flat_map(|it| present.services_of(it)).map(shoal_api::Service::name),
    );
    let mut holders = BTreeMap::new();
    for other in &present.services {
        if !other.pending_delete && !replaced.contains(other.name()) {
            let held = |port| (port, other.name());
            let ports = single_ports(&other.ports);
            holders.extend(ports.map(|it| (it.key(), held(it))));
        }
    }
    for service in &stack.services {
        for port in single_ports(service.spec.ports()).filter(|it| it.published_port != 0) {
            let (number, name) = (port.published_port, &*service.spec.name);
            if let Some((held, holder)) = holders.insert(port.key(), (port, name))
                && !(held.is_host() && port.is_host())
            {
                bail!(
                    "{}: service {name}: port '{number}' is already in use by service '{holder}': \
                     publish another one",
                    position(stack, service, &["ports"])
                );
            }
        }
    }
    Ok(())
}

/// Refuses a service that was renamed in the file while its old self stays, and goes on writing to
/// their volume. Only for a deployment without `--prune`.
///
/// # Errors
/// A new service runs the same command of the same image on the same volume.
pub fn renamed(name: &str, stack: &Stack, present: &CurrentState) -> Result<()> {
    let writer = |spec: &ServiceSpec| {
        let container = spec.task.as_ref()?.container.as_ref()?;
        let volume = spec.single_writer_volume().filter(|_| !spec.mode().is_job())?.to_owned();
        let image = spec.labels.get(IMAGE_LABEL).cloned();
        Some((volume, image, container.command.clone(), container.args.clone()))
    };
    let is_left = |old: &&shoal_api::Service| {
        old.replicas() > 0 && stack.services.iter().all(|it| it.spec.name != old.name())
    };
    for service in stack.services.iter().filter(|it| present.service(&it.spec.name).is_none()) {
        let mut spec = service.spec.clone();
        // A wrong label is the plan's to report.
        let _ = labels::apply(&mut spec, None);
        let Some(new) = writer(&spec) else { continue };
        let is_twin =
            |old: &&shoal_api::Service| old.spec.as_ref().and_then(writer).as_ref() == Some(&new);
        if let Some(old) = present.services_of(name).filter(is_left).find(is_twin) {
            bail!(
                "{}: service {} would write to volume {} beside {}, which the file no longer has: \
                 remove that service with --prune, or set the label shoal.volume-overlap=allow",
                position(stack, service, &["volumes"]),
                spec.name,
                new.0,
                old.name()
            );
        }
    }
    Ok(())
}

/// A warning for each service that no node has a place for. One may join or get a label later.
pub fn placements(stack: &Stack, nodes: &[Node]) -> Vec<String> {
    let warning = |service: &Service| {
        let (key, why) = unschedulable(&service.spec, nodes)?;
        let (place, why) = (position(stack, service, &["deploy", key]), escape::terminal(&why));
        Some(format!("{place}: no suitable node for tasks of {}: {why}", service.spec.name))
    };
    let has_tasks = |it: &&Service| it.spec.mode().is_global() || it.spec.replicas > 0;
    stack.services.iter().filter(has_tasks).filter_map(warning).collect()
}

/// The key below `deploy` that excludes every node, and why.
fn unschedulable(spec: &ServiceSpec, nodes: &[Node]) -> Option<(&'static str, String)> {
    let placement = spec.placement().cloned().unwrap_or_default();
    let mut nodes = Vec::from_iter(nodes);
    let unmet = unmet(&placement, &nodes);
    if !unmet.is_empty() {
        return Some(("placement", unmet.join("; ")));
    }
    let matches = matching(&placement);
    nodes.retain(|it| {
        matches(it)
            && it.state() == NodeState::Ready
            && it.availability() == NodeAvailability::Active
    });
    if nodes.is_empty() {
        return Some(("placement", "every eligible node is down, paused or drained".to_owned()));
    }
    Some(("resources", shortage(spec.task.as_ref()?.reservations()?, &nodes)?))
}

/// A reservation that exceeds each of the nodes, even without other tasks.
fn shortage(reserved: &ResourceReservations, nodes: &[&Node]) -> Option<String> {
    let described = || nodes.iter().filter_map(|node| node.description.as_ref());
    let memory = described().map(|it| it.memory_bytes).max()?;
    if reserved.memory_bytes > memory {
        return Some(format!("no eligible node has more than {} of memory", size::format(memory)));
    }
    if described().all(|it| reserved.nano_cpus > it.nano_cpus) {
        return Some("no eligible node has as many CPUs as a task reserves".to_owned());
    }
    let is_offered = |kind: &str| described().flat_map(|it| &it.generic).any(|it| it.kind == kind);
    let missing = reserved.generic.iter().find(|it| !is_offered(&it.kind))?;
    Some(format!("no eligible node offers the generic resource {}", missing.kind))
}

/// A line for each of the stack's secrets and configs whose template would make tasks fail.
pub fn templates(stack: &Stack) -> Vec<String> {
    // Until the deployment, a reference has the name in the place of the id.
    let find = |kind, id: &str| {
        let files = if kind == FileKind::Secret { &stack.secrets } else { &stack.configs };
        files.iter().find(|file| file.spec.name == id)
    };
    let mut failures = Vec::new();
    for Service { spec, .. } in &stack.services {
        let (service_labels, node) = (spec.labels.clone(), NodeFacts::default());
        let task = Task { spec: spec.task.clone(), service_labels, ..Task::default() };
        let container = spec.task.iter().filter_map(|task| task.container.as_ref());
        for (kind, reference) in container.flat_map(shoal_api::ContainerSpec::files) {
            let Some(file) = find(kind, &reference.id) else { continue };
            let read = |kind, id: &str| find(kind, id).map(|other| &other.spec);
            if let Err(error) = expand_file((kind, &file.spec), &task, &node, read) {
                let why = escape::terminal(&error.to_string()).into_owned();
                failures.push(format!("{}: tasks of {} would fail: {why}", file.at, spec.name));
            }
        }
    }
    failures
}

fn position(stack: &Stack, service: &Service, keys: &[&str]) -> String {
    stack.positions.position(&service.spec.name, keys).unwrap_or_else(|| service.at.to_string())
}

#[cfg(test)]
mod tests {
    use shoal_api::{NodeDescription, NodeStatus};

    use super::*;
    use crate::stack::plan::tests::stack;

    #[test]
    fn a_port_that_is_taken_is_refused_before_anything_is_deployed() {
        let file = |name: &str, port: &str| {
            format!("services:\n  {name}:\n    image: a\n    ports: [{port}]\n")
        };
        let (ingress, host) = ("'80-81:80-81'", "{published: 81, target: 80, mode: host}");
        let check = |held: &str, text: &str, pruned| {
            let spec = stack(&file("old", held)).services.remove(0).spec;
            let old = shoal_api::Service {
                ports: spec.ports().to_vec(),
                spec: Some(spec),
                ..<_>::default()
            };
            let present = CurrentState { services: vec![old], ..CurrentState::default() };
            ports(&stack(text), &present, pruned).map_err(|error| error.to_string())
        };
        let taken = "f.yml:4: service s_new: port '81' is already in use by service 's_old': \
                     publish another one";
        for (held, wanted) in [(ingress, "'81:80'"), (ingress, host), (host, ingress)] {
            assert_eq!(check(held, &file("new", wanted), None), Err(taken.to_owned()));
            assert_eq!(check(held, &file("new", wanted), Some("s")), Ok(()));
            assert_eq!(check(held, &file("old", wanted), None), Ok(()));
        }
        for (held, wanted) in [(host, host), (ingress, "'81:80/udp'"), ("80", "80")] {
            assert_eq!(check(held, &file("new", wanted), None), Ok(()));
        }
        let twice = format!("{}  b: {{image: a, ports: ['90:80']}}", file("a", "'90:80'"));
        assert!(check("80", &twice, None).unwrap_err().contains("in use by service 's_a'"));
    }

    #[test]
    fn a_renamed_service_is_refused_while_its_old_self_writes_to_the_volume() {
        let file = |name: &str, more: &str| {
            stack(&format!(
                "volumes: {{d: }}\nservices:\n  {name}: {{image: a, volumes: ['d:/d'], {more}}}"
            ))
        };
        let spec = Some(file("old", "").services.remove(0).spec);
        let old = shoal_api::Service { spec, ..<_>::default() };
        let present = CurrentState { services: vec![old], ..CurrentState::default() };
        let check = |name, more| renamed("s", &file(name, more), &present);
        let refusal = check("new", "").unwrap_err().to_string();
        assert!(refusal.contains("s_new would write to volume s_d beside s_old"), "{refusal}");
        check("old", "").unwrap();
        check("worker", "command: work").unwrap();
        check("new", "deploy: {labels: {shoal.volume-overlap: allow}}").unwrap();
    }

    #[test]
    fn a_service_that_fits_no_node_gets_a_warning_with_its_line() {
        let description =
            NodeDescription { nano_cpus: 2_000_000_000, memory_bytes: 1 << 30, ..<_>::default() };
        let mut node = Node {
            description: Some(description),
            status: Some(NodeStatus { state: NodeState::Ready.into(), ..<_>::default() }),
            ..Node::default()
        };
        let check = |node: &Node, deploy: &str, expected: Option<&str>| {
            let stack = stack(&format!("services:\n  a:\n    image: a\n    deploy: {{{deploy}}}"));
            let expected =
                expected.map(|it| format!("f.yml:4: no suitable node for tasks of s_a: {it}"));
            assert_eq!(placements(&stack, std::slice::from_ref(node)), Vec::from_iter(expected));
        };
        let labelled = "placement: {constraints: [node.labels.db==1]}";
        check(&node, labelled, Some("no node meets node.labels.db==1: none has that label"));
        check(&node, &format!("replicas: 0, {labelled}"), None);
        for (reserved, expected) in [
            ("memory: 1G, cpus: 2", None),
            ("memory: 2G", Some("no eligible node has more than 1GiB of memory")),
            ("cpus: 2.5", Some("no eligible node has as many CPUs as a task reserves")),
            (
                "generic_resources: [discrete_resource_spec: {kind: gpu, value: 1}]",
                Some("no eligible node offers the generic resource gpu"),
            ),
        ] {
            check(&node, &format!("resources: {{reservations: {{{reserved}}}}}"), expected);
        }
        node.status = None;
        check(&node, "mode: global", Some("every eligible node is down, paused or drained"));
    }

    #[test]
    fn a_template_that_no_task_could_expand_is_named() {
        let with = |content: &str| {
            templates(&stack(&format!(
                "services: {{a: {{image: a, configs: [c], secrets: [k]}}}}\n\
                 secrets: {{k: {{external: true}}}}\n\
                 configs: {{c: {{template_driver: golang, content: '{content}'}}}}"
            )))
        };
        assert_eq!(with(r#"{{.Task.Slot}} {{secret "k"}} {{env "A"}}"#), [""; 0]);
        let failed = "f.yml:3: tasks of s_a would fail: expanding config s_c failed: line 1:";
        assert_eq!(with("{{.Task.Colour}}"), [format!("{failed} unknown placeholder")]);
        assert_eq!(with(r#"{{secret "x"}}"#), [format!("{failed} secret target x not found")]);
    }
}
