//! A service follows its load.

use std::time::Duration;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::Asker;
use shoal_tests::needs_root;

#[test]
fn a_load_that_doubles_and_halves_scales_up_and_down_once_and_no_request_fails() {
    needs_root!();
    let cluster = &Cluster::up_with("as", 1, 1);
    let policy = "--replicas-min 2 --replicas-max 8 --scale-on rate=12/s --scale-down-delay 20s";
    cluster.responders("web", &[&["-p", "8080:80"], &*Vec::from_iter(policy.split(' '))].concat());
    // 20 connections a second.
    let load =
        || Asker::start(&cluster.lab, &cluster.lab.nodes(), 8080, Duration::from_millis(100));
    let runs = |tasks: usize| {
        cluster.wait(&format!("{tasks} tasks"), 120, || {
            let running = cluster.lab.tasks().len();
            ensure!(running == tasks, "{running} run");
            Ok(())
        });
    };
    let mut events = cluster.lab.command("n1", "shoal");
    events.args(["events", "--since", "1h", "--filter", "type=service", "--format", "json"]);
    let events = cluster.must(cluster.lab.background("n1", &mut events));
    let (base, double) = (load(), load());
    runs(4);
    let mut asks = cluster.must(double.stop());
    runs(2);
    asks.extend(cluster.must(base.stop()));
    let failed: Vec<_> = asks.iter().filter(|ask| ask.outcome.is_err()).collect();
    assert!(failed.is_empty() && asks.len() > 500, "of {}: {failed:?}", asks.len());

    // A period in which the load changed may add a step, but none against the direction.
    let mut steps = vec![2];
    while steps.len() == 1 || steps.last() != Some(&2) {
        let event = cluster.must(events.line_with("/s per task, target 12/s"));
        let event: serde_json::Value = serde_json::from_str(&event).unwrap();
        steps.push(event["Actor"]["Attributes"]["replicas.new"].as_str().unwrap().parse().unwrap());
    }
    assert!(
        matches!(steps[..], [2, 4, 2] | [2, 3, 4, 2] | [2, 4, 3, 2] | [2, 3, 4, 3, 2]),
        "{steps:?}"
    );

    let refused = cluster.lab.shoal("n1", &["service", "scale", "web=5"]).unwrap_err();
    assert!(refused.to_string().contains("is autoscaled between 2 and 8"), "{refused}");
}
