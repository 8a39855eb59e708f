//! Each node's CPU time per request, from the samples that the nodes send to the leader.
//!
//! A sample is the mean since the node's previous one, which is 2 to 15 seconds older, and it has
//! no timestamp. So a steady load runs until each node has sent two new samples: only the second
//! lies wholly within the load.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::join_all;
use shoal_api::{HostSample, NodeOverview, OverviewRequest, Page};
use shoal_client::Client;

use super::figures::float;
use super::load::{Load, Target, Workload};
use super::meter::{Progress, apart};

/// How long the load of one path lasts at most.
pub const LOAD_MAX: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);
/// Linux counts CPU time in ticks of 10 ms, so less than ten of them make no figure.
const BUSY_SECONDS_MIN: f64 = 0.1;
/// Samples that seem closer than this were delayed, so their requests are not known.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// What a node spent under a steady load, on all its work.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cost {
    pub busy_cores: f64,
    /// `None` if the node was too idle for its clock, or no request succeeded.
    pub microseconds_per_request: Option<f64>,
}

/// How far the load had come at some time.
#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Instant,
    requests: u64,
}

/// What has been seen of one node's samples since the load began.
#[derive(Clone, Copy, Debug, Default)]
enum Seen {
    #[default]
    Nothing,
    /// The sample that the leader had, which may be older than the load.
    Old(Option<HostSample>),
    /// A sample that was taken during the load, and covers time before it.
    Partial(HostSample, Mark),
    Whole(Cost),
}

impl Seen {
    fn next(self, sample: Option<HostSample>, now: Mark) -> Self {
        match (self, sample) {
            (Self::Whole(_), _) => self,
            // A new leader has no samples yet.
            (Self::Nothing, _) | (_, None) => Self::Old(sample),
            (Self::Old(old), Some(new)) if old != sample => Self::Partial(new, now),
            (Self::Partial(old, since), Some(new)) if old != new => {
                let interval = now.at - since.at;
                if interval < INTERVAL_MIN {
                    return Self::Partial(new, now);
                }
                let busy = new.cpu * interval.as_secs_f64();
                let requests = now.requests - since.requests;
                let is_known = busy >= BUSY_SECONDS_MIN && requests > 0;
                let microseconds_per_request = is_known.then(|| 1e6 * busy / float(requests));
                Self::Whole(Cost { busy_cores: new.cpu, microseconds_per_request })
            }
            _ => self,
        }
    }

    fn cost(&self) -> Option<Cost> {
        if let Self::Whole(cost) = self { Some(*cost) } else { None }
    }
}

/// Loads a path. Returns the cost of each node that reported in time, and the failed requests.
pub async fn measure(
    client: &Client,
    node_ids: &[String],
    load: Load,
    workload: Workload,
    target: Target,
) -> Result<(Vec<Option<Cost>>, u64)> {
    let progress = Arc::new(Progress::default());
    let (shared, load) = (Arc::clone(&progress), Load { duration: LOAD_MAX, ..load });
    let mut seen = vec![Seen::default(); node_ids.len()];
    let watch = async {
        let until_all_are_whole = async {
            while seen.iter().any(|it| it.cost().is_none()) {
                tokio::time::sleep(POLL).await;
                if progress.done.load(Relaxed) == 0 {
                    continue;
                }
                let nodes = join_all(node_ids.iter().map(|id| overview(client, id))).await;
                let now = Mark { at: Instant::now(), requests: progress.done.load(Relaxed) };
                for (seen, node) in seen.iter_mut().zip(nodes) {
                    *seen = node.map_or(*seen, |node| seen.next(node.host, now));
                }
            }
        };
        let _ = tokio::time::timeout(LOAD_MAX, until_all_are_whole).await;
        progress.is_stopped.store(true, Relaxed);
    };
    let steady = apart(move || load.steady(&workload, target.address, &shared));
    let ((), failed) = tokio::join!(watch, steady);
    Ok((seen.iter().map(Seen::cost).collect(), failed?))
}

/// A node with its last sample. For 15 seconds after this call, the leader asks for more samples.
pub async fn overview(client: &Client, node_id: &str) -> Option<NodeOverview> {
    let (node_id, nodes) = (node_id.to_owned(), Some(Page { limit: 1, ..Page::default() }));
    let request = OverviewRequest { node_id, nodes, ..OverviewRequest::default() };
    client.overview(request).await.ok()?.nodes.pop()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows a node's busy cores once a second, under a load of 10,000 requests a second.
    fn cost(samples: &[Option<f64>]) -> Option<Cost> {
        let start = Instant::now();
        let step = |seen: Seen, (second, cpu): (u64, &Option<f64>)| {
            let now = Mark { at: start + Duration::from_secs(second), requests: 10_000 * second };
            seen.next(cpu.map(|cpu| HostSample { cpu, ..HostSample::default() }), now)
        };
        (0..).zip(samples).fold(Seen::default(), step).cost()
    }

    #[test]
    fn only_a_sample_that_lies_wholly_within_the_load_is_divided_by_requests() {
        assert_eq!(cost(&[0.1; 9].map(Some)), None);
        assert_eq!(cost(&[0.1, 0.3, 0.3, 0.3].map(Some)), None);
        assert_eq!(cost(&[Some(0.1), Some(0.3), None, Some(0.5)]), None);
        let whole = Cost { busy_cores: 0.5, microseconds_per_request: Some(50.0) };
        assert_eq!(cost(&[0.1, 0.3, 0.3, 0.5, 0.9].map(Some)), Some(whole));
    }

    #[test]
    fn a_few_ticks_make_no_figure() {
        let idle = Cost { busy_cores: 0.02, microseconds_per_request: None };
        assert_eq!(cost(&[0.0, 0.01, 0.01, 0.02].map(Some)), Some(idle));
    }
}
