//! A cluster that comes back: from one manager of two, and from a backup.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::sys::signal::Signal;
use shoal_api::time::Timestamp;
use shoal_identity::{Certificate, Csr, Key, Root};
use shoal_tests::needs_root;

use crate::hosts::{Hosts, until};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[test]
fn one_manager_goes_on_by_force_when_the_other_is_lost() {
    needs_root!();
    let hosts = Hosts::pair("manager");
    // One task on each node: a single one lands on either, as the random node ids fall.
    hosts.serve_web("2");
    hosts.stop("n2", Signal::SIGKILL);
    let refused = until("the quorum is lost", || {
        let refused = hosts.shoal("n1", &["service", "ls"]);
        let said = String::from_utf8(refused.stderr).unwrap();
        said.contains("does not have a leader").then_some(said)
    });
    assert!(refused.contains("too few managers are online"), "{refused}");
    let init = hosts.ok("n1", &["init", "--force-new-cluster"]);
    assert!(init.contains("is now a manager."), "{init}");
    until("the service is there", || {
        let services = hosts.shoal("n1", &["service", "ls", "--format", "json"]);
        String::from_utf8(services.stdout).unwrap().contains("\"web\"").then_some(())
    });
    // Only its daemon was killed.
    until("n2 is no manager any more", || {
        let nodes = hosts.nodes("n1");
        let b = nodes.iter().find(|node| node["Hostname"] == "n2")?;
        (b["ManagerStatus"] == "" && b["Status"] == "Unknown").then_some(())
    });
    until("its task runs", || hosts.get("n2", "10.88.0.1:8080").ok());
    // A restart goes on from what is new.
    hosts.stop("n1", Signal::SIGKILL);
    hosts.start("n1");
    until("it leads again, and the task on it runs on", || {
        // On the lost node one may run as well: nobody knows.
        let tasks = hosts.tasks("n1");
        tasks.iter().any(|task| task["Node"] == "n1").then_some(())
    });
    let token = hosts.token("n1", "worker");
    assert!(token.starts_with("SWMTKN-1-"));
}

/// Forces a recovery on `n1`, and waits until `n2` has it on its disk.
fn recover_with_witness(hosts: &Hosts) {
    hosts.ok("n1", &["init", "--force-new-cluster"]);
    let kept = hosts.state("n2").join("certificates/recovery.pem");
    until("n2 knows of the recovery", || kept.exists().then_some(()));
}

fn running_tasks(hosts: &Hosts) -> BTreeSet<String> {
    hosts.lab.tasks().into_iter().map(|task| task.id).collect()
}

#[test]
fn a_majority_of_old_managers_that_returns_becomes_workers_and_keeps_its_state() {
    needs_root!();
    let hosts = Hosts::managers();
    hosts.serve_web("3");
    let tasks = running_tasks(&hosts);
    // The others are a working cluster when they learn of the recovery.
    hosts.lab.cut("n1").unwrap();
    let create = ["network", "create", "only-with-the-majority"];
    until("the majority writes", || {
        let said = hosts.shoal("n2", &create);
        (said.status.success() || String::from_utf8(said.stderr).unwrap().contains("already"))
            .then_some(())
    });
    hosts.ok("n1", &["init", "--force-new-cluster"]);
    hosts.lab.heal("n1").unwrap();
    hosts.until_ready(3);
    for host in ["n2", "n3"] {
        until("it is a worker", || {
            let said = String::from_utf8(hosts.shoal(host, &["node", "ls"]).stderr).unwrap();
            (said.contains("Worker nodes can't be used") && hosts.is(host, "active")).then_some(())
        });
    }
    assert!(!hosts.ok("n1", &["network", "ls"]).contains("only-with-the-majority"));
    assert!(running_tasks(&hosts).is_superset(&tasks));
    hosts.ok("n1", &["node", "promote", "n3"]);
    hosts.until_managers("n3", 2);

    // The way back that the manual describes.
    for host in ["n1", "n2", "n3"] {
        hosts.stop(host, Signal::SIGKILL);
    }
    let state = hosts.state("n2");
    hosts.sh("n2", &format!("cd {} && rm -r certificates && mv superseded/* .", state.display()));
    hosts.start("n2");
    hosts.ok("n2", &["init", "--force-new-cluster"]);
    assert!(hosts.ok("n2", &["network", "ls"]).contains("only-with-the-majority"));
}

