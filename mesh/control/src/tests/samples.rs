//! What the leader makes of the nodes' samples.

use std::time::Duration;

use shoal_api::{
    IngressSample, NodeSample, OverviewRequest, OverviewResponse, Page, SortKey, TaskSample, Usage,
};

use super::{Bed, spec};
use crate::Samples;

/// Two nodes, each with one task of `a`, `b` and `c`.
fn bed() -> Bed {
    let mut bed = Bed::upgraded(2);
    for name in ["a", "b", "c"] {
        bed.create(spec(name, 2, &[])).unwrap();
        bed.run_all(name);
    }
    bed
}

/// A node states these rates for all tasks of some services, also for those of the other node.
fn report(bed: &Bed, samples: &mut Samples, node: &str, rates: &[(&str, f64)]) -> Duration {
    let tasks = rates.iter().flat_map(|&(name, accepted)| {
        let usage = Some(Usage { accepted, ..Usage::default() });
        bed.live(name).into_iter().map(move |task| TaskSample { task_id: task.id, usage })
    });
    let sample = NodeSample { tasks: tasks.collect(), ..NodeSample::default() };
    samples.heard(&bed.store, node, sample, bed.now).period
}

fn services(bed: &Bed, samples: &mut Samples, page: Page) -> OverviewResponse {
    let request = OverviewRequest { services: Some(page), ..OverviewRequest::default() };
    samples.overview(&bed.store, &request, "n1", bed.now)
}

fn rates(overview: &OverviewResponse) -> Vec<(&str, Option<f64>)> {
    let services = overview.services.iter();
    services.map(|it| (it.name.as_str(), it.usage.map(|usage| usage.accepted))).collect()
}

#[test]
fn a_sample_counts_for_the_nodes_own_tasks_and_only_while_it_is_recent() {
    let (mut bed, mut samples) = (bed(), Samples::default());
    let all = || Page { limit: 10, ..Page::default() };
    report(&bed, &mut samples, "n1", &[("a", 10.0), ("b", f64::NAN)]);
    bed.pass(Duration::from_secs(30));
    report(&bed, &mut samples, "n2", &[("a", 5.0)]);
    let both = services(&bed, &mut samples, all());
    assert_eq!(rates(&both), [("a", Some(15.0)), ("b", Some(0.0)), ("c", None)]);
    bed.pass(Duration::from_secs(15));
    let one = services(&bed, &mut samples, all());
    assert_eq!(rates(&one), [("a", Some(5.0)), ("b", None), ("c", None)]);
    assert_eq!(one.counts.map(|it| (it.ready_nodes, it.reporting_nodes)), Some((2, 1)));
}

#[test]
fn lists_are_sorted_and_filtered_before_they_are_cut() {
    let (bed, mut samples) = (bed(), Samples::default());
    report(&bed, &mut samples, "n1", &[("a", 2.0), ("b", 1.0), ("c", 3.0)]);
    let page = Page { sort: SortKey::Rate.into(), offset: 1, limit: 1, ..Page::default() };
    let second = services(&bed, &mut samples, page.clone());
    assert_eq!((rates(&second), second.matching_services), (vec![("a", Some(2.0))], 3));
    let beyond = services(&bed, &mut samples, Page { filter: "b".into(), ..page });
    assert_eq!((rates(&beyond), beyond.matching_services), (vec![], 1));
}

#[test]
fn nodes_report_more_often_only_while_somebody_watches() {
    let (mut bed, mut samples) = (bed(), Samples::default());
    assert_eq!(report(&bed, &mut samples, "n1", &[]).as_secs(), 10);
    services(&bed, &mut samples, Page::default());
    assert_eq!(report(&bed, &mut samples, "n1", &[]).as_secs(), 2);
    bed.pass(Duration::from_secs(20));
    assert_eq!(report(&bed, &mut samples, "n1", &[]).as_secs(), 10);
}

#[test]
fn a_node_keeps_all_of_an_even_or_light_load_and_spills_a_skewed_one() {
    let (mut bed, mut web) = (Bed::upgraded(2), spec("web", 2, &[(8080, 80)]));
    web.edit_balancing(|it| it.prefer = "node".into());
    bed.create(web).unwrap();
    bed.run_all("web");
    let (service_id, mut samples) = (bed.service("web").id, Samples::default());
    let mut report = |node: &str, packets| {
        bed.pass(Duration::from_secs(2));
        let ingress = vec![IngressSample { service_id: service_id.clone(), packets, bytes: 0.0 }];
        let sample = NodeSample { ingress, ..NodeSample::default() };
        samples.heard(&bed.store, node, sample, bed.now).local_budgets[&service_id]
    };
    // In thousandths of half of the capacity. `n1` is the first to report each change.
    for (rates, budgets) in [
        ([0.0, 0.0], [2_000; 3]),
        ([9e3, 8e3], [2_000; 3]),
        ([20.0, 0.0], [2_000; 3]),
        ([1e6, 0.0], [2_000, 375, 375]),
    ] {
        let round = |_| [report("n1", rates[0]), report("n2", rates[1])][0];
        assert_eq!([0, 1, 2].map(round), budgets, "{rates:?}");
    }
    for burst in [1e5, 1e6, 1e4, 1e6] {
        report("n2", 0.0);
        assert!(report("n1", burst) <= 438, "a skewed load spills while it swings to {burst}");
    }
}
