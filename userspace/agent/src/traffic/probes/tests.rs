//! Checks against servers on the loopback interface. Those against nginx and dnsmasq are among the
//! cluster tests.

use tokio::net::{TcpListener, UdpSocket};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic_health::ServingStatus;

use super::*;

/// Makes one attempt with a new prober, whose probe names no port yet.
async fn check(probe: &str, target: SocketAddr) -> Result<(), FailureKind> {
    let outcome = prober(probe, target).attempt(target).await.unwrap();
    outcome.map_err(|failure| failure.kind)
}

fn prober(probe: &str, target: SocketAddr) -> Prober {
    let (kind, argument) = probe.split_once('/').unwrap_or((probe, ""));
    let probe = format!("{kind}:{}/{argument}", target.port());
    Prober::new(ReadinessCheck::default(), probe.parse().unwrap(), None)
}

#[tokio::test]
async fn a_grpc_check_passes_only_while_its_service_is_serving() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap();
    let (reporter, health) = tonic_health::server::health_reporter();
    tokio::spawn(Server::builder().serve_with_incoming(health, TcpListenerStream::new(listener)));
    assert_eq!(check("grpc", target).await, Ok(()));
    assert_eq!(check("grpc/shop.Cart", target).await, Err(FailureKind::Rejected));
    reporter.set_service_status("shop.Cart", ServingStatus::Serving).await;
    assert_eq!(check("grpc/shop.Cart", target).await, Ok(()));
    reporter.set_service_status("shop.Cart", ServingStatus::NotServing).await;
    assert_eq!(check("grpc/shop.Cart", target).await, Err(FailureKind::Rejected));
    assert_eq!(check("grpcs", target).await, Err(FailureKind::Broken));
}

#[tokio::test]
async fn a_server_that_accepts_and_never_responds_is_not_silent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = listener.local_addr().unwrap();
    let checks = ["http", "https", "grpc"].map(|kind| check(kind, target));
    assert_eq!(futures::future::join_all(checks).await, [Err(FailureKind::Broken); 3]);
}

#[tokio::test]
async fn a_udp_check_needs_a_response_only_to_a_payload() {
    for address in ["127.0.0.1:0", "[::1]:0"] {
        let server = UdpSocket::bind(address).await.unwrap();
        let target = server.local_addr().unwrap();
        tokio::spawn(async move {
            let mut request = [0; 512];
            while let Ok((length, from)) = server.recv_from(&mut request).await {
                if request[..length] == *b"ping\n" {
                    server.send_to(b"pong", from).await.unwrap();
                }
            }
        });
        let checks = ["udp", "udp/ping%0a", "udp/other", "dns"].map(|it| check(it, target));
        let silent = Err(FailureKind::Silent);
        assert_eq!(futures::future::join_all(checks).await, [Ok(()), Ok(()), silent, silent]);
    }
}

#[tokio::test]
async fn an_icmp_error_also_fails_the_next_udp_check() {
    // A connected socket takes only its peer's datagrams, so the port counts as closed.
    let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let target = server.local_addr().unwrap();
    server.connect(target).await.unwrap();
    let mut prober = prober("udp", target);
    let failure = prober.attempt(target).await.unwrap().unwrap_err();
    assert_eq!(failure.kind, FailureKind::Closed);
    // Now there is no error, as when the host's rate limit suppresses it.
    drop(server);
    let _open = UdpSocket::bind(target).await.unwrap();
    assert_eq!(prober.attempt(target).await.unwrap(), Err(failure));
}