#[test]
fn a_worker_fences_a_manager_from_before_a_recovery_until_that_is_forced_again() {
    needs_root!();
    let hosts = Hosts::pair("worker");
    hosts.serve_web("2");
    let tasks = running_tasks(&hosts);
    let in_state = |script: &str| {
        hosts.stop("n1", Signal::SIGKILL);
        hosts.sh("n1", &format!("cd {} && {script}", hosts.state("n1").display()));
        hosts.start("n1");
    };
    in_state("mkdir ../snapshot && cp -a raft certificates node.json ../snapshot");
    recover_with_witness(&hosts);
    hosts.stop("n2", Signal::SIGKILL);

    // The manager's machine is set back to a snapshot.
    in_state("rm -r raft certificates && mv ../snapshot/* .");
    hosts.start("n2");
    let is_fenced = || {
        until("n1 is fenced", || hosts.is("n1", "error").then_some(()));
        let notice = hosts.swarm("n1")["Error"].as_str().unwrap().to_owned();
        for said in [notice, hosts.fails("n1", &["service", "rm", "web"])] {
            assert!(said.contains("recovered by force") && said.contains("--force-new"), "{said}");
        }
    };
    is_fenced();
    hosts.stop("n2", Signal::SIGKILL);
    in_state("true");
    is_fenced();
    assert!(running_tasks(&hosts).is_superset(&tasks));

    hosts.start("n2");
    hosts.ok("n1", &["init", "--force-new-cluster"]);
    hosts.until_ready(2);
    until("n1 has no error", || hosts.is("n1", "active").then_some(()));
}

#[test]
fn a_backup_brings_the_cluster_back_and_a_damaged_one_touches_nothing() {
    needs_root!();
    let hosts = Hosts::pair("worker");
    hosts.serve_web("2");
    let file = hosts.lab.dir().join("cluster.backup");
    let key = hosts.lab.dir().join("backup.key");
    let (file, key) = (file.to_str().unwrap().to_owned(), key.to_str().unwrap().to_owned());
    hosts.ok("n1", &["backup", "--key-file", &key, &file]);
    let refused = hosts.fails("n2", &["backup", "--key-file", &key, &format!("{file}.b")]);
    assert!(refused.contains("Worker nodes can't be used"), "{refused}");
    let refused = hosts.fails("n1", &["restore", "--key-file", &key, &file]);
    assert!(refused.contains("already part of a swarm"), "{refused}");
    let before = hosts.swarm("n1");

    // The backup does not know of this recovery, but the worker does.
    recover_with_witness(&hosts);

    // The manager's machine is lost, with all that was on it.
    hosts.ok("n1", &["leave", "--force"]);
    hosts.assert_untouched("n1");
    let mut bytes = std::fs::read(&file).unwrap();
    let damaged = format!("{file}.damaged");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&damaged, &bytes).unwrap();
    assert!(!hosts.fails("n1", &["restore", "--key-file", &key, &damaged]).is_empty());
    hosts.assert_untouched("n1");
    std::fs::write(&damaged, "something else").unwrap();
    let refused = hosts.fails("n1", &["restore", "--key-file", &key, &damaged]);
    assert!(refused.contains("not a Shoal backup"), "{refused}");
    hosts.assert_untouched("n1");

    hosts.ok("n1", &["restore", "--key-file", &key, &file]);
    assert!(hosts.is("n1", "inactive"));
    assert!(hosts.fails("n1", &["init"]).contains("--force-new-cluster"));
    // Also after a restart of the daemon.
    hosts.stop("n1", Signal::SIGTERM);
    hosts.start("n1");
    assert!(hosts.is("n1", "inactive"));
    hosts.ok("n1", &["init", "--force-new-cluster"]);
    let after = hosts.swarm("n1");
    assert_eq!(after["NodeID"], before["NodeID"]);
    assert_eq!(after["Cluster"]["ID"], before["Cluster"]["ID"]);
    // The worker never left, and finds it again.
    hosts.until_ready(2);
    until("both tasks run", || (hosts.tasks("n1").len() == 2).then_some(()));
    until("the service answers", || hosts.get("n2", "10.88.0.1:8080").ok());
}

