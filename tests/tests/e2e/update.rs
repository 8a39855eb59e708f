//! Rolling updates under load: `wrk` on the client, on new connections and on kept ones, through
//! every host and by both versions of IP, while tasks are replaced, a host is drained, and versions
//! come that crash. Not one request may fail.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, TIMEOUT};
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::wrk::Loads;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use crate::crowd::Crowd;

const PORT: u16 = 8080;
const REPLICAS: usize = 6;

/// A service of responders that is updated two tasks at a time. Gives the arguments of a version
/// whose command fails at once: the image is made here only, not again under running tasks.
fn service(cluster: &Cluster, order: &str, on_failure: &str) -> String {
    let (image, binary) = cluster.must(cluster.lab.image());
    let replicas = REPLICAS.to_string();
    let create: [&[&str]; 5] = [
        &["service", "create", "--quiet", "--name", "web", "--replicas", &replicas],
        &["--publish", "8080:80", "--update-parallelism", "2", "--update-order", order],
        &["--update-monitor", "1s", "--update-failure-action", on_failure],
        &["--rollback-parallelism", "2", "--rollback-order", order, "--rollback-monitor", "1s"],
        &["--restart-delay", "1s", &image, &binary, "responder", "--port", "80"],
    ];
    cluster.shoal(&create.concat());
    format!("{binary} no-such-command")
}

/// The running tasks of a service.
fn tasks_of(cluster: &Cluster, service: &str) -> Vec<Task> {
    let mut tasks = cluster.lab.tasks();
    tasks.retain(|task| task.name.split('.').next() == Some(service));
    tasks
}

/// Ids of the tasks of `web` that run.
fn running(cluster: &Cluster) -> BTreeSet<String> {
    tasks_of(cluster, "web").into_iter().map(|task| task.id).collect()
}

/// The ids of six running tasks, none of which is among `old`.
fn all_new(cluster: &Cluster, old: &BTreeSet<String>) -> BTreeSet<String> {
    cluster.wait("the old tasks to be gone", 60, || {
        let now = running(cluster);
        ensure!(now.len() == REPLICAS && now.is_disjoint(old), "{old:?} became {now:?}");
        Ok(now)
    })
}

fn update_state(cluster: &Cluster) -> Result<String> {
    let text = cluster.lab.shoal("n1", &["service", "inspect", "web"])?;
    let services: serde_json::Value = serde_json::from_str(&text)?;
    Ok(services[0]["UpdateStatus"]["State"].as_str().unwrap_or_default().to_owned())
}

fn update_drain_and_pause(letter: &str, order: &str) {
    let cluster = Cluster::up(letter, 3);
    let crashing = service(&cluster, order, "pause");
    let first = all_new(&cluster, &BTreeSet::new());
    let loads = cluster.must(Loads::start(&cluster.lab, &[PORT]));

    // A plain update.
    cluster.shoal(&["service", "update", "--quiet", "--env-add", "VERSION=2", "web"]);
    let second = all_new(&cluster, &first);

    // One while a host is drained.
    cluster.shoal(&["service", "update", "--detach", "--env-add", "VERSION=3", "web"]);
    cluster.shoal(&["node", "update", "--availability", "drain", "n3"]);
    cluster.wait("the update to end on the other hosts", 60, || {
        let state = update_state(&cluster)?;
        let tasks = cluster.lab.tasks();
        let left = tasks.iter().filter(|task| task.host == "n3" || second.contains(&task.id));
        ensure!(state == "completed" && tasks.len() == REPLICAS, "{state}: {tasks:?}");
        ensure!(left.count() == 0, "{tasks:?}");
        Ok(())
    });
    cluster.shoal(&["node", "update", "--availability", "active", "n3"]);

    // A version that crashes is paused after its first two slots, and taken back by hand.
    let update = ["service", "update", "--quiet", "--args", &crashing, "web"];
    let output = cluster.must(cluster.lab.shoal_output("n1", &update));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("service update paused: update paused due to failure"), "{text}");
    let ban = ["service", "update", "--quiet", "--deny-from-add", "203.0.113.7", "web"];
    let output = cluster.must(cluster.lab.shoal_output("n1", &ban));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("is applied, but the failed update of web stays paused"), "{text}");
    assert_eq!(cluster.must(update_state(&cluster)), "paused");
    let healthy = running(&cluster).len();
    assert!(healthy >= REPLICAS - 2, "{healthy} tasks run");
    cluster.shoal(&["service", "rollback", "--quiet", "web"]);
    assert!(cluster.shoal(&["service", "inspect", "--pretty", "web"]).contains("203.0.113.7"));
    assert_eq!(cluster.must(update_state(&cluster)), "rollback_completed");
    cluster.wait("all tasks to run", 60, || {
        let now = running(&cluster).len();
        ensure!(now == REPLICAS, "{now} tasks run");
        Ok(())
    });
    cluster.must(loads.none_failed());
}

