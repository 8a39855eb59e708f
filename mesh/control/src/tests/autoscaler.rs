//! The autoscaler in simulated time, with tasks that share a load.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_api::id::IdSource;
use shoal_api::{Autoscale, TaskSample, TaskState, Usage, autoscale};

use super::{Bed, spec};
use crate::{Control, Input};

/// Between two reports of a node.
const REPORT: u64 = 5;
const MINUTE: u64 = 60;

/// `web` with two replicas, each for 100 connections a second.
struct Scaled {
    bed: Bed,
    dice: IdSource,
    /// How far a report is from the truth, as a fraction.
    noise: f64,
    /// The node whose reports are lost.
    silent: Option<&'static str>,
}

impl Scaled {
    fn new(seed: u64, noise: f64) -> Self {
        let (mut bed, mut web) = (Bed::upgraded(3), spec("web", 2, &[(8080, 80)]));
        let targets = autoscale::targets("rate=100/s").unwrap();
        web.autoscale =
            Some(Autoscale { min_replicas: 2, max_replicas: 20, targets, ..<_>::default() });
        bed.create(web).unwrap();
        Self { bed, dice: IdSource::seeded(seed), noise, silent: None }
    }

    fn change_leader(&mut self) {
        let bed = &mut self.bed;
        bed.control = Control::new(&bed.store, IdSource::seeded(9), bed.now, &BTreeMap::new());
        for node in ["n1", "n2", "n3"] {
            bed.upgrade(node);
        }
    }

    fn replicas(&self) -> u64 {
        self.bed.service("web").replicas()
    }

    /// Carries a load for some seconds. Gives each change of the replicas with its time.
    fn carry(&mut self, rate: f64, seconds: u64) -> Vec<(u64, u64)> {
        let mut changes = Vec::new();
        for second in (1..=seconds / REPORT).map(|report| report * REPORT) {
            let before = self.replicas();
            self.report(rate);
            self.bed.pass(Duration::from_secs(REPORT));
            changes.extend((self.replicas() != before).then(|| (second, self.replicas())));
        }
        changes
    }

    fn report(&mut self, rate: f64) {
        self.bed.run_all("web");
        let tasks = self.bed.live("web");
        for task in tasks.iter().filter(|task| Some(task.node_id.as_str()) != self.silent) {
            let error = self.noise * ((self.dice.next_u64() % 2_001) as f64 / 1_000.0 - 1.0);
            let accepted = rate * (1.0 + error) / tasks.len() as f64;
            let usage = Some(Usage { accepted, ..Usage::default() });
            let samples = vec![TaskSample { task_id: task.id.clone(), usage }];
            self.bed.step(vec![Input::Usage { caller: task.node_id.clone(), samples }]);
        }
    }
}

#[test]
fn a_noisy_load_that_doubles_and_halves_moves_the_replicas_one_way_each_time() {
    for seed in 0..4 {
        let mut web = Scaled::new(seed, 0.3);
        assert_eq!(web.carry(170.0, 6 * MINUTE), []);
        for (rate, range) in [(340.0, 4..=4), (680.0, 7..=8), (340.0, 4..=4), (170.0, 2..=2)] {
            let mut steps = vec![web.replicas()];
            steps.extend(web.carry(rate, 12 * MINUTE).iter().map(|(_, replicas)| replicas));
            // Noise may ask for one replica too many, which goes after the delay.
            if matches!(steps[..], [.., before, peak, last] if before < peak && last + 1 == peak) {
                steps.pop();
            }
            let is_one_way = steps.is_sorted() || steps.iter().rev().is_sorted();
            assert!(is_one_way && range.contains(&web.replicas()), "{seed}, {rate}: {steps:?}");
            assert_eq!(web.bed.live("web").len() as u64, web.replicas());
        }
    }
}

