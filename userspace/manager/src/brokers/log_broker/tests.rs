//! Cases of the broker: nodes and readers that the test holds in its hands.

use std::time::Duration;

use futures::stream;
use shoal_api::{Batch, Node, NodeDescription, TaskStatus};
use tokio::time::timeout;

use super::*;

fn node(id: &str) -> shoal_api::Change {
    let description = NodeDescription { hostname: format!("host-{id}"), ..Default::default() };
    Node { id: id.into(), description: Some(description), ..Node::default() }.put()
}

fn task(id: &str, node_id: &str) -> shoal_api::Change {
    let status = TaskStatus { state: TaskState::Running.into(), ..TaskStatus::default() };
    let task = Task {
        id: id.into(),
        service_id: "svc".into(),
        node_id: node_id.into(),
        status: Some(status),
        ..Task::default()
    };
    task.put()
}

/// A store with two nodes and these tasks.
fn store(tasks: &[(&str, &str)]) -> Store {
    let mut changes = vec![node("a"), node("b")];
    changes.extend(tasks.iter().map(|(id, node)| task(id, node)));
    let mut store = Store::default();
    store.apply(1, &Batch { changes, now_ns: 1, ..Batch::default() }).unwrap();
    store
}

fn service() -> LogSelector {
    LogSelector { service_ids: vec!["svc".into()], ..LogSelector::default() }
}

fn line(task_id: &str, node_id: &str, timestamp_ns: u64) -> LogMessage {
    let context =
        LogContext { task_id: task_id.into(), node_id: node_id.into(), ..LogContext::default() };
    LogMessage { context: Some(context), timestamp_ns, ..LogMessage::default() }
}

async fn next<T>(queue: &mut mpsc::Receiver<T>) -> Option<T> {
    timeout(Duration::from_secs(5), queue.recv()).await.expect("it is on its way")
}

async fn wanted(queue: &mut Wanted<Subscription>) -> Subscription {
    next(queue).await.unwrap().unwrap()
}

/// The next piece that a reader gets: timestamps, or a warning.
async fn piece(lines: &mut Lines) -> Option<(Vec<u64>, String)> {
    let piece = next(lines).await?.unwrap();
    Some((piece.messages.iter().map(|line| line.timestamp_ns).collect(), piece.warning))
}

/// One store that never changes, of a manager that goes on leading.
fn forever(store: Store) -> impl Stream<Item = Store> + Send + Unpin + 'static {
    Box::pin(stream::iter([store]).chain(stream::pending()))
}

#[tokio::test]
async fn each_node_is_asked_for_its_own_tasks_and_the_last_one_ends_the_stream() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let (_b, mut of_b) = broker.listen("b");
    let stores = forever(store(&[("t1", "a"), ("t2", "b"), ("t3", "a")]));
    let options = LogOptions { tail: Some(7), ..LogOptions::default() };
    let mut lines = broker.subscribe(service(), options.clone(), stores);
    let (a, b) = (wanted(&mut of_a).await, wanted(&mut of_b).await);
    assert_eq!((a.task_ids, b.task_ids), (vec!["t1".to_owned(), "t3".into()], vec!["t2".into()]));
    assert_eq!(a.options, Some(options));

    let publishing = broker.publish(&a.id, "a").unwrap();
    publishing.pass(vec![line("t1", "a", 5)], String::new()).await.unwrap();
    assert_eq!(piece(&mut lines).await, Some((vec![5], String::new())));
    publishing.finish();
    let publishing = broker.publish(&a.id, "b").unwrap();
    publishing.pass(vec![line("t2", "b", 6)], "task t2: half".into()).await.unwrap();
    publishing.finish();
    assert_eq!(piece(&mut lines).await, Some((vec![6], "task t2: half".into())));
    assert_eq!(piece(&mut lines).await, None);
    assert!(broker.publish(&a.id, "a").is_none(), "nobody reads it any more");
}

