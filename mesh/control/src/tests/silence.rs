//! Silent nodes: what they are taken for, and how long their tasks wait for them.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::duration::NEVER_NS;
use shoal_api::id::IdSource;
use shoal_api::{
    Mount, MountType, NodeAvailability, NodeState, Reachability, ServiceMode, ServiceSpec,
    TaskState, assignment_change::Item,
};

use super::{Bed, beat, session, spec};
use crate::{Control, Input};

const TICK: Duration = Duration::from_millis(250);

impl Bed {
    /// Lets time pass. Nodes send heartbeats, and probe each other.
    ///
    /// * `silent` - nodes whose daemons are away, on hosts that respond.
    /// * `dead` - nodes whose hosts do not respond either.
    pub(super) fn live_through(&mut self, millis: u64, silent: &[&str], dead: &[&str]) {
        let end = self.now + Duration::from_millis(millis);
        while self.now < end {
            self.now = self.now + TICK;
            let mut report = Reachability::default();
            for node in self.store.nodes() {
                let is_dead = dead.contains(&node.id.as_str());
                if is_dead { &mut report.unreachable } else { &mut report.reached }
                    .push(node.number);
            }
            let ids = self.store.nodes().map(|node| node.id.as_str());
            let inputs =
                ids.filter(|id| !silent.contains(id) && !dead.contains(id)).flat_map(|id| {
                    let (session_id, caller, report) = (session(id), id.to_owned(), report.clone());
                    [
                        Input::Reachability { session_id, caller, report },
                        beat(id, self.store.index()),
                    ]
                });
            let inputs = inputs.collect();
            self.step(inputs);
        }
    }

    /// Runs a service, and gives the ids of its tasks.
    pub(super) fn deploy(&mut self, spec: ServiceSpec) -> Vec<String> {
        let name = spec.name.clone();
        self.create(spec).unwrap();
        self.run_all(&name);
        self.wanted(&name)
    }

    pub(super) fn wanted(&self, name: &str) -> Vec<String> {
        self.live(name).into_iter().map(|task| task.id).collect()
    }

    fn tasks_on(&self, name: &str, node: &str) -> usize {
        self.live(name).iter().filter(|task| task.node_id == node).count()
    }

    fn state(&self, node: &str) -> NodeState {
        self.node(node).state()
    }
}

