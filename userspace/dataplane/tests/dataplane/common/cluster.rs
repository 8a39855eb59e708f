//! Two nodes on one switch with a task on each and a client outside: real packets from the client
//! through the ingress node to the backend node and back.
//!
//! A task answers with its name and the client that it sees, then returns what it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use shoal_dataplane::{Dataplane, Options, TcMode, XdpMode};
use shoal_routing::driver::Filter;
use shoal_routing::{DataplaneDriver, Detachment, State, TaskLink, Teller};
use shoal_tests::lab::netns::Netns;
use shoal_tests::lab::switch::Switch;

use super::{Host, PORT, TASK_PORT, Task, load, next_plan, plug_in, switch, task};

/// The client's address.
pub const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 100);
/// The same by IPv6.
pub const CLIENT6: Ipv6Addr = Ipv6Addr::new(0xfd88, 0, 0, 0, 0, 0, 0, 0x100);
/// How long a client waits for an answer.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// What a client sends in bulk: some hundred full segments.
pub const BULK: usize = 2 << 20;

pub type Counters = BTreeMap<String, (u64, u64)>;

/// What a daemon may be asked for.
pub enum Command {
    /// A cluster of so many nodes with these tasks.
    Apply(u8, Vec<Task>),
    Attach(TaskLink, OwnedFd),
    Detach(String),
    Trace(Option<Filter>, Teller),
    With(Box<dyn FnOnce(&Dataplane) + Send>),
}

/// A daemon's data plane at work in its namespace.
pub struct Daemon {
    commands: Option<tokio::sync::mpsc::UnboundedSender<(Command, mpsc::Sender<()>)>>,
    thread: Option<JoinHandle<Counters>>,
}

