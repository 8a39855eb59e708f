//! What a service asks of its nodes that none of them has: the managers count the nodes that fail,
//! and people need the names.

use std::collections::BTreeSet;

use shoal_api::{Node, Service, constraint};

use crate::human;

/// The scheduler's error, with the names of what the nodes lack.
pub fn explain(err: &str, service: &Service, nodes: &[Node]) -> String {
    if !err.starts_with("no suitable node") {
        return err.to_owned();
    }
    let mut unmet = needs(service, nodes);
    if unmet.is_empty() && err.contains("insufficient resources") {
        unmet.extend(
            reserved(service).map(|wish| {
                format!("a task reserves {wish}, more than any node that fits has free")
            }),
        );
    }
    [vec![err.to_owned()], unmet].concat().join("; ")
}

/// Whether a task that waits with this error can run once others have ended.
pub(super) fn lacks_only_room(err: &str, service: &Service, nodes: &[Node]) -> bool {
    const ROOM: [&str; 3] = ["insufficient resources", "port already in use", "max replicas"];
    !err.starts_with("no suitable node")
        || ROOM.iter().any(|words| err.contains(words)) && needs(service, nodes).is_empty()
}

/// `1GiB of memory and 2 CPUs`.
fn reserved(service: &Service) -> Option<String> {
    let task = service.spec.as_ref()?.task.as_ref()?;
    let wish = task.reservations()?;
    let memory =
        (wish.memory_bytes != 0).then(|| format!("{} of memory", human::bytes(wish.memory_bytes)));
    let cpus = (wish.nano_cpus != 0).then(|| format!("{} CPUs", cpus(wish.nano_cpus)));
    let others = wish.generic.iter().map(|resource| resource.kind.clone());
    let all: Vec<String> = memory.into_iter().chain(cpus).chain(others).collect();
    (!all.is_empty()).then(|| all.join(" and "))
}

/// A sentence for each need that no node meets; empty where each need by itself is met by one.
fn needs(service: &Service, nodes: &[Node]) -> Vec<String> {
    let spec = service.spec.clone().unwrap_or_default();
    let mut unmet = Vec::new();
    for text in spec.placement().map_or(&[][..], |placement| &placement.constraints) {
        let Ok(constraints) = constraint::parse(std::slice::from_ref(text)) else { continue };
        if !nodes.iter().any(|node| constraint::matches(&constraints, node)) {
            unmet.push(format!("no node meets {text}{}", present(text, nodes)));
        }
    }
    let task = spec.task.unwrap_or_default();
    let Some(wish) = task.reservations() else { return unmet };
    let descriptions = || nodes.iter().filter_map(|node| node.description.as_ref());
    let memory = descriptions().map(|it| it.memory_bytes).max().unwrap_or_default();
    if wish.memory_bytes > memory {
        let [wish, most] = [wish.memory_bytes, memory].map(human::bytes);
        unmet.push(format!("a task reserves {wish} of memory, and no node has more than {most}"));
    }
    let cpus = descriptions().map(|it| it.nano_cpus).max().unwrap_or_default();
    if wish.nano_cpus > cpus {
        let [wish, most] = [wish.nano_cpus, cpus].map(self::cpus);
        unmet.push(format!("a task reserves {wish} CPUs, and no node has more than {most}"));
    }
    for resource in &wish.generic {
        let offers = |node: &Node| {
            let description = node.description.as_ref();
            description.is_some_and(|it| it.generic.iter().any(|own| own.kind == resource.kind))
        };
        if !nodes.iter().any(offers) {
            unmet.push(format!("no node offers the resource {}", resource.kind));
        }
    }
    unmet
}

/// `1.5` of billionths.
fn cpus(nanos: u64) -> String {
    let text = format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// `: they have hdd, ssd`, of a label.
fn present(constraint: &str, nodes: &[Node]) -> String {
    let key = constraint.split(['=', '!']).next().unwrap_or_default().trim();
    let values = nodes.iter().filter_map(|node| constraint::spread_value(key, node));
    let values: BTreeSet<&str> = values.filter(|value| !value.is_empty()).collect();
    match (constraint::spread_value(key, &Node::default()), values.is_empty()) {
        (None, _) => String::new(),
        (Some(_), true) => ": none has that label".to_owned(),
        (Some(_), false) => {
            format!(": they have {}", values.into_iter().collect::<Vec<_>>().join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        NodeDescription, NodeSpec, Placement, ResourceRequirements, ResourceReservations,
        ServiceSpec, TaskSpec,
    };

    use super::*;

    fn check(constraint: &str, memory_bytes: u64, expected: &[&str]) {
        let node = |disk: &str| Node {
            spec: Some(NodeSpec {
                labels: [("disk".to_owned(), disk.to_owned())].into(),
                ..NodeSpec::default()
            }),
            description: Some(NodeDescription {
                hostname: "n1".into(),
                memory_bytes: 8 << 30,
                nano_cpus: 2_000_000_000,
                ..NodeDescription::default()
            }),
            ..Node::default()
        };
        let constraints = if constraint.is_empty() { vec![] } else { vec![constraint.to_owned()] };
        let reservations = ResourceReservations { memory_bytes, ..<_>::default() };
        let task = TaskSpec {
            placement: Some(Placement { constraints, ..Placement::default() }),
            resources: Some(ResourceRequirements {
                reservations: Some(reservations),
                ..<_>::default()
            }),
            ..TaskSpec::default()
        };
        let spec = Some(ServiceSpec { task: Some(task.into()), ..ServiceSpec::default() });
        let service = Service { spec, ..Service::default() };
        let nodes = [node("hdd"), node("nvme")];
        assert_eq!(needs(&service, &nodes), expected);
        let err = "no suitable node (insufficient resources on 2 nodes)";
        let free = ["a task reserves 1GiB of memory, more than any node that fits has free"];
        let named = if memory_bytes == 1 << 30 { &free } else { expected };
        let sentence = [&[err], named].concat().join("; ");
        assert_eq!(explain(err, &service, &nodes), sentence);
        assert_eq!(explain("exit code 1", &service, &nodes), "exit code 1");
    }

    #[test]
    fn what_no_node_has_is_named_with_what_they_have() {
        check("", 1 << 30, &[]);
        check("node.labels.disk==hdd", 0, &[]);
        check(
            "node.labels.disk==ssd",
            0,
            &["no node meets node.labels.disk==ssd: they have hdd, nvme"],
        );
        check("node.labels.gpu==a", 0, &["no node meets node.labels.gpu==a: none has that label"]);
        check("node.hostname==n9", 0, &["no node meets node.hostname==n9"]);
        check("", 64 << 30, &["a task reserves 64GiB of memory, and no node has more than 8GiB"]);
        assert_eq!([1_500_000_000, 2_000_000_000].map(cpus), ["1.5", "2"]);
    }
}
