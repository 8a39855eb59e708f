//! Outlier ejection, with default settings.

use std::time::Duration;

use shoal_tests::lab::asker::{Asker, last_lost_syn};
use shoal_tests::needs_root;

use super::faulty::{self, ALL, await_listed, cluster, events, is_avoided, make, shoal};
use super::{PORT, await_served_by, hosts, none_failed, start, tasks_stay};

#[test]
fn a_stopped_resetting_or_overflowing_task_is_ejected_within_five_seconds() {
    needs_root!();
    let cluster = cluster("oe", "");
    is_avoided(&cluster, faulty::STOPPED);
    // A paused task returns without a ramp if its siblings had a queue in the last 17 s, as they
    // do under those requests on a loaded machine.
    tasks_stay(&cluster, &cluster.lab.tasks(), Duration::from_secs(18));
    await_listed(&cluster, "(ejected)", 1);
    make(&cluster, "n3", faulty::WELL);
    await_listed(&cluster, "(recovering)", 1);
    await_listed(&cluster, "(recovering)", 0);
    for fault in [faulty::RESETTING, faulty::SLOW] {
        await_served_by(&cluster, "n2", &ALL);
        is_avoided(&cluster, fault);
        await_listed(&cluster, "(ejected)", 1);
        make(&cluster, "n3", faulty::WELL);
        cluster.must(shoal(&cluster, "service update -q --outlier-ejection off web"));
        await_listed(&cluster, "(ejected)", 0);
        cluster.must(shoal(&cluster, "service update -q --outlier-ejection on web"));
    }
    let events = events(&cluster, "eject");
    assert_eq!(events.matches("unlike 2 of 2 other tasks").count(), 3, "{events}");
}

#[test]
fn an_ejection_needs_no_quorum_and_outlasts_daemon_restarts() {
    needs_root!();
    let cluster = cluster("oq", "");
    cluster.must(cluster.lab.kill("n1"));
    is_avoided(&cluster, faulty::STOPPED);
    let asker = Asker::patient(&cluster.lab, &hosts(&ALL[1..]), PORT, Duration::from_millis(30));
    let tasks = cluster.lab.tasks();
    for host in ["n3", "n2"] {
        cluster.must(cluster.lab.kill(host));
        start(&cluster, host);
        tasks_stay(&cluster, &tasks, Duration::from_secs(2));
    }
    start(&cluster, "n1");
    await_listed(&cluster, "(ejected)", 1);
    let asks = cluster.must(asker.stop());
    none_failed(&asks);
    // The task's queue is full, so a SYN that went there would be retransmitted.
    assert_eq!(last_lost_syn(&asks, asks[0].sent), None);
}

#[test]
fn the_tasks_of_a_node_that_loses_packets_are_ejected_until_it_stops() {
    needs_root!();
    let cluster = cluster("ol", "");
    ALL[..2].iter().for_each(|other| cluster.must(cluster.lab.lose("n3", other, 10)));
    await_listed(&cluster, "% packet loss", 1);
    await_served_by(&cluster, "n2", &ALL[..2]);
    ALL[..2].iter().for_each(|other| cluster.must(cluster.lab.unblock("n3", other)));
    await_listed(&cluster, "% packet loss", 0);
    await_served_by(&cluster, "n2", &ALL);
}

#[test]
fn even_overload_ejects_nothing() {
    needs_root!();
    let seconds = std::env::var("SHOAL_SOAK_SECONDS").map_or(20, |it| it.parse().unwrap());
    let cluster = cluster("oo", "--env WORK=0.07");
    let asker = Asker::patient(&cluster.lab, &hosts(&ALL), PORT, Duration::from_millis(20));
    tasks_stay(&cluster, &cluster.lab.tasks(), Duration::from_secs(seconds));
    let asks = cluster.must(asker.stop());
    let failed = asks.iter().filter(|ask| ask.outcome.is_err()).count();
    assert!(failed * 10 > asks.len(), "{failed} of {} is no overload", asks.len());
    await_served_by(&cluster, "n2", &ALL);
    assert_eq!(events(&cluster, "eject"), "");
}
