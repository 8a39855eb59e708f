//! The host's addresses that serve published ports, as the host's interfaces change.

use shoal_tests::needs_root;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use crate::common::{BlockOn as _, Host, array, load, pinned, plan, until};
use aya::maps::{HashMap, MapData};
use shoal_datapath::abi::{ADDRESSES_MAX, Address, Config, SERVES, maps};
use shoal_routing::DataplaneDriver;

fn serving(host: &Host) -> BTreeSet<IpAddr> {
    let map: HashMap<MapData, Address, u32> =
        pinned(host.pin_dir(), maps::ADDRESSES).try_into().unwrap();
    let serves = map.iter().map(Result::unwrap).filter(|(_, flags)| flags & SERVES != 0);
    serves.map(|(address, _)| Ipv6Addr::from(address).to_canonical()).collect()
}

/// These, and the loopback's, which always serve.
fn addresses<const N: usize>(these: [[u8; 4]; N]) -> BTreeSet<IpAddr> {
    let loopback = ["127.0.0.1", "127.0.1.1", "::1"].map(|address| address.parse().unwrap());
    these.into_iter().map(IpAddr::from).chain(loopback).collect()
}

#[test]
fn an_address_serves_as_soon_as_the_uplink_has_it() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        dataplane.apply(&plan(1, 1, &[])).await.unwrap();
        let becomes = async |wanted: BTreeSet<IpAddr>| {
            until(|| match serving(&host) {
                now if now == wanted => Ok(()),
                now => Err(now),
            })
            .await;
        };
        let own = [10, 88, 0, 1];
        becomes(addresses([own])).await;
        // Nobody asks for a repair here: the kernel's reports are enough.
        host.ns.sh("ip addr add 192.0.2.9/32 dev eth0; ip link add inner type bridge; \
                    ip addr add 192.0.2.8/32 dev inner");
        becomes(addresses([own, [192, 0, 2, 8], [192, 0, 2, 9]])).await;
        host.ns.sh("ip addr del 192.0.2.9/32 dev eth0; ip addr add 10.88.0.50/24 dev eth0");
        becomes(addresses([own, [192, 0, 2, 8], [10, 88, 0, 50]])).await;
    });
}

#[test]
fn where_networks_are_named_only_addresses_in_them_serve() {
    needs_root!();
    let mut host = Host::alone();
    host.ns.sh("ip addr add 192.0.2.9/24 dev eth0; ip -6 addr add fd88::1/64 dev eth0 nodad");
    let only = ["192.0.2.0/24", "fd88::/64"].map(|network| network.parse().unwrap());
    host.options.publish_on = only.to_vec();
    host.ns.block_on(|| async {
        load(&host.options).await;
        let wanted = ["192.0.2.9", "fd88::1", "127.0.0.1", "127.0.1.1", "::1"]
            .map(|address| address.parse().unwrap());
        assert_eq!(serving(&host), BTreeSet::from(wanted));
        let config: Config = array(host.pin_dir(), maps::CONFIG).get(&0, 0).unwrap();
        assert_eq!(config.address_flags(), None, "the data-path address is in none of them");
    });
}

#[test]
fn of_too_many_addresses_the_data_path_s_own_always_serves() {
    needs_root!();
    let host = Host::alone();
    let batch = |verb: &str, net: u8| {
        let lines: String = (0..=2)
            .flat_map(|middle| (1..=200).map(move |last| (middle, last)))
            .map(|(middle, last)| format!("addr {verb} 10.{net}.{middle}.{last}/32 dev eth0\n"))
            .collect();
        host.ns.sh(&format!("ip -batch - <<'END'\n{lines}END"));
    };
    batch("add", 2);
    batch("add", 3);
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        let own = IpAddr::from([10, 88, 0, 1]);
        let before = serving(&host);
        assert_eq!(before.len(), ADDRESSES_MAX as usize);
        assert!(before.contains(&own) && before.contains(&[10, 2, 0, 1].into()));
        // A full table still changes: who goes makes room for who comes.
        batch("del", 2);
        until(|| match serving(&host) {
            now if now.len() == 604 && now.contains(&own) => Ok(()),
            now => Err(now.len()),
        })
        .await;
        assert!(serving(&host).contains(&[10, 3, 2, 200].into()));
        assert_eq!(dataplane.resync().await.unwrap(), 0);
    });
}
