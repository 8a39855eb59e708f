//! A node's life as a member: promoted, demoted, its root changed, locked and unlocked, gone.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use shoal_tests::needs_root;

use crate::hosts::{Hosts, until};

/// Process ids of the tasks, by the node they run on.
fn pids(hosts: &Hosts) -> Vec<(Value, Value)> {
    let mut pids: Vec<_> =
        hosts.tasks("n1").iter().map(|task| (task["Node"].clone(), task["PID"].clone())).collect();
    pids.sort_by_key(|(node, _)| node.to_string());
    pids
}

fn key(hosts: &Hosts, host: &str) -> Vec<u8> {
    let path = hosts.state(host).join("certificates/node.key");
    std::fs::read(path).expect("a member has a key")
}

#[test]
fn a_node_is_promoted_demoted_and_leaves_while_its_tasks_run_on() {
    needs_root!();
    let hosts = Hosts::pair("worker");
    hosts.serve_web("2");
    let before = until("two tasks run", || Some(pids(&hosts)).filter(|pids| pids.len() == 2));
    assert!(key(&hosts, "n2").starts_with(b"-----BEGIN"), "a worker has no vault");

    let said = hosts.ok("n1", &["node", "promote", "n2"]);
    assert!(said.contains("promoted to a manager in the swarm."), "{said}");
    until("n2 is a manager", || {
        let nodes = hosts.shoal("n2", &["node", "ls"]);
        (nodes.status.success() && hosts.swarm("n2")["ControlAvailable"] == true).then_some(())
    });
    assert!(!key(&hosts, "n2").starts_with(b"-----BEGIN"), "a manager's key is sealed");
    assert!(hosts.state("n2").join("raft").exists());
    until("the leader reaches it", || {
        let nodes = hosts.nodes("n1");
        let b = nodes.iter().find(|node| node["Hostname"] == "n2")?;
        (b["ManagerStatus"] == "Reachable").then_some(())
    });

    hosts.ok("n1", &["node", "demote", "n2"]);
    until("n2 is a worker", || {
        let refused = hosts.shoal("n2", &["node", "ls"]);
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        (said.contains("Worker nodes can't be used") && !hosts.state("n2").join("raft").exists())
            .then_some(())
    });
    until("its key is its own again", || {
        key(&hosts, "n2").starts_with(b"-----BEGIN").then_some(())
    });
    hosts.until_ready(2);
    assert_eq!(pids(&hosts), before, "no task noticed");
    hosts.get("n2", "10.88.0.1:8080").unwrap();

    assert_eq!(hosts.ok("n2", &["leave"]), "Node left the swarm.\n");
    hosts.assert_untouched("n2");
    assert!(!hosts.state("n2").join("tasks").exists() || tasks_left(&hosts, "n2") == 0);
    until("n1 sees it down", || {
        let nodes = hosts.nodes("n1");
        let b = nodes.iter().find(|node| node["Hostname"] == "n2")?;
        (b["Status"] == "Down").then_some(())
    });
    // Of n2's own task nobody hears any more: it is shown as it was.
    until("its task runs elsewhere", || {
        let here = hosts.tasks("n1").into_iter().filter(|task| task["Node"] == "n1");
        (here.count() == 2).then_some(())
    });
    hosts.ok("n1", &["node", "rm", "n2"]);
    // And it comes back as another node.
    let token = hosts.token("n1", "manager");
    hosts.ok("n2", &["join", "--token", &token, "10.88.0.1"]);
    hosts.until_ready(2);
}

#[test]
fn a_service_manager_hears_when_a_daemon_serves_and_when_it_ends() {
    needs_root!();
    let hosts = Hosts::new(2);
    let path = hosts.lab.dir().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let hear = || {
        let mut news = [0; 64];
        let length = systemd.recv(&mut news).unwrap();
        String::from_utf8_lossy(&news[..length]).into_owned()
    };
    hosts.start_with("n1", &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    assert_eq!(hear(), "READY=1");
    hosts.stop("n1", Signal::SIGTERM);
    assert_eq!(hear(), "STOPPING=1");
}

fn tasks_left(hosts: &Hosts, host: &str) -> usize {
    std::fs::read_dir(hosts.state(host).join("tasks")).map_or(0, Iterator::count)
}

#[test]
fn the_last_manager_leaves_only_by_force() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    hosts.serve_web("1");
    let refused = hosts.fails("n1", &["leave"]);
    assert!(
        refused.contains(
            "You are attempting to leave the swarm on a node that is participating as a manager. \
             Removing the last manager erases all current state of the swarm. Use `--force` to \
             ignore this message."
        ),
        "{refused}"
    );
    assert!(hosts.is("n1", "active"));
    assert_eq!(hosts.ok("n1", &["leave", "--force"]), "Node left the swarm.\n");
    hosts.assert_untouched("n1");
    assert_eq!(tasks_left(&hosts, "n1"), 0);
    let first = hosts.ok("n1", &["init"]);
    assert!(first.contains("is now a manager."), "{first}");
    assert!(hosts.lines("n1", &["service", "ls", "--format", "json"]).is_empty());
    // Nothing of a membership is left for a daemon that starts after a leave.
    hosts.ok("n1", &["leave", "--force"]);
    hosts.stop("n1", Signal::SIGKILL);
    hosts.start("n1");
    hosts.assert_untouched("n1");
}