#[tokio::test]
async fn a_node_passes_on_what_it_was_asked_for_and_nothing_else() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let (_b, _of_b) = broker.listen("b");
    let stores = forever(store(&[("t1", "a"), ("t2", "b")]));
    let _lines = broker.subscribe(service(), LogOptions::default(), stores);
    let id = wanted(&mut of_a).await.id;
    let publishing = broker.publish(&id, "a").unwrap();
    for (task_id, node_id) in [("t2", "a"), ("t1", "b"), ("gone", "a"), ("", "a")] {
        let lines = vec![line("t1", "a", 1), line(task_id, node_id, 2)];
        let refused = publishing.pass(lines, String::new()).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{task_id} of {node_id}");
    }
    publishing.pass(vec![line("t1", "a", 1)], String::new()).await.unwrap();
}

#[tokio::test]
async fn a_node_that_does_not_listen_or_breaks_off_is_told() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let stores = forever(store(&[("t1", "a"), ("t2", "b")]));
    let mut lines = broker.subscribe(service(), LogOptions::default(), stores);
    let id = wanted(&mut of_a).await.id;
    let warning = piece(&mut lines).await.unwrap().1;
    assert_eq!(warning, "node host-b is not available");
    drop(broker.publish(&id, "a").unwrap());
    let warning = piece(&mut lines).await.unwrap().1;
    assert_eq!(warning, "node host-a could not send all of its output");
    assert_eq!(piece(&mut lines).await, None);
}

#[tokio::test]
async fn a_node_that_goes_away_before_it_answers_ends_its_part_and_is_told() {
    let broker = Arc::new(LogBroker::default());
    let (a, mut of_a) = broker.listen("a");
    let stores = forever(store(&[("t1", "a")]));
    let mut lines = broker.subscribe(service(), LogOptions::default(), stores);
    wanted(&mut of_a).await;
    drop((a, of_a));
    let warning = piece(&mut lines).await.unwrap().1;
    assert_eq!(warning, "node host-a could not send all of its output");
    assert_eq!(piece(&mut lines).await, None);
}

#[tokio::test]
async fn following_asks_for_new_tasks_and_goes_on_where_a_node_left_off() {
    let broker = Arc::new(LogBroker::default());
    let (a, mut of_a) = broker.listen("a");
    let (change, changes) = mpsc::unbounded_channel();
    change.send(store(&[("t1", "a")])).unwrap();
    let changes = stream::unfold(changes, |mut changes| async {
        let store = changes.recv().await?;
        Some((store, changes))
    });
    let options = LogOptions { follow: true, tail: Some(0), ..LogOptions::default() };
    let mut lines = broker.subscribe(service(), options, Box::pin(changes));
    let first = wanted(&mut of_a).await;
    assert_eq!(first.options.unwrap().tail, Some(0));

    // A later task is shown from its beginning.
    change.send(store(&[("t1", "a"), ("t2", "a")])).unwrap();
    let second = wanted(&mut of_a).await;
    assert_eq!((second.id.as_str(), second.task_ids), (first.id.as_str(), vec!["t2".to_owned()]));
    assert_eq!(second.options.unwrap().tail, None);

    // The node comes back: behind the newest line of each task.
    let publishing = broker.publish(&first.id, "a").unwrap();
    publishing.pass(vec![line("t1", "a", 41)], String::new()).await.unwrap();
    assert_eq!(piece(&mut lines).await, Some((vec![41], String::new())));
    drop((a, of_a));
    drop(publishing);
    let (_a, mut of_a) = broker.listen("a");
    let mut again = [wanted(&mut of_a).await, wanted(&mut of_a).await];
    again.sort_by(|one, two| one.task_ids.cmp(&two.task_ids));
    let since: Vec<u64> = again.iter().map(|it| it.options.clone().unwrap().since_ns).collect();
    assert_eq!(since, [42, 0]);

    // Nobody reads any more: the node may stop.
    drop(lines);
    let mut last = wanted(&mut of_a).await;
    while !last.close {
        last = wanted(&mut of_a).await;
    }
    assert_eq!(last.id, first.id);
}