#[test]
fn replicas_double_each_minute_up_to_the_bound_and_fall_after_the_delay() {
    let mut web = Scaled::new(0, 0.0);
    assert_eq!(web.carry(9_000.0, 4 * MINUTE), [(15, 4), (75, 8), (135, 16), (195, 20)]);
    let reason = web.bed.service("web").last_scaling.unwrap().reason;
    assert_eq!(reason, "rate 562.5/s per task, target 100/s");
    assert_eq!(web.carry(0.0, 6 * MINUTE), [(315, 2)]);
}

#[test]
fn reports_write_nothing() {
    let mut web = Scaled::new(0, 0.05);
    web.carry(200.0, REPORT);
    let version = web.bed.service("web").version();
    assert_eq!(web.carry(200.0, 10 * MINUTE), []);
    assert_eq!(web.bed.service("web").version(), version);
}

#[test]
fn missing_reports_let_it_scale_up_but_never_down() {
    let mut web = Scaled::new(0, 0.0);
    web.carry(300.0, MINUTE);
    web.silent = Some("n2");
    assert_eq!((web.carry(0.0, 10 * MINUTE), web.replicas()), (vec![], 3));
    assert_eq!(web.carry(900.0, 15), [(15, 6)]);
    web.silent = None;
    assert_eq!(web.carry(0.0, 6 * MINUTE), [(315, 2)]);
}

#[test]
fn a_new_leader_watches_for_the_whole_delay_before_it_scales_down() {
    let mut web = Scaled::new(0, 0.0);
    web.carry(400.0, MINUTE);
    assert_eq!(web.carry(0.0, 4 * MINUTE), []);
    web.change_leader();
    assert_eq!(web.carry(0.0, 6 * MINUTE), [(315, 2)]);
}

#[test]
fn a_new_leader_does_not_double_twice_within_a_minute() {
    let mut web = Scaled::new(0, 0.0);
    assert_eq!(web.carry(9_000.0, 15), [(15, 4)]);
    web.change_leader();
    assert_eq!(web.carry(9_000.0, MINUTE), [(60, 8)]);
}

#[test]
fn a_node_cannot_report_for_the_tasks_of_another() {
    let mut web = Scaled::new(0, 0.0);
    web.carry(200.0, REPORT);
    let task = web.bed.live("web").into_iter().find(|task| task.node_id != "n3").unwrap();
    let usage = Some(Usage { accepted: 1e6, ..Usage::default() });
    let samples = vec![TaskSample { task_id: task.id, usage }];
    web.bed.step(vec![Input::Usage { caller: "n3".into(), samples }]);
    assert_eq!(web.carry(200.0, MINUTE), []);
}

#[test]
fn an_update_keeps_the_chosen_replicas_and_holds_them_until_it_ends() {
    let mut web = Scaled::new(0, 0.0);
    web.carry(400.0, MINUTE);
    let update = |spec: &mut shoal_api::ServiceSpec| {
        spec.replicas = 2;
        spec.task.as_mut().unwrap().force_update += 1;
    };
    web.bed.update("web", update).unwrap();
    // Its first old task does not stop.
    assert_eq!((web.carry(800.0, 15), web.replicas()), (vec![], 4));
    while web.bed.service("web").update_status.unwrap().state().is_unfinished() {
        assert_eq!(web.replicas(), 4);
        let ending = web.bed.all("web").into_iter();
        for task in ending.filter(|it| it.desired_state() > TaskState::Running) {
            web.bed.report(&task, TaskState::Shutdown);
        }
        web.carry(800.0, REPORT);
    }
    web.carry(800.0, MINUTE);
    assert_eq!(web.replicas(), 8);
}