#[test]
fn no_request_fails_in_a_start_first_update_a_drain_and_a_paused_update() {
    needs_root!();
    update_drain_and_pause("sf", "start-first");
}

#[test]
fn no_request_fails_in_a_stop_first_update_a_drain_and_a_paused_update() {
    needs_root!();
    update_drain_and_pause("sp", "stop-first");
}

#[test]
fn handshakes_of_distant_clients_complete_before_their_task_stops() {
    needs_root!();
    let cluster = Cluster::up_with("hs", 1, 1);
    let flags = "--constraint node.hostname==n1 -p 8080:80 --update-order start-first";
    cluster.responders("web", &flags.split(' ').collect::<Vec<_>>());
    let _latency = cluster.must(cluster.lab.delay(&["n1", "n2"], Duration::from_millis(100)));
    let asker = Asker::patient(&cluster.lab, &["n2".to_owned()], PORT, Duration::from_millis(20));
    for _ in 0..2 {
        cluster.shoal(&["service", "update", "--quiet", "--force", "web"]);
    }
    let asks = cluster.must(asker.stop());
    let failed: Vec<_> = asks.iter().filter(|ask| ask.outcome.is_err()).collect();
    assert!(failed.is_empty() && asks.len() > 20, "{failed:?} of {}", asks.len());
}

/// The `shoal` of a former release. `cargo xtask test --suites upgrade` builds each, and says
/// where it is.
pub(crate) fn former_release() -> Option<PathBuf> {
    let former = std::env::var_os("SHOAL_FORMER");
    if former.is_none() {
        eprintln!("SKIPPED: SHOAL_FORMER names no `shoal` of a former release");
    }
    former.map(PathBuf::from)
}

/// Forms the cluster with the daemon of a former release.
fn form_with_former(cluster: &mut Cluster, former: PathBuf) {
    cluster.lab.run_binary(former);
    // Those cannot choose an address beside docker0.
    cluster.lab.set("SHOAL_ADVERTISE_ADDR", "eth0");
    cluster.must(cluster.lab.form());
    cluster.lab.unset("SHOAL_ADVERTISE_ADDR");
}

/// Kills daemon after daemon, and starts the lab's binary in its place. Tasks must run on.
fn restart_daemons(cluster: &Cluster) {
    let tasks = running(cluster);
    for host in cluster.lab.nodes() {
        restart_daemon(cluster, &host);
        assert_eq!(running(cluster), tasks, "tasks run on");
    }
}

fn restart_daemon(cluster: &Cluster, host: &str) {
    cluster.must(cluster.lab.kill(host));
    cluster.must(cluster.lab.start(host));
    cluster.wait("all nodes to be ready", 30, || {
        let nodes = cluster.lab.shoal_json(host, &["node", "ls", "--format", "json"])?;
        let ready = nodes.iter().filter(|node| node["Status"] == "Ready").count();
        ensure!(ready == 3, "{nodes:?}");
        Ok(())
    });
}

/// Creates the service `db`: one task with a named volume.
fn database(cluster: &Cluster) -> Vec<Task> {
    cluster.shells("db", &["--mount", "type=volume,source=data,target=/mnt"])
}

fn drain(cluster: &Cluster, host: &str) {
    cluster.shoal(&["node", "update", "--availability", "drain", host]);
    cluster.wait("the drained host to be empty", 60, || {
        let tasks = tasks_of(cluster, "web");
        let left = tasks.iter().filter(|task| task.host == host).count();
        ensure!(left == 0 && tasks.len() == REPLICAS, "{tasks:?}");
        Ok(())
    });
}

