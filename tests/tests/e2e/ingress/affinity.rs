//! Session affinity through scaling.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;

use anyhow::Result;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::shoal;

/// The task that a new connection from this address gets.
fn task_for(source: IpAddr, target: SocketAddr) -> Result<String> {
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::empty(), None)?;
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(SocketAddr::new(source, 0)))?;
    socket::connect(fd.as_raw_fd(), &SockaddrStorage::from(target))?;
    Ok(http::parse_answer(&http::get_on(&mut TcpStream::from(fd), "/", TIMEOUT, false)?)?.task)
}

fn distinct(tasks: &[String]) -> usize {
    tasks.iter().collect::<BTreeSet<_>>().len()
}

#[test]
fn clients_keep_their_task_through_any_node_while_a_service_grows_and_leave_one_that_stops() {
    needs_root!();
    let cluster = Cluster::up_with("ia", 1, 2);
    let addresses = "for i in $(seq 135 254); do ip address add 10.88.0.$i/24 dev eth0; done";
    cluster.must(cluster.lab.sh(CLIENT, addresses));
    cluster.responders("web", &["-p", "8080:80", "--replicas", "2", "--affinity", "client-ip"]);
    let tasks = |clients: std::ops::Range<u8>, host: &str| {
        let target = SocketAddr::from((cluster.lab.addr(host), 8080));
        let ask = || clients.map(|last| task_for([10, 88, 0, last].into(), target)).collect();
        let tasks: Result<Vec<String>> = cluster.must(cluster.lab.inside(CLIENT, ask));
        cluster.must(tasks)
    };
    let before = tasks(135..175, "n1");
    for (replicas, host) in [(4, "n2"), (8, "n3")] {
        shoal(&cluster, &format!("service scale web={replicas}"));
        assert_eq!(tasks(135..175, host), before, "with {replicas} replicas");
    }
    assert!(distinct(&tasks(175..255, "n1")) >= 7, "new clients get the new tasks");
    shoal(&cluster, "service scale web=1");
    assert_eq!(distinct(&tasks(135..255, "n2")), 1);
}

#[test]
fn clients_reach_their_task_through_a_node_that_has_not_heard_of_it() {
    needs_root!();
    let cluster = Cluster::up_with("id", 1, 1);
    let addresses = "for i in $(seq 135 164); do ip address add 10.88.0.$i/24 dev eth0; done";
    cluster.must(cluster.lab.sh(CLIENT, addresses));
    let flags = "-p 8080:80 --affinity client-ip --constraint node.hostname==n1";
    cluster.responders("web", &flags.split(' ').collect::<Vec<_>>());
    cluster.must(cluster.lab.kill("n2"));
    shoal(&cluster, "service scale --detach web=3");
    cluster.wait("three tasks to run", 30, || {
        let running = shoal(&cluster, "service ls --format {{.Replicas}}");
        anyhow::ensure!(running.starts_with("3/3"), "{running}");
        Ok(())
    });
    let [fresh, stale] = ["n1", "n2"].map(|host| {
        let target = SocketAddr::from((cluster.lab.addr(host), 8080));
        let ask = || (135..165).map(|last| task_for([10, 88, 0, last].into(), target)).collect();
        let tasks: Result<Vec<String>> = cluster.must(cluster.lab.inside(CLIENT, ask));
        cluster.must(tasks)
    });
    assert!(distinct(&fresh) > 1);
    assert_eq!(stale, fresh);
}

#[test]
fn udp_flows_keep_their_task_while_a_service_grows() {
    needs_root!();
    let cluster = Cluster::up_with("iu", 1, 2);
    cluster.responders("web", &["-p", "8080:80/udp", "--replicas", "2", "--affinity", "udp-flow"]);
    let flows = |count| {
        let targets = cluster.lab.public_addrs("n1").into_iter().cycle().take(count);
        let open = |ip: IpAddr| {
            let socket = UdpSocket::bind(if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
            socket.connect((ip, 8080))?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            Ok(socket)
        };
        let sockets: Result<Vec<_>> =
            cluster.must(cluster.lab.inside(CLIENT, || targets.map(open).collect()));
        cluster.must(sockets)
    };
    let tasks = |flows: &[UdpSocket]| {
        let ask = |socket: &UdpSocket| {
            socket.send(b"?")?;
            let mut buffer = [0; 512];
            let length = socket.recv(&mut buffer)?;
            Ok(http::parse_answer(str::from_utf8(&buffer[..length])?)?.task)
        };
        cluster.must(flows.iter().map(ask).collect::<Result<Vec<_>>>())
    };
    let old = flows(100);
    let before = tasks(&old);
    shoal(&cluster, "service scale web=6");
    assert_eq!(tasks(&old), before);
    assert_eq!(distinct(&tasks(&flows(100))), 6, "new flows get the new tasks");
}
