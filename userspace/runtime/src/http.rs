//! One HTTP request on a connection of its own, as volume plugins and engines take them.

use std::io;

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

pub(crate) async fn send(
    stream: io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static>,
    request: Request<Full<Bytes>>,
) -> io::Result<hyper::Response<hyper::body::Incoming>> {
    let (mut sender, connection) =
        handshake(TokioIo::new(stream?)).await.map_err(io::Error::other)?;
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(io::Error::other)
}
