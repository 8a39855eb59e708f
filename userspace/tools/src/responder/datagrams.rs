//! The UDP side of `shoal responder`.
//!
//! Several sockets share the port, so that one CPU does not limit a benchmark. The kernel gives all
//! datagrams of a flow to the same socket, which keeps their answers in order.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;

use bytes::Bytes;
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;
use tokio::runtime::Handle;

const SOCKETS_MAX: usize = 16;
/// Clients whose answers one socket remembers.
const CLIENTS_MAX: usize = 256;

/// Answers every datagram from now on, padded with spaces to the question's length.
pub fn serve(
    address: SocketAddr,
    answer: impl Fn(SocketAddr) -> Bytes + Clone + Send + 'static,
) -> io::Result<()> {
    for _ in 0..Handle::current().metrics().num_workers().min(SOCKETS_MAX) {
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None)?;
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        tokio::spawn(answer_all(UdpSocket::from_std(socket.into())?, answer.clone()));
    }
    Ok(())
}

async fn answer_all(socket: UdpSocket, answer: impl Fn(SocketAddr) -> Bytes) {
    let (mut buffer, mut answers) = (vec![0; 64 << 10], HashMap::new());
    loop {
        // Errors are those of single clients (an ICMP answer): the next datagram is another's.
        if let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            if answers.len() == CLIENTS_MAX {
                answers.clear();
            }
            let mut padded = answers.entry(client).or_insert_with(|| answer(client)).to_vec();
            padded.resize(padded.len().max(length), b' ');
            let _ = socket.send_to(&padded, client).await;
        }
    }
}
