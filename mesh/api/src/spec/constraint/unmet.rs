//! Unmet placement: the constraints and platforms that no node satisfies, with the nodes' values.

use std::collections::BTreeSet;

use super::{Constraint, matches, parse, platform_fits};
use crate::text::natural;
use crate::{Node, Placement, Platform};

/// Values or nodes that one sentence names.
const NAMED_MAX: usize = 5;

/// Returns a test of whether a node meets all constraints and has one of the platforms.
pub fn matching(placement: &Placement) -> impl Fn(&Node) -> bool {
    let constraints = parse(&placement.constraints).ok();
    move |node| {
        constraints.as_ref().is_some_and(|all| matches(all, node))
            && platform_fits(&placement.platforms, node)
    }
}

/// A sentence for each part of the placement that no node satisfies.
#[must_use]
pub fn unmet(placement: &Placement, nodes: &[&Node]) -> Vec<String> {
    let mut unmet = Vec::new();
    if nodes.iter().copied().any(matching(placement)) {
        return unmet;
    }
    for text in &placement.constraints {
        let Ok(constraint) = Constraint::parse(text) else { continue };
        if !nodes.iter().any(|node| constraint.holds(node)) {
            let have = they_have(nodes.iter().map(|node| constraint.key.value(node)));
            let none = if constraint.key.is_label() { ": none has that label" } else { "" };
            unmet.push(format!("no node meets {text}{}", have.as_deref().unwrap_or(none)));
        }
    }
    let name = |it: &Platform| format!("{}/{}", it.os, it.architecture);
    let platforms = abridged(placement.platforms.iter().map(name));
    if !platforms.is_empty() && !nodes.iter().any(|it| platform_fits(&placement.platforms, it)) {
        let descriptions = nodes.iter().filter_map(|node| node.description.as_ref());
        let own: Vec<_> = descriptions.map(|it| format!("{}/{}", it.os, it.arch)).collect();
        let have = they_have(own.iter().map(String::as_str)).unwrap_or_default();
        unmet.push(format!("no node has a platform of the image ({platforms}){have}"));
    }
    let mut all = placement.constraints.clone();
    all.extend((!platforms.is_empty()).then(|| format!("the image's platform ({platforms})")));
    if unmet.is_empty() && all.len() > 1 {
        unmet.push(format!("no node satisfies all of {}", all.join(" and ")));
    }
    unmet
}

/// `a, b, c, d, e and 7 more`: a cluster may have a thousand nodes.
pub fn abridged(mut all: impl ExactSizeIterator<Item = String>) -> String {
    let named = all.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    match all.len() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn they_have<'v>(values: impl Iterator<Item = &'v str>) -> Option<String> {
    let values: BTreeSet<_> = values.filter(|value| !value.is_empty()).collect();
    let mut values = Vec::from_iter(values);
    // Only the first few are named.
    if values.len() > NAMED_MAX {
        values.select_nth_unstable_by(NAMED_MAX, |a, b| natural(a, b));
    }
    let named = values.len().min(NAMED_MAX);
    values[..named].sort_by(|a, b| natural(a, b));
    let values = abridged(values.into_iter().map(str::to_owned));
    (!values.is_empty()).then(|| format!(": available values are {values}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeDescription, NodeSpec, NodeStatus};

    fn node(number: usize, disk: &str) -> Node {
        let labels = [("disk".to_owned(), disk.to_owned())].into();
        Node {
            id: format!("id{number}"),
            spec: Some(NodeSpec { labels, ..NodeSpec::default() }),
            description: Some(NodeDescription {
                hostname: format!("n{number}"),
                os: "linux".into(),
                arch: "x86_64".into(),
                ..NodeDescription::default()
            }),
            status: Some(NodeStatus { addr: format!("10.0.0.{number}"), ..<_>::default() }),
            ..Node::default()
        }
    }

    fn of(constraints: &[&str], nodes: &[Node]) -> Vec<String> {
        let constraints = constraints.iter().map(|&text| text.to_owned()).collect();
        unmet(&Placement { constraints, ..Placement::default() }, &Vec::from_iter(nodes))
    }

    #[test]
    fn what_no_node_has_is_named_with_what_they_have() {
        let nodes = [node(1, "hdd"), node(2, "nvme")];
        for (constraint, have) in [
            ("node.labels.disk==ssd", "available values are hdd, nvme"),
            ("node.labels.gpu==a", "none has that label"),
            ("node.hostname==n9", "available values are n1, n2"),
            ("Node.ID == x", "available values are id1, id2"),
            ("node.ip==10.1.0.0/16", "available values are 10.0.0.1, 10.0.0.2"),
            ("node.role!=worker", "available values are worker"),
            ("node.platform.os==windows", "available values are linux"),
            ("node.platform.arch==arm64", "available values are x86_64"),
        ] {
            assert_eq!(of(&[constraint], &nodes), [format!("no node meets {constraint}: {have}")]);
        }
        assert_eq!(of(&["node.labels.disk==hdd"], &nodes), [""; 0]);
        let named = "no node satisfies all of node.hostname==n2 and node.labels.disk==hdd";
        assert_eq!(of(&["node.hostname==n2", "node.labels.disk==hdd"], &nodes), [named]);

        let arm = Platform { os: "linux".into(), architecture: "arm64".into() };
        let arm = Placement { platforms: vec![arm], ..Placement::default() };
        let named =
            "no node has a platform of the image (linux/arm64): available values are linux/x86_64";
        assert_eq!(unmet(&arm, &nodes.each_ref()), [named]);

        let many: Vec<_> = (1..=12).map(|number| node(number, "hdd")).collect();
        let named =
            "no node meets node.hostname==x: available values are n1, n2, n3, n4, n5 and 7 more";
        assert_eq!(of(&["node.hostname==x"], &many), [named]);
    }
}
