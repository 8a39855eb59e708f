//! Answers at a manager's port: HTTP/2 over the connections that [`accept`] lets in.

use std::future::ready;
use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use shoal_api::bulk::{FRAME_BYTES, WINDOW_BYTES};
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::{Error, Server};

use crate::accept::{Incoming, accept};
use crate::credentials::Credentials;
use crate::dial::BULK_KEEPALIVE_TIMEOUT;

/// A peer that is silent for this long, and for as long after a ping, is gone: a host that was cut
/// off must not keep its streams.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// Calls of one connection at a time. Each may hold a message in memory; a node's session needs
/// three, and a user's logs one for each of a node's tasks.
const STREAMS: u32 = 256;

/// Serves members and, for as long as one call takes, strangers, until it is dropped.
///
/// # Errors
/// The port has failed.
pub async fn serve(
    listener: TcpListener,
    credentials: &Credentials,
    routes: Routes,
) -> Result<(), Error> {
    // The windows are a setting of the whole server, so bulk connections have one of their own.
    let (to_bulk, bulk) = futures::channel::mpsc::unbounded::<io::Result<Incoming>>();
    let others = accept(listener, credentials).filter_map(move |incoming| {
        ready(match incoming {
            Ok(incoming) if incoming.is_bulk() => {
                to_bulk.unbounded_send(Ok(incoming)).ok().and(None)
            }
            other => Some(other),
        })
    });
    let server = || {
        Server::builder().http2_keepalive_interval(Some(KEEPALIVE)).max_concurrent_streams(STREAMS)
    };
    let others = server()
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .add_routes(routes.clone())
        .serve_with_incoming(others.boxed());
    let bulk = server()
        .http2_keepalive_timeout(Some(BULK_KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .add_routes(routes)
        .serve_with_incoming(bulk.boxed());
    tokio::try_join!(others, bulk).map(drop)
}