/// Gives a host the certificate that it would have after 100 days without power.
fn expire(hosts: &Hosts, host: &str, root: &Root, now: Timestamp) {
    let directory = hosts.state(host).join("certificates");
    let own = std::fs::read_to_string(directory.join("node.pem")).expect("a member has one");
    let identity = Certificate::from_pem(&own).expect("it is one").identity;
    let key = Key::from_seed(&[hosts.lab.addr(host).octets()[3] + 100; 32]);
    let request = Csr::parse(&shoal_identity::request(&key)).expect("it was just made");
    let chain = root.issue(&request, &identity, now - 100 * DAY, 90 * DAY, [1; 16], "");
    std::fs::write(directory.join("node.pem"), chain).expect("the directory is ours");
    std::fs::write(directory.join("node.key"), key.to_pem().as_bytes())
        .expect("the directory is ours");
}

#[test]
fn managers_that_were_off_until_their_certificates_had_expired_come_back() {
    needs_root!();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now = Timestamp(u64::try_from(now.as_nanos()).unwrap());
    let hosts = Hosts::pair("manager");
    hosts.serve_web("1");
    // One whose key this test has.
    let root = Root::found(&[1; 32], now);
    let ca = root.signing_ca();
    let [cert, key] = [("ca.pem", ca.cert_pem), ("ca.key", ca.key_pem)].map(|(name, text)| {
        let file = hosts.lab.dir().join(name);
        std::fs::write(&file, text).unwrap();
        file.to_str().unwrap().to_owned()
    });
    hosts.ok("n1", &["ca", "--rotate", "-q", "--ca-cert", &cert, "--ca-key", &key]);
    for host in ["n1", "n2"] {
        hosts.stop(host, Signal::SIGKILL);
        expire(&hosts, host, &root, now);
    }
    for host in ["n1", "n2"] {
        hosts.start(host);
    }
    hosts.until_managers("n1", 2);
    hosts.until_ready(2);
    until("the service answers", || hosts.get("n2", "10.88.0.1:8080").ok());
    for host in ["n1", "n2"] {
        assert_eq!(hosts.swarm(host)["Error"], "", "{host}");
    }
}

#[test]
fn what_a_killed_init_left_is_taken_away() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    hosts.stop("n1", Signal::SIGKILL);
    // As it stands on the disk before the cluster is founded.
    let record = hosts.state("n1").join("node.json");
    let text = std::fs::read_to_string(&record).unwrap();
    std::fs::write(&record, text.replacen("\"active\"", "\"founding\"", 1)).unwrap();
    hosts.start("n1");
    hosts.assert_untouched("n1");
    hosts.ok("n1", &["init"]);
}

#[test]
fn a_restored_manager_with_autolock_wants_its_key_after_a_restart() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init", "--autolock"]);
    let unlock = hosts.ok("n1", &["unlock-key", "-q"]);
    let file = hosts.lab.dir().join("cluster.backup").to_str().unwrap().to_owned();
    let key = hosts.lab.dir().join("backup.key").to_str().unwrap().to_owned();
    hosts.ok("n1", &["backup", "--key-file", &key, &file]);
    hosts.ok("n1", &["leave", "--force"]);
    hosts.ok("n1", &["restore", "--key-file", &key, &file]);
    hosts.stop("n1", Signal::SIGTERM);
    hosts.start("n1");
    assert!(hosts.is("n1", "locked"));
    let refused = hosts.fails("n1", &["init", "--force-new-cluster"]);
    assert!(refused.contains("Swarm is encrypted and needs to be unlocked"), "{refused}");
    assert!(hosts.tell("n1", &["unlock"], &unlock).status.success());
    assert!(hosts.is("n1", "inactive"));
    hosts.ok("n1", &["init", "--force-new-cluster"]);
    assert!(hosts.is("n1", "active"));
    assert_eq!(hosts.ok("n1", &["unlock-key", "-q"]), unlock);
}

