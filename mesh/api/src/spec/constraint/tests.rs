//! The language of constraints, case by case, and that no text makes its parser panic.

use super::*;
use crate::{ManagerStatus, NodeDescription, NodeSpec, NodeStatus};

fn labels(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
}

fn node() -> Node {
    let spec = NodeSpec { labels: labels(&[("disk", "SSD"), ("Zone", "a")]), ..Default::default() };
    let description = NodeDescription {
        hostname: "Alpha".into(),
        os: "linux".into(),
        arch: "x86_64".into(),
        labels: labels(&[("rack", "r1")]),
        ..Default::default()
    };
    Node {
        id: "n1".into(),
        spec: Some(spec),
        description: Some(description),
        status: Some(NodeStatus { addr: "10.1.2.3".into(), ..Default::default() }),
        ..Default::default()
    }
}

/// What the node says to each: `Ok(whether it meets the constraint)` or the refusal's text.
fn check(node: &Node, cases: &[(&str, Result<bool, &str>)]) {
    for (text, expected) in cases {
        let parsed = parse(&[(*text).to_owned()]);
        let got = parsed.map(|it| matches(&it, node)).map_err(|invalid| invalid.to_string());
        assert_eq!(got, expected.map_err(str::to_owned), "{text:?}");
    }
}

#[test]
fn every_key_is_read_from_its_node() {
    let mut node = node();
    let cases = [
        ("node.id==N1", Ok(true)),
        ("node.id!=n1", Ok(false)),
        ("node.hostname==alpha", Ok(true)),
        ("node.hostname == beta", Ok(false)),
        ("node.hostname==alph", Ok(false)),
        ("NODE.ROLE==Worker", Ok(true)),
        ("node.role!=manager", Ok(true)),
        ("node.platform.os==Linux", Ok(true)),
        ("node.labels.disk==ssd", Ok(true)),
        ("node.labels.Disk==ssd", Ok(false)),
        ("Node.Labels.Zone!=a", Ok(false)),
        ("engine.labels.rack==R1", Ok(true)),
        ("node.labels.rack==r1", Ok(false)),
    ];
    check(&node, &cases);
    node.manager = Some(ManagerStatus::default());
    check(&node, &[("node.role==manager", Ok(true)), ("node.role==worker", Ok(false))]);
}

#[test]
fn an_architecture_has_two_names() {
    let mut node = node();
    for name in ["x86_64", "amd64", "AMD64"] {
        check(&node, &[(&format!("node.platform.arch=={name}"), Ok(true))]);
        check(&node, &[(&format!("node.platform.arch!={name}"), Ok(false))]);
    }
    check(&node, &[("node.platform.arch==arm64", Ok(false))]);
    node.description.as_mut().unwrap().arch = "aarch64".into();
    check(
        &node,
        &[("node.platform.arch==arm64", Ok(true)), ("node.platform.arch==arm", Ok(false))],
    );
    let wish = |architecture: &str, os: &str| Platform {
        architecture: architecture.into(),
        os: os.into(),
    };
    assert!(platform_fits(&[], &node));
    assert!(platform_fits(&[wish("amd64", "linux"), wish("arm64", "")], &node));
    assert!(!platform_fits(&[wish("amd64", ""), wish("arm64", "windows")], &node));
    node.description = None;
    assert!(platform_fits(&[], &node) && !platform_fits(&[wish("", "linux")], &node));
}

#[test]
fn what_a_node_lacks_is_the_empty_value() {
    let cases = [
        ("node.hostname==alpha", Ok(false)),
        ("node.hostname!=alpha", Ok(true)),
        ("node.labels.disk==ssd", Ok(false)),
        ("node.labels.disk!=ssd", Ok(true)),
        ("engine.labels.rack!=r1", Ok(true)),
        ("node.platform.arch!=amd64", Ok(true)),
        ("node.ip==10.1.2.3", Ok(false)),
        ("node.ip!=10.0.0.0/8", Ok(true)),
    ];
    check(&Node { id: "n1".into(), ..Node::default() }, &cases);
}

#[test]
fn an_address_is_one_or_in_a_network() {
    let cases = [
        ("node.ip==10.1.2.3", Ok(true)),
        ("node.ip==::ffff:10.1.2.3", Ok(true)),
        ("node.ip!=10.1.2.3", Ok(false)),
        ("node.ip==10.1.2.4", Ok(false)),
        ("node.ip==10.1.0.0/16", Ok(true)),
        ("node.ip==10.1.9.9/16", Ok(true)),
        ("node.ip!=10.2.0.0/16", Ok(true)),
        ("node.ip==0.0.0.0/0", Ok(true)),
        ("node.ip==10.1.2.3/32", Ok(true)),
        ("node.ip==10.1.2.2/32", Ok(false)),
        ("node.ip==2001:db8::/32", Ok(false)),
        // No address and no network: nothing is it, and nothing is not.
        ("node.ip==10.1.2", Ok(false)),
        ("node.ip!=10.1.2", Ok(false)),
        ("node.ip!=10.0.0.0/33", Ok(false)),
    ];
    check(&node(), &cases);
    let mut node = node();
    node.status.as_mut().unwrap().addr = "2001:db8::2".into();
    check(
        &node,
        &[
            ("node.ip==2001:DB8:0::2", Ok(true)),
            ("node.ip==2001:db8::/32", Ok(true)),
            ("node.ip==::/0", Ok(true)),
            ("node.ip==0.0.0.0/0", Ok(false)),
        ],
    );
}

