//! The name server on loopback, asked over real sockets; whom it asks is another one of it.

use std::net::{TcpListener, UdpSocket};

use futures::FutureExt as _;
use hickory_proto::op::{Edns, MessageType};
use hickory_server::net::xfer::Protocol;
use shoal_api::{ContainerSpec, DnsConfig, RouteNetwork, TaskSpec};
use tokio::net;

use super::example::{FRONT, many, names, names_in};
use super::serving::Serving;
use super::*;

pub(super) fn forwarder(servers: &[SocketAddr]) -> Forwarder {
    Forwarder::new(servers, Vec::new(), vec![".".into()])
}

/// A name server at a loopback address of its own.
pub(super) fn serve(resolver: Resolver) -> (SocketAddr, Serving) {
    // A free UDP port may be in use for TCP, by any connection of another test.
    let bind_both = |_| {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = udp.local_addr().unwrap();
        TcpListener::bind(address).ok().map(|tcp| (address, udp, tcp))
    };
    let (address, udp, tcp) = (0..100).find_map(bind_both).expect("a port free for UDP and TCP");
    (address, Serving::start(resolver.into(), udp, tcp).unwrap())
}

pub(super) async fn query(
    server: SocketAddr,
    name: &str,
    of: RecordType,
    protocol: Protocol,
) -> Message {
    let mut question = Message::query();
    question.metadata.recursion_desired = true;
    question.add_query(Query::query(Name::from_ascii(name).unwrap(), of));
    let request = wire::decode(&question.to_vec().unwrap(), protocol).unwrap();
    exchange::from_host(server, &Question::new(&request, question.queries.remove(0))).await.unwrap()
}

pub(super) fn data(message: &Message) -> Vec<String> {
    let mut data: Vec<_> = message.answers.iter().map(|record| record.data.to_string()).collect();
    data.sort_unstable();
    data
}

#[tokio::test]
async fn names_of_the_networks_are_answered_here_and_others_elsewhere() {
    let outside = Resolver::new(vec![FRONT], names("outside", true), Forwarder::default());
    let (upstream, _up) = serve(outside);
    let resolver = Resolver::new(vec![FRONT], names("web", false), forwarder(&[upstream]));
    let (server, _serving) = serve(resolver);
    for protocol in [Protocol::Udp, Protocol::Tcp] {
        let ask = |name, of| query(server, name, of, protocol);
        assert_eq!(data(&ask("Web.", RecordType::A).await), ["10.1.0.9"]);
        assert_eq!(data(&ask("tasks.web.", RecordType::A).await), ["10.1.0.1", "10.1.0.2"]);
        let six = ask("web.front.", RecordType::AAAA).await;
        assert_eq!((six.metadata.response_code, data(&six)), (ResponseCode::NoError, vec![]));
        let reverse = ask("2.0.1.10.in-addr.arpa.", RecordType::PTR).await;
        assert_eq!(data(&reverse), ["web.2.id.front."]);
        assert_eq!(data(&ask("outside.", RecordType::A).await), ["10.1.0.9"]);
        let nobody = ask("nobody.", RecordType::A).await;
        assert_eq!(nobody.metadata.response_code, ResponseCode::NXDomain);
    }
}

#[tokio::test]
async fn on_a_network_with_ipv6_both_kinds_of_addresses_are_answered_and_looked_back() {
    let subnet6 = "fd00:1::/64".to_owned();
    let names = names_in("web", RouteNetwork { subnet6, ..RouteNetwork::default() });
    let (server, _serving) = serve(Resolver::new(vec![FRONT], names, Forwarder::default()));
    let ask = |name, of| query(server, name, of, Protocol::Udp);
    assert_eq!(data(&ask("web.", RecordType::A).await), ["10.1.0.9"]);
    assert_eq!(data(&ask("web.", RecordType::AAAA).await), ["fd00:1::a01:9"]);
    let each = data(&ask("tasks.web.", RecordType::AAAA).await);
    assert_eq!(each, ["fd00:1::a01:1", "fd00:1::a01:2"]);
    let address: IpAddr = "fd00:1::10.1.0.2".parse().unwrap();
    let reverse = Name::from(address).to_ascii();
    assert_eq!(data(&ask(&reverse, RecordType::PTR).await), ["web.2.id.front."]);
}

