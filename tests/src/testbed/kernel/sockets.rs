//! The TCP sockets of a case, in a network namespace of its own.

use std::net::{IpAddr, SocketAddr, SocketAddrV4, TcpListener};
use std::os::fd::{AsRawFd as _, OwnedFd};

use anyhow::{Result, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrStorage, bind, connect, setsockopt,
    socket, sockopt,
};

use crate::testbed::world::{INTERFACE, beside};
use crate::testbed::{Case, Context};

/// Calls `run` on a thread that has the sockets of the case's context, if there are any.
pub(super) fn with_sockets<T: Send>(
    case: &Case,
    run: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let Context { listener, connection, .. } = case.context;
    if listener.is_none() && connection.is_none() {
        return run();
    }
    let is_ipv6 = case.packet.get(12) == Some(&0x86);
    let run = || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let _ends = connection.map(|ends| establish(ends, is_ipv6)).transpose()?;
        let _listener = listener.map(|port| TcpListener::bind(("::", port))).transpose()?;
        run()
    };
    std::thread::scope(|scope| scope.spawn(run).join().expect("it does not panic"))
}

/// Returns the client's socket and the server's. No listener remains.
fn establish(ends: [SocketAddrV4; 2], is_ipv6: bool) -> Result<[OwnedFd; 2]> {
    let family = if is_ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet };
    make_all_addresses_local(family)?;
    let listener = TcpListener::bind(("::", ends[1].port()))?;
    let [from, to] = ends.map(|end| {
        let address: IpAddr = if is_ipv6 { beside(*end.ip()).into() } else { (*end.ip()).into() };
        SockaddrStorage::from(SocketAddr::new(address, end.port()))
    });
    let client = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&client, sockopt::IpFreebind, &true)?;
    bind(client.as_raw_fd(), &from)?;
    connect(client.as_raw_fd(), &to)?;
    Ok([client, listener.accept()?.0.into()])
}

/// `ip link set lo up` and `ip route add local default dev lo`: a guest has no such program.
fn make_all_addresses_local(family: AddressFamily) -> Result<()> {
    let (loopback, up) = (INTERFACE.to_ne_bytes(), libc::IFF_UP.to_ne_bytes());
    request(libc::RTM_SETLINK, &[[0; 4], loopback, up, up])?;
    let route = [libc::RT_TABLE_LOCAL, libc::RTPROT_BOOT, libc::RT_SCOPE_HOST, libc::RTN_LOCAL];
    let ([a, b], [c, d]) = (8_u16.to_ne_bytes(), libc::RTA_OIF.to_ne_bytes());
    request(libc::RTM_NEWROUTE, &[[family as u8, 0, 0, 0], route, [0; 4], [a, b, c, d], loopback])
}

/// Sends the kernel a routing message, and waits for its acknowledgement.
fn request(kind: u16, words: &[[u8; 4]]) -> Result<()> {
    let length = u32::try_from(16 + size_of_val(words))?.to_ne_bytes();
    let flags = u16::try_from(libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE)?;
    let (kind, flags) = (kind.to_ne_bytes(), flags.to_ne_bytes());
    let message = [&length[..], &kind, &flags, &[0; 8], words.as_flattened()].concat();
    let protocol = SockProtocol::NetlinkRoute;
    let netlink = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
    nix::unistd::write(&netlink, &message)?;
    let mut response = [0; 20];
    nix::unistd::read(&netlink, &mut response)?;
    let [.., a, b, c, d] = response;
    let errno = -i32::from_ne_bytes([a, b, c, d]);
    ensure!(errno == 0, "cannot set up the loopback: {}", std::io::Error::from_raw_os_error(errno));
    Ok(())
}
