//! A service on one host and on two, through the daemon's end and its return.

use nix::sys::signal::Signal;
use shoal_tests::needs_root;

use crate::hosts::{Hosts, until};

#[test]
fn a_service_is_served_scaled_and_removed_and_outlives_its_daemon() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    let refusal = hosts.fails("n1", &["service", "ls"]);
    assert!(refusal.contains("Use \"shoal init\""), "{refusal}");
    let init = hosts.ok("n1", &["init"]);
    assert!(init.contains("is now a manager."), "{init}");
    assert!(init.contains("shoal join --token SWMTKN-1-"), "{init}");
    assert!(init.contains(" 10.88.0.1:2377\n"), "{init}");
    assert!(hosts.fails("n1", &["init"]).contains("already part of a swarm"));

    let web = [
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "3",
        "-p",
        "8080:80",
        "--update-monitor",
        "1s",
    ];
    let (image, shoal) = hosts.image();
    let created = hosts.shoal("n1", &[&web[..], &[&image, &shoal, "responder"]].concat());
    let stderr = String::from_utf8_lossy(&created.stderr);
    assert!(created.status.success(), "{stderr}");
    let id = String::from_utf8_lossy(created.stdout.trim_ascii());
    assert_eq!(id.len(), 25, "stdout holds the id alone");
    let watched = "verify: Waiting 1 seconds to verify that tasks are stable...";
    let end = format!("{watched}\nverify: Service {id} converged\n");
    assert!(stderr.ends_with(&end), "{stderr}");

    // From the first answer on: that is what converged means.
    let mut tasks = std::collections::BTreeSet::new();
    for _ in 0..30 {
        let answer = hosts.get("n2", "10.88.0.1:8080").expect("the service is there");
        assert!(answer.client.ip() == hosts.lab.addr("n2"), "{answer:?}");
        assert_eq!(answer.node, "n1");
        tasks.insert(answer.task);
    }
    assert!(tasks.len() > 1, "one task answered everything: {tasks:?}");

    let clash = ["service", "create", "--name", "two", "-p", "8080:81", "rootfs:/", "sleep", "1"];
    let clash = hosts.fails("n1", &clash);
    assert!(clash.contains("port '8080' is already in use by service 'web'"), "{clash}");
    let missing = hosts.fails("n1", &["service", "create", "--name", "x", "rootfs:/gone", "x"]);
    let expected = "service x: its tasks keep failing: No such image: rootfs:/gone\n";
    assert!(missing.contains(expected), "{missing}");
    hosts.ok("n1", &["service", "rm", "x"]);
    until("only web is left", || {
        let services = hosts.lines("n1", &["service", "ls", "--format", "json"]);
        (services.len() == 1).then_some(())
    });

    assert_eq!(hosts.ok("n1", &["service", "scale", "web=1"]), "web scaled to 1\n");
    let running = |hosts: &Hosts| {
        let tasks = hosts.lines("n1", &["service", "ps", "web", "--format", "json"]);
        tasks.into_iter().filter(|task| task["State"] == "running").collect::<Vec<_>>()
    };
    let before = until("two tasks have ended", || Some(running(&hosts)).filter(|t| t.len() == 1));
    for _ in 0..5 {
        assert_eq!(hosts.get("n2", "10.88.0.1:8080").unwrap().task, "web.1");
    }

    hosts.stop("n1", Signal::SIGKILL);
    assert_eq!(hosts.get("n2", "10.88.0.1:8080").unwrap().task, "web.1", "without a daemon");
    hosts.start("n1");
    let after = until("the manager leads again", || {
        let list = hosts.shoal("n1", &["service", "ps", "web"]);
        list.status.success().then(|| running(&hosts))
    });
    assert_eq!(after.len(), 1);
    assert_eq!(after[0]["FullID"], before[0]["FullID"], "the task was taken over");
    assert_eq!(after[0]["PID"], before[0]["PID"]);
    assert_eq!(hosts.get("n2", "10.88.0.1:8080").unwrap().task, "web.1");

    assert_eq!(hosts.stop("n1", Signal::SIGTERM), Some(0));
    assert!(!hosts.lab.socket("n1").exists());
    assert_eq!(hosts.get("n2", "10.88.0.1:8080").unwrap().task, "web.1", "after an orderly end");
    hosts.start("n1");
    assert_eq!(hosts.ok("n1", &["service", "rm", "web"]), "web\n");
    until("nobody answers", || hosts.get("n2", "10.88.0.1:8080").is_err().then_some(()));
}

