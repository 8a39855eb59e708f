//! Every interface of a host serves clients and leads tasks to what is behind it.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::faults::Traffic;
use shoal_tests::lab::ping::ping;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::{BULK, PORT, TIMEOUT, ask, curl, serve};

#[test]
fn a_vpn_a_private_nic_and_a_bridge_have_clients_and_servers() {
    needs_root!();
    // n3 is no node: it is behind n1's other interfaces.
    let cluster = Cluster::hosts_on("oi", 3, Underlay::Vpn);
    let lab = &cluster.lab;
    let n3 = lab.netns_name("n3");
    cluster.must(lab.sh(
        "n1",
        &format!(
            "ip route add default via {}
             ip link add eth1 up type veth peer name eth1 netns {n3}; ip addr add 10.91.0.1/24 dev eth1
             ip link add port up master docker0 type veth peer name eth2 netns {n3}",
            lab.addr(CLIENT)
        ),
    ));
    cluster.must(lab.sh(
        "n3",
        "ip link del docker0; ip addr add 10.91.0.3/24 dev eth1; ip addr add 172.17.0.3/16 dev eth2
         ip link set eth1 up; ip link set eth2 up",
    ));
    cluster.must(lab.sh("n2", &format!("ip route add default via {}", lab.addr(CLIENT))));
    cluster.must(lab.start("n1"));
    // Its replies to these clients would leave by its default route.
    cluster.must(lab.start_with("n2", &[("SHOAL_REPLIES", "dsr")]));
    cluster.shoal(&["init", "--advertise-addr", "eth0"]);
    let token = cluster.must(lab.token("worker"));
    cluster.must(lab.shoal("n2", &["join", "--token", &token, "10.88.0.1"]));
    cluster.responders("web", &["--replicas", "2", "-p", "8080:80"]);
    let task = cluster.shells("shell", &["--constraint", "node.hostname==n1"]).remove(0);
    serve(&cluster, "n3");
    let leaks =
        cluster.must(lab.capture("net 100.64.0.0/24 or net 10.91.0.0/24 or net 172.17.0.0/16"));

    for network in [[100, 64, 0], [10, 91, 0], [172, 17, 0]] {
        let [own, far] =
            [1, 3].map(|last| IpAddr::from([network[0], network[1], network[2], last]));
        let answers = (0..20).map(|_| lab.inside("n3", || http::ask((own, 8080).into(), TIMEOUT)));
        let mut answers: Vec<_> = answers.map(|answer| cluster.must(answer.flatten())).collect();
        assert!(answers.iter().all(|answer| answer.client.ip() == far), "{answers:?}");
        answers.dedup_by_key(|answer| answer.node.clone());
        assert!(answers.len() > 1, "tasks of both nodes answer at {own}");

        let server = SocketAddr::new(far, PORT);
        let much =
            cluster.must(curl(&cluster, &task, &[&format!("http://{server}/{}", BULK / 10)]));
        assert!(much.starts_with(&format!("0 from {own}")) && much.len() > BULK / 10, "{far}");
        // The first may only learn that the VPN's MTU is smaller than the task's.
        let answer = cluster.wait("a datagram", 10, || task.inside(|| ask(server, 1_400)));
        assert_eq!(answer, format!("1400 from {own}"));
        cluster.must(task.inside(|| ping(far)));
    }
    // A capture file's header.
    assert_eq!(cluster.must(leaks.finish()).len(), 24, "nothing for them is on the LAN");
    let told = cluster.shoal(&["network", "doctor"]);
    for interface in ["eth0", "docker0", "wg0", "eth1"] {
        let serves =
            |line: &str| line.split_once("serves on").is_some_and(|it| it.1.contains(interface));
        assert!(told.lines().any(|line| line.starts_with("n1") && serves(line)), "{told}");
    }
}

#[test]
fn what_no_uplink_leads_to_is_refused_and_named() {
    needs_root!();
    let cluster = Cluster::hosts("ou", 1);
    let lab = &cluster.lab;
    cluster.must(lab.sh(
        "n1",
        "ip link add port up master docker0 type veth peer name far; ip link set far up",
    ));
    cluster.must(lab.start_with("n1", &[("SHOAL_UPLINK", "eth0")]));
    cluster.shoal(&["init"]);
    let task = cluster.shells("shell", &[]).remove(0);
    for server in ["172.17.0.9:80", "203.0.113.9:80", "[2001:db8::9]:80"] {
        let connect = || Ok(TcpStream::connect_timeout(&server.parse()?, TIMEOUT));
        let error = cluster.must(task.inside(connect)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NetworkUnreachable, "{server}");
    }
    cluster.wait("the refusals to be counted", 10, || {
        let stats = cluster.shoal(&["network", "stats", "--reasons"]);
        ensure!(stats.contains("task_no_route"), "{stats}");
        Ok(())
    });
    let told = cluster.shoal(&["network", "doctor"]);
    assert!(
        told.contains(
            "serves on eth0; excluded interface docker0 (it does not match the `uplink` setting)"
        ),
        "{told}"
    );
}

