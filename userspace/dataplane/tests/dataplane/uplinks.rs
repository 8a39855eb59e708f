//! Hosts with several links: which of them serve, as they come, change and go.

use shoal_tests::lab::netns::Netns;
use shoal_tests::lab::switch::Switch;
use shoal_tests::needs_root;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use crate::common::cluster::{
    CLIENT, Cluster, ask, ask_udp_at, bulk, bulk_at, counted, node, serve,
};
use crate::common::{
    BlockOn as _, Host, TASK_PORT, load, plug_in, programs_on, switch, task, until,
};
use shoal_datapath::nat::host_link;
use shoal_datapath::wire::ip::{V4, V6};
use shoal_dataplane::{Dataplane, TcMode, XdpMode, unload};
use shoal_routing::{DataplaneDriver, TaskLink};

/// The outer network's client and way out.
const OUTER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
/// A server behind it.
const BEYOND: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);

/// Gives a host's `eth1` an address and the way out.
const LEADS_OUT: &str =
    "ip addr add 192.0.2.1/24 dev eth1; ip route add default via 192.0.2.254 dev eth1";

/// A node's address on the outer network.
fn outer(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 51, 100, number)
}

/// The IPv6 address that a host has beside one of these networks' IPv4 addresses.
fn beside(address: Ipv4Addr) -> IpAddr {
    let [_, network, _, number] = address.octets();
    format!("fd{network}::{number}").parse().unwrap()
}

/// A second network, which the nodes of a cluster are on by an interface of their own, `eth1` or a
/// tagged one of it. Nobody leads from the one to the other but the nodes.
struct Outer {
    client: Netns,
    _switch: Switch,
}

impl Outer {
    fn new(interface: &str, cluster: &Cluster) -> Self {
        let switch = switch();
        let client = Netns::anonymous();
        plug_in(&switch, &interface.replace("eth1", "eth0"), &client, OUTER);
        let leads_out = |host: &Netns, by: Ipv4Addr| {
            let by6 = beside(by);
            host.sh(&format!("ip route add default via {by}; ip -6 route add default via {by6}"));
        };
        client.sh(&format!("ip addr add {BEYOND}/32 dev lo"));
        leads_out(&client, outer(1));
        leads_out(&cluster.client, node(1));
        for (number, host) in (1..).zip(&cluster.hosts) {
            plug_in(&switch, interface, &host.ns, outer(number));
            leads_out(&host.ns, OUTER);
        }
        let outer = Self { client, _switch: switch };
        outer.wait();
        outer
    }

    /// Until both nodes have taken notice.
    fn wait(&self) {
        for at in [outer(1), outer(2)] {
            self.client.block_on(|| until(move || ask(at).map(drop)));
        }
    }
}

/// How many programs of ours an interface has: by tcx, by clsact and XDP.
fn programs(host: &Host, interface: &str) -> [usize; 3] {
    let filters = format!("tc filter show dev {interface} ingress 2>/dev/null || true");
    let link = host.ns.sh(&format!("ip link show {interface}"));
    [
        host.ns.run(|| programs_on(interface).len()),
        host.ns.sh(&filters).matches("direct-action").count(),
        link.matches("prog/xdp").count(),
    ]
}

/// Gives a host another link that leads nowhere.
fn plug(host: &Host, interface: &str) {
    host.ns.sh(&format!(
        "ip link add {interface} type veth peer name far-{interface}; \
         ip link set far-{interface} up; ip link set {interface} up"
    ));
}