/// Six responders that hear from each client of a crowd once more before they stop, and are updated
/// two at a time. Gives the ids of their tasks.
fn patient_service(
    cluster: &Cluster,
    (image, binary): &(String, String),
    mode: &[&str],
) -> BTreeSet<String> {
    let create: [&[&str]; 5] = [
        &["service", "create", "--quiet", "--name", "web", "--publish", "8080:80"],
        mode,
        &["--update-parallelism", "2", "--update-monitor", "1s", "--stop-grace-period", "30s"],
        &[image, binary],
        &["responder", "--port", "80", "--linger", "25s"],
    ];
    cluster.shoal(&create.concat());
    all_new(cluster, &BTreeSet::new())
}

/// Waits until all but so many clients have had another answer. None may have failed.
fn answered_but(cluster: &Cluster, crowd: &Crowd, left_out: usize) {
    let before = crowd.answers();
    cluster.wait("all clients to be answered", 60, || {
        let unanswered = crowd.unanswered_since(&before);
        ensure!(unanswered <= left_out, "{unanswered} are not");
        Ok(())
    });
    cluster.must(crowd.none_failed());
}

/// Keeps 10,000 connections open while daemons are killed, tasks updated and a host drained.
///
/// * `former` - the daemon that runs until it is killed, where that is another.
fn crowd_through_all(letter: &str, former: Option<PathBuf>) {
    const CLIENTS: u32 = 10_000;
    let mut cluster = Cluster::hosts(letter, 3);
    let image = cluster.must(cluster.lab.image());
    let new = cluster.lab.binary().to_owned();
    // Former releases leave some without an answer, whose alternate port is taken.
    let left_out = if former.is_some() { 2_000 } else { 0 };
    match former {
        Some(former) => form_with_former(&mut cluster, former),
        None => cluster.must(cluster.lab.form()),
    }
    let first = patient_service(&cluster, &image, &["--replicas", &REPLICAS.to_string()]);
    cluster.lab.run_binary(new);

    let crowd = cluster.must(Crowd::start(&cluster.lab, PORT, CLIENTS));
    answered_but(&cluster, &crowd, left_out);
    restart_daemons(&cluster);
    answered_but(&cluster, &crowd, 0);
    cluster.shoal(&["service", "update", "--quiet", "--env-add", "VERSION=2", "web"]);
    all_new(&cluster, &first);
    cluster.must(crowd.none_failed());
    drain(&cluster, "n3");
    answered_but(&cluster, &crowd, 0);
}

#[test]
fn none_of_10_000_connections_fails_through_killed_daemons_an_update_and_a_drain() {
    needs_root!();
    crowd_through_all("tk", None);
}

#[test]
fn no_connection_fails_in_an_update_of_a_global_service() {
    needs_root!();
    let cluster = Cluster::up_with("tg", 3, REPLICAS - 3);
    let image = cluster.must(cluster.lab.image());
    let first = patient_service(&cluster, &image, &["--mode", "global"]);
    let crowd = cluster.must(Crowd::start(&cluster.lab, PORT, 3_000));
    answered_but(&cluster, &crowd, 0);
    cluster.shoal(&["service", "update", "--quiet", "--env-add", "VERSION=2", "web"]);
    all_new(&cluster, &first);
    answered_but(&cluster, &crowd, 0);
}

#[test]
fn none_of_10_000_connections_fails_in_an_upgrade_from_a_former_release() {
    needs_root!();
    if let Some(former) = former_release() {
        crowd_through_all("tu", Some(former));
    }
}

