//! Three members of Debian's etcd as one service, as docs/clustered-services.md creates it.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

const CREATE: &str = "service create --quiet --name etcd --replicas 3 --replicas-max-per-node 1 \
    --network back --hostname etcd-{{.Task.Slot}} --mount src=etcd-{{.Task.Slot}},dst=/data \
    --ready http:2379/health --restart-delay 1s \
    --env ETCD_NAME=etcd-{{.Task.Slot}} \
    --env ETCD_INITIAL_ADVERTISE_PEER_URLS=http://etcd-{{.Task.Slot}}:2380 \
    --env ETCD_ADVERTISE_CLIENT_URLS=http://etcd-{{.Task.Slot}}:2379 \
    rootfs:/ /usr/bin/etcd --data-dir /data/etcd \
    --listen-peer-urls http://0.0.0.0:2380 --listen-client-urls http://0.0.0.0:2379 \
    --initial-cluster \
    etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380";

struct Etcd<'a> {
    cluster: &'a Cluster,
    client: Task,
    acknowledged: AtomicUsize,
}

impl Etcd<'_> {
    fn shoal(&self, line: &str) -> String {
        self.cluster.shoal(&Vec::from_iter(line.split_whitespace()))
    }

    fn ask(&self, member: usize, request: &[&str]) -> Result<String> {
        let endpoint = format!("--endpoints=etcd-{member}:2379");
        let etcdctl = ["etcdctl", &endpoint, "--dial-timeout=1s", "--command-timeout=3s"];
        self.cluster.lab.run_in(&self.client, &[&etcdctl, request].concat())
    }

    /// Writes to the members in turn, and returns the keys that they have acknowledged.
    fn write_until(&self, is_over: &AtomicBool) -> BTreeSet<String> {
        let mut keys = BTreeSet::new();
        for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let key = format!("key-{number}");
            if self.ask(number % 3 + 1, &["put", &key, "value"]).is_ok() {
                keys.insert(key);
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
            }
        }
        keys
    }

    fn has_quorum(&self, when: &str) {
        let before = self.acknowledged.load(Ordering::Relaxed);
        self.cluster.wait(&format!("writes {when}"), 60, || {
            ensure!(self.acknowledged.load(Ordering::Relaxed) >= before + 5);
            Ok(())
        });
    }

    fn members(&self) -> Vec<Task> {
        let mut tasks = self.cluster.lab.tasks();
        tasks.retain(|task| task.name.starts_with("etcd."));
        tasks
    }

    fn wait_for(&self, command: &str, text: &str) {
        self.cluster.wait(text, 90, || {
            let shown = self.shoal(command);
            ensure!(shown.contains(text), "{shown}");
            Ok(())
        });
    }

    fn deploy_a_typo_while_a_host_is_down(&self) {
        let (cluster, lab) = (self.cluster, &self.cluster.lab);
        cluster.must(lab.kill_host("n3"));
        self.wait_for("service ls --filter name=etcd", "2/3");
        let members = self.members();
        let update = "shoal service update --timeout 10s --env-add ETCD_MAX_WALS=many etcd";
        cluster.script("n1", &[], &format!("fails 'waiting for unavailable members' {update}"));
        self.has_quorum("while the update waits");
        cluster.must(lab.boot("n3"));
        self.wait_for("service ps --no-trunc etcd", "non-zero exit");
        self.has_quorum("while the third member crashes");
        let now = self.members();
        assert!(members.iter().all(|member| now.contains(member)), "{members:?} {now:?}");
        self.shoal("service rollback --quiet etcd");
    }

    fn stop_and_start_a_member(&self) {
        self.wait_for("service ls --filter name=etcd", "3/3");
        let script = "soon shoal task stop etcd.2
            prints '2/3 (1 stopped)' shoal service ls
            prints '(stopped)' shoal service ps etcd
            [[ $(shoal doctor) == *'shoal task start etcd.2'* ]]
            fails 'etcd.2 (stopped)' shoal task restart etcd.1";
        self.cluster.script("n1", &[], script);
        assert_eq!(self.members().len(), 2);
        self.has_quorum("while a member is stopped");
        self.shoal("task start etcd.2");
        self.shoal("task restart etcd.1 etcd.3");
    }
}

/// Ends the writer, also when the test panics.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn etcd_keeps_its_quorum_and_every_write_through_a_bad_update_while_a_host_is_down() {
    needs_root!();
    let cluster = Cluster::up_with("exe", 1, 2);
    cluster.shoal(&["network", "create", "back"]);
    let flags = ["--network", "back", "--constraint", "node.hostname==n1"];
    let client = cluster.shells("client", &flags).remove(0);
    let etcd = Etcd { cluster: &cluster, client, acknowledged: AtomicUsize::new(0) };
    etcd.shoal(CREATE);

    let is_over = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let (writer, end) = (scope.spawn(|| etcd.write_until(&is_over)), End(&is_over));
        etcd.has_quorum("at the start");
        etcd.shoal("service update --quiet --env-add VERSION=2 etcd");
        etcd.deploy_a_typo_while_a_host_is_down();
        etcd.stop_and_start_a_member();
        etcd.has_quorum("at the end");
        drop(end);
        writer.join().unwrap()
    });
    for member in 1..=3 {
        let get = ["get", "--prefix", "--keys-only", "key-"];
        let keys = cluster.wait("a member's keys", 30, || etcd.ask(member, &get));
        let keys = BTreeSet::from_iter(keys.lines().map(str::to_owned));
        assert_eq!(acknowledged.difference(&keys).count(), 0, "etcd.{member} has lost writes");
    }
    println!("all members have the {} acknowledged writes", acknowledged.len());
}
