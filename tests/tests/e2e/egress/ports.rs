//! The SNAT ports of tasks' egress flows.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{self, AddressFamily, Backlog, SockFlag, SockType, SockaddrIn, sockopt};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::needs_root;

use super::{PORT, TIMEOUT};

/// A server whose connections stay in its kernel: nobody accepts them.
fn listen(cluster: &Cluster, host: &str) -> TcpListener {
    cluster.must(cluster.lab.set_sysctl(host, "net/core/somaxconn", "65535"));
    let listen = || -> Result<TcpListener> {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
        socket::listen(&listener, Backlog::MAXALLOWABLE)?;
        Ok(listener)
    };
    cluster.must(cluster.lab.inside(host, listen).flatten())
}

fn allow_many_files() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
}

/// Connects from a port of its own choice: near the end of its range, the kernel searches long.
fn connect_from(port: u16, to: SocketAddr) -> Result<TcpStream> {
    let SocketAddr::V4(to) = to else { unreachable!("the tests use IPv4") };
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    socket::bind(fd.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port))?;
    let stream = TcpStream::from(fd);
    stream.set_write_timeout(Some(TIMEOUT))?;
    socket::connect(stream.as_raw_fd(), &SockaddrIn::from(to)).map_err(std::io::Error::from)?;
    Ok(stream)
}

#[test]
fn a_task_has_28_000_connections_to_one_server_and_the_host_keeps_its_own_ports() {
    needs_root!();
    allow_many_files();
    let cluster = Cluster::up("op", 1);
    let task = cluster.shells("pool", &[]).remove(0);
    let (listener, server) = (listen(&cluster, CLIENT), (cluster.lab.addr(CLIENT), PORT).into());
    let start = Instant::now();
    let (opened, counted) = (Barrier::new(3), Barrier::new(3));
    let hold = |first: u16| {
        task.inside(|| {
            // A table of descriptors for each half: some machines allow no more than 20,000.
            let open =
                unshare(CloneFlags::CLONE_FILES).map_err(anyhow::Error::from).and_then(|()| {
                    (first..first + 14_000)
                        .map(|port| connect_from(port, server))
                        .collect::<Result<Vec<_>>>()
                });
            opened.wait();
            counted.wait();
            open.map(drop)
        })
    };
    let (took, ports) = std::thread::scope(|scope| {
        let halves = [32_768, 46_768].map(|first| scope.spawn(move || hold(first)));
        opened.wait();
        let took = start.elapsed();
        let accepted =
            listener.set_nonblocking(true).into_iter().flat_map(|()| listener.incoming());
        let ports = accepted.map_while(|stream| Some(stream.ok()?.peer_addr().ok()?.port()));
        let ports: BTreeSet<u16> = ports.collect();
        counted.wait();
        halves.into_iter().for_each(|half| cluster.must(half.join().unwrap()));
        (took, ports)
    });
    println!("{} connections in {took:?}", ports.len());
    assert_eq!(ports.len(), 28_000);
    assert!(took < Duration::from_secs(14), "2,000 a second: {took:?}");
    assert_eq!(ports.range(30_000..61_000).next(), None, "those are the host's");
}

#[test]
fn a_task_sends_2_000_new_udp_flows_a_second_for_longer_than_its_ports_last() {
    needs_root!();
    let cluster = Cluster::up("oq", 1);
    let lab = &cluster.lab;
    let task = cluster.shells("statsd", &[]).remove(0);
    let server = cluster
        .must(lab.inside(CLIENT, || Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))?)).flatten());
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    let start = Instant::now();
    cluster.must(task.inside(|| {
        for (flow, port) in (0..40_000).zip(20_000..) {
            // The rate, not a wait.
            let due = start + Duration::from_micros(500) * flow;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?
                .send_to(b"hits:1|c", (lab.addr(CLIENT), PORT))?;
            ensure!(server.recv(&mut [0; 16]).is_ok(), "flow {flow} is lost");
        }
        Ok(())
    }));
}

