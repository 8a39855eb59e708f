//! Connections that outlive every change of their service: tasks come, drain, are replaced and go,
//! on three nodes, while clients hold on to what they opened before.

use shoal_tests::lab::netns::Netns;
use shoal_tests::needs_root;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::common::cluster::{
    CLIENT, Cluster, Command, RESPONSE_TIMEOUT, connect, counted, line, node, serve,
};
use crate::common::{Task, task};
use shoal_api::BackendState;
use shoal_dataplane::{TcMode, XdpMode};

const NODES: u8 = 3;
/// More than one segment each way, and less than the buffers on the way hold.
const MUCH: usize = 48 << 10;

/// A connection and the task that it was opened to.
struct Held {
    stream: TcpStream,
    task: u8,
}

impl Held {
    fn open(through: u8) -> Self {
        let mut stream = connect(node(through)).unwrap();
        let greeting = line(&mut stream).unwrap();
        let (name, client) = greeting.split_once(' ').unwrap();
        assert_eq!(client, CLIENT.to_string());
        Self { stream, task: name.strip_prefix("task").unwrap().parse().unwrap() }
    }

    /// Sends `length` bytes and gets them back; false where the connection broke.
    fn echoes(&mut self, length: usize, when: &str) -> bool {
        let sent: Vec<u8> = (0..=250).cycle().take(length).collect();
        let mut got = vec![0; length];
        let done = self.stream.write_all(&sent).and_then(|()| self.stream.read_exact(&mut got));
        if let Err(error) = done {
            println!("{when}: the connection to task {}: {error}", self.task);
            return false;
        }
        assert!(got == sent, "{when}: what came back is what was sent");
        true
    }
}

/// A service under change, and the connections that clients hold to it.
struct Service {
    cluster: Cluster,
    tasks: Vec<Task>,
    held: Vec<Held>,
}

impl Service {
    /// Tasks 11 to 16 in places 1 to 6, with connections to each.
    fn new(xdp: XdpMode) -> Self {
        let tasks: Vec<Task> = (1..=6).map(|place| at(place + 10, place)).collect();
        let cluster = Cluster::of(NODES, &tasks, xdp, TcMode::Auto);
        let mut service = Self { cluster, tasks, held: Vec::new() };
        service.open_more();
        service
    }

    /// Enough that nearly every task gets some through every node.
    fn open_more(&mut self) {
        let held = self.cluster.client.run(|| {
            (1..=NODES).flat_map(|through| (0..10).map(move |_| Held::open(through))).collect()
        });
        let held: Vec<Held> = held;
        for held in &held {
            let open = |task: &Task| task.number == held.task && task.state == BackendState::Active;
            assert!(self.tasks.iter().any(open), "a new connection to task {}", held.task);
        }
        self.held.extend(held);
    }

    fn attach(&mut self, task: Task) {
        let ns = Netns::anonymous();
        let fd = ns.fd().try_clone_to_owned().unwrap();
        self.daemon(task.node).ask(Command::Attach(task.link(), fd));
        serve(&ns, format!("task{}", task.number));
        self.cluster.tasks.push((task, ns));
        self.tasks.push(task);
    }

    fn daemon(&self, node: u8) -> &crate::common::cluster::Daemon {
        &self.cluster.daemons[usize::from(node) - 1]
    }

    /// Tells one node after another; connections work in between, when rings differ.
    fn apply(&mut self, when: &str) {
        for node in 1..=NODES {
            self.daemon(node).ask(Command::Apply(NODES, self.tasks.clone()));
            self.check(100, when);
        }
        self.open_more();
    }

    fn check(&mut self, length: usize, when: &str) {
        let before = self.held.len();
        self.held.retain_mut(|held| held.echoes(length, when));
        assert_eq!(self.held.len(), before, "{when}: connections broke");
    }

    fn drain(&mut self, numbers: &[u8]) {
        for task in self.tasks.iter_mut().filter(|task| numbers.contains(&task.number)) {
            task.state = BackendState::Draining;
        }
    }

    /// Ends them, as tasks that drained: their clients have left.
    fn end(&mut self, numbers: &[u8], when: &str) {
        self.held.retain(|held| !numbers.contains(&held.task));
        let (ended, stay) = self.tasks.iter().partition(|task| numbers.contains(&task.number));
        self.tasks = stay;
        self.apply(when);
        let ended: Vec<Task> = ended;
        for task in ended {
            self.daemon(task.node).ask(Command::Detach(task.link().task_id));
        }
    }
}

