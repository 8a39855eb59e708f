//! Addresses that have gone, and ports that a client uses twice.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn, sockopt};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::{FAMILIES, PORT, addresses, at, names, shells};

#[test]
fn a_proxy_with_old_addresses_of_tasks_loses_nothing_and_an_unknown_address_refuses() {
    needs_root!();
    let cluster = Cluster::up_with("ng", 1, 1);
    cluster.shoal(&["network", "create", "--ipv6", "back"]);
    // With a published port, a task gets connections only once it listens.
    let flags = "--network back --replicas 2 --update-order start-first -p 8080:80";
    cluster.responders("web", &flags.split(' ').collect::<Vec<_>>());
    cluster.responders("plain", &["--network", "back", "--endpoint-mode", "dnsrr"]);
    let proxy = shells(&cluster, "proxy", "back").remove(0);
    let of = |name| {
        FAMILIES
            .iter()
            .flat_map(|family| cluster.must(addresses(&cluster, &proxy, name, family)))
            .collect::<Vec<_>>()
    };
    let (old, plain, service) = (of("tasks.web"), of("plain"), of("web"));

    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                old.iter().try_for_each(|address| at(&proxy, *address, 2).map(drop))?;
            }
            anyhow::Ok(())
        });
        let updated = cluster.lab.shoal("n1", &["service", "update", "--quiet", "--force", "web"]);
        is_over.store(true, Ordering::Relaxed);
        cluster.must(updated);
        cluster.must(asking.join().unwrap());
    });
    assert!(of("tasks.web").iter().all(|address| !old.contains(address)));
    for address in &old {
        assert_eq!(cluster.must(at(&proxy, *address, 30)).len(), 2, "{address}");
    }

    cluster.shoal(&["service", "scale", "plain=0", "web=0"]);
    let IpAddr::V4(known) = old[0] else { unreachable!("IPv4 comes first") };
    let unknown = Ipv4Addr::from_bits(known.to_bits() | 0xf0).into();
    for address in [old, plain, service, vec![unknown]].concat() {
        cluster.wait(&format!("{address} to refuse"), 10, || {
            let connected = proxy
                .inside(|| Ok(TcpStream::connect_timeout(&(address, PORT).into(), TIMEOUT / 2)))?;
            anyhow::ensure!(
                matches!(&connected, Err(it) if it.kind() == ErrorKind::ConnectionRefused),
                "{connected:?}"
            );
            Ok(())
        });
    }
}

#[test]
fn a_members_address_leads_to_no_other_member_while_it_stops_or_afterwards() {
    needs_root!();
    let cluster = Cluster::up_with("nm", 1, 1);
    cluster.shoal(&["network", "create", "back"]);
    let flags = "--network back --replicas 2 --hostname shard-{{.Task.Slot}} --ready tcp:80";
    cluster.responders("shard", &flags.split(' ').collect::<Vec<_>>());
    let clients = shells(&cluster, "app", "back");
    let address = || {
        let found = addresses(&cluster, &clients[0], "shard-1", FAMILIES[0]);
        cluster.must(found).pop_first().expect("a name that resolves has an address")
    };
    let (old, only_first) = (address(), names("shard", 1));
    let answering = || clients.iter().flat_map(|client| at(client, old, 1).unwrap_or_default());

    std::thread::scope(|scope| {
        let mut answers = BTreeSet::from_iter(answering());
        let restart = scope.spawn(|| cluster.shoal(&["task", "restart", "--force", "shard.1"]));
        while !restart.is_finished() {
            answers.extend(answering());
        }
        assert_eq!(answers, only_first);
    });
    assert_eq!(answering().next(), None);
    assert_eq!(cluster.must(at(&clients[0], address(), 4)), only_first);
}

fn connect_from(port: u16, to: IpAddr) -> Result<TcpStream> {
    let IpAddr::V4(to) = to else { unreachable!("the test uses IPv4") };
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    socket::setsockopt(&fd, sockopt::ReuseAddr, &true)?;
    socket::bind(fd.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port))?;
    let stream = TcpStream::from(fd);
    stream.set_write_timeout(Some(TIMEOUT / 2))?;
    socket::connect(stream.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(to, PORT)))?;
    Ok(stream)
}

/// Asks all from one socket before it reads, and checks who responds.
fn each_responds(asked: &[SocketAddr]) -> Result<()> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    // The first round tells the task's node of the flows.
    for to in asked {
        socket.send_to(b"?", to)?;
        assert_eq!(socket.recv_from(&mut [0; 256])?.1, *to);
    }
    for _ in 0..20 {
        asked.iter().try_for_each(|to| socket.send_to(b"?", to).map(drop))?;
        let from = asked.iter().map(|_| Ok(socket.recv_from(&mut [0; 256])?.1));
        let from = from.collect::<Result<Vec<_>>>()?;
        assert!(asked.iter().all(|to| from.contains(to)), "{from:?} respond for {asked:?}");
    }
    Ok(())
}

#[test]
fn one_port_reaches_a_service_its_task_and_two_nodes_at_a_time() {
    needs_root!();
    let cluster = Cluster::up_with("nc", 1, 1);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "back"]);
    cluster.responders("db", &["--network", "back", "-p", "5353:80/udp"]);
    for app in shells(&cluster, "app", "back") {
        let of =
            |name| cluster.must(addresses(&cluster, &app, name, FAMILIES[0])).pop_first().unwrap();
        let (service, task) = (of("db"), of("tasks.db"));
        for (port, order) in [(41_000, [service, task]), (41_001, [task, service])] {
            cluster.must(app.inside(|| {
                let mut both = [connect_from(port, order[0])?, connect_from(port, order[1])?];
                for turn in [0, 1].repeat(3) {
                    http::get_on(&mut both[turn], "/", TIMEOUT, true)?;
                }
                each_responds(&order.map(|address| SocketAddr::new(address, PORT)))
            }));
        }
    }
    let nodes = ["n1", "n2"].map(|node| SocketAddr::from((lab.addr(node), 5_353)));
    cluster.must(lab.inside(CLIENT, || each_responds(&nodes)).flatten());
}