#[test]
fn a_recovery_by_force_that_fails_leaves_the_manager_as_it_was() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    let before = hosts.swarm("n1");
    let force = |more: &[&str]| {
        let said = hosts.fails("n1", &[&["init", "--force-new-cluster"][..], more].concat());
        let still = hosts.swarm("n1");
        assert_eq!(still["NodeID"], before["NodeID"]);
        assert_eq!(still["ControlAvailable"], true, "{said}");
        until("it leads", || hosts.shoal("n1", &["service", "ls"]).status.success().then_some(()));
        said
    };
    let said = force(&["--listen-addr", "10.99.0.1:2377"]);
    assert!(said.contains("10.99.0.1 is not an address of this machine"), "{said}");
    let said = force(&["--listen-addr", "eth7"]);
    assert!(said.contains("eth7"), "{said}");
    let said = force(&["--advertise-addr", "10.99.0.1"]);
    assert!(said.contains("10.99.0.1 is not an address of this machine"), "{said}");
    let said = force(&["--data-path-port", "5000"]);
    assert!(said.contains("data path port of a cluster cannot be changed"), "{said}");
    // With the manager stopped already: the record cannot be written.
    let obstacle = hosts.state("n1").join("node.json.new");
    std::fs::create_dir(&obstacle).unwrap();
    let said = force(&[]);
    assert!(said.contains("cannot write"), "{said}");
    std::fs::remove_dir(&obstacle).unwrap();
    hosts.ok("n1", &["init", "--force-new-cluster"]);
    until("it leads", || hosts.shoal("n1", &["service", "ls"]).status.success().then_some(()));
    hosts.stop("n1", Signal::SIGKILL);
    hosts.start("n1");
    until("it leads", || hosts.shoal("n1", &["service", "ls"]).status.success().then_some(()));
}

/// A host's state on a disk of its own, which goes before the host.
struct StateDisk(PathBuf);

impl StateDisk {
    fn mount(hosts: &Hosts, host: &str) -> Self {
        let path = hosts.state(host);
        std::fs::create_dir_all(&path).expect("the directory is ours");
        let options = Some("size=64m,mode=700");
        let mounted = mount(Some("shoal-test"), &path, Some("tmpfs"), MsFlags::empty(), options);
        mounted.expect("root may mount");
        Self(path)
    }

    fn fill(&self) {
        let mut filler = File::create(self.0.join("filler")).expect("it is not full");
        while filler.write_all(&[7; 4096]).is_ok() {}
    }
}

impl Drop for StateDisk {
    fn drop(&mut self) {
        umount2(&self.0, MntFlags::MNT_DETACH).expect("it is mounted");
    }
}

#[test]
fn a_daemon_starts_on_a_full_disk_and_its_cluster_takes_what_makes_room() {
    needs_root!();
    let hosts = Hosts::new(2);
    let disk = StateDisk::mount(&hosts, "n1");
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    let (image, shoal) = hosts.image();
    let create = ["service", "create", "--detach", "--name", "web", &image, &shoal, "responder"];
    hosts.ok("n1", &create);
    hosts.stop("n1", Signal::SIGKILL);
    disk.fill();
    hosts.start("n1");
    until("it leads again", || {
        hosts.shoal("n1", &["service", "ls"]).status.success().then_some(())
    });
    hosts.ok("n1", &["service", "rm", "web"]);
    assert_eq!(hosts.lines("n1", &["service", "ls", "--format", "json"]).len(), 0);
}

#[test]
fn a_daemon_lives_on_when_its_log_cannot_be_written() {
    needs_root!();
    let hosts = Hosts::new(2);
    // Every write there fails for want of room.
    let log = hosts.lab.log("n1");
    std::os::unix::fs::symlink("/dev/full", log).unwrap();
    hosts.start("n1");
    let works = |arguments: &[&str]| hosts.shoal("n1", arguments).status.success();
    assert!(works(&["init"]));
    until("the node takes part", || {
        let nodes = hosts.shoal("n1", &["node", "ls"]);
        String::from_utf8(nodes.stdout).unwrap().contains("Ready").then_some(())
    });
    assert!(works(&["network", "create", "back"]));
}