/// More than the ingress network's first subnet has room for; `SHOAL_TASKS` sets how many.
#[test]
fn hundreds_of_published_tasks_run_after_an_upgrade_from_a_former_release() {
    needs_root!();
    let Some(former) = former_release() else { return };
    let count: usize = std::env::var("SHOAL_TASKS").map_or(260, |it| it.parse().unwrap());
    let mut cluster = Cluster::hosts("uh", 3);
    let new = cluster.lab.binary().to_owned();
    form_with_former(&mut cluster, former);
    service(&cluster, "start-first", "pause");
    let loads = cluster.must(Loads::start(&cluster.lab, &[PORT]));
    cluster.lab.run_binary(new);
    restart_daemons(&cluster);
    cluster.must(loads.none_failed());

    let create = format!("service create -d --name many --replicas {count} -p 8081:80 rootfs:/");
    let server = ["sh", "-c", "hostname >/tmp/index.html; exec busybox httpd -f -h /tmp"];
    cluster.shoal(&Vec::from_iter(create.split(' ').chain(server)));
    let (address, mut answering) = ((cluster.lab.addr("n2"), 8081).into(), BTreeSet::new());
    cluster.wait("each task to respond", 120 + count as u64 / 2, || {
        let ask =
            || answering.extend((0..200).map_while(|_| http::get(address, "/", TIMEOUT).ok()));
        cluster.lab.inside(CLIENT, ask)?;
        ensure!(answering.len() == count, "{} have", answering.len());
        Ok(())
    });
}

#[test]
fn no_request_fails_while_host_after_host_is_upgraded_from_a_former_release() {
    needs_root!();
    let Some(former) = former_release() else { return };
    let mut cluster = Cluster::hosts("ug", 3);
    let new = cluster.lab.binary().to_owned();
    form_with_former(&mut cluster, former);
    let db = database(&cluster);
    service(&cluster, "start-first", "pause");
    let first = all_new(&cluster, &BTreeSet::new());
    let loads = cluster.must(Loads::start(&cluster.lab, &[PORT]));

    cluster.lab.run_binary(new);
    restart_daemons(&cluster);
    cluster.shoal(&["service", "update", "--quiet", "--env-add", "VERSION=2", "web"]);
    all_new(&cluster, &first);
    assert_eq!(tasks_of(&cluster, "db"), db, "the same process has the volume");
    cluster.shoal(&["service", "rm", "db"]);
    drain(&cluster, "n3");
    cluster.shoal(&["node", "update", "--availability", "active", "n3"]);
    let third = running(&cluster);
    cluster.must(cluster.lab.kill("n2"));
    cluster.must(cluster.lab.start("n2"));
    cluster.shoal(&["service", "update", "--quiet", "--env-add", "VERSION=3", "web"]);
    all_new(&cluster, &third);
    cluster.must(loads.none_failed());
}

#[test]
fn the_volumes_of_a_former_release_are_stamped_and_it_cannot_open_the_new_state() {
    needs_root!();
    let Some(former) = former_release() else { return };
    let mut cluster = Cluster::hosts("uv", 3);
    let new = cluster.lab.binary().to_owned();
    form_with_former(&mut cluster, former.clone());
    cluster.shoal(&["update", "--dispatcher-heartbeat", "5s"]);
    let db = database(&cluster);
    let home = format!("node.hostname=={}", db[0].host);
    let mount = ["--mount", "type=volume,source=old,target=/mnt", "--stop-grace-period", "0s"];
    cluster.shells("old", &[&mount[..], &["--constraint", &home]].concat());
    cluster.shoal(&["service", "rm", "old"]);

    cluster.lab.run_binary(new);
    restart_daemons(&cluster);
    let stamp = cluster.lab.state_dir(&db[0].host).join("volumes/data/shoal-stamp.json");
    cluster.wait("the database's volume to be stamped", 30, || Ok(std::fs::metadata(&stamp)?));
    assert!(cluster.shoal(&["volume", "ls"]).contains("bound to db"));
    assert!(!cluster.shoal(&["service", "inspect", "db"]).contains("RescheduleAfter"));
    assert_eq!(cluster.shells("again", &mount)[0].host, db[0].host, "it is the fullest node");
    assert_eq!(tasks_of(&cluster, "db"), db);
    let replace = "shoal task exec db.1 touch /mnt/rows; shoal task restart db.1
        shoal task exec db.1 test -e /mnt/rows";
    cluster.script("n1", &[], replace);

    cluster.must(cluster.lab.kill("n1"));
    cluster.lab.run_binary(former);
    let _ = cluster.lab.start("n1");
    cluster.wait("the former release to refuse the state", 30, || {
        let log = cluster.lab.log_tail("n1");
        ensure!(log.contains("is of version 6"), "{log}");
        Ok(())
    });
}

