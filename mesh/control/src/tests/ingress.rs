//! Ports on one address, floating IPs, and the cluster's deny list.

use shoal_api::assignment_change::Item;
use shoal_api::write::Write;
use shoal_api::{
    AddressSpec, CreateAddressRequest, RemoveAddressRequest, ServiceSpec, UpdateDenyListRequest,
    address,
};

use super::{Bed, spec};
use crate::{Store, WriteAnswer};

fn texts(words: &str) -> Vec<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

fn on(ip: &str, name: &str) -> ServiceSpec {
    let mut spec = spec(name, 1, &[(443, 80)]);
    spec.endpoint.as_mut().unwrap().ports[0].host_ip =
        address::host_ip(ip).unwrap().map(Into::into);
    spec
}

fn create(name: &str, ips: &str, constraints: &str) -> Write {
    let (name, ips, constraints) = (name.to_owned(), texts(ips), texts(constraints));
    let spec = Some(AddressSpec { name, ips, constraints, ..AddressSpec::default() });
    Write::CreateAddress(CreateAddressRequest { spec })
}

fn deny(add: &str, remove: &str) -> Write {
    Write::UpdateDenyList(UpdateDenyListRequest {
        list: String::new(),
        add: texts(add),
        remove: texts(remove),
    })
}

fn refusal(bed: &mut Bed, write: Write) -> String {
    bed.write(write).unwrap_err().to_string()
}

/// What the sessions were sent since the last call.
fn sent(bed: &mut Bed) -> Vec<Item> {
    let changes = std::mem::take(&mut bed.sent).into_iter().flat_map(|(_, it)| it.changes);
    changes.filter_map(|change| change.item).collect()
}

#[test]
fn a_port_conflicts_only_on_the_same_address_and_older_nodes_never_see_it() {
    let mut bed = Bed::upgraded(1);
    bed.create(on("192.0.2.80", "a")).unwrap();
    let is_bound = |item: &Item| matches!(item, Item::Service(it) if it.ports.is_empty() && it.bound_ports.len() == 1);
    assert!(sent(&mut bed).iter().any(is_bound));
    bed.create(on("2001:db8::80", "b")).unwrap();
    bed.create(on("::", "c")).unwrap();
    for (ip, holder) in [("192.0.2.80", "'a'"), ("::ffff:192.0.2.80", "'a'"), ("0.0.0.0", "'c'")] {
        let said = bed.create(on(ip, "d")).unwrap_err().to_string();
        assert!(said.contains(holder), "{ip}: {said}");
    }
}

#[test]
fn a_floating_ip_is_unique_and_stays_while_a_service_publishes_on_it() {
    let mut bed = Bed::upgraded(2);
    bed.write(create("front", "192.0.2.80 2001:DB8::80", "")).unwrap();
    for (name, ips, text) in [
        ("front", "192.0.2.81", "address front already exists"),
        ("b", "2001:db8::80", "is already an IP of address front"),
        ("b", "10.88.0.2", "is already the address of node"),
        ("b", "192.0.2.81 192.0.2.81", "it is a duplicate"),
        ("b", "192.0.2.81/24", "without a prefix"),
        ("b", "127.0.0.1", "it is a loopback address"),
        ("b", "224.0.0.18", "it is not a unicast address"),
        ("b", "", "needs at least one IP"),
    ] {
        let said = refusal(&mut bed, create(name, ips, ""));
        assert!(said.contains(text), "{ips}: {said}");
    }
    let many: Vec<String> = (0..127).map(|last| format!("198.51.100.{last}")).collect();
    assert!(refusal(&mut bed, create("b", &many.join(" "), "")).contains("at most 128 floating"));

    let remove = || Write::RemoveAddress(RemoveAddressRequest { address_id: "front".into() });
    bed.create(on("192.0.2.80", "web")).unwrap();
    assert!(refusal(&mut bed, remove()).contains("in use by service web"));
    bed.remove("web").unwrap();
    bed.write(remove()).unwrap();
    assert_eq!(bed.store.addresses().count(), 0);
}

