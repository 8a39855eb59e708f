//! Memory: a worker that floods a manager takes a bounded amount of it, and holds up no other node.

use std::time::Duration;

use futures::future::{join_all, ready};
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use prost::Message as _;
use shoal_api::PublishRequest;
use shoal_api::dispatcher_client::DispatcherClient;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use super::scene::{Scene, attach};
use super::schema::methods;
use crate::harness::TEST_TIMEOUT;

/// The most that this process has had resident, in MiB. Manager and worker are both in it.
fn peak_mib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() >> 10
}

/// Sends messages; gives the code of a refusal.
///
/// * `stalls` - the last message's last byte never comes.
async fn send(channel: Channel, method: &str, messages: Vec<Bytes>, stalls: bool) -> Option<Code> {
    let count = messages.len();
    let frames = (1..).zip(messages).flat_map(move |(number, message)| {
        let length = u32::try_from(message.len()).unwrap() + u32::from(stalls && number == count);
        [Bytes::from([&[0][..], &length.to_be_bytes()].concat()), message]
    });
    let frames = stream::iter(frames.map(|bytes| Ok::<_, Status>(Frame::data(bytes))));
    let body = StreamBody::new(frames.chain(stream::pending().take(stalls.into())));
    let request = hyper::Request::post(format!("http://manager/shoal.v1.{method}"))
        .header("content-type", "application/grpc")
        .body(Body::new(body));
    // The stream may be reset before the refusal is read.
    let Ok(response) = channel.oneshot(request.unwrap()).await else { return Some(Code::Unknown) };
    Status::from_header_map(response.headers()).map(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_floods_a_manager_takes_bounded_memory_and_holds_up_nobody() {
    let scene = Scene::start().await;
    let (host, attacker) = (scene.host(), &scene.attacker);
    let channels: Vec<_> = (0..8).map(|_| attacker.member.channel(host)).collect();
    let channels = || channels.iter().cloned().cycle();
    let large = Bytes::from(vec![0; 3 << 20]);
    let before = peak_mib();

    // 720 MiB in messages that never end.
    for (method, _) in methods() {
        let calls = channels().take(24).map(|it| send(it, &method, vec![large.clone()], true));
        let refused = timeout(TEST_TIMEOUT, join_all(calls)).await;
        assert!(refused.expect(&method).iter().all(Option::is_some), "{method}");
    }

    // Sessions that nobody reads, each with more assignments than fit into HTTP/2's window.
    let mut request = attach("");
    let aliases = (0..120).map(|number| format!("{number:060}"));
    request.spec.as_mut().unwrap().networks[0].aliases = aliases.collect();
    let containers = (0..160).map(|_| async {
        DispatcherClient::new(attacker.channel.clone()).attach(request.clone()).await.unwrap()
    });
    join_all(containers).await;
    let mut sessions = Vec::new();
    for channel in channels().take(100) {
        sessions.push(DispatcherClient::new(channel).session(attacker.session_request()).await);
    }
    let refused_sessions = sessions.iter().filter(|session| session.is_err()).count();
    // The first ones fit into the windows of the eight connections, and end.
    assert!(refused_sessions > 50, "{refused_sessions}");

    // Short ones that never end, and far too many.
    let stalled = |it| send(it, "Dispatcher/Attach", vec![large.slice(..15 << 10)], true);
    let stalled: FuturesUnordered<_> = channels().take(1_000).map(stalled).collect();
    let mut refused = stalled.filter(|code| ready(*code == Some(Code::ResourceExhausted)));
    timeout(TEST_TIMEOUT, refused.by_ref().take(700).count()).await.unwrap();

    // Log streams that a user waits for, each with a second message that never ends.
    let (subscription_id, _) = scene.follow_logs(attacker).await;
    let first = PublishRequest { subscription_id, ..PublishRequest::default() };
    let first = Bytes::from(first.encode_to_vec());
    let publish = |it| send(it, "LogBroker/Publish", vec![first.clone(), large.clone()], true);
    let mut streams: FuturesUnordered<_> = channels().take(100).map(publish).collect();
    timeout(TEST_TIMEOUT, streams.by_ref().take(96).count()).await.unwrap();

    // Empty statuses take two bytes on the wire and a hundred in memory. Their sender gives up.
    let statuses = Bytes::from([0x12, 0].repeat(200 << 10));
    let reports = channels().take(32).map(|channel| {
        let report = send(channel, "Dispatcher/UpdateTaskStatus", vec![statuses.clone()], false);
        timeout(Duration::from_secs(1), report)
    });
    join_all(reports).await;

    scene.victim.heartbeat(host).await;
    host.create("web").await.unwrap();
    let grown = peak_mib() - before;
    eprintln!("the peak grew by {grown} MiB");
    assert!(grown < 300, "the peak grew by {grown} MiB");
}