#[test]
fn a_link_is_taken_up_when_it_leads_out_and_let_go_without_an_address() {
    needs_root!();
    for tc in [TcMode::Auto, TcMode::Clsact] {
        let mut host = Host::alone();
        host.options.tc = tc;
        host.ns.block_on(|| async {
            let dataplane = load(&host.options).await;
            let on = if tc == TcMode::Auto { [1, 0, 0] } else { [0, 1, 0] };
            let becomes = async |interface: &str, wanted: [usize; 3]| {
                until(|| match programs(&host, interface) {
                    now if now == wanted => Ok(()),
                    now => Err((interface.to_owned(), now)),
                })
                .await;
            };
            becomes("eth0", on).await;
            for _ in 0..2 {
                plug(&host, "eth1");
                host.ns.sh(LEADS_OUT);
                becomes("eth1", on).await;
                assert_eq!(dataplane.status().uplinks.join(","), "eth0,eth1");
                // With a new name, and while its route is away, it goes on.
                host.ns.sh("ip link set eth1 down; ip link set eth1 name wan; ip link set wan up");
                until(|| match dataplane.status().uplinks.join(",") {
                    now if now == "eth0,wan" => Ok(()),
                    now => Err(now),
                })
                .await;
                assert_eq!(programs(&host, "wan"), on);
                host.ns.sh("ip addr flush dev wan");
                becomes("wan", [0; 3]).await;
                assert_eq!(dataplane.status().uplinks.join(","), "eth0");
                host.ns.sh("ip link set wan down; ip link set wan name eth1; ip link set eth1 up");
                host.ns.sh(LEADS_OUT);
                becomes("eth1", on).await;
                // Another interface comes in its place.
                host.ns.sh("ip link del eth1");
            }
            becomes("eth0", on).await;
        });
    }
}

/// Does to `eth0` for some seconds what a network manager does where XDP resets the NIC: each time
/// the program comes or goes, the address is away for two seconds. Returns how often the program
/// came.
async fn lose_the_link_for_xdp(host: &Host) -> usize {
    let end = Instant::now() + Duration::from_secs(5);
    let (mut had_xdp, mut came, mut back_at) = (false, 0, None);
    while Instant::now() < end {
        if (programs(host, "eth0")[2] == 1) != had_xdp {
            had_xdp = !had_xdp;
            came += usize::from(had_xdp);
            host.ns.sh("ip addr flush dev eth0");
            back_at = Some(Instant::now() + Duration::from_secs(2));
        }
        if back_at.is_some_and(|at| at < Instant::now()) {
            host.ns.sh("ip addr add 10.88.0.1/24 dev eth0");
            back_at = None;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    came
}

#[test]
fn xdp_stays_where_the_address_comes_and_goes_with_it() {
    needs_root!();
    let mut host = Host::alone();
    host.options.xdp = XdpMode::Native;
    plug(&host, "eth1");
    host.ns.sh(LEADS_OUT);
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        assert_eq!(lose_the_link_for_xdp(&host).await, 1);
        let now = ["eth0", "eth1"].map(|interface| programs(&host, interface));
        assert_eq!(now, [[1, 0, 1]; 2]);
        assert_eq!(dataplane.resync().await.unwrap(), 0, "nothing had gone");

        // A process that starts while an address is away leaves the program there, too.
        drop(dataplane);
        host.ns.sh("ip addr flush dev eth1");
        let dataplane = load(&host.options).await;
        assert_eq!(dataplane.status().uplinks.join(","), "eth0,eth1");
        assert_eq!(programs(&host, "eth1"), [1, 0, 1]);
    });
}

#[test]
fn an_interface_that_refused_xdp_is_not_asked_again() {
    needs_root!();
    let mut host = Host::alone();
    host.options.xdp = XdpMode::Native;
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        // A veth takes no XDP while its far end sends by more queues than it receives by.
        host.ns.sh("ip link add eth1 numrxqueues 1 type veth peer name far-eth1 numtxqueues 2; \
             ethtool -L far-eth1 tx 2; ip link set far-eth1 up; ip link set eth1 up");
        host.ns.sh(LEADS_OUT);
        let becomes = async |dataplane: &Dataplane, wanted: &str| {
            until(|| match dataplane.status().xdp {
                now if now == wanted => Ok(()),
                now => Err(now),
            })
            .await;
        };
        becomes(&dataplane, "eth0:native,eth1:off").await;
        // Now it would: neither a repair nor a new address asks.
        host.ns.sh("ethtool -L far-eth1 tx 1");
        dataplane.resync().await.unwrap();
        assert_eq!(programs(&host, "eth1"), [1, 0, 0]);
        host.ns.sh("ip addr flush dev eth1");
        becomes(&dataplane, "native").await;
        host.ns.sh(LEADS_OUT);
        becomes(&dataplane, "eth0:native,eth1:off").await;
        assert_eq!(programs(&host, "eth1"), [1, 0, 0]);
        // Another interface is asked.
        host.ns.sh("ip link del eth1");
        becomes(&dataplane, "native").await;
        plug(&host, "eth1");
        host.ns.sh(LEADS_OUT);
        until(|| match programs(&host, "eth1") {
            [1, 0, 1] => Ok(()),
            now => Err(now),
        })
        .await;
    });
}