/// Places are spread over the nodes; a replacement lands on another node than its predecessor.
fn at(number: u8, place: u8) -> Task {
    let node = 1 + (place + number / 10) % NODES;
    Task { place, ..task(number, node) }
}

#[test]
fn no_connection_breaks_while_its_task_lives() {
    needs_root!();
    for xdp in [XdpMode::Native, XdpMode::Auto] {
        let mut service = Service::new(xdp);
        service.check(MUCH, "at first");
        // More replicas take slots of others, which stay; fewer give them back.
        for place in [7, 8, 9] {
            service.attach(at(place + 10, place));
        }
        service.apply("scaled up");
        service.check(MUCH, "scaled up");
        service.drain(&[18, 19]);
        service.apply("scaling down");
        service.end(&[18, 19], "scaled down");
        service.check(MUCH, "scaled down");
        // New ones run before the old ones drain.
        for pair in [[1, 2], [3, 4], [5, 6]] {
            pair.iter().for_each(|place| service.attach(at(place + 20, *place)));
            service.drain(&pair.map(|place| place + 10));
            service.apply("replaced, start first");
            service.check(MUCH, "while the old ones drain");
            service.end(&pair.map(|place| place + 10), "the old ones are gone");
        }
        // Old ones go before the new ones come, so that others stand in meanwhile.
        for pair in [[1, 2], [3, 4], [5, 6]] {
            service.drain(&pair.map(|place| place + 20));
            service.apply("draining, stop first");
            service.check(MUCH, "others stand in");
            service.end(&pair.map(|place| place + 20), "vacant");
            pair.iter().for_each(|place| service.attach(at(place + 30, *place)));
            service.apply("replaced, stop first");
            service.check(MUCH, "the new ones have their place");
        }
        // The kernel remembers who owned what.
        service.cluster.kill();
        service.check(MUCH, "without daemons");
        let tasks = service.tasks.clone();
        service.cluster.tasks.retain(|(task, _)| tasks.iter().any(|t| t.number == task.number));
        service.cluster.start(&tasks);
        service.check(MUCH, "after the daemons' return");
        let counters = service.cluster.kill();
        let sum = |reason| counters.iter().map(|c| counted(c, reason)).sum::<u64>();
        for reason in ["flow_second", "mesh_second", "tc_second"] {
            assert!(sum(reason) > 0, "{reason}");
        }
        assert_eq!(sum("flow_unknown"), 0);
        service.cluster.no_checksum_errors();
    }
}

/// With more than sixteen tasks it has another ring, in another map.
#[test]
fn no_connection_breaks_when_a_service_gets_a_big_ring() {
    needs_root!();
    let mut service = Service::new(XdpMode::Native);
    (7..=16).for_each(|place| service.attach(at(place + 10, place)));
    service.apply("as many as a small ring is for");
    service.check(MUCH, "as many as a small ring is for");
    (17..=20).for_each(|place| service.attach(at(place + 10, place)));
    service.apply("more than that");
    service.check(MUCH, "more than that");
    // What the kernel holds is the big one.
    service.cluster.kill();
    let tasks = service.tasks.clone();
    service.cluster.start(&tasks);
    service.check(MUCH, "after the daemons' return");
    let counters = service.cluster.kill();
    let sum = |reason| counters.iter().map(|c| counted(c, reason)).sum::<u64>();
    assert!(sum("flow_second") > 0);
    assert_eq!(sum("flow_unknown"), 0);
    service.cluster.no_checksum_errors();
}

#[test]
fn a_host_mode_port_is_served_by_its_own_task_and_node() {
    needs_root!();
    const OWN: u16 = 30_007;
    let tasks = [Task { host_port: OWN, ..task(7, 1) }, task(8, 2)];
    for xdp in [XdpMode::Native, XdpMode::Auto] {
        let cluster = Cluster::of(2, &tasks, xdp, TcMode::Auto);
        cluster.client.run(|| {
            for _ in 0..20 {
                let to = SocketAddr::from((node(1), OWN));
                let mut stream = TcpStream::connect_timeout(&to, RESPONSE_TIMEOUT).unwrap();
                assert_eq!(line(&mut stream).unwrap(), format!("task7 {CLIENT}"));
            }
            let other = SocketAddr::from((node(2), OWN));
            let refused = TcpStream::connect_timeout(&other, RESPONSE_TIMEOUT).unwrap_err();
            assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
        });
        cluster.both_answer(&cluster.client, CLIENT.into(), 2);
        cluster.no_checksum_errors();
    }
}
