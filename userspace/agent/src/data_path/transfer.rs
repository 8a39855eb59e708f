//! Both ends of the [path test](shoal_routing::driver::path_test): an echo server, and its client.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_routing::driver::path_test::{PORT, address};
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::dataplane::Routes;

/// Sent each way: several GSO packets at any MTU.
const BYTES: usize = 64 << 10;
/// For the handshake, and again for the data: enough for one lost segment on a slow path.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Tests that run at once, at each end.
pub(super) const CONCURRENT: usize = 256;

/// How a test has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Unconnected,
    Stalled,
}

/// Echoes at the address of this node's number. Never returns.
pub(super) async fn serve(mut routes: watch::Receiver<Arc<Routes>>) {
    let mut own = 0;
    loop {
        let changed = async { routes.wait_for(|it| it.own != own).await.map(|it| it.own) };
        own = tokio::select! {
            Ok(number) = changed => number,
            Ok(()) = accept(own), if own != 0 => own,
            else => return std::future::pending().await,
        };
    }
}

async fn accept(own: u16) -> io::Result<()> {
    let listener = TcpListener::bind(SocketAddr::from((address(own), PORT))).await;
    let listener =
        listener.inspect_err(|error| tracing::debug!(%error, "path test unavailable"))?;
    let mut echoes = JoinSet::new();
    loop {
        let accepted = listener.accept().await;
        while echoes.try_join_next().is_some() {}
        match accepted {
            Ok((stream, _)) if echoes.len() < CONCURRENT => {
                echoes.spawn(timeout(TIMEOUT * 2, echo(stream)));
            }
            Ok(_) => {}
            Err(_) => sleep(TIMEOUT).await,
        }
    }
}

async fn echo(mut stream: TcpStream) -> io::Result<()> {
    let mut data = vec![0; BYTES];
    stream.read_exact(&mut data).await?;
    stream.write_all(&data).await
}

/// Tests the path between two nodes, by their numbers. An error says nothing about the path, as
/// when the other daemon is down and its kernel refuses.
pub(super) async fn test([from, to]: [u16; 2], mss: u32) -> io::Result<Option<Failure>> {
    let socket = TcpSocket::new_v4()?;
    SockRef::from(&socket).set_tcp_mss(mss)?;
    socket.bind((address(from), 0).into())?;
    let Ok(connected) = timeout(TIMEOUT, socket.connect((address(to), PORT).into())).await else {
        return Ok(Some(Failure::Unconnected));
    };
    let (mut stream, mut sent, mut echoed) = (connected?, vec![0_u8; BYTES], vec![0; BYTES]);
    rand::fill(&mut sent[..]);
    let exchange = async {
        stream.write_all(&sent).await?;
        stream.read_exact(&mut echoed).await
    };
    timeout(TIMEOUT, exchange).await.unwrap_or(Ok(0))?;
    Ok((echoed != sent).then_some(Failure::Stalled))
}