#[test]
fn one_of_two_managers_hears_what_its_leaving_would_do() {
    needs_root!();
    let hosts = Hosts::pair("manager");
    let refused = hosts.fails("n2", &["leave"]);
    assert!(refused.contains("Removing this node leaves 1 managers out of 2."), "{refused}");
    hosts.ok("n2", &["leave", "--force"]);
    hosts.assert_untouched("n2");
    // It went in order: the other one decides alone.
    until("n1 leads alone", || {
        hosts.shoal("n1", &["service", "ls"]).status.success().then_some(())
    });
    until("n1 sees it down", || {
        let nodes = hosts.nodes("n1");
        let b = nodes.iter().find(|node| node["Hostname"] == "n2")?;
        (b["Status"] == "Down" && b["ManagerStatus"] == "").then_some(())
    });
}

#[test]
fn a_locked_manager_waits_for_its_key_while_its_tasks_serve() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    let init = hosts.ok("n1", &["init", "--autolock"]);
    let unlock = init.split_whitespace().find(|word| word.starts_with("SWMKEY-1-")).unwrap();
    assert_eq!(hosts.ok("n1", &["unlock-key", "-q"]).trim(), unlock);
    hosts.serve_web("1");
    let said = String::from_utf8(hosts.tell("n1", &["unlock"], unlock).stderr).unwrap();
    assert!(said.contains("swarm is not locked"), "{said}");

    hosts.stop("n1", Signal::SIGKILL);
    hosts.start("n1");
    assert!(hosts.is("n1", "locked"));
    let refused = hosts.fails("n1", &["service", "ls"]);
    assert!(
        refused.contains(
            "Swarm is encrypted and needs to be unlocked before it can be used. Please use \
             \"shoal unlock\" to unlock it."
        ),
        "{refused}"
    );
    assert_eq!(hosts.get("n2", "10.88.0.1:8080").unwrap().task, "web.1", "while locked");
    let refused = hosts.fails("n1", &["leave"]);
    assert!(refused.contains("Swarm is encrypted and locked."), "{refused}");

    let other = shoal_identity::UnlockKey::from_bytes([7; 32]).to_string();
    for wrong in [other.as_str(), "nonsense"] {
        let said = hosts.tell("n1", &["unlock"], wrong);
        assert_eq!(said.status.code(), Some(1));
        let said = String::from_utf8(said.stderr).unwrap();
        let expected = "swarm could not be unlocked: invalid key provided";
        assert!(said.contains(expected), "{said}");
        assert!(hosts.is("n1", "locked"));
    }
    let said = hosts.tell("n1", &["unlock"], unlock);
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    until("the manager leads", || (hosts.tasks("n1").len() == 1).then_some(()));
    assert_eq!(hosts.get("n2", "10.88.0.1:8080").unwrap().task, "web.1");
    // Locked again, it can still be given up.
    hosts.stop("n1", Signal::SIGTERM);
    hosts.start("n1");
    assert!(hosts.is("n1", "locked"));
    hosts.ok("n1", &["leave", "--force"]);
    hosts.assert_untouched("n1");
    assert_eq!(tasks_left(&hosts, "n1"), 0);
    assert!(hosts.get("n2", "10.88.0.1:8080").is_err(), "its tasks are gone");
}

#[test]
fn a_new_root_reaches_every_node_and_cuts_nobody_off() {
    needs_root!();
    let hosts = Hosts::pair("worker");
    let file = |host, name: &str| {
        std::fs::read_to_string(hosts.state(host).join("certificates").join(name)).unwrap()
    };
    let before: Vec<_> = ["n1", "n2"].map(|host| file(host, "node.pem")).to_vec();
    let old = file("n2", "roots.pem");
    hosts.ok("n1", &["ca", "--rotate", "-q"]);
    until("the roll-over is done", || {
        let done =
            file("n1", "roots.pem") == file("n2", "roots.pem") && file("n2", "roots.pem") != old;
        (done && file("n2", "roots.pem").matches("BEGIN CERTIFICATE").count() == 1).then_some(())
    });
    for (host, before) in ["n1", "n2"].into_iter().zip(before) {
        assert_ne!(file(host, "node.pem"), before, "{host} has a certificate under the new root");
    }
    hosts.until_ready(2);
    let mode = std::fs::metadata(hosts.state("n2").join("certificates/node.key")).unwrap();
    assert_eq!(mode.permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_node_that_was_removed_says_so_and_can_come_back() {
    needs_root!();
    let hosts = Hosts::pair("worker");
    hosts.serve_web("2");
    until("both run", || (hosts.tasks("n1").len() == 2).then_some(()));
    let ready = hosts.fails("n1", &["node", "rm", "n2"]);
    assert!(ready.contains("is not down and can't be removed"), "{ready}");
    hosts.ok("n1", &["node", "rm", "--force", "n2"]);
    assert_eq!(hosts.nodes("n1").len(), 1);
    until("its task stops", || (tasks_left(&hosts, "n2") == 0).then_some(()));
    let error = until("n2 is told", || {
        let swarm = hosts.swarm("n2");
        (swarm["LocalNodeState"] == "error").then(|| swarm["Error"].clone())
    });
    let removed =
        format!("node {} was removed from the swarm", hosts.swarm("n2")["NodeID"]).replace('"', "");
    assert!(error.as_str().unwrap().contains(&removed), "{error}");
    hosts.ok("n2", &["leave"]);
    hosts.assert_untouched("n2");
    let token = hosts.token("n1", "worker");
    hosts.ok("n2", &["join", "--token", &token, "10.88.0.1"]);
    hosts.until_ready(2);
}