#[test]
fn a_key_that_nobody_knows_is_met_by_no_node() {
    let cases = [
        ("node.label.disk==ssd", Ok(false)),
        ("node.label.disk!=ssd", Ok(false)),
        ("node.labels.==ssd", Ok(false)),
        ("zone!=a", Ok(false)),
    ];
    check(&node(), &cases);
    let key = |text: &str| match known(&[text.to_owned()]) {
        Err(InvalidConstraint::Unknown { key }) => key,
        other => panic!("{text}: {other:?}"),
    };
    assert_eq!(key("node.label.disk == ssd"), "node.label.disk");
    assert_eq!(key("zone!=a"), "zone");
    assert_eq!(known(&["node.labels.disk==ssd".into(), "NODE.ROLE!=manager".into()]), Ok(()));
}

#[test]
fn an_empty_value_asks_for_a_label_that_is_there_and_has_none() {
    let mut node = node();
    node.spec.as_mut().unwrap().labels.insert("jobs".into(), String::new());
    let cases = [
        ("node.labels.jobs==", Ok(true)),
        ("node.labels.jobs != ", Ok(false)),
        ("node.labels.disk==", Ok(false)),
        ("node.labels.none==", Ok(false)),
        ("engine.labels.none!=", Ok(true)),
    ];
    check(&node, &cases);
}

#[test]
fn what_is_no_constraint_is_refused_in_dockers_words() {
    let operator = Err("constraint expected one operator from ==, !=");
    let cases = [
        ("", operator),
        ("node.id", operator),
        ("node.id=n1", operator),
        ("node.id>n1", operator),
        ("==n1", Err("key '' is invalid")),
        ("n==n1", Err("key 'n' is invalid")),
        ("1node==n1", Err("key '1node' is invalid")),
        ("node id==n1", Err("key 'node id' is invalid")),
        ("a!=b==c", Err("key 'a!=b' is invalid")),
        ("nöde.id==n1", Err("key 'nöde.id' is invalid")),
        ("node.id==", Err("value '' is invalid")),
        ("node.id== ", Err("value '' is invalid")),
        ("node.id==a=b", Err("value 'a=b' is invalid")),
        ("node.id===b", Err("value '=b' is invalid")),
        ("node.id==a,b", Err("value 'a,b' is invalid")),
        ("node.id==ä", Err("value 'ä' is invalid")),
    ];
    check(&node(), &cases);
    let list = ["node.id==n1".to_owned(), "node.id".to_owned()];
    assert_eq!(parse(&list), Err(InvalidConstraint::NoOperator));
}

#[test]
fn all_of_a_list_must_hold() {
    let of = |texts: &[&str]| {
        let texts: Vec<_> = texts.iter().map(|&text| text.to_owned()).collect();
        matches(&parse(&texts).unwrap(), &node())
    };
    assert!(of(&[]));
    assert!(of(&["node.id==n1", "node.labels.disk==ssd"]));
    assert!(!of(&["node.id==n1", "node.labels.disk!=ssd"]));
}

#[test]
fn tasks_are_spread_over_labels_only() {
    let node = node();
    assert_eq!(spread_value("node.labels.disk", &node), Some("SSD"));
    assert_eq!(spread_value("ENGINE.labels.rack", &node), Some("r1"));
    assert_eq!(spread_value("node.labels.none", &node), Some(""));
    assert_eq!(spread_value("node.hostname", &node), None);
    assert_eq!(spread_value("node.labels.", &node), None);
}

/// Every text of up to five pieces, among them half characters' worth of bytes beside each other.
#[test]
fn no_text_makes_the_parser_panic() {
    let pieces =
        ["", "==", "!=", "=", "node.", "node.ip", "labels.", "é", "/", "10.0.0.1", "\u{0}"];
    let mut texts = vec![String::new()];
    for _ in 0..4 {
        let longer = texts.iter().flat_map(|text| pieces.map(|piece| format!("{text}{piece}")));
        texts = longer.collect();
    }
    texts.sort();
    texts.dedup();
    let node = node();
    let mut accepted = 0;
    for text in &texts {
        if let Ok(constraints) = parse(std::slice::from_ref(text)) {
            // What is accepted has one answer, and `!=` gives the other one where the key is known.
            accepted += usize::from(!matches(&constraints, &node));
        }
    }
    assert!(accepted > 100, "{accepted}");
}