#[test]
fn tasks_leave_by_a_named_uplink_whose_default_route_is_the_second_best() {
    needs_root!();
    let cluster = Cluster::hosts("ob", 1);
    let lab = &cluster.lab;
    let client = lab.addrs(CLIENT)[0];
    cluster.must(lab.sh(CLIENT, "ip addr add 203.0.113.9/32 dev lo"));
    cluster.must(lab.sh(
        "n1",
        &format!(
            "ip link add best up type veth peer name far; ip link set far up
             ip addr add 192.0.2.1/24 dev best; ip route flush default
             ip route add default via 192.0.2.2 metric 100
             ip route add default via {client} metric 200"
        ),
    ));
    cluster.must(lab.start_with("n1", &[("SHOAL_UPLINK", "eth0")]));
    cluster.shoal(&["init", "--advertise-addr", "eth0"]);
    let server = cluster.must(lab.inside(CLIENT, || TcpListener::bind("203.0.113.9:80"))).unwrap();
    let task = cluster.shells("shell", &[]).remove(0);
    cluster.must(task.inside(|| Ok(TcpStream::connect_timeout(&server.local_addr()?, TIMEOUT)?)));
    assert_eq!(server.accept().unwrap().1.ip(), lab.addrs("n1")[0]);
}

#[test]
fn containers_of_two_nodes_with_one_address_and_port_have_a_connection_each() {
    needs_root!();
    // n3 and n4 are no nodes: they are on the bridges of n1 and n2.
    let cluster = Cluster::hosts("ow", 4);
    let lab = &cluster.lab;
    for (node, container) in [("n1", "n3"), ("n2", "n4")] {
        let peer = format!("peer name eth1 netns {}", lab.netns_name(container));
        cluster.must(lab.sh(node, &format!("ip link add port up master docker0 type veth {peer}")));
        cluster.must(lab.sh(
            container,
            "ip link del docker0; ip addr add 172.17.0.2/16 dev eth1; ip link set eth1 up
             echo 40000 40000 >/proc/sys/net/ipv4/ip_local_port_range",
        ));
        cluster.must(lab.start(node));
    }
    cluster.shoal(&["init"]);
    let token = cluster.must(lab.token("worker"));
    cluster.must(lab.shoal("n2", &["join", "--token", &token, "10.88.0.1"]));
    cluster.responders("web", &["-p", "8080:80"]);

    let gateway = SocketAddr::from(([172, 17, 0, 1], 8080));
    let connect =
        |container| lab.inside(container, || TcpStream::connect_timeout(&gateway, TIMEOUT));
    let mut streams = ["n3", "n4"].map(|container| cluster.must(connect(container)).unwrap());
    for turn in 0..6 {
        cluster.must(http::get_on(&mut streams[turn % 2], "/", TIMEOUT, true));
    }
}

#[test]
fn egress_goes_on_when_the_host_turns_forwarding_off() {
    needs_root!();
    let cluster = Cluster::hosts("of", 1);
    let lab = &cluster.lab;
    // Then every flow needs a route lookup.
    cluster.must(lab.start_with("n1", &[("SHOAL_UPLINK", "eth0")]));
    cluster.shoal(&["init"]);
    let task = cluster.shells("shell", &[]).remove(0);
    serve(&cluster, CLIENT);
    // Thrice, so that no periodic repair can pass for the reaction.
    for _ in 0..3 {
        cluster.must(lab.sh(
            "n1",
            "cd /proc/sys/net; for value in 1 0; do
             echo $value >ipv4/ip_forward; echo $value >ipv6/conf/all/forwarding; done",
        ));
        for server in lab.addrs(CLIENT) {
            let connect = || Ok(TcpStream::connect_timeout(&(server, PORT).into(), TIMEOUT)?);
            cluster.wait("egress", 3, || task.inside(connect));
        }
    }
    assert_eq!(
        cluster.must(lab.sh("n1", "cat /proc/sys/net/ipv4/conf/eth0/forwarding")).trim(),
        "0"
    );
}

#[test]
fn doctor_tells_a_closed_port_from_a_lost_path() {
    needs_root!();
    let cluster = Cluster::up_with("od", 1, 3);
    cluster.must(cluster.lab.block("n2", "n3", Traffic::DataPath));
    cluster.must(cluster.lab.block("n2", "n4", Traffic::All));
    cluster.wait("doctor to name both", 40, || {
        let output = cluster.lab.shoal_output("n1", &["network", "doctor"])?;
        let told = String::from_utf8(output.stdout)?;
        let names =
            |finding| told.lines().any(|line| line.starts_with("n2") && line.contains(finding));
        anyhow::ensure!(
            names("its packets to n3 get no response") && names("cannot reach n4:"),
            "{told}"
        );
        Ok(())
    });
}
