//! What the nodes' samples and the dashboard cost the leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use shoal_api::time::Timestamp;
use shoal_api::{NodeSample, OverviewRequest, Page, TaskSample, Usage};
use shoal_control::{Samples, Store};

/// The time for one sample from each node, and for one overview of them.
pub(super) fn cost(store: &Store, tasks: usize) -> Result<[Duration; 2]> {
    let mut by_node = BTreeMap::<&str, NodeSample>::new();
    for task in store.tasks() {
        let usage = Some(Usage { accepted: 1.0, ..Usage::default() });
        let sample = TaskSample { task_id: task.id.clone(), usage };
        by_node.entry(&task.node_id).or_default().tasks.push(sample);
    }
    let (mut samples, now, begun) = (Samples::default(), Timestamp(1), Instant::now());
    for (node, sample) in by_node {
        samples.heard(store, node, sample, now);
    }
    let heard = begun.elapsed();
    let page = Some(Page { limit: 25, ..Page::default() });
    let request = OverviewRequest {
        services: page.clone(),
        nodes: page,
        tasks_per_node: 48,
        ..OverviewRequest::default()
    };
    let accepted = samples.overview(store, &request, "", now).usage.map(|it| it.accepted);
    ensure!(accepted == Some(tasks as f64), "the overview sums {accepted:?} of {tasks} tasks");
    Ok([heard, begun.elapsed() - heard])
}
