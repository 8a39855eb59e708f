//! The ingress node's cache of next hops towards clients.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use aya::maps::PerCpuArray;
use shoal_datapath::abi::{NextHop, maps};
use shoal_dataplane::{TcMode, XdpMode};
use shoal_routing::DataplaneDriver;
use shoal_routing::driver::Digests;
use shoal_tests::lab::wait_for;
use shoal_tests::needs_root;

use crate::common::cluster::{
    CLIENT, CLIENT6, Cluster, RESPONSE_TIMEOUT, connect, counted, line, node, node6,
};
use crate::common::{PORT, pinned, task};

/// After which a response counts as lost. The SYN is not repeated until then.
const LOST: Duration = Duration::from_millis(900);

fn has_entry(cluster: &Cluster, is_wanted: impl Fn(&NextHop) -> bool) -> bool {
    let map = PerCpuArray::try_from(pinned(cluster.hosts[0].pin_dir(), maps::NEXT_HOPS)).unwrap();
    map.iter().any(|entries| entries.unwrap().iter().any(&is_wanted))
}

/// Whether node 1 has cached a next hop whose MAC ends in this byte.
fn has_cached(cluster: &Cluster, last: u8) -> bool {
    has_entry(cluster, |it| it.macs.map(u32::to_le_bytes).concat()[..6] == [2, 0, 0, 0, 0x99, last])
}

/// Whether it has one for this IPv4 address.
fn has_entry_for(cluster: &Cluster, address: [u8; 4]) -> bool {
    has_entry(cluster, |it| it.addresses[3].to_le_bytes()[4..] == address)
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

/// Whether a client with this source address gets the task's greeting through node 1.
fn is_served(cluster: &Cluster, source: Ipv4Addr) -> bool {
    cluster.client.sh(&format!("ip route replace {} dev eth0 src {source}", node(1)));
    let connected =
        cluster.client.run(|| TcpStream::connect_timeout(&(node(1), PORT).into(), LOST));
    // The gateway may change between the handshake and the greeting.
    connected.is_ok_and(|mut stream| {
        stream.set_read_timeout(Some(LOST)).unwrap();
        line(&mut stream).is_ok()
    })
}

#[test]
fn clients_share_their_routes_next_hop_and_follow_routes_rules_and_a_new_gateway() {
    needs_root!();
    for xdp in [XdpMode::Native, XdpMode::Off] {
        let mut cluster = Cluster::of(2, &[task(7, 2)], xdp, TcMode::Auto);
        let (host, watchdog) =
            (&cluster.hosts[0].ns, cluster.daemons[0].with(|it| it.handles().watchdog));
        let serves = |source: [u8; 4]| {
            watchdog.iter().for_each(|feed| feed(Digests { routes: 1, checks: 1 }));
            is_served(&cluster, source.into())
        };
        let eventually = |source, wanted: bool| {
            wait_for(&format!("{source:?} to be served: {wanted}"), RESPONSE_TIMEOUT, || {
                (serves(source) == wanted).then_some(()).context("not yet")
            })
            .unwrap();
        };
        cluster.client.sh("for it in 20.0.0.1 30.9.0.1 30.1.2.3 30.1.3.3 40.5.0.1 50.5.0.1; do ip address add $it dev lo; done");
        host.sh(&format!("ip route add default via {CLIENT}"));
        eventually([20, 0, 0, 1], true);
        wait_for("the next hop of the default route to be shared", RESPONSE_TIMEOUT, || {
            ensure!(serves([30, 9, 0, 1]) && has_entry_for(&cluster, [223, 255, 0, 1]));
            Ok(())
        })
        .unwrap();

        // Nothing has the MAC of the new gateway.
        host.sh(&format!(
            "ip route add 30.1.2.0/24 via {CLIENT}
             ip route add default via {CLIENT} table 7
             ip rule add to 40.0.0.0/8 table 7
             ip route add 50.0.0.0/8 dev eth0
             ip neigh add 50.255.0.1 lladdr 02:00:00:00:99:99 dev eth0
             ip neigh add 10.88.0.99 lladdr 02:00:00:00:99:99 dev eth0
             ip route replace default via 10.88.0.99"
        ));
        eventually([20, 0, 0, 1], false);
        assert!(serves([30, 1, 2, 3]) && serves([40, 5, 0, 1]) && !serves([30, 1, 3, 3]));
        // On a link, each client is its own next hop. TC uses its cache from the third packet on.
        assert!((0..5).all(|_| serves([50, 5, 0, 1])));
        host.sh(&format!("ip route replace default via {CLIENT}"));
        eventually([20, 0, 0, 1], true);
        let returned = counted(&cluster.kill()[0], "xdp_returned");
        assert_eq!(returned > 0, xdp == XdpMode::Native, "{returned}");
    }
}