#[tokio::test]
async fn a_port_of_a_service_is_found_and_mail_is_nobodys() {
    let (server, _serving) =
        serve(Resolver::new(vec![FRONT], names("web", true), Forwarder::default()));
    let ask = |name, of| query(server, name, of, Protocol::Udp);
    for name in ["_80._tcp.web.", "80.tcp.web.front."] {
        let found = ask(name, RecordType::SRV).await;
        assert_eq!(data(&found), ["0 0 80 web.front."], "{name}");
        let addresses = found.additionals.iter().map(|record| record.data.to_string());
        assert_eq!(addresses.collect::<Vec<_>>(), ["10.1.0.9"]);
    }
    let each = data(&ask("_53._udp.tasks.web.", RecordType::SRV).await);
    assert_eq!(each, ["0 0 53 web.1.id.front.", "0 0 53 web.2.id.front."]);
    for (name, of) in [("web.", RecordType::MX), ("_http._tcp.web.", RecordType::SRV)] {
        let none = ask(name, of).await;
        assert_eq!((none.metadata.response_code, data(&none)), (ResponseCode::NoError, vec![]));
    }
    let nobody = ask("_80._tcp.nobody.", RecordType::SRV).await;
    assert_eq!(nobody.metadata.response_code, ResponseCode::NXDomain);
}

#[tokio::test]
async fn before_it_knows_its_networks_it_says_no_name_is_wrong() {
    let nobody = watch::channel(Names::default()).1;
    let (server, _serving) = serve(Resolver::new(vec![FRONT], nobody, Forwarder::default()));
    let answer = query(server, "web.", RecordType::A, Protocol::Udp).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
}

#[tokio::test]
async fn a_server_that_refuses_or_is_not_there_is_passed_over() {
    let gone = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let refusing = Resolver::new(vec![FRONT], names("web", false), forwarder(&[gone]));
    let (refusing, _first) = serve(refusing);
    let (knowing, _second) =
        serve(Resolver::new(vec![FRONT], names("outside", true), Forwarder::default()));
    let resolver =
        Resolver::new(vec![FRONT], names("web", false), forwarder(&[gone, refusing, knowing]));
    let (server, _third) = serve(resolver);
    let found = query(server, "outside.", RecordType::A, Protocol::Udp).await;
    assert_eq!(data(&found), ["10.1.0.9"]);
}

/// The code of the answer to these bytes, if there is any.
async fn code(asked: &[u8]) -> Option<ResponseCode> {
    let resolver = Resolver::new(vec![FRONT], names("web", true), Forwarder::default());
    let answer = resolver.respond(asked, Protocol::Udp).await?;
    assert_eq!(answer[..2], asked[..2], "the answer names its question");
    Some(Message::from_vec(&answer).unwrap().metadata.response_code)
}

#[tokio::test]
async fn what_is_no_question_is_refused_and_an_answer_is_not_answered() {
    let good = |change: fn(&mut Message)| {
        let mut question = Message::query();
        question.add_query(Query::query(Name::from_ascii("web.").unwrap(), RecordType::A));
        change(&mut question);
        question.to_vec().unwrap()
    };
    let plain = good(|_| ());
    assert_eq!(code(&plain).await, Some(ResponseCode::NoError));
    assert_eq!(code(&plain[..11]).await, None, "no header");
    let answer = good(|question| question.metadata.message_type = MessageType::Response);
    assert_eq!(code(&answer).await, None);
    let circle = [&plain[..12], &[0xc0, 12, 0, 1, 0, 1]].concat();
    let into_header = [&plain[..12], &[0xc0, 11, 0, 1, 0, 1]].concat();
    let two = good(|question| question.queries.extend(question.queries.clone()));
    let cut = &plain[..plain.len() - 1];
    for bad in [&circle, &into_header, &two, &good(|question| question.queries.clear()), cut] {
        assert_eq!(code(bad).await, Some(ResponseCode::FormErr), "{bad:x?}");
    }
    let update = good(|question| question.metadata.op_code = OpCode::Update);
    assert_eq!(code(&update).await, Some(ResponseCode::NotImp));
    let future = good(|question| {
        question.edns.insert(Edns::new()).set_version(1);
    });
    // BADSIG has the same number, and is what a decoder makes of it.
    assert_eq!(code(&future).await.map(u16::from), Some(ResponseCode::BADVERS.into()));
    let strange = good(|question| {
        question.queries[0].set_query_type(RecordType::Unknown(65_280));
    });
    assert_eq!(code(&strange).await, Some(ResponseCode::NoError), "web exists");
}

