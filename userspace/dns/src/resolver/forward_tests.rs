//! The forwarding of external names, to scripted servers on loopback.

use std::net::UdpSocket;
use std::time::Duration;

use futures::future::join_all;
use hickory_proto::rr::rdata::SOA;
use hickory_server::net::xfer::Protocol;
use shoal_api::RouteNetwork;
use tokio::time::{Instant, advance, pause, resume, sleep};

use super::example::{FRONT, many, names, names_in};
use super::serving::Serving;
use super::tests::{data, forwarder, query, serve};
use super::upstream::HEDGE_DELAY;
use super::*;

/// The names that a server was asked for.
type Log = Arc<Mutex<Vec<String>>>;

/// Starts a server that responds after a delay. `count` gives a name's number of addresses, or
/// `None` if it does not exist. Like some routers, the server never truncates a response.
fn upstream(delay: Duration, count: fn(&str) -> Option<u8>) -> (SocketAddr, Log) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    let (address, log) = (socket.local_addr().unwrap(), Log::default());
    let (socket, seen) = (tokio::net::UdpSocket::from_std(socket).unwrap(), Arc::clone(&log));
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let asked = Message::from_vec(&buffer[..length]).unwrap();
            let (name, mut response) =
                (asked.queries[0].name().clone(), answer_to(&asked.metadata));
            seen.lock().push(name.to_ascii());
            response.queries = asked.queries;
            match count(&name.to_ascii()) {
                Some(count) => response.answers.extend((1..=count).map(|last| {
                    Record::from_rdata(
                        name.clone(),
                        60,
                        RData::A(Ipv4Addr::new(192, 0, 2, last).into()),
                    )
                })),
                None => {
                    response.metadata.response_code = ResponseCode::NXDomain;
                    let soa = SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 900);
                    response.add_authority(Record::from_rdata(Name::root(), 900, RData::SOA(soa)));
                }
            }
            sleep(delay).await;
            socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        }
    });
    (address, log)
}

fn serve_with(forwarder: Forwarder) -> (SocketAddr, Serving) {
    serve(Resolver::new(vec![FRONT], names("web", false), forwarder))
}

async fn lookup(server: SocketAddr, name: &str) -> Message {
    query(server, name, RecordType::A, Protocol::Udp).await
}

async fn pass(seconds: u64) {
    pause();
    advance(Duration::from_secs(seconds)).await;
    resume();
}

#[tokio::test]
async fn equal_queries_are_merged_and_responses_are_kept_until_they_expire() {
    let (up, log) = upstream(Duration::from_millis(50), |name| (name == "a.test.").then_some(1));
    let (server, _serving) = serve_with(forwarder(&[up]));
    let both = || {
        join_all(
            ["a.test.", "A.Test.", "b.test."].repeat(7).into_iter().map(|it| lookup(server, it)),
        )
    };
    assert_eq!(data(&both().await[1]), ["192.0.2.1"]);
    both().await;
    assert_eq!(log.lock().len(), 2, "{log:?}");
    pass(20).await;
    let ttl = both().await[0].answers[0].ttl;
    assert!((30..=40).contains(&ttl), "{ttl}");
    assert_eq!(log.lock()[2..], ["b.test."], "a negative response expires sooner");
    pass(41).await;
    lookup(server, "a.test.").await;
    assert_eq!(log.lock()[3..], ["a.test."]);

    let (other, _) = upstream(Duration::ZERO, |_| Some(2));
    let (server, _serving) = serve_with(forwarder(&[other]));
    assert_eq!(data(&lookup(server, "a.test.").await).len(), 2, "its servers are others");
}

#[tokio::test]
async fn a_silent_first_server_costs_a_moment_and_nothing_once_it_is_known() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (up, _) = upstream(Duration::ZERO, |name| (name == "a.test.").then_some(1));
    let (server, _serving) = serve_with(forwarder(&[silent.local_addr().unwrap(), up]));
    // Each lookup is far quicker than the server's timeout of 4 s.
    let began = Instant::now();
    let response = lookup(server, "a.test.").await;
    assert!((HEDGE_DELAY..Duration::from_secs(2)).contains(&began.elapsed()));
    assert_eq!((data(&response).len(), response.answers[0].ttl), (1, 5));
    pass(5).await;
    lookup(server, "a.test.").await;
    pass(5).await;
    let began = Instant::now();
    assert_eq!(lookup(server, "b.test.").await.metadata.response_code, ResponseCode::NXDomain);
    assert!(began.elapsed() < Duration::from_secs(2));
}

#[tokio::test]
async fn a_slow_first_server_is_not_overruled_by_one_that_lacks_its_names() {
    let (private, _) = upstream(2 * HEDGE_DELAY, |_| Some(1));
    let (public, log) = upstream(Duration::ZERO, |_| None);
    let (server, _serving) = serve_with(forwarder(&[private, public]));
    assert_eq!(data(&lookup(server, "intranet.test.").await), ["192.0.2.1"]);
    assert_eq!(*log.lock(), ["intranet.test."]);
}

