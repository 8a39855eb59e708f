//! A flow table that is full of open connections, with real ones among them.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use aya::maps::{HashMap, MapData};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use shoal_datapath::abi::{Config, Flow, FlowKey, OPEN_OVERFLOW_MIN, maps};
use shoal_datapath::wire::protocol::TCP;
use shoal_dataplane::Dataplane;
use shoal_routing::DataplaneDriver as _;
use shoal_tests::needs_root;

use crate::common::cluster::{Cluster, ask, connect, counted, line, node};
use crate::common::{PORT, array, names, pinned, task};

/// More than the 1,290 entries of the sets.
const HELD: usize = 2_000;
/// The client of the entries that no connection is behind.
const VANISHED: u8 = 0xfd;

/// A node with idle connections, whose overflow map other entries have filled up.
struct Full {
    cluster: Cluster,
    held: Vec<TcpStream>,
}

impl Full {
    fn new() -> Self {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
        let cluster = Cluster::with(1, &[task(7, 1)], |options| options.flows_max = Some(1_024));
        let open = |_| {
            let mut stream = connect(node(1)).unwrap();
            line(&mut stream).unwrap();
            stream
        };
        let held = cluster.client.run(|| (0..HELD).map(open).collect());
        let full = Self { cluster, held };
        let mut overflow = full.overflow();
        for client_port in 0..u16::try_from(OPEN_OVERFLOW_MIN).unwrap() {
            let (client, protocol) = ([VANISHED; 16], TCP.into());
            let key = FlowKey { client, client_port, protocol, ..FlowKey::default() };
            let _ = overflow.insert(&key, &Flow::default(), 0);
        }
        assert_eq!(overflow.keys().count(), OPEN_OVERFLOW_MIN as usize);
        full
    }

    fn overflow(&self) -> HashMap<MapData, FlowKey, Flow> {
        pinned(self.cluster.hosts[0].pin_dir(), maps::FLOWS).try_into().unwrap()
    }

    fn with<T: Send + 'static>(&self, work: impl FnOnce(&Dataplane) -> T + Send + 'static) -> T {
        self.cluster.daemons[0].with(work)
    }

    /// Sweeps once, and gives the troubles after that.
    fn sweep(&self, is_abandoned: fn(&FlowKey) -> bool) -> Vec<String> {
        self.with(move |dataplane| {
            dataplane.handles().meter.unwrap().sweep_flows(&is_abandoned);
            dataplane.troubles()
        })
    }

    /// The task speaks first on a connection only once, so this asks each to echo.
    fn assert_all_continue(&mut self) {
        for stream in &mut self.held {
            writeln!(stream, "still there").unwrap();
            assert_eq!(line(stream).unwrap(), "still there");
        }
    }

    fn assert_takes_connections(&self) {
        self.cluster.client.run(|| (0..100).for_each(|_| drop(ask(node(1)).unwrap())));
    }

    fn restart(&mut self) {
        let before = self.cluster.kill().remove(0);
        assert_eq!(counted(&before, "flow_unknown"), 0);
        self.cluster.start(&[task(7, 1)]);
    }

    /// None of them had to be restored by a packet.
    fn assert_none_was_lost(mut self, new: u64) {
        self.assert_all_continue();
        let counters = self.cluster.kill().remove(0);
        assert_eq!([counted(&counters, "flow_new"), counted(&counters, "flow_unknown")], [new, 0]);
    }
}

#[test]
fn a_full_table_refuses_new_connections_and_keeps_all_open_ones() {
    needs_root!();
    let mut full = Full::new();
    let to = (node(1), PORT).into();
    let attempt = |_| TcpStream::connect_timeout(&to, Duration::from_millis(50)).ok();
    // A few sets may still have room.
    let accepted: Vec<_> = full.cluster.client.run(|| (0..60).filter_map(attempt).collect());
    assert!(accepted.len() < 30, "{} were accepted", accepted.len());
    let troubles = full.sweep(|_| false);
    assert!(troubles.iter().any(|it| it.contains("flow table is full")), "{troubles:?}");
    full.assert_all_continue();
    assert!(counted(&full.with(|it| it.counters().unwrap()), "flow_lost") >= 30);
    full.assert_none_was_lost((HELD + accepted.len()) as u64);
}

#[test]
fn a_connection_that_looks_abandoned_twice_makes_room() {
    needs_root!();
    let full = Full::new();
    let has_vanished = |key: &FlowKey| key.client[0] == VANISHED;
    assert_eq!(full.sweep(|key| key.client[0] != VANISHED).len(), 1);
    assert_eq!(full.sweep(has_vanished).len(), 1);
    assert_eq!(full.sweep(has_vanished), Vec::<String>::new());
    assert!(!full.overflow().keys().any(|key| has_vanished(&key.unwrap())));
    full.assert_takes_connections();
    full.assert_none_was_lost(HELD as u64 + 100);
}

#[test]
fn a_larger_flows_max_takes_effect_at_a_restart_and_keeps_all_connections() {
    needs_root!();
    let mut full = Full::new();
    full.cluster.hosts[0].options.flows_max = Some(24_000);
    full.restart();
    assert_eq!(full.with(Dataplane::status).flows_max, 24_000);
    assert_eq!(full.sweep(|_| false), Vec::<String>::new());
    full.assert_takes_connections();
    assert_eq!(
        names(&full.cluster.hosts[0].pin_dir().join("maps"))
            .iter()
            .find(|it| it.contains("FORMER")),
        None
    );
    full.assert_none_was_lost(HELD as u64 + 100);
}

#[test]
fn an_upgrade_copies_the_connections_in_the_overflow_map_of_release_0_3_0() {
    needs_root!();
    let mut full = Full::new();
    let pins = full.cluster.hosts[0].pin_dir().to_owned();
    let mut config = array::<Config>(&pins, maps::CONFIG);
    let held = config.get(&0, 0).unwrap();
    config.set(0, &Config { abi: held.abi - 1, ..held }, 0).unwrap();
    std::fs::rename(pins.join("maps").join(maps::FLOWS), pins.join("maps/FLOWS")).unwrap();
    full.restart();
    assert_eq!(full.overflow().keys().count(), OPEN_OVERFLOW_MIN as usize);
    full.assert_none_was_lost(0);
}