pub(super) fn with_volume(name: &str, replicas: u64) -> ServiceSpec {
    let mut spec = spec(name, replicas, &[]);
    let (source, target) = ("data".to_owned(), "/data".to_owned());
    let mount = Mount { r#type: MountType::Volume.into(), source, target, ..Mount::default() };
    spec.task.as_mut().unwrap().container.as_mut().unwrap().mounts.push(mount);
    spec
}

fn pinned(name: &str, node: &str) -> ServiceSpec {
    let mut spec = spec(name, 1, &[(8080, 80)]);
    let placement = spec.task.as_mut().unwrap().placement.get_or_insert_default();
    placement.constraints.push(format!("node.id=={node}"));
    spec
}

#[test]
fn a_host_that_nobody_reaches_is_down_after_three_seconds_and_its_tasks_are_replaced() {
    let mut bed = Bed::upgraded(3);
    bed.deploy(spec("web", 3, &[]));
    bed.live_through(1_000, &[], &[]);
    let task = bed.live("web").into_iter().find(|task| task.node_id == "n3").unwrap();
    bed.log.clear();
    bed.live_through(2_750, &[], &["n3"]);
    assert_eq!((bed.state("n3"), bed.tasks_on("web", "n3")), (NodeState::Ready, 1));
    bed.live_through(250, &[], &["n3"]);
    assert_eq!((bed.state("n3"), bed.tasks_on("web", "n3")), (NodeState::Down, 0));
    assert_eq!(bed.live("web").len(), 3);
    let replaced =
        format!("task {} ({}) on node n3 is replaced: its node is down", task.name(), task.id);
    assert_eq!(bed.log, ["node n3 is Down: heartbeat failure", &replaced]);
}

#[test]
fn a_silent_daemon_on_a_host_that_responds_keeps_its_tasks_and_routes_for_five_minutes() {
    let mut bed = Bed::upgraded(3);
    let tasks = bed.deploy(spec("web", 3, &[(80, 80)]));
    bed.sent.clear();
    bed.live_through(3_000, &["n3"], &[]);
    assert_eq!(bed.state("n3"), NodeState::Unknown);
    bed.live_through(299_000, &["n3"], &[]);
    assert_eq!((bed.wanted("web"), bed.sent.len()), (tasks, 0));
    bed.live_through(1_000, &["n3"], &[]);
    assert_eq!((bed.tasks_on("web", "n3"), bed.live("web").len()), (0, 3));
    assert!(bed.live("web").iter().all(|task| task.desired_state() == TaskState::Running));
}

#[test]
fn a_task_that_is_to_stop_waits_for_a_silent_daemon_during_its_first_fifteen_seconds() {
    let is_told = |bed: &Bed| {
        let mut changes = bed.sent.iter().flat_map(|(_, message)| &message.changes);
        changes.any(|it| matches!(it.item, Some(Item::Task(_))))
    };
    let stopping_after = |millis, is_announced| {
        let mut bed = Bed::upgraded(3);
        bed.deploy(pinned("web", "n1"));
        if is_announced {
            bed.step(vec![Input::Restarts { session_id: session("n3"), caller: "n3".into() }]);
        }
        bed.live_through(millis, &["n3"], &[]);
        bed.sent.clear();
        bed.update("web", |spec| spec.replicas = 0).unwrap();
        bed
    };
    for (before, is_announced) in [(1_000, false), (4_000, false), (1_000, true), (4_000, true)] {
        for (silent, dead, millis) in
            [(&[][..], &[][..], 500), (&[], &["n3"], 3_500), (&["n3"], &[], 5_250)]
        {
            let mut bed = stopping_after(before, is_announced);
            bed.live_through(13_000 - before, &["n3"], &[]);
            assert!(!is_told(&bed), "n3 still sends it connections");
            bed.live_through(millis, silent, dead);
            assert!(is_told(&bed), "{silent:?} {dead:?}");
        }
    }
    let mut bed = stopping_after(19_000, false);
    bed.live_through(250, &["n3"], &[]);
    assert!(is_told(&bed), "a long outage delays nothing more");
}

#[test]
fn a_daemon_that_was_held_up_is_ready_again_with_its_next_heartbeat() {
    let mut bed = Bed::upgraded(3);
    bed.live_through(5_000, &["n3"], &[]);
    bed.deploy(spec("web", 4, &[]));
    assert_eq!(bed.tasks_on("web", "n3"), 0, "it gets no new task");
    bed.live_through(250, &[], &[]);
    assert_eq!((bed.state("n3"), bed.node("n3").silent_since()), (NodeState::Ready, None));
}

#[test]
fn a_host_that_dies_after_its_daemon_is_down_three_seconds_later() {
    let mut bed = Bed::upgraded(3);
    bed.live_through(10_000, &["n3"], &[]);
    bed.live_through(2_500, &[], &["n3"]);
    assert_eq!(bed.state("n3"), NodeState::Unknown);
    bed.live_through(1_000, &[], &["n3"]);
    assert_eq!(bed.state("n3"), NodeState::Down);
}

#[test]
fn a_task_with_a_volume_waits_five_minutes_for_a_dead_host_and_for_ever_for_one_that_responds() {
    let mut bed = Bed::upgraded(3);
    let tasks = bed.deploy(with_volume("db", 3));
    bed.live_through(200_000, &[], &["n3"]);
    assert_eq!(bed.state("n3"), NodeState::Down);
    bed.live_through(900_000, &["n3"], &[]);
    assert_eq!((bed.state("n3"), bed.wanted("db")), (NodeState::Unknown, tasks.clone()));
    bed.live_through(302_000, &[], &["n3"]);
    assert_eq!(bed.wanted("db"), tasks);
    bed.live_through(2_000, &[], &["n3"]);
    assert_eq!((bed.tasks_on("db", "n3"), bed.live("db").len()), (0, 3));
}

#[test]
fn reschedule_after_sets_the_wait_and_a_drain_ends_it() {
    let mut bed = Bed::upgraded(3);
    for (name, after) in [("soon", 10_000_000_000), ("never", NEVER_NS), ("later", NEVER_NS)] {
        let mut spec = with_volume(name, 3);
        spec.set_reschedule_after_ns(Some(after));
        bed.deploy(spec);
    }
    let waiting = |bed: &Bed| ["soon", "never", "later"].map(|name| bed.tasks_on(name, "n3"));
    bed.live_through(12_750, &[], &["n3"]);
    assert_eq!(waiting(&bed), [1, 1, 1]);
    bed.live_through(250, &[], &["n3"]);
    assert_eq!(waiting(&bed), [0, 1, 1]);
    bed.now = bed.now + Duration::from_hours(48);
    bed.live_through(1_000, &[], &["n3"]);
    assert_eq!(waiting(&bed), [0, 1, 1]);
    assert!(bed.live("never").iter().all(|task| task.state() == TaskState::Running));
    bed.update("later", |spec| spec.set_reschedule_after_ns(Some(0))).unwrap();
    assert_eq!(waiting(&bed), [0, 1, 0]);
    bed.update_node("n3", |spec| spec.set_availability(NodeAvailability::Drain));
    assert_eq!(waiting(&bed), [0, 0, 0]);
}

#[test]
fn a_task_that_nothing_can_replace_is_kept_when_its_node_returns() {
    let mut bed = Bed::upgraded(3);
    let db = bed.deploy(pinned("db", "n3"));
    let mut global = spec("agent", 0, &[]);
    global.set_mode(ServiceMode::Global);
    let mut agents = bed.deploy(global);
    bed.live_through(60_000, &[], &["n3"]);
    let states: Vec<_> = bed.live("db").iter().map(shoal_api::Task::state).collect();
    assert_eq!(states, [TaskState::Running, TaskState::Pending]);
    bed.upgrade("n3");
    bed.live_through(1_000, &[], &[]);
    assert_eq!(bed.wanted("db"), db);
    assert_eq!(bed.live("db")[0].evicted, "");
    let mut now = bed.wanted("agent");
    now.sort();
    agents.sort();
    assert_eq!(now, agents);
}

#[test]
fn managers_that_hear_few_nodes_replace_nothing_and_then_slowly() {
    let mut bed = Bed::upgraded(5);
    let tasks = bed.deploy(spec("web", 10, &[]));
    let workers = ["n2", "n3", "n4", "n5"];
    bed.live_through(5_000, &[], &workers);
    assert!(workers.iter().all(|node| bed.state(node) == NodeState::Unknown));
    assert!(
        bed.log.iter().any(|line| line.starts_with("4 of 5 nodes are missing heartbeats")),
        "{:?}",
        bed.log
    );
    // They come back one after the other.
    for (at, worker) in workers.iter().enumerate() {
        bed.upgrade(worker);
        bed.live_through(2_000, &[], &workers[at + 1..]);
    }
    assert_eq!(bed.wanted("web"), tasks);

    bed.live_through(302_000, &[], &workers);
    assert_eq!(bed.wanted("web"), tasks);
    let down = |bed: &Bed| workers.iter().filter(|it| bed.state(it) == NodeState::Down).count();
    bed.live_through(25_000, &[], &workers);
    assert_eq!(down(&bed), 1);
    bed.live_through(100_000, &[], &workers);
    assert_eq!((down(&bed), bed.tasks_on("web", "n1")), (4, 10));
}

#[test]
fn workers_that_only_lose_the_managers_keep_their_tasks_however_long() {
    let mut bed = Bed::upgraded(3);
    let tasks = bed.deploy(spec("web", 3, &[]));
    bed.live_through(900_000, &["n2", "n3"], &[]);
    assert_eq!(bed.wanted("web"), tasks);
}

#[test]
fn a_new_leader_waits_for_agents_but_not_for_a_host_that_is_gone() {
    let mut bed = Bed::upgraded(5);
    bed.control = Control::new(&bed.store, IdSource::seeded(8), bed.now, &BTreeMap::new());
    ["n1", "n2", "n3"].iter().for_each(|node| bed.upgrade(node));
    bed.live_through(3_000, &["n4"], &["n5"]);
    assert_eq!([bed.state("n4"), bed.state("n5")], [NodeState::Ready, NodeState::Down]);
    bed.live_through(7_500, &["n4"], &["n5"]);
    assert_eq!(bed.state("n4"), NodeState::Unknown);
}

#[test]
fn agents_that_still_look_for_the_new_leader_do_not_delay_the_old_ones_verdict() {
    let mut bed = Bed::upgraded(3);
    let last_seen = BTreeMap::from([("n3".to_owned(), bed.now - Duration::from_secs(2))]);
    bed.control = Control::new(&bed.store, IdSource::seeded(8), bed.now, &last_seen);
    bed.live_through(2_000, &["n1", "n2"], &["n3"]);
    ["n1", "n2"].iter().for_each(|node| bed.upgrade(node));
    bed.live_through(750, &[], &["n3"]);
    assert_eq!(bed.state("n3"), NodeState::Down);
}

#[test]
fn a_new_leader_does_not_believe_a_witness_that_does_not_reach_the_leader() {
    for (reached, unreachable, state) in [
        (&["n1", "n2"][..], &["n4"][..], NodeState::Down),
        (&["n2"], &["n1", "n4"], NodeState::Ready),
    ] {
        let mut bed = Bed::upgraded(4);
        bed.control = Control::new(&bed.store, IdSource::seeded(8), bed.now, &BTreeMap::new());
        let live = ["n1", "n2", "n3"];
        for node in live {
            bed.upgrade(node);
        }
        bed.step(vec![Input::Leader { raft_id: bed.node("n1").manager.unwrap().raft_id }]);
        let numbers = |nodes: &[&str]| nodes.iter().map(|node| bed.node(node).number).collect();
        let report = Reachability { reached: numbers(reached), unreachable: numbers(unreachable) };
        for _ in 0..20 {
            bed.now = bed.now + TICK;
            let (session_id, caller, report) = (session("n3"), "n3".to_owned(), report.clone());
            let mut inputs = vec![Input::Reachability { session_id, caller, report }];
            inputs.extend(live.map(|node| beat(node, bed.store.index())));
            bed.step(inputs);
        }
        assert_eq!(bed.state("n4"), state);
    }
}

#[test]
fn an_announced_restart_keeps_the_node_ready_unless_its_host_goes() {
    let mut bed = Bed::upgraded(5);
    for node in ["n4", "n5"] {
        bed.step(vec![Input::Restarts { session_id: session(node), caller: node.into() }]);
    }
    bed.live_through(14_500, &["n4"], &["n5"]);
    assert_eq!([bed.state("n4"), bed.state("n5")], [NodeState::Ready, NodeState::Down]);
    bed.live_through(1_000, &["n4"], &["n5"]);
    assert_eq!(bed.state("n4"), NodeState::Unknown);
}

#[test]
fn a_node_is_no_witness_for_itself_or_in_another_nodes_session() {
    let mut bed = Bed::upgraded(3);
    let report = Reachability { reached: vec![bed.node("n3").number], unreachable: vec![] };
    for _ in 0..12 {
        let vouch = |of: &str| Input::Reachability {
            session_id: session(of),
            caller: "n3".into(),
            report: report.clone(),
        };
        bed.step(vec![vouch("n3"), vouch("n2")]);
        bed.live_through(250, &[], &["n3"]);
    }
    assert_eq!(bed.state("n3"), NodeState::Down);
}

#[test]
fn an_update_leaves_a_task_with_a_volume_or_a_set_wait_to_its_silent_node() {
    let mut once = spec("db", 1, &[]);
    once.set_reschedule_after_ns(Some(NEVER_NS));
    for (db, is_dead) in [(with_volume("db", 1), false), (with_volume("db", 1), true), (once, true)]
    {
        let mut bed = Bed::upgraded(3);
        let has_volume = db.task.as_ref().unwrap().has_local_volume();
        let tasks = bed.deploy(db);
        let home = bed.live("db")[0].node_id.clone();
        let away = [home.as_str()];
        let dead: &[&str] = if is_dead { &away } else { &[] };
        bed.live_through(5_000, &away, dead);
        bed.update("db", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
        bed.live_through(120_000, &away, dead);
        assert_eq!(bed.wanted("db"), tasks);
        bed.upgrade(&home);
        assert_ne!(bed.wanted("db"), tasks);
        assert!(!has_volume || bed.tasks_on("db", &home) == 1);
    }
}

#[test]
fn the_replacement_of_a_task_with_a_volume_stays_on_its_node_even_if_that_is_drained() {
    let mut bed = Bed::upgraded(3);
    let tasks = bed.deploy(with_volume("db", 1));
    let home = bed.live("db")[0].node_id.clone();
    // Any other node has fewer tasks now.
    bed.deploy(pinned("web", &home));
    bed.update("db", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
    assert_ne!(bed.wanted("db"), tasks);
    assert_eq!(bed.tasks_on("db", &home), 1);
    bed.update_node(&home, |spec| spec.set_availability(NodeAvailability::Drain));
    assert_eq!((bed.tasks_on("db", &home), bed.live("db").len()), (1, 1));
}

#[test]
fn after_a_forced_recovery_tasks_on_lost_hosts_do_not_count_and_are_replaced_within_seconds() {
    let mut bed = Bed::upgraded(7);
    bed.deploy(spec("web", 7, &[]));
    let running =
        |bed: &Bed| crate::service_statuses(&bed.store, [&bed.service("web")])[0].running_tasks;
    let node = super::node_request("n1", shoal_api::NodeRole::Manager);
    bed.step(vec![Input::ForceNew { id: 1, node, raft_id: 2 }]);
    assert_eq!(running(&bed), 1);
    // The manager restarts, n2 reconnects late, and of n3 only the host responds.
    bed.control = Control::new(&bed.store, IdSource::seeded(8), bed.now, &BTreeMap::new());
    bed.upgrade("n1");
    let away = ["n2", "n4", "n5", "n6", "n7"];
    bed.live_through(8_000, &["n3"], &away);
    let survivors = bed.live("web").into_iter().filter(|task| task.node_id.as_str() <= "n3");
    let survivors: Vec<_> = survivors.map(|task| task.id).collect();
    bed.upgrade("n2");
    bed.live_through(4_000, &["n3"], &away[1..]);
    for lost in &away[1..] {
        assert_eq!((bed.state(lost), bed.tasks_on("web", lost)), (NodeState::Down, 0));
    }
    assert_eq!((running(&bed), survivors.len(), bed.wanted("web").len()), (3, 3, 7));
    assert!(survivors.iter().all(|id| bed.wanted("web").contains(id)));
    assert!(!bed.log.iter().any(|line| line.contains("partitioned")), "{:?}", bed.log);
}
