//! The ingress node's cache of next hops towards clients.

use std::io::Write as _;
use std::net::IpAddr;

use aya::maps::PerCpuArray;
use shoal_datapath::abi::{NextHop, maps};
use shoal_tests::needs_root;

use crate::common::cluster::{CLIENT, CLIENT6, Cluster, connect, line, node, node6};
use crate::common::{pinned, task};

/// Whether node 1 has cached a next hop whose MAC ends in this byte.
fn has_cached(cluster: &Cluster, last: u8) -> bool {
    let map = pinned(cluster.hosts[0].pin_dir(), maps::NEXT_HOPS);
    let map = PerCpuArray::<_, [u8; size_of::<NextHop>()]>::try_from(map).unwrap();
    let has_it = |entry: &[u8; size_of::<NextHop>()]| {
        entry[std::mem::offset_of!(NextHop, macs)..][..6] == [2, 0, 0, 0, 0x99, last]
    };
    map.iter().any(|entries| entries.unwrap().iter().any(has_it))
}

#[test]
fn responses_use_a_cached_next_hop_and_follow_its_new_mac() {
    needs_root!();
    let cluster = Cluster::with(2, &[task(7, 2)], |_| {});
    let families: [(IpAddr, IpAddr); 2] =
        [(node(1).into(), CLIENT.into()), (node6(1).into(), CLIENT6.into())];
    for (first, (at, client)) in [1, 3].into_iter().zip(families) {
        let mut stream = cluster.client.run(|| connect(at).unwrap());
        line(&mut stream).unwrap();
        for last in [first, first + 1] {
            let mac = format!("02:00:00:00:99:0{last}");
            cluster.client.sh(&format!("ip link set eth0 address {mac}"));
            cluster.hosts[0].ns.sh(&format!("ip neigh replace {client} lladdr {mac} dev eth0"));
            for _ in 0..50 {
                writeln!(stream, "there").unwrap();
                assert_eq!(line(&mut stream).unwrap(), "there");
            }
            assert!(has_cached(&cluster, last), "{client} at {mac}");
        }
    }
    cluster.no_checksum_errors();
}