#[tokio::test]
async fn lines_that_waited_for_their_reader_when_their_node_broke_off_are_asked_for_again() {
    let broker = Arc::new(LogBroker::default());
    let (a, mut of_a) = broker.listen("a");
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let slow = broker.subscribe(service(), options, forever(store(&[("t1", "a")])));
    let publishing = broker.publish(&wanted(&mut of_a).await.id, "a").unwrap();
    let mut passed = 0;
    loop {
        let pass = publishing.pass(vec![line("t1", "a", passed + 1)], String::new());
        match timeout(Duration::from_millis(200), pass).await {
            Ok(taken) => taken.unwrap(),
            Err(_) => break,
        }
        passed += 1;
    }
    drop((publishing, a, of_a));
    let (_a, mut of_a) = broker.listen("a");
    // The broker's own words wait for the reader too.
    tokio::spawn(drain(slow));
    let again = wanted(&mut of_a).await;
    assert_eq!(again.options.unwrap().since_ns, passed + 1);
}

async fn drain(mut lines: Lines) {
    while lines.recv().await.is_some() {}
}

#[tokio::test]
async fn a_node_learns_that_nobody_reads_also_when_it_has_nothing_to_say() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let lines = broker.subscribe(service(), options, forever(store(&[("t1", "a")])));
    let publishing = broker.publish(&wanted(&mut of_a).await.id, "a").unwrap();
    drop(lines);
    timeout(Duration::from_secs(5), publishing.unread()).await.expect("its reader has gone");
}

#[tokio::test]
async fn a_reader_that_does_not_read_holds_up_its_own_node_streams_only() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let of = || forever(store(&[("t1", "a")]));
    let _slow = broker.subscribe(service(), LogOptions::default(), of());
    let slow = broker.publish(&wanted(&mut of_a).await.id, "a").unwrap();
    let flood = async {
        loop {
            slow.pass(vec![line("t1", "a", 1)], String::new()).await.unwrap();
        }
    };
    let passed = timeout(Duration::from_millis(200), flood).await;
    assert!(passed.is_err(), "it must wait for its reader");
    let mut quick = broker.subscribe(service(), LogOptions::default(), of());
    let publishing = broker.publish(&wanted(&mut of_a).await.id, "a").unwrap();
    publishing.pass(vec![line("t1", "a", 2)], String::new()).await.unwrap();
    assert_eq!(piece(&mut quick).await, Some((vec![2], String::new())));
}

#[tokio::test]
async fn a_leader_that_is_none_any_more_says_so() {
    let broker = Arc::new(LogBroker::default());
    let (_a, _of_a) = broker.listen("a");
    let stores = Box::pin(stream::iter([store(&[("t1", "a")])]));
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let mut lines = broker.subscribe(service(), options, stores);
    let status = next(&mut lines).await.unwrap().unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn a_node_has_no_more_streams_than_its_tasks_can_need() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let _lines = broker.subscribe(service(), options, forever(store(&[("t1", "a")])));
    let id = wanted(&mut of_a).await.id;
    assert!(broker.publish(&id, "b").is_none(), "it was asked for nothing");
    let mut open: Vec<_> = (0..100).map_while(|_| broker.publish(&id, "a")).collect();
    assert_eq!(open.len(), STREAMS_PER_TASK);
    open.pop();
    assert!(broker.publish(&id, "a").is_some());
}

#[tokio::test]
async fn a_node_that_comes_and_goes_piles_nothing_up_for_a_user_who_does_not_read() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let _lines = broker.subscribe(service(), options, forever(store(&[("t1", "a")])));
    let id = wanted(&mut of_a).await.id;
    for _ in 0..1_000 {
        drop((broker.listen("a"), broker.publish(&id, "a")));
    }
    assert_eq!(broker.0.lock().readers[&id].news.lock().len(), 1);
}

#[tokio::test]
async fn a_node_is_asked_again_after_a_line_of_the_last_possible_time() {
    let broker = Arc::new(LogBroker::default());
    let (_a, mut of_a) = broker.listen("a");
    let options = LogOptions { follow: true, ..LogOptions::default() };
    let _lines = broker.subscribe(service(), options, forever(store(&[("t1", "a")])));
    let publishing = broker.publish(&wanted(&mut of_a).await.id, "a").unwrap();
    publishing.pass(vec![line("t1", "a", u64::MAX)], String::new()).await.unwrap();
    let (_a, mut of_a) = broker.listen("a");
    assert_eq!(wanted(&mut of_a).await.options.unwrap().since_ns, u64::MAX);
}