impl Daemon {
    /// Loads, connects its tasks and applies the plan of node `own` of so many, going on from what
    /// the kernel held before.
    pub fn start(
        host: &Host,
        (own, nodes): (u8, u8),
        local: &[(TaskLink, &Netns)],
        tasks: &[Task],
    ) -> Self {
        let (commands, mut inbox) =
            tokio::sync::mpsc::unbounded_channel::<(Command, mpsc::Sender<()>)>();
        let all = tasks.to_vec();
        let (ready, is_ready) = mpsc::channel();
        let options = host.options.clone();
        let netns = host.ns.fd().try_clone_to_owned().unwrap();
        let tasks: Vec<(TaskLink, OwnedFd)> = local
            .iter()
            .map(|(link, ns)| (link.clone(), ns.fd().try_clone_to_owned().unwrap()))
            .collect();
        let thread = std::thread::spawn(move || {
            nix::sched::setns(netns, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(async {
                let mut dataplane = load(&options).await;
                for (link, netns) in &tasks {
                    dataplane.attach(link, netns.as_fd()).await.unwrap();
                }
                let mut state = State::default();
                state.recall(&DataplaneDriver::held(&dataplane).unwrap());
                let plan = next_plan(&mut state, own, nodes, &all);
                dataplane.apply(&plan).await.unwrap();
                ready.send(()).unwrap();
                // A test that failed drops its end: that stops, too.
                while let Some((command, done)) = inbox.recv().await {
                    match command {
                        Command::Apply(nodes, tasks) => {
                            let plan = next_plan(&mut state, own, nodes, &tasks);
                            dataplane.apply(&plan).await.unwrap();
                        }
                        Command::Attach(link, netns) => {
                            dataplane.attach(&link, netns.as_fd()).await.unwrap();
                        }
                        Command::Detach(task_id) => {
                            dataplane.detach(vec![Detachment::whole(&task_id)]).await.unwrap();
                        }
                        Command::With(work) => work(&dataplane),
                        Command::Trace(filter, teller) => {
                            if filter.is_some() {
                                dataplane.prepare_trace().await;
                            }
                            dataplane.trace(filter, &teller).await.unwrap();
                        }
                    }
                    done.send(()).unwrap();
                }
                dataplane.counters().unwrap()
            })
        });
        let daemon = Self { commands: Some(commands), thread: Some(thread) };
        is_ready.recv().expect("the data plane starts");
        daemon
    }

    /// Has something done, and waits until it is.
    pub fn ask(&self, command: Command) {
        let (done, is_done) = mpsc::channel();
        let sent = self.commands.as_ref().map(|commands| commands.send((command, done)).is_ok());
        assert_eq!(sent, Some(true));
        is_done.recv().expect("the data plane does it");
    }

    /// Calls the data plane on its thread.
    pub fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Dataplane) -> T + Send + 'static,
    ) -> T {
        let (tell, told) = mpsc::channel();
        self.ask(Command::With(Box::new(move |it| tell.send(work(it)).unwrap())));
        told.recv().unwrap()
    }

    /// Ends the process's part, as `kill -9` would: nothing is unloaded.
    pub fn kill(mut self) -> Counters {
        drop(self.commands.take());
        self.thread.take().expect("killed once").join().unwrap()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.commands.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Two nodes, a task on each, and a client.
pub struct Cluster {
    // Daemons go first, hosts unload, then the namespaces close.
    pub daemons: Vec<Daemon>,
    pub hosts: Vec<Host>,
    pub tasks: Vec<(Task, Netns)>,
    pub client: Netns,
    pub switch: Switch,
}

impl Cluster {
    pub fn new(xdp: XdpMode, tc: TcMode) -> Self {
        Self::of(2, &[task(7, 1), task(8, 2)], xdp, tc)
    }

    pub fn of(nodes: u8, tasks: &[Task], xdp: XdpMode, tc: TcMode) -> Self {
        Self::with(nodes, tasks, |options| (options.xdp, options.tc) = (xdp, tc))
    }

    pub fn with(nodes: u8, tasks: &[Task], choose: impl Fn(&mut Options)) -> Self {
        Self::plugged_as("eth0", nodes, tasks, choose)
    }

    /// All by interfaces of this name, as [`plug_in`] takes it.
    pub fn plugged_as(
        interface: &str,
        nodes: u8,
        tasks: &[Task],
        choose: impl Fn(&mut Options),
    ) -> Self {
        let switch = switch();
        let client = Netns::anonymous();
        plug_in(&switch, interface, &client, CLIENT);
        let mut cluster = Self {
            daemons: Vec::new(),
            hosts: Vec::new(),
            tasks: tasks.iter().map(|task| (*task, Netns::anonymous())).collect(),
            client,
            switch,
        };
        for number in 1..=nodes {
            let mut host = Host::new(node(number));
            choose(&mut host.options);
            plug_in(&cluster.switch, interface, &host.ns, node(number));
            cluster.hosts.push(host);
        }
        cluster.start(tasks);
        for (task, ns) in &cluster.tasks {
            serve(ns, format!("task{}", task.number));
        }
        cluster
    }

    pub fn start(&mut self, tasks: &[Task]) {
        for (number, host) in (1..).zip(&self.hosts) {
            let local: Vec<(TaskLink, &Netns)> = self
                .tasks
                .iter()
                .filter(|(task, _)| task.node == number)
                .map(|(task, ns)| (task.link(), ns))
                .collect();
            let nodes = u8::try_from(self.hosts.len()).unwrap();
            self.daemons.push(Daemon::start(host, (number, nodes), &local, tasks));
        }
    }

    pub fn kill(&mut self) -> Vec<Counters> {
        self.daemons.drain(..).map(Daemon::kill).collect()
    }

    /// Asks through a node until both tasks have answered.
    pub fn both_answer(&self, from: &Netns, seen: IpAddr, through: u8) {
        self.both_answer_at(from, seen, node(through));
    }

    /// The same at any address of a node.
    pub fn both_answer_at(&self, from: &Netns, seen: IpAddr, at: impl Into<IpAddr>) {
        let at = at.into();
        let answers: BTreeSet<String> = from
            .run(|| (0..40).map(|_| ask(at).unwrap_or_else(|error| panic!("{error}"))).collect());
        let wanted = ["task7", "task8"].map(|task| format!("{task} {seen}"));
        assert_eq!(answers, BTreeSet::from(wanted), "at {at}");
    }

    pub fn no_checksum_errors(&self) {
        let stacks = self
            .hosts
            .iter()
            .map(|host| &host.ns)
            .chain(self.tasks.iter().map(|(_, ns)| ns))
            .chain([&self.client]);
        for ns in stacks {
            let errors = ns.sh("nstat -asz | grep -i csum || true");
            for line in errors.lines() {
                let count = line.split_whitespace().nth(1);
                assert_eq!(count, Some("0"), "{line}");
            }
        }
    }
}

/// Makes new connections through both nodes while `work` runs, none of which may fail, and says how
/// many.
///
/// * `client` - the client's namespace.
pub fn asked_while(client: OwnedFd, work: impl FnOnce()) -> usize {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            nix::sched::setns(client, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            let mut asked = 0;
            while !stop.load(Ordering::Relaxed) {
                for through in [1, 2] {
                    ask(node(through)).unwrap_or_else(|error| panic!("after {asked}: {error}"));
                    asked += 1;
                }
            }
            asked
        });
        let stopping = StopOnDrop(&stop);
        work();
        drop(stopping);
        asking.join().unwrap()
    })
}

