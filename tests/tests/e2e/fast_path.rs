//! Which packets bypass the kernel's VXLAN device, by their counts.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};

use anyhow::Result;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::lab::{CLIENT, SWITCH, http};
use shoal_tests::needs_root;

const REQUESTS: usize = 200;

/// Two nodes, with the task on the second.
fn cluster(letter: &str, underlay: Underlay) -> Cluster {
    let cluster = Cluster::hosts_on(letter, 2, underlay);
    cluster.must(cluster.lab.form_with(1, 1));
    cluster.responders("web", &["--constraint", "node.hostname==n2", "-p", "8080:80"]);
    cluster
}

/// Gets these paths through the first node, on one connection.
fn get(cluster: &Cluster, paths: &[&str]) {
    let to = SocketAddr::new(cluster.lab.addr6("n1").into(), 8080);
    let get = || -> Result<()> {
        let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
        paths
            .iter()
            .try_for_each(|path| http::get_on(&mut stream, path, 10 * TIMEOUT, true).map(drop))
    };
    cluster.must(cluster.lab.inside(CLIENT, get).flatten());
}

fn small_requests_bypass_the_device(cluster: &Cluster) {
    let of = |host| -> usize {
        let packets = cluster.lab.sh(host, "awk '/-vx:/ {print $3 + $11}' /proc/net/dev");
        cluster.must(packets).trim().parse().expect("the host has one such device")
    };
    let before = of("n1") + of("n2");
    get(cluster, &["/"; REQUESTS]);
    let slow = of("n1") + of("n2") - before;
    assert!(slow < REQUESTS / 10, "{slow} packets took the VXLAN device");
}

/// Records a field of the VXLAN packets that cross the switch, and gives its values.
fn recorded(cluster: &Cluster, from: &str, field: &str, traffic: impl FnOnce()) -> BTreeSet<u16> {
    let table = format!(
        "table bridge record {{
            set seen {{ typeof {field}; flags dynamic; size 65536; }}
            chain way {{
                type filter hook forward priority 0
                iifname {from} udp dport 4789 @th,64,8 8 add @seen {{ {field} }}
            }}
        }}"
    );
    cluster.must(cluster.lab.run(SWITCH, &["nft", &table]));
    traffic();
    let set = cluster.must(cluster.lab.sh(SWITCH, "nft list set bridge record seen"));
    let (_, elements) = set.split_once("elements").expect("packets have crossed");
    elements.split([' ', ',', '\t', '\n']).filter_map(|it| it.parse().ok()).collect()
}

#[test]
fn frames_from_another_mac_bypass_the_device_and_outer_ids_count_up() {
    needs_root!();
    let cluster = cluster("fm", Underlay::Lan);
    let as_azure = "table bridge cloud { chain way { type filter hook forward priority 0; \
                    ether type ip udp dport 4789 ether saddr set 02:aa:00:00:00:01; }; }";
    cluster.must(cluster.lab.run(SWITCH, &["nft", as_azure]));
    let ids = recorded(&cluster, "n1", "ip id", || small_requests_bypass_the_device(&cluster));
    let runs = ids.iter().filter(|id| !ids.contains(&id.wrapping_sub(1))).count();
    // Each CPU has its own counter.
    assert!(ids.len() > REQUESTS / 2 && runs < ids.len() / 4, "{runs} runs in {ids:?}");
}

#[test]
fn ipv6_nodes_bypass_the_device_and_a_flow_has_one_source_port_either_way() {
    needs_root!();
    let cluster = cluster("f6", Underlay::Ipv6Only);
    // The large response is of GSO packets, which the device sends.
    let ports = recorded(&cluster, "n2", "udp sport", || get(&cluster, &["/", "/bytes/300000"]));
    assert_eq!(ports.len(), 1, "{ports:?}");
    small_requests_bypass_the_device(&cluster);
    cluster.must(cluster.lab.check_checksums());
}
