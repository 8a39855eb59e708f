//! Data-path addresses: which node has one, and what happens when its host becomes another node.

use std::net::IpAddr;
use std::time::Duration;

use shoal_api::{
    Batch, Node, NodeRole, NodeState, RemoveNodeRequest, SessionRequest, assignment_change::Item,
    write,
};

use super::{Bed, node_request, session};
use crate::{Input, Refusal, RefusalKind, Step};

const ADDR: &str = "10.88.0.2";

/// A new node joins with that address.
fn join(node: &str, addr: &str) -> write::Write {
    let request = node_request(node, NodeRole::Worker);
    write::Write::Join(shoal_api::JoinRequest { data_path_addr: addr.into(), ..request })
}

fn opened(node: &str, addr: &str) -> Input {
    let (node_id, data_path_addr) = (node.to_owned(), addr.to_owned());
    let request = SessionRequest { node_id, data_path_addr, ..SessionRequest::default() };
    Input::SessionOpened { session_id: session(node), caller: node.into(), request }
}

fn taken(id: &str) -> Refusal {
    Refusal::DataPathTaken { addr: ADDR.into(), id: id.into(), name: id.into() }
}

/// The nodes that have the address.
fn holders(bed: &Bed) -> Vec<String> {
    let addr: IpAddr = ADDR.parse().unwrap();
    bed.store.nodes_at(addr).map(|node| node.id.clone()).collect()
}

/// All nodes but this one send heartbeats, so this one is down.
fn lose(bed: &mut Bed, node: &str) {
    let others = bed.store.nodes().map(|node| node.id.clone()).filter(|id| id != node);
    let others: Vec<_> = others.collect();
    for _ in 0..6 {
        bed.now = bed.now + Duration::from_millis(500);
        bed.acknowledge(&others);
    }
    assert_eq!(bed.node(node).state(), NodeState::Down);
}

#[test]
fn a_newcomer_with_the_address_of_a_node_that_is_up_is_refused() {
    let mut bed = Bed::new(2);
    let text = "data path address 10.88.0.2 belongs to node n2 (n2), which is up: choose another \
                with --data-path-addr, or stop that node first";
    bed.check_refused(join("n3", ADDR), RefusalKind::PermissionDenied, text);
    bed.check_refused(
        join("n3", "::ffff:10.88.0.2"),
        RefusalKind::PermissionDenied,
        &text.replace(ADDR, "::ffff:10.88.0.2"),
    );
    bed.write(join("n2", ADDR)).unwrap();
    assert_eq!(holders(&bed), ["n2"]);
}

#[test]
fn a_member_that_comes_back_with_the_address_of_another_gets_no_session_until_that_is_down() {
    let mut bed = Bed::new(3);
    let refused = |step: Step| step.closed;
    assert_eq!(refused(bed.step(vec![opened("n3", ADDR)])), [(session("n3"), taken("n2"))]);
    assert_eq!(bed.node("n3").data_path_addr, "10.88.0.3");
    lose(&mut bed, "n2");
    bed.step(vec![opened("n3", ADDR)]);
    assert_eq!((bed.node("n3").state(), holders(&bed)), (NodeState::Ready, vec!["n3".into()]));
    // Now the second node must come with another address.
    assert_eq!(refused(bed.step(vec![opened("n2", ADDR)])), [(session("n2"), taken("n3"))]);
    assert_eq!(refused(bed.step(vec![opened("n2", "10.88.0.9")])), []);
    assert_eq!(bed.node("n2").state(), NodeState::Ready);
}

#[test]
fn of_two_that_come_with_one_address_at_once_one_gets_it() {
    let mut bed = Bed::new(1);
    bed.write(join("n2", ADDR)).unwrap();
    bed.write(join("n3", ADDR)).unwrap();
    let step = bed.step(vec![opened("n2", ADDR), opened("n3", ADDR)]);
    assert_eq!(step.closed, [(session("n3"), taken("n2"))]);
    assert_eq!(holders(&bed), ["n2"]);
}

#[test]
fn a_host_that_was_set_up_anew_keeps_its_address_when_its_former_node_is_removed() {
    let mut bed = Bed::new(2);
    lose(&mut bed, "n2");
    bed.write(join("n3", ADDR)).unwrap();
    bed.step(vec![opened("n3", ADDR)]);
    assert_eq!(holders(&bed), ["n3"]);
    let route_of = |bed: &Bed, number: u32| {
        let sent = bed.sent.iter().filter(|(to, _)| *to == session("n1"));
        let mut changes = sent.flat_map(|(_, message)| &message.changes).filter(
            |change| matches!(&change.item, Some(Item::Node(node)) if node.number == number),
        );
        changes.next_back().map(|change| !change.remove)
    };
    let [former, new] = ["n2", "n3"].map(|node| bed.node(node).number);
    assert_eq!((route_of(&bed, former), route_of(&bed, new)), (Some(false), Some(true)));
    bed.sent.clear();
    let remove = RemoveNodeRequest { node_id: "n2".into(), force: false };
    bed.write(write::Write::RemoveNode(remove)).unwrap();
    assert_eq!((route_of(&bed, former), route_of(&bed, new)), (None, None), "it had gone before");
}

#[test]
fn two_that_have_one_address_since_a_former_release_keep_it_while_they_are_up() {
    let mut bed = Bed::new(3);
    let twin = Node { data_path_addr: ADDR.into(), ..bed.node("n3") };
    let batch = Batch { changes: vec![twin.put()], now_ns: bed.now.nanos(), ..Batch::default() };
    bed.store.apply(bed.store.index() + 1, &batch).unwrap();
    for node in ["n2", "n3"] {
        assert_eq!(bed.step(vec![opened(node, ADDR)]).closed, []);
    }
    assert_eq!(holders(&bed), ["n2", "n3"]);
}