#[tokio::test]
async fn an_answer_too_long_for_a_datagram_says_so_and_comes_whole_over_tcp() {
    let (server, _serving) =
        serve(Resolver::new(vec![FRONT], many("web", 100), Forwarder::default()));
    let short = query(server, "tasks.web.", RecordType::A, Protocol::Udp).await;
    assert!(short.metadata.truncation && short.answers.len() < 100);
    let whole = query(server, "tasks.web.", RecordType::A, Protocol::Tcp).await;
    assert!(!whole.metadata.truncation && whole.answers.len() == 100);
}

#[tokio::test]
async fn a_flood_of_questions_for_others_fails_at_once_and_holds_up_no_other() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let flooded =
        Resolver::new(vec![FRONT], names("web", false), forwarder(&[silent.local_addr().unwrap()]));
    let question = |name: &str| {
        let mut question = Message::query();
        question.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        question.to_vec().unwrap()
    };
    let (outside, inside) = (question("outside."), question("web."));
    let ask = |asked| Box::pin(flooded.respond(asked, Protocol::Udp));
    let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| ask(&outside)).collect();
    assert!(waiting.iter_mut().all(|answer| answer.now_or_never().is_none()));
    let at_once = |asked| {
        let answer = ask(asked).now_or_never().expect("it waits for nobody").unwrap();
        Message::from_vec(&answer).unwrap().metadata.response_code
    };
    assert_eq!(at_once(&outside), ResponseCode::ServFail);
    assert_eq!(at_once(&inside), ResponseCode::NoError);
    drop(waiting);
    assert!(ask(&outside).now_or_never().is_none(), "there is room again");
}

#[tokio::test]
async fn connections_beyond_the_limit_wait_for_others_to_end() {
    let (server, _serving) =
        serve(Resolver::new(vec![FRONT], names("web", true), Forwarder::default()));
    let mut idle = Vec::new();
    for _ in 0..serving::CONNECTIONS_MAX {
        idle.push(net::TcpStream::connect(server).await.unwrap());
    }
    let mut late = Box::pin(query(server, "web.", RecordType::A, Protocol::Tcp));
    assert!((&mut late).now_or_never().is_none());
    // Datagrams have their own way.
    let answer = query(server, "web.", RecordType::A, Protocol::Udp).await;
    assert_eq!(data(&answer), ["10.1.0.9"]);
    assert!((&mut late).now_or_never().is_none());
    idle.pop();
    assert_eq!(data(&late.await), ["10.1.0.9"]);
}

fn question(id: u16, name: &str) -> Message {
    let mut question = Message::query();
    question.metadata.id = id;
    question.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
    question
}

#[tokio::test]
async fn a_query_beyond_the_limits_is_refused_and_the_next_one_is_answered() {
    use ResponseCode::{FormErr, NoError};
    use wire::{QUERY_MAX, QUERY_RECORDS_MAX};
    /// Where the header counts the answers, the authorities and the additional records.
    const COUNTS: [usize; 3] = [6, 8, 10];
    // A well-formed query of `length` bytes, with so many private-use records in each section.
    let with = |records: [usize; 3], length: usize| {
        let mut bytes = question(1, "web.").to_vec().unwrap();
        let word = |number| u16::try_from(number).unwrap().to_be_bytes();
        for (at, count) in COUNTS.into_iter().zip(records) {
            bytes[at..at + 2].copy_from_slice(&word(count));
        }
        for left in (0..records.iter().sum()).rev() {
            bytes.extend([0xc0, 12, 0xff, 0, 0, 1, 0, 0, 0, 0]);
            let data = if left == 0 { length - bytes.len() - 2 } else { 1 };
            bytes.extend(word(data).into_iter().chain(vec![0; data]));
        }
        assert!(Message::from_vec(&bytes).is_ok() && bytes.len() == length);
        bytes
    };
    let cases = [
        (with([0, 0, 1], QUERY_MAX + 1), FormErr),
        (with([0, 0, 4_000], 65_000), FormErr),
        (with([0, 0, QUERY_RECORDS_MAX + 1], 512), FormErr),
        (with([1, 1, QUERY_RECORDS_MAX - 1], 512), FormErr),
        (with([1, 1, QUERY_RECORDS_MAX - 2], QUERY_MAX), NoError),
    ];
    let (server, _serving) =
        serve(Resolver::new(vec![FRONT], names("web", true), Forwarder::default()));
    let mut stream = net::TcpStream::connect(server).await.unwrap();
    let socket = net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for (number, (asked, expected)) in cases.into_iter().enumerate() {
        wire::write(&mut stream, &asked).await.unwrap();
        let by_tcp = wire::read(&mut stream, usize::MAX).await.unwrap();
        socket.send_to(&asked, server).await.unwrap();
        let mut by_udp = [0; 512];
        let length = socket.recv(&mut by_udp).await.unwrap();
        for answer in [&by_tcp[..], &by_udp[..length]] {
            let code = Message::from_vec(answer).unwrap().metadata.response_code;
            assert_eq!(code, expected, "case {number}");
        }
    }
}