#[test]
fn nodes_learn_when_another_begins_to_meet_the_constraints_of_an_address() {
    let mut bed = Bed::upgraded(2);
    let eligible = |bed: &mut Bed| {
        sent(bed).into_iter().find_map(|item| match item {
            Item::Addresses(mut it) => Some(it.all.remove(0).nodes),
            _ => None,
        })
    };
    bed.write(create("front", "192.0.2.80", "node.labels.edge==yes")).unwrap();
    assert_eq!(eligible(&mut bed), Some(vec![]));
    bed.update_node("n2", |spec| drop(spec.labels.insert("edge".into(), "yes".into())));
    assert_eq!(eligible(&mut bed), Some(vec![bed.node("n2").number]));
}

#[test]
fn a_network_is_denied_while_any_named_list_has_it() {
    let mut bed = Bed::upgraded(1);
    let named = |list: &str, add, remove| match deny(add, remove) {
        Write::UpdateDenyList(it) => {
            Write::UpdateDenyList(UpdateDenyListRequest { list: list.into(), ..it })
        }
        other => other,
    };
    let counts =
        |bed: &Bed| Vec::from_iter(bed.store.deny_lists().map(|it| (it.count(), it.lists.len())));
    let ip = "192.0.2.1";
    bed.write(deny(ip, "")).unwrap();
    bed.write(named("drop", ip, "")).unwrap();
    assert_eq!(counts(&bed), [(1, 2)]);
    bed.write(named("drop", "", ip)).unwrap();
    assert_eq!(counts(&bed), [(1, 0)], "it has the form that older releases read");
    for number in 0..32 {
        bed.write(named(&format!("list{number}"), ip, "")).unwrap();
    }
    assert!(refusal(&mut bed, named("more", ip, "")).contains("named deny lists"));
    assert!(refusal(&mut bed, named("a b", ip, "")).contains("invalid deny list name"));
    bed.write(deny("", ip)).unwrap();
    assert_eq!(counts(&bed), [(1, 32)], "the named lists keep it");
    for number in 0..32 {
        bed.write(named(&format!("list{number}"), "", ip)).unwrap();
    }
    assert_eq!(counts(&bed), []);
}

#[test]
fn a_ban_sends_only_its_shard_and_a_wrong_entry_changes_nothing() {
    let mut bed = Bed::upgraded(1);
    let counts = |bed: &mut Bed, write| match bed.write(write).unwrap() {
        WriteAnswer::DenyList(counts) => (counts.added, counts.removed),
        other => panic!("{other:?}"),
    };
    let many: Vec<String> = (0..5_000).map(|it| format!("2001:db8:{it:x}::/48")).collect();
    assert_eq!(counts(&mut bed, deny(&many.join(" "), "")), (5_000, 0));
    sent(&mut bed);
    assert_eq!(counts(&mut bed, deny("203.0.113.7 ::ffff:203.0.113.7", "203.0.113.8")), (1, 0));
    assert!(matches!(&sent(&mut bed)[..], [Item::DenyList(list)] if list.count() < 50));
    assert!(refusal(&mut bed, deny("203.0.113.8 203.0.113.9/24", "")).contains("host bits"));

    let denied = |store: &Store| store.deny_lists().map(|list| list.count()).sum::<usize>();
    assert_eq!(denied(&bed.store), 5_001);
    assert_eq!(counts(&mut bed, deny("", &format!("203.0.113.7 {}", many.join(" ")))), (0, 5_001));
    assert_eq!(bed.store.deny_lists().count(), 0);
}

#[test]
fn ports_on_one_address_are_limited_to_what_the_nodes_can_hold() {
    let mut bed = Bed::upgraded(1);
    let mut create = |ip, name, count| {
        let mut spec = on(ip, name);
        let port = &mut spec.endpoint.as_mut().unwrap().ports[0];
        (port.published_port, port.count) = (10_000, count);
        bed.create(spec).map_err(|refusal| refusal.to_string())
    };
    create("192.0.2.1", "a", 50_000).unwrap();
    assert!(create("192.0.2.2", "b", 15_537).unwrap_err().contains("at most 65536 ports"));
    create("192.0.2.2", "b", 15_536).unwrap();
}