/// Stops a loop also when the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub fn node(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 88, 0, number)
}

/// A node's IPv6 address.
pub fn node6(number: u8) -> Ipv6Addr {
    Ipv6Addr::new(0xfd88, 0, 0, 0, 0, 0, 0, number.into())
}

/// Answers, until the namespace is gone with the test, each TCP connection with its name and the
/// client it sees, then returns what it gets; and each datagram likewise.
pub fn serve(ns: &Netns, name: String) {
    let (tcp, udp) = ns.run(|| {
        // By IPv4, too.
        let any = (Ipv6Addr::UNSPECIFIED, TASK_PORT);
        (TcpListener::bind(any).unwrap(), UdpSocket::bind(any).unwrap())
    });
    let udp_name = name.clone();
    std::thread::spawn(move || {
        for connection in tcp.incoming() {
            let Ok(mut connection) = connection else { return };
            let name = name.clone();
            std::thread::spawn(move || {
                let Ok(client) = connection.peer_addr() else { return };
                let _ = writeln!(connection, "{name} {}", client.ip().to_canonical());
                let mut buffer = vec![0; 1 << 16];
                while let Ok(length) = connection.read(&mut buffer) {
                    if length == 0 || connection.write_all(&buffer[..length]).is_err() {
                        return;
                    }
                }
            });
        }
    });
    std::thread::spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((_, client)) = udp.recv_from(&mut buffer) {
            let _ = udp
                .send_to(format!("{udp_name} {}", client.ip().to_canonical()).as_bytes(), client);
        }
    });
}

pub fn connect(to: impl Into<IpAddr>) -> std::io::Result<TcpStream> {
    connect_at((to.into(), PORT).into())
}

pub fn connect_at(to: SocketAddr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, RESPONSE_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

pub fn line(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut line = Vec::new();
    let mut byte = [0];
    loop {
        stream.read_exact(&mut byte)?;
        if byte == *b"\n" {
            return Ok(String::from_utf8_lossy(&line).into_owned());
        }
        line.extend(byte);
    }
}

pub fn ask(to: impl Into<IpAddr>) -> std::io::Result<String> {
    line(&mut connect(to)?)
}

/// Sends a lot, gets it back and compares.
pub fn bulk(to: impl Into<IpAddr>) {
    bulk_at((to.into(), PORT).into());
}

/// The same at any port. Gives what the server said first.
pub fn bulk_at(to: SocketAddr) -> String {
    let mut stream = connect_at(to).unwrap();
    let greeting = line(&mut stream).unwrap();
    let sent: Vec<u8> = (0..=250).cycle().take(BULK).collect();
    let mut writer = stream.try_clone().unwrap();
    let copy = sent.clone();
    let sending = std::thread::spawn(move || writer.write_all(&copy));
    let mut got = vec![0; BULK];
    stream.read_exact(&mut got).unwrap();
    sending.join().unwrap().unwrap();
    assert!(got == sent, "what came back is what was sent");
    greeting
}

/// Asks with a datagram of this many bytes.
pub fn ask_udp(to: impl Into<IpAddr>, length: usize) -> String {
    ask_udp_at((to.into(), PORT).into(), length)
}

/// The same at any port.
pub fn ask_udp_at(to: SocketAddr, length: usize) -> String {
    let socket = udp_to(to);
    socket.send(&vec![b'?'; length]).unwrap();
    let mut buffer = [0; 256];
    let length = socket.recv(&mut buffer).unwrap();
    String::from_utf8_lossy(&buffer[..length]).into_owned()
}

/// A socket for datagrams to this address.
pub fn udp_to(to: SocketAddr) -> UdpSocket {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).unwrap();
    socket.connect(to).unwrap();
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    socket
}

pub fn counted(counters: &Counters, reason: &str) -> u64 {
    counters.get(reason).map_or(0, |(packets, _)| *packets)
}