#[tokio::test]
async fn a_slow_name_holds_up_no_other_on_its_connection() {
    // It takes questions and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let resolver =
        Resolver::new(vec![FRONT], names("web", false), forwarder(&[silent.local_addr().unwrap()]));
    let (server, _serving) = serve(resolver);
    let mut stream = net::TcpStream::connect(server).await.unwrap();
    for (id, name) in [(1, "elsewhere.example."), (2, "web.")] {
        wire::write(&mut stream, &question(id, name).to_vec().unwrap()).await.unwrap();
    }
    let answer = wire::read(&mut stream, usize::MAX).await.unwrap();
    assert_eq!(Message::from_vec(&answer).unwrap().metadata.id, 2);
}

#[tokio::test]
async fn an_answer_to_another_question_is_passed_over() {
    let upstream = UdpSocket::bind("127.0.0.1:0").unwrap();
    let server = upstream.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut asked = [0; 512];
        let (length, client) = upstream.recv_from(&mut asked).unwrap();
        let asked = Message::from_vec(&asked[..length]).unwrap();
        // The first one has guessed the number, but not the name.
        for name in ["forged.", "right."] {
            let mut reply = answer_to(&asked.metadata);
            reply.queries = question(0, name).queries;
            upstream.send_to(&reply.to_vec().unwrap(), client).unwrap();
        }
    });
    let reply = query(server, "right.", RecordType::A, Protocol::Udp).await;
    assert_eq!(reply.queries[0].name().to_ascii(), "right.");
}

#[tokio::test]
async fn a_server_that_finishes_closes_a_connection_that_its_client_keeps_open() {
    let (server, running) =
        serve(Resolver::new(vec![FRONT], names("web", true), Forwarder::default()));
    let mut stream = net::TcpStream::connect(server).await.unwrap();
    wire::write(&mut stream, &question(1, "web.").to_vec().unwrap()).await.unwrap();
    wire::read(&mut stream, usize::MAX).await.unwrap();
    let finished = tokio::spawn(running.finish());
    // Shorter than the idle timeout.
    let deadline = std::time::Duration::from_secs(5);
    let closed = tokio::time::timeout(deadline, wire::read(&mut stream, usize::MAX)).await.unwrap();
    assert_eq!(closed.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    drop(stream);
    finished.await.unwrap();
}

#[tokio::test]
async fn a_server_that_finishes_answers_what_it_has_forwarded() {
    let upstream = net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let resolver = Resolver::new(
        vec![FRONT],
        names("web", false),
        forwarder(&[upstream.local_addr().unwrap()]),
    );
    let (server, serving) = serve(resolver);
    let asking = tokio::spawn(query(server, "outside.", RecordType::A, Protocol::Udp));
    let mut asked = [0; 512];
    let (length, client) = upstream.recv_from(&mut asked).await.unwrap();
    let mut finished = Box::pin(serving.finish());
    assert!((&mut finished).now_or_never().is_none());
    tokio::task::yield_now().await;
    let reply = answer_to(&Message::from_vec(&asked[..length]).unwrap().metadata);
    upstream.send_to(&reply.to_vec().unwrap(), client).await.unwrap();
    assert_eq!(asking.await.unwrap().metadata.response_code, ResponseCode::NoError);
    finished.await;
}

#[test]
fn a_task_needs_a_name_server_for_names_or_where_it_cannot_reach_the_hosts() {
    let on = |vni| shoal_api::Attachment { vni, ..Default::default() };
    let task = |vni| Task { attachments: vec![on(vni)], ..Task::default() };
    assert!(is_needed(&task(4096)));
    let dns = DnsConfig { nameservers: vec!["192.0.2.1".into()], ..<_>::default() };
    let container = ContainerSpec { dns: Some(dns), ..ContainerSpec::default() };
    let spec = TaskSpec { container: Some(container), ..TaskSpec::default() };
    let spec = Some(spec.into());
    assert!(!is_needed(&Task { spec, ..task(0) }), "it asks whom its service names");
}