#[test]
fn new_bounds_leave_a_paused_update_paused_and_its_rollback_intact() {
    let mut web = Scaled::new(0, 0.0);
    web.carry(200.0, REPORT);
    let (bed, mut good) = (&mut web.bed, Scaled::new(0, 0.0).bed.service("web").spec);
    bed.update("web", |spec| spec.task.as_mut().unwrap().force_update += 1).unwrap();
    bed.pass(Duration::from_secs(2));
    let old = bed.all("web").into_iter().find(|task| task.desired_state() > TaskState::Running);
    bed.report(&old.unwrap(), TaskState::Shutdown);
    let new = bed.live("web").into_iter().find(|task| task.by_update).unwrap();
    bed.report(&new, TaskState::Failed);
    let paused = bed.service("web").update_status.unwrap();
    assert_eq!(paused.state(), shoal_api::UpdateState::Paused);
    bed.update("web", |spec| spec.autoscale.as_mut().unwrap().max_replicas = 30).unwrap();
    good.as_mut().unwrap().autoscale.as_mut().unwrap().max_replicas = 30;
    let service = bed.service("web");
    assert_eq!((service.update_status, service.previous_spec), (Some(paused), good));
}

/// Reports each task's usage, by its slot, for some seconds.
fn report_for(bed: &mut Bed, seconds: u64, usage: impl Fn(u64) -> Usage) {
    for _ in 0..seconds / REPORT {
        bed.run_all("web");
        for task in bed.live("web").into_iter().filter(|it| it.state() == TaskState::Running) {
            let samples = vec![TaskSample { task_id: task.id, usage: Some(usage(task.slot)) }];
            bed.step(vec![Input::Usage { caller: task.node_id, samples }]);
        }
        bed.pass(Duration::from_secs(REPORT));
    }
}

#[test]
fn a_scale_down_keeps_the_tasks_that_have_connections() {
    let mut web = Scaled::new(0, 0.0);
    web.carry(400.0, MINUTE);
    let usage = |slot| Usage { open: if slot > 2 { 20.0 } else { 0.0 }, ..Usage::default() };
    report_for(&mut web.bed, 6 * MINUTE, usage);
    let mut slots = Vec::from_iter(web.bed.live("web").iter().map(|task| task.slot));
    slots.sort_unstable();
    assert_eq!(slots, [3, 4]);
}

/// `web` with so many replicas of one core each, which scales on CPU.
fn scaled_on_cpu(replicas: u64) -> Bed {
    let mut spec = Scaled::new(0, 0.0).bed.service("web").spec.unwrap();
    spec.replicas = replicas;
    spec.autoscale.as_mut().unwrap().targets = autoscale::targets("cpu=50%").unwrap();
    let resources = spec.task.get_or_insert_default().resources.get_or_insert_default();
    resources.limits.get_or_insert_default().nano_cpus = 1_000_000_000;
    let mut web = Bed::upgraded(3);
    web.create(spec).unwrap();
    web
}

#[test]
fn a_scale_down_by_cpu_keeps_the_tasks_that_work_most() {
    for (cpu, kept) in [
        ([0.0, 0.0, 0.05, 0.05], &[3, 4][..]),
        ([0.4, 0.0, 0.05, 0.4], &[1, 4]),
        ([0.0, 0.1, 0.3, 0.8], &[2, 3, 4]),
        ([0.02, 0.1, 0.02, 0.8], &[2, 4]),
    ] {
        let mut web = scaled_on_cpu(4);
        let usage = |slot| Usage { cpu: cpu[usize::try_from(slot).unwrap() - 1], ..<_>::default() };
        report_for(&mut web, 7 * MINUTE, usage);
        let mut slots = Vec::from_iter(web.live("web").iter().map(|task| task.slot));
        slots.sort_unstable();
        assert_eq!(slots, kept, "{cpu:?}");
    }
}

#[test]
fn tasks_that_fail_within_their_warm_up_count_only_if_they_had_clients() {
    for (accepted, grows) in [(10.0, true), (0.0, false)] {
        let mut web = scaled_on_cpu(2);
        for _ in 0..3 {
            report_for(&mut web, 20, |_| Usage { cpu: 1.0, accepted, ..Usage::default() });
            web.live("web").iter().for_each(|task| web.report(task, TaskState::Failed));
        }
        assert_eq!(web.service("web").replicas() > 2, grows);
    }
}