/// `n1` has this release, and `n2` the former one.
const BETWEEN_RELEASES: &str = r#"
sum() { shoal task exec db.1 sha256sum /mnt/rows; }
shoal task exec db.1 sh -c 'head -c 40000000 /dev/urandom >/mnt/rows'
before=$(sum)
for node in $NODES; do
    shoal volume move -q --replace data $node
    test "$(sum)" = "$before"
done
$FORMER volume export -q --force -o former.tar data
shoal volume export -q --force -o new.tar data
for node in n1 n2; do
    for archive in former new; do
        shoal volume import -q --node $node $archive-$node $archive.tar
        shoal volume export -q $archive-$node >again.tar
        test "$(tar -xOf again.tar ./rows | sha256sum | cut -c-64)  /mnt/rows" = "$before"
    done
done
cp former.tar damaged.tar
head -c 16 /dev/zero | dd of=damaged.tar bs=1 seek=1000000 conv=notrunc status=none
if shoal volume import -q --node n1 damaged damaged.tar; then exit 1; fi
"#;

#[test]
fn volumes_and_archives_pass_between_this_and_a_former_release() {
    needs_root!();
    let Some(former) = former_release() else { return };
    let mut cluster = Cluster::hosts("ua", 3);
    let new = cluster.lab.binary().to_owned();
    form_with_former(&mut cluster, former.clone());
    let home = database(&cluster).remove(0).host;
    cluster.lab.run_binary(new);
    restart_daemon(&cluster, "n1");
    let nodes = if home == "n1" { "n2 n1 n2" } else { "n1 n2" };
    let variables = [("FORMER", &*former.to_string_lossy()), ("NODES", nodes)];
    cluster.script("n1", &variables, BETWEEN_RELEASES);
}

#[test]
fn a_manager_goes_back_to_a_former_release_while_the_upgrade_is_unfinished() {
    needs_root!();
    let Some(former) = former_release() else { return };
    let mut cluster = Cluster::hosts("ub", 3);
    let new = cluster.lab.binary().to_owned();
    form_with_former(&mut cluster, former.clone());
    cluster.shoal(&["update", "--dispatcher-heartbeat", "5s"]);
    let db = database(&cluster);
    for (binary, label) in [(new, "release=new"), (former, "release=former")] {
        cluster.lab.run_binary(binary);
        for host in ["n2", "n1"] {
            restart_daemon(&cluster, host);
        }
        cluster.shoal(&["service", "update", "--detach", "--label-add", label, "db"]);
    }
    assert_eq!(tasks_of(&cluster, "db"), db);
}

#[test]
fn no_request_fails_while_a_crashing_version_is_rolled_back_by_itself() {
    needs_root!();
    let cluster = Cluster::up("rb", 3);
    let crashing = service(&cluster, "stop-first", "rollback");
    let loads = cluster.must(Loads::start(&cluster.lab, &[PORT]));
    let update = ["service", "update", "--quiet", "--args", &crashing, "web"];
    let output = cluster.must(cluster.lab.shoal_output("n1", &update));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("service rolled back: rollback completed"), "{text}");
    assert_eq!(cluster.must(update_state(&cluster)), "rollback_completed");
    cluster.wait("all tasks to run", 60, || {
        let now = running(&cluster).len();
        ensure!(now == REPLICAS, "{now} tasks run");
        Ok(())
    });
    cluster.must(loads.none_failed());
}

#[test]
fn a_crashing_version_replaces_no_task_that_works() {
    needs_root!();
    let cluster = Cluster::up("rk", 3);
    let crashing = service(&cluster, "start-first", "rollback");
    let before = all_new(&cluster, &BTreeSet::new());
    let update = ["service", "update", "--quiet", "--args", &crashing, "web"];
    let output = cluster.must(cluster.lab.shoal_output("n1", &update));
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("service rolled back: rollback completed"), "{text}");
    cluster.wait("the new tasks to be gone", 60, || {
        let now = running(&cluster);
        ensure!(now == before, "{before:?} became {now:?}");
        Ok(())
    });
}