#[tokio::test]
async fn a_response_that_exceeds_the_offered_size_is_truncated_and_not_lost() {
    let (up, _) = upstream(Duration::ZERO, |_| Some(40));
    let (server, _serving) = serve_with(forwarder(&[up]));
    let response = lookup(server, "many.test.").await;
    assert!(response.metadata.truncation && (20..40).contains(&response.answers.len()));
    let whole = query(server, "many.test.", RecordType::A, Protocol::Tcp).await;
    assert_eq!(whole.answers.len(), 40, "although the server has no TCP");
}

#[tokio::test]
async fn a_short_name_is_tried_in_the_search_domains() {
    let (up, log) =
        upstream(Duration::ZERO, |name| ["nas.b.test.", "router."].contains(&name).then_some(1));
    let search = vec!["a.test".into(), "b.test".into()];
    let (server, _serving) = serve_with(Forwarder::new(&[up], Vec::new(), search));
    assert_eq!(data(&lookup(server, "nas.").await), ["192.0.2.1", "nas.b.test."]);
    assert_eq!(data(&lookup(server, "router.").await), ["192.0.2.1"]);
    assert_eq!(lookup(server, "x.y.").await.metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(*log.lock(), ["nas.", "nas.a.test.", "nas.b.test.", "router.", "x.y."]);
}

#[tokio::test]
async fn a_search_goes_on_after_a_name_without_addresses() {
    let (up, _) = upstream(Duration::ZERO, |name| Some(u8::from(name == "app.b.test.")));
    let search = vec!["a.test".into(), "b.test".into()];
    let (server, _serving) = serve_with(Forwarder::new(&[up], Vec::new(), search));
    assert_eq!(data(&lookup(server, "app.").await), ["192.0.2.1", "app.b.test."]);
    assert!(lookup(server, "other.").await.answers.is_empty());
}

#[tokio::test]
async fn the_name_of_a_service_without_tasks_never_leaves_the_node() {
    let (up, log) = upstream(Duration::ZERO, |_| Some(1));
    let with_db = RouteNetwork { dnsrr_names: vec!["db".into()], ..RouteNetwork::default() };
    for (names, name) in [
        (many("web", 0), "tasks.web."),
        (names_in("web", with_db.clone()), "DB."),
        (names_in("web", with_db.clone()), "db.front."),
        (names_in("web", with_db), "_80._tcp.tasks.db."),
    ] {
        let forwarder = Forwarder::new(&[up], Vec::new(), vec!["corp.test".into()]);
        let (server, _serving) = serve(Resolver::new(vec![FRONT], names, forwarder));
        let long = format!("{name}corp.test.");
        for name in [name, &long] {
            assert_eq!(lookup(server, name).await.metadata.response_code, ResponseCode::NXDomain);
        }
        assert!(log.lock().is_empty(), "{name}");
        pass(2).await;
        assert_eq!(data(&lookup(server, &long).await), ["192.0.2.1"], "outside of a search");
        log.lock().clear();
    }
}

#[tokio::test]
async fn a_service_without_ipv6_gets_no_address_from_a_search_domain() {
    let (up, log) = upstream(Duration::ZERO, |_| Some(1));
    let (server, _serving) =
        serve_with(Forwarder::new(&[up], Vec::new(), vec!["corp.test".into()]));
    for name in ["web.", "web.corp.test."] {
        let response = query(server, name, RecordType::AAAA, Protocol::Udp).await;
        assert_eq!(
            (response.metadata.response_code, data(&response)),
            (ResponseCode::NoError, vec![])
        );
    }
    assert!(log.lock().is_empty());
    assert_eq!(data(&lookup(server, "web.corp.test.").await), ["192.0.2.1"]);
}

/// Serves a task on an internal network, which reaches only the second of its servers.
fn serve_inside(inside: SocketAddr) -> (SocketAddr, Serving, Log) {
    let (outside, log) = upstream(Duration::ZERO, |_| Some(1));
    let sockets = TaskSockets::new(TaskSockets::open(inside).unwrap()).unwrap();
    let forwarder = Forwarder::new(&[outside, inside], vec![sockets], vec![".".into()]);
    let (server, serving) = serve(Resolver::new(vec![FRONT], names("web", true), forwarder));
    (server, serving, log)
}

#[tokio::test]
async fn queries_that_share_a_tasks_socket_get_their_own_responses() {
    let (up, _) = upstream(Duration::ZERO, |name| name.split('.').next()?.parse().ok());
    let (server, _serving, outside) = serve_inside(up);
    join_all((1..=50).map(async |count| {
        let response = query(server, &format!("{count}.test."), RecordType::A, Protocol::Tcp).await;
        assert_eq!(response.answers.len(), count);
    }))
    .await;
    assert!(outside.lock().is_empty());
}

#[tokio::test]
async fn a_tasks_tcp_socket_serves_one_query_after_another() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let up = listener.local_addr().unwrap();
    // Its UDP port is another one, so only TCP reaches it.
    let resolver = Resolver::new(vec![FRONT], many("big", 100), Forwarder::default());
    let _up =
        Serving::start(resolver.into(), UdpSocket::bind("127.0.0.1:0").unwrap(), listener).unwrap();
    let (server, _serving, _) = serve_inside(up);
    for _ in 0..3 {
        let response = query(server, "tasks.big.", RecordType::A, Protocol::Tcp).await;
        assert_eq!(response.answers.len(), 100);
    }
}
