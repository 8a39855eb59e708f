//! What each change of ports and filters is reported as.

use std::collections::HashSet;

use super::*;
use crate::{NetworkAttachmentConfig, PublishMode, labels};

/// A spec from words: `80` publishes a port, `host` is the network, `NAME=VALUE` is a label.
pub(crate) fn spec(words: &str) -> ServiceSpec {
    let mut spec = ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
    for word in words.split_whitespace() {
        if let Some((name, value)) = word.split_once('=') {
            spec.labels.insert(format!("shoal.{name}"), value.into());
        } else if let Ok(published_port) = word.parse() {
            let port = PortConfig { published_port, target_port: 80, ..<_>::default() };
            spec.endpoint.get_or_insert_default().ports.push(port);
        } else {
            let network = NetworkAttachmentConfig { target: word.into(), ..<_>::default() };
            spec.task.get_or_insert_default().networks.push(network);
        }
    }
    labels::apply(&mut spec, None).unwrap();
    spec
}

#[test]
fn each_way_to_widen_access_is_named_and_its_reverse_is_not() {
    for (narrow, wide, text) in [
        ("80", "80 81 0", "opens 81/tcp, a port for 80/tcp on all addresses"),
        ("80 publish.80=127.0.0.1", "80", "opens 80/tcp on all addresses"),
        ("80 publish.80=::1", "80 publish.80=::1,192.0.2.1", "opens 80/tcp on 192.0.2.1"),
        ("80 allow-from=0.0.0.0/0", "80", "removes the allow list"),
        ("80 allow-from=10.0.0.0/9", "80 allow-from=10.0.0.0/8", "clients, from 10.0.0.0/8"),
        ("80 deny-from=::/0", "80 deny-from=fd00::1", "clients, from ::/0"),
        ("80 deny-from=192.0.2.7", "80", "clients, from 192.0.2.7/32"),
        ("80 limit-rate=5/s", "80 limit-rate=9/s", "raises --limit-rate from 5/s to 9/s"),
        ("80 limit-client-rate=5/s", "80", "removes --limit-client-rate 5/s"),
        ("80", "80 host", "opens every port"),
        ("80 81 host", "80 host", "leaves 81/tcp open"),
    ] {
        let (narrow, wide) = (spec(narrow).access(), spec(wide).access());
        let said = wide.widenings(&narrow);
        assert!(said.len() == 1 && said[0].contains(text), "{text}: {said:?}");
        assert_eq!(narrow.widenings(&wide), [""; 0], "{text}");
    }
}

#[test]
fn other_lists_for_the_same_clients_widen_nothing() {
    let split = spec("80 allow-from=10.0.0.0/9,10.128.0.0/9 deny-from=192.0.2.7");
    assert_eq!(warnings(Some(&split), &spec("80 allow-from=10.0.0.0/8")), [""; 0]);
}

#[test]
fn a_filter_that_another_overrides_is_warned_of_when_it_is_written() {
    for (spec, text) in [
        (
            spec("80 allow-from=10.1.0.0/16,::/0 deny-from=10.0.0.0/8"),
            "10.1.0.0/16 allows no client",
        ),
        (spec("80 limit-rate=5/s limit-client-rate=6/s"), "never reached"),
    ] {
        let said = warnings(None, &spec);
        assert!(said.len() == 1 && said[0].contains(text), "{text}: {said:?}");
        assert_eq!(warnings(Some(&spec), &spec), [""; 0]);
    }
}

#[test]
fn a_port_keeps_its_address_unless_it_is_explicitly_opened() {
    let (stored, open) = (spec("80 publish.80=127.0.0.1"), spec("80").ports()[0]);
    let check = |port: PortConfig, on_all: HashSet<PortConfig>, host_ip| {
        let mut endpoint = crate::EndpointSpec { ports: vec![port], ..<_>::default() };
        endpoint.keep_addresses(stored.ports(), &on_all);
        assert_eq!(endpoint.ports, [PortConfig { host_ip, ..port }]);
    };
    let in_host_mode = PortConfig { publish_mode: PublishMode::Host.into(), ..open };
    for port in [open, in_host_mode, PortConfig { target_port: 81, ..open }] {
        check(port, HashSet::new(), stored.ports()[0].host_ip);
        check(port, [port].into(), None);
    }
}

#[test]
fn removing_a_part_of_an_allowed_network_is_known_to_leave_it_admitted() {
    let admitting = |old: &str, new: &str, removed: &str| {
        let [old, new] = [old, new].map(|it| spec(&format!("80 allow-from={it}")).access());
        new.still_admitting(&old, removed.parse().unwrap()).map(|it| it.to_string())
    };
    let wide = "10.0.0.0/8";
    assert_eq!(admitting(wide, wide, "10.1.0.7/32").as_deref(), Some(wide));
    for (old, new, removed) in [
        (wide, wide, "192.0.2.7/32"),
        (wide, wide, "0.0.0.0/0"),
        (wide, wide, "fd00::/64"),
        (wide, "10.0.0.0/8 deny-from=10.1.0.0/16", "10.1.0.7/32"),
        (wide, "192.0.2.0/24", "10.1.0.7/32"),
        ("10.0.0.0/8,10.1.0.0/16", wide, "10.1.0.0/16"),
    ] {
        assert_eq!(admitting(old, new, removed), None, "{old} > {new}: {removed}");
    }
}