#[test]
fn who_names_the_uplinks_gets_those_and_the_next_start_may_name_others() {
    needs_root!();
    for tc in [TcMode::Auto, TcMode::Clsact] {
        let mut host = Host::alone();
        host.options.tc = tc;
        plug(&host, "eth1");
        plug(&host, "eth2");
        host.ns.sh("ip addr add 192.0.2.1/24 dev eth1");
        let on = if tc == TcMode::Auto { [1, 0, 0] } else { [0, 1, 0] };
        for (names, wanted) in [
            (&["eth*"] as &[_], [on, on, [0; 3]]),
            (&["eth0", "eth2"], [on, [0; 3], on]),
            (&["eth0"], [on, [0; 3], [0; 3]]),
            (&[], [on, on, [0; 3]]),
        ] {
            host.options.uplinks = names.iter().map(|name| (*name).to_owned()).collect();
            host.ns.block_on(|| async { drop(load(&host.options).await) });
            let now = ["eth0", "eth1", "eth2"].map(|interface| programs(&host, interface));
            assert_eq!(now, wanted, "{names:?}");
        }
    }
}

#[test]
fn neither_unloading_nor_a_first_start_that_fails_leaves_anything_on_any_uplink() {
    needs_root!();
    let host = Host::alone();
    plug(&host, "eth1");
    host.ns
        .sh("ip addr add 192.0.2.1/24 dev eth1; ip route add default via 192.0.2.254 dev eth1; \
                ip link add link eth1 name mv0 type macvlan; ip addr add 198.51.100.1/24 dev mv0");
    let settings =
        || host.ns.sh("ethtool -k eth0; ethtool -k eth1; ls -d /proc/sys/net/ipv4/conf/*");
    let before = settings();
    for tc in [TcMode::Auto, TcMode::Clsact] {
        let mut options = host.options.clone();
        (options.tc, options.xdp) = (tc, XdpMode::Native);
        let on = if tc == TcMode::Auto { [1, 0, 1] } else { [0, 1, 1] };
        host.ns.block_on(|| async {
            let dataplane = load(&options).await;
            assert_eq!(["eth0", "eth1"].map(|interface| programs(&host, interface)), [on; 2]);
            assert_eq!(dataplane.status().xdp, "native");
            drop(dataplane);
            unload(&options).await.unwrap();

            // The data path's own interface refuses XDP, which one beside it may.
            options.uplinks = vec!["eth*".into(), "mv0".into()];
            let dataplane = load(&options).await;
            assert_eq!(dataplane.status().xdp, "eth0:native,eth1:native,mv0:off");
            drop(dataplane);
            unload(&options).await.unwrap();
            options.data_path_addr = [198, 51, 100, 1].into();
            assert!(Dataplane::load(options).await.is_err());
        });
        for interface in ["eth0", "eth1", "mv0"] {
            assert_eq!(programs(&host, interface), [0; 3], "{interface}");
        }
        assert_eq!(settings(), before);
        assert!(!host.pin_dir().exists());
    }
}

#[test]
fn a_published_port_answers_at_every_address_and_from_every_network() {
    needs_root!();
    for (xdp, tc) in [(XdpMode::Native, TcMode::Auto), (XdpMode::Off, TcMode::Clsact)] {
        let mut cluster = Cluster::new(xdp, tc);
        let outside = Outer::new("eth1", &cluster);
        for _ in 0..2 {
            for (client, seen) in [(&outside.client, OUTER), (&cluster.client, CLIENT)] {
                // The gateway of both is node 1, which answers at both of its addresses.
                let neighbour = if seen == OUTER { outer(2) } else { node(2) };
                for at in [node(1), outer(1), neighbour] {
                    cluster.both_answer_at(client, seen.into(), at);
                    cluster.both_answer_at(client, beside(seen), beside(at));
                    client.run(|| (0..4).for_each(|_| bulk(at)));
                }
            }
            // The nodes themselves, at their own addresses and at each other's.
            for (number, host) in (1..).zip(&cluster.hosts) {
                for at in [outer(1), outer(2)] {
                    cluster.both_answer_at(&host.ns, outer(number).into(), at);
                    cluster.both_answer_at(&host.ns, beside(outer(number)), beside(at));
                }
            }
            cluster.kill();
            cluster.start(&[task(7, 1), task(8, 2)]);
        }
        cluster.no_checksum_errors();
    }
}

