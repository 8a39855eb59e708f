//! Idle connections beside many short ones. `SHOAL_FULL_LOAD=1` makes five million of those, with
//! a flow table of the default size.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::thread;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn, sockopt};
use nix::sys::time::TimeVal;
use shoal_tests::lab::netns::Netns;
use shoal_tests::needs_root;

use crate::common::cluster::{Cluster, Command, RESPONSE_TIMEOUT, connect, counted, node};
use crate::common::{PORT, TASK_PORT, task};

const IDLE: usize = 1_000;
/// The client has so many addresses from 10.88.0.101 on.
const ADDRESSES: u32 = 150;
/// Threads that make short connections, so that CPUs update the table at once.
const CLIENTS: u32 = 2;

/// Makes the connection of this number, from an address and port that no other has. The task closes
/// it, or every fourth one its client resets.
fn short(number: u32, listener: &TcpListener) -> std::io::Result<()> {
    let address = Ipv4Addr::from_bits(node(101).to_bits() + number % ADDRESSES);
    let own = SocketAddrV4::new(address, 1_024 + u16::try_from(number / ADDRESSES).unwrap());
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    socket::bind(fd.as_raw_fd(), &SockaddrIn::from(own))?;
    let mut stream = TcpStream::from(fd);
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    socket::connect(stream.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(node(1), PORT)))?;
    // It may be the other thread's.
    drop(listener.accept()?);
    assert_eq!(stream.read(&mut [0])?, 0);
    if number.is_multiple_of(4) {
        socket::setsockopt(&stream, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 })?;
    }
    Ok(())
}

#[test]
fn idle_connections_on_which_the_server_speaks_first_survive_short_ones() {
    needs_root!();
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let (shorts, flows_max) = match std::env::var_os("SHOAL_FULL_LOAD") {
        Some(_) => (5_000_000, None),
        // A few sets are full of idle connections, so that the overflow maps are used, too.
        None => (30_000, Some(1_200)),
    };
    let mut cluster = Cluster::with(1, &[], |options| options.flows_max = flows_max);
    let inside = Netns::anonymous();
    let netns = inside.fd().try_clone_to_owned().unwrap();
    cluster.daemons[0].ask(Command::Attach(task(7, 1).link(), netns));
    cluster.daemons[0].ask(Command::Apply(1, vec![task(7, 1)]));
    let listener = inside.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, TASK_PORT)).unwrap());
    socket::setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::new(3, 0)).unwrap();
    let last = 100 + ADDRESSES;
    cluster
        .client
        .sh(&format!("seq -f 'addr add 10.88.0.%g/24 dev eth0' 101 {last} | ip -batch -"));

    let open = |_| (connect(node(1)).unwrap(), listener.accept().unwrap().0);
    let mut idle: Vec<_> = cluster.client.run(|| (0..IDLE).map(open).collect());
    thread::scope(|scope| {
        for first in 0..CLIENTS {
            let (client, listener) = (&cluster.client, &listener);
            let all = move || {
                for number in (first..shorts).step_by(CLIENTS as usize) {
                    short(number, listener).unwrap_or_else(|error| panic!("{number}: {error}"));
                }
            };
            scope.spawn(move || client.run(all));
        }
    });
    for (nth, (client, server)) in idle.iter_mut().enumerate() {
        server.write_all(b"!").unwrap();
        client.read_exact(&mut [0]).unwrap_or_else(|error| panic!("connection {nth}: {error}"));
    }
    let counters = cluster.kill().remove(0);
    assert!(counted(&counters, "flow_new") >= u64::from(shorts), "{counters:?}");
    assert_eq!(counted(&counters, "flow_lost"), 0);
}