#[test]
fn a_worker_joins_comes_back_and_says_what_it_is_not() {
    needs_root!();
    let hosts = Hosts::pair("worker");
    let refusal = hosts.fails("n2", &["node", "ls"]);
    assert!(refusal.contains("Worker nodes can't be used to view or modify"), "{refusal}");
    let ready = |hosts: &Hosts| {
        let nodes = hosts.lines("n1", &["node", "ls", "--format", "json"]);
        nodes.iter().filter(|node| node["Status"] == "Ready").count() == 2
    };
    until("both nodes are ready", || ready(&hosts).then_some(()));

    // A task on each host, and each host answers for both.
    let web = [
        "service",
        "create",
        "--name",
        "web",
        "--replicas",
        "2",
        "-p",
        "8080:80",
        "--update-monitor",
        "0s",
    ];
    let (image, shoal) = hosts.image();
    hosts.ok("n1", &[&web[..], &[&image, &shoal, "responder"]].concat());
    let nodes = |client, address: &str| {
        let answers = (0..30).map(|_| hosts.get(client, address).expect("the service is there"));
        let nodes = answers.map(|answer| answer.node);
        nodes.collect::<std::collections::BTreeSet<_>>().len()
    };
    assert_eq!(nodes("n2", "10.88.0.1:8080"), 2);
    assert_eq!(nodes("n1", "10.88.0.2:8080"), 2);

    let id = hosts.info("n2")["Swarm"]["NodeID"].clone();
    hosts.stop("n2", Signal::SIGKILL);
    hosts.start("n2");
    assert_eq!(hosts.info("n2")["Swarm"]["NodeID"], id);
    assert_eq!(hosts.info("n2")["Swarm"]["LocalNodeState"], "active");
    until("its kernel holds what the managers want", || {
        let held = |host| hosts.info(host)["HeldIndex"].as_u64().unwrap_or(0);
        (held("n2") > 0 && held("n2") >= held("n1")).then_some(())
    });
    until("both nodes are ready", || ready(&hosts).then_some(()));
}

#[test]
fn what_cannot_be_done_is_one_sentence_and_leaves_nothing() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    let second = hosts.fails_to_start("n1", &[]);
    assert!(second.contains("is in use by another shoal daemon"), "{second}");
    let other = hosts.lab.dir().join("other");
    let second = hosts.fails_to_start("n1", &["--state-dir", other.to_str().unwrap()]);
    assert!(second.contains("another daemon is listening at unix://"), "{second}");

    let wrong = hosts.fails("n1", &["init", "--advertise-addr", "eth9"]);
    assert!(wrong.contains("interface eth9 is missing or has no IP address"), "{wrong}");
    hosts.assert_untouched("n1");
    let foreign = hosts.fails("n1", &["init", "--advertise-addr", "10.99.0.1"]);
    let expected = "10.99.0.1 is not an address of this machine (10.88.0.1 on eth0, \
                    10.88.0.129 on eth0, 172.17.0.1 on docker0, fd88::1 on eth0)";
    assert!(foreign.contains(expected), "{foreign}");
    hosts.assert_untouched("n1");
    let nothing = hosts.fails("n1", &["leave"]);
    assert!(nothing.contains("This node is not part of a swarm"), "{nothing}");
    let nothing = hosts.fails("n1", &["init", "--force-new-cluster"]);
    assert!(nothing.contains("This node is not part of a swarm"), "{nothing}");
    hosts.assert_untouched("n1");
    // And then it works.
    hosts.ok("n1", &["init"]);
    assert_eq!(hosts.info("n1")["Swarm"]["LocalNodeState"], "active");
}

#[test]
fn a_state_directory_of_another_release_is_refused_and_left_alone() {
    needs_root!();
    let hosts = Hosts::new(2);
    std::fs::create_dir(hosts.state("n1")).unwrap();
    let record = hosts.state("n1").join("node.json");
    std::fs::write(&record, "{\"format\": 7}").unwrap();
    let refused = hosts.fails_to_start("n1", &[]);
    assert!(refused.contains("has format 7, and this shoal"), "{refused}");
    std::fs::write(&record, "{\"phase\": \"act").unwrap();
    let refused = hosts.fails_to_start("n1", &[]);
    assert!(refused.contains("node.json is corrupt"), "{refused}");
    assert_eq!(std::fs::read_to_string(&record).unwrap(), "{\"phase\": \"act");
}