#[test]
fn replies_leave_straight_by_the_uplinks_that_are_named_for_it() {
    needs_root!();
    let tasks = [task(7, 1), task(8, 2)];
    let mut cluster = Cluster::with(2, &tasks, |options| options.dsr_uplinks = vec!["eth1".into()]);
    let outside = Outer::new("eth1", &cluster);
    let tunneled = |cluster: &mut Cluster| {
        let so_far = counted(&cluster.kill()[1], "task_tunneled");
        cluster.start(&tasks);
        so_far
    };
    // Until node 2 had noticed the uplink.
    let before = tunneled(&mut cluster);
    cluster.both_answer_at(&outside.client, OUTER.into(), outer(1));
    cluster.both_answer_at(&outside.client, beside(OUTER), beside(outer(1)));
    assert_eq!(tunneled(&mut cluster), before);
    cluster.both_answer(&cluster.client, CLIENT.into(), 1);
    assert!(tunneled(&mut cluster) > before);
    cluster.no_checksum_errors();
}

/// The source address that a host sees when its task connects to this address of it.
fn on_host_link(own: IpAddr) -> IpAddr {
    let source = match own {
        IpAddr::V4(own) => host_link::source::<V4>(&own.to_ipv6_mapped().octets()),
        IpAddr::V6(own) => host_link::source::<V6>(&own.octets()),
    };
    IpAddr::from(source).to_canonical()
}

#[test]
fn a_task_asks_the_outside_by_the_address_of_the_interface_that_leads_there() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    let outside = Outer::new("eth1", &cluster);
    serve(&outside.client, "outer".into());
    serve(&cluster.client, "inner".into());
    for (task, ns) in &cluster.tasks {
        let own = outer(task.node);
        serve(&cluster.hosts[usize::from(task.node) - 1].ns, "host".into());
        for (server, name, own) in
            [(own, "host", own), (OUTER, "outer", own), (CLIENT, "inner", node(task.node))]
        {
            for (server, own) in [(server.into(), own.into()), (beside(server), beside(own))] {
                let from = if server == own { on_host_link(own) } else { own };
                let server = SocketAddr::from((server, TASK_PORT));
                let seen = format!("{name} {from}");
                ns.run(|| {
                    assert_eq!(bulk_at(server), seen);
                    assert_eq!(ask_udp_at(server, 1), seen);
                });
            }
        }
        let beyond = SocketAddr::from((BEYOND, TASK_PORT));
        assert_eq!(ns.run(|| bulk_at(beyond)), format!("outer {own}"));
    }
    cluster.no_checksum_errors();
}

#[test]
fn hosts_that_share_one_address_each_behind_its_own_nat_serve_there() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    let [own, gateway] = [15, 2].map(|last| Ipv4Addr::new(10, 0, 2, last));
    let outside: Vec<(Switch, Netns)> = cluster
        .hosts
        .iter()
        .map(|host| {
            let (switch, client) = (switch(), Netns::anonymous());
            plug_in(&switch, "eth0", &client, gateway);
            plug_in(&switch, "eth1", &host.ns, own);
            host.ns.sh(&format!("ip route add default via {gateway}"));
            (switch, client)
        })
        .collect();
    for (_, client) in &outside {
        client.block_on(|| until(|| ask(own).map(drop)));
        serve(client, "gateway".into());
    }
    for (_, client) in &outside {
        cluster.both_answer_at(client, gateway.into(), own);
        client.run(|| (0..4).for_each(|_| bulk(own)));
    }
    for (_, ns) in &cluster.tasks {
        let server = SocketAddr::from((gateway, TASK_PORT));
        assert_eq!(ns.run(|| bulk_at(server)), format!("gateway {own}"));
    }
    cluster.no_checksum_errors();
}