#[test]
fn a_host_without_spare_ports_keeps_its_own_and_tells_of_a_shortage_at_once() {
    needs_root!();
    allow_many_files();
    let cluster = Cluster::hosts("os", 1);
    cluster.must(cluster.lab.set_sysctl("n1", "net/ipv4/ip_local_port_range", "1024 60999"));
    cluster.must(cluster.lab.form());
    let task = cluster.shells("pool", &[]).remove(0);
    cluster.must(cluster.lab.open_port(PORT));
    let (listener, server) = (listen(&cluster, "n1"), (cluster.lab.addr("n1"), PORT).into());
    let (open, error) = cluster.must(task.inside(|| {
        let mut open = Vec::new();
        loop {
            match connect_from(32_768 + u16::try_from(open.len())?, server) {
                Ok(stream) => open.push(stream),
                Err(error) => return Ok((open, error.downcast::<std::io::Error>()?)),
            }
        }
    }));
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "after {}", open.len());
    assert!((3_900..=4_536).contains(&open.len()), "{}", open.len());
    for _ in &open {
        let (stream, client) = listener.accept().unwrap();
        assert!(client.port() >= 61_000, "{client}");
        let reset = libc::linger { l_onoff: 1, l_linger: 0 };
        socket::setsockopt(&stream, sockopt::Linger, &reset).unwrap();
    }
    cluster.must(task.inside(|| connect_from(50_000, server)));
    cluster.wait("doctor to say so", 10, || {
        let told = cluster.lab.shoal_output("n1", &["network", "doctor"])?;
        ensure!(String::from_utf8(told.stdout)?.contains("ran out of SNAT ports"), "it does not");
        Ok(())
    });
}

#[test]
fn a_connection_from_a_privileged_port_arrives_from_one() {
    needs_root!();
    let cluster = Cluster::up_with("op", 1, 1);
    let task = cluster.shells("nfs", &[]).remove(0);
    let (listener, server) = (listen(&cluster, CLIENT), (cluster.lab.addr(CLIENT), PORT).into());
    for (own, expected) in [(665, 512..600), (1_023, 512..600), (1_024, 61_000..65_536)] {
        let _open = cluster.must(task.inside(|| connect_from(own, server)));
        let port = u32::from(listener.accept().unwrap().1.port());
        assert!(expected.contains(&port), "{own} became {port}");
    }
}

#[test]
fn a_task_that_sends_first_leaves_from_its_published_port_and_gets_the_response() {
    needs_root!();
    let cluster = Cluster::up_with("oe", 1, 1);
    let lab = &cluster.lab;
    let flags =
        "--mode global -p 5060:5061/udp -p mode=host,published=27015,target=27015,protocol=udp";
    let tasks = cluster.shells("sip", &flags.split(' ').collect::<Vec<_>>());
    let bind = |port| -> Result<UdpSocket> {
        let socket = UdpSocket::bind((std::net::Ipv6Addr::UNSPECIFIED, port))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket)
    };
    for (task, (own, published)) in
        tasks.iter().flat_map(|task| [(task, (5_061, 5_060)), (task, (27_015, 27_015))])
    {
        let socket = cluster.must(task.inside(|| bind(own)));
        // Several peers, so that the ring names the other task for some.
        for family in [0, 1].repeat(5) {
            let peer = cluster.must(lab.inside(CLIENT, || bind(0)).flatten());
            socket
                .send_to(b"hello", (lab.addrs(CLIENT)[family], peer.local_addr().unwrap().port()))
                .unwrap();
            let (_, from) = peer.recv_from(&mut [0; 16]).unwrap();
            assert_eq!(
                (from.ip().to_canonical(), from.port()),
                (lab.addrs(&task.host)[family], published)
            );
            peer.send_to(b"welcome", from).unwrap();
            assert_eq!(socket.recv(&mut [0; 16]).unwrap(), 7);
        }
    }
}