#[test]
fn a_link_that_was_down_or_has_a_new_name_serves_again() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    let outside = Outer::new("eth1", &cluster);
    for (change, name) in [("true", "eth1"), ("ip link set eth1 name wan0", "wan0")] {
        for host in &cluster.hosts {
            host.ns.sh(&format!("ip link set eth1 down; {change}; ip link set {name} up"));
        }
        outside.wait();
        for at in [outer(1), outer(2)] {
            cluster.both_answer_at(&outside.client, OUTER.into(), at);
        }
    }
}

#[test]
fn an_address_on_no_link_serves_as_cloud_balancers_and_anycast_have_it() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Off, TcMode::Auto);
    let [on_loopback, on_dummy, by_route] =
        [97, 98, 99].map(|last| Ipv4Addr::new(203, 0, 113, last));
    let [first, second] = [&cluster.hosts[0].ns, &cluster.hosts[1].ns];
    first.sh(&format!("ip addr add {on_loopback}/32 dev lo"));
    // As Google's agent does.
    second.sh(&format!("ip route add to local {by_route}/32 dev eth0 proto 66"));
    let mut parked = vec![(on_loopback, 1), (by_route, 2)];
    if first.sh("ip link add parked type dummy && echo yes || true").is_empty() {
        eprintln!("SKIPPED: this kernel has no dummy interfaces, for a part of the test");
    } else {
        first.sh(&format!("ip link set parked up; ip addr add {on_dummy}/32 dev parked"));
        parked.push((on_dummy, 1));
    }
    for (at, number) in parked {
        cluster.client.sh(&format!("ip route add {at} via {}", node(number)));
        cluster.client.block_on(|| until(move || ask(at).map(drop)));
        cluster.both_answer_at(&cluster.client, CLIENT.into(), at);
    }
    // It goes as it came.
    second.sh(&format!("ip route del to local {by_route}/32 dev eth0"));
    cluster.client.block_on(|| {
        until(move || match ask(by_route) {
            Err(_) => Ok(()),
            Ok(answer) => Err(answer),
        })
    });
}

#[test]
fn what_tasks_send_to_clients_fits_every_uplink_and_to_each_other_the_data_path() {
    needs_root!();
    let host = Host::alone();
    plug(&host, "eth1");
    host.ns.sh(LEADS_OUT);
    host.ns.sh("ip link set eth1 mtu 1400");
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        for (vni, mtu) in [(0, "1350"), (4096, "1450")] {
            let inside = Netns::anonymous();
            let link = TaskLink { task_id: format!("on{vni}"), vni, ..task(7, 1).link() };
            dataplane.attach(&link, inside.fd()).await.unwrap();
            let carried = inside.sh("ip link show eth0");
            assert!(carried.contains(&format!("mtu {mtu}")), "{carried}");
        }
    });
}

/// Ends a test that needs tagged interfaces, and says so.
fn has_vlans() -> bool {
    let ns = Netns::anonymous();
    ns.sh("ip link add eth0 type veth peer name far");
    let has = ns.sh("ip link add link eth0 name eth0.7 type vlan id 7 && echo yes || true");
    if has.is_empty() {
        eprintln!("SKIPPED: this kernel has no tagged interfaces");
    }
    !has.is_empty()
}

#[test]
fn a_tagged_interface_serves_and_carries_the_data_path() {
    needs_root!();
    if !has_vlans() {
        return;
    }
    let tasks = [task(7, 1), task(8, 2)];
    let cluster = Cluster::plugged_as("eth0.7", 2, &tasks, |_| {});
    let outside = Outer::new("eth1.9", &cluster);
    for (client, seen, at) in [
        (&cluster.client, CLIENT, [node(1), node(2)]),
        (&outside.client, OUTER, [outer(1), outer(2)]),
    ] {
        for at in at {
            cluster.both_answer_at(client, seen.into(), at);
            client.run(|| (0..4).for_each(|_| bulk(at)));
        }
    }
    cluster.no_checksum_errors();
}
