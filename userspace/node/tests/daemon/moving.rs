//! Nodes that come back as others than they went: with other addresses, another role, as a copy, or
//! in the middle of a join.

use nix::sys::signal::Signal;
use serde_json::Value;
use shoal_tests::needs_root;

use crate::hosts::{Hosts, until};

/// A column of a node's line in `node ls`.
fn status(hosts: &Hosts, through: &str, host: &str, key: &str) -> Option<String> {
    let output = hosts.shoal(through, &["node", "ls", "--format", "json"]);
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let nodes = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let node = { nodes }.find(|node| node["Hostname"] == host)?;
    Some(node[key].as_str().unwrap_or_default().to_owned())
}

fn create(hosts: &Hosts, host: &str, name: &str) -> bool {
    let web = ["service", "create", "--detach", "--replicas", "0", "--name", name];
    let image = ["rootfs:/", "/bin/true"];
    hosts.shoal(host, &[&web[..], &image].concat()).status.success()
}

#[test]
fn managers_that_all_moved_find_together_by_a_name() {
    needs_root!();
    let hosts = Hosts::new(3);
    let names = |net: u8| {
        let line = |host| format!("10.88.{net}.{host} managers.example\n");
        (1..=3).map(line).collect::<String>()
    };
    hosts.lab.set_names(&names(0)).unwrap();
    for host in ["n1", "n2", "n3"] {
        hosts.start(host);
    }
    hosts.ok("n1", &["init"]);
    let token = hosts.token("n1", "manager");
    for host in ["n2", "n3"] {
        hosts.ok(host, &["join", "--token", &token, "managers.example"]);
    }
    hosts.until_ready(3);
    hosts.until_managers("n1", 3);
    assert!(create(&hosts, "n2", "before"));

    for host in ["n1", "n2", "n3"] {
        hosts.stop(host, Signal::SIGKILL);
    }
    hosts.lab.set_names(&names(9)).unwrap();
    for (number, host) in (1..).zip(["n1", "n2", "n3"]) {
        hosts
            .sh(host, &format!("ip addr flush dev eth0; ip addr add 10.88.9.{number}/24 dev eth0"));
    }
    for host in ["n1", "n2", "n3"] {
        hosts.start(host);
    }
    until("a write", || create(&hosts, "n3", "after").then_some(()));
    for host in ["n1", "n2", "n3"] {
        hosts.until_managers(host, 3);
    }
    hosts.until_ready(3);
    let services = hosts.lines("n1", &["service", "ls", "--format", "json"]);
    assert_eq!(services.len(), 2, "{services:?}");
    until("the store has the new addresses", || {
        let moved = |(number, name): (usize, &str)| {
            let text = hosts.ok("n2", &["node", "inspect", name]);
            text.contains(&format!("10.88.9.{number}:"))
        };
        (1..).zip(["n1", "n2", "n3"]).all(moved).then_some(())
    });
}

#[test]
fn a_manager_that_was_demoted_and_promoted_while_it_was_down_begins_anew() {
    needs_root!();
    let hosts = Hosts::managers();
    hosts.stop("n2", Signal::SIGKILL);
    hosts.ok("n1", &["node", "demote", "n2"]);
    until("n2 is out", || status(&hosts, "n1", "n2", "ManagerStatus").filter(String::is_empty));
    hosts.ok("n1", &["node", "promote", "n2"]);
    hosts.start("n2");
    hosts.until_managers("n1", 3);
    until("n2 answers", || status(&hosts, "n2", "n2", "ManagerStatus").filter(|is| !is.is_empty()));
    // Its vote counts: with it two of three decide.
    hosts.stop("n3", Signal::SIGKILL);
    until("a write without n3", || create(&hosts, "n2", "with-b").then_some(()));
    // And once more: what it has now is what it goes on with.
    hosts.stop("n2", Signal::SIGKILL);
    hosts.start("n2");
    until("a write after a restart", || create(&hosts, "n2", "again").then_some(()));
}

#[test]
fn of_a_node_and_its_copy_the_copy_is_refused() {
    needs_root!();
    let hosts = Hosts::new(3);
    hosts.start("n1");
    hosts.start("n2");
    hosts.ok("n1", &["init"]);
    let token = hosts.token("n1", "worker");
    hosts.ok("n2", &["join", "--token", &token, "10.88.0.1"]);
    hosts.until_ready(2);
    let (from, to) = (hosts.state("n2"), hosts.state("n3"));
    std::fs::create_dir(&to).unwrap();
    for name in ["node.json", "certificates", "managers.json"] {
        hosts.sh("n3", &format!("cp -a '{}' '{}'", from.join(name).display(), to.display()));
    }
    // A member whose address is gone does not guess between a primary and a secondary one.
    hosts.start_with("n3", &[("SHOAL_ADVERTISE_ADDR", "eth0")]);
    let error = until("the copy is told", || {
        let swarm = hosts.swarm("n3");
        (swarm["LocalNodeState"] == "error").then(|| swarm["Error"].to_string())
    });
    assert!(error.contains("cloned state directory"), "{error}");
    let told = std::time::Instant::now();
    until("the node itself stays", || {
        assert!(hosts.is("n2", "active"), "{}", hosts.swarm("n2"));
        assert!(hosts.is("n3", "error"), "{}", hosts.swarm("n3"));
        (told.elapsed().as_secs() >= 3).then_some(())
    });
    assert_eq!(status(&hosts, "n1", "n2", "Status").unwrap(), "Ready");
    // The copy becomes a node of its own.
    hosts.ok("n3", &["leave"]);
    hosts.assert_untouched("n3");
    hosts.ok("n3", &["join", "--token", &token, "10.88.0.1"]);
    hosts.until_ready(3);
}

#[test]
fn a_join_that_takes_too_long_goes_on_in_the_background_and_after_a_restart() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    // Where nobody else reaches it: it is let in, and cannot take part.
    let deaf = [("SHOAL_LISTEN_ADDR", "127.0.0.1:2377"), ("SHOAL_ADVERTISE_ADDR", "10.88.0.2")];
    hosts.start_with("n2", &deaf);
    let token = hosts.token("n1", "manager");
    let late = hosts.fails("n2", &["join", "--token", &token, "10.88.0.1"]);
    assert!(
        late.contains(
            "Timeout was reached before node joined. The attempt to join the swarm will continue \
             in the background. Use the \"shoal info\" command to see the current swarm status of \
             your node."
        ),
        "{late}"
    );
    assert!(hosts.is("n2", "pending"), "{}", hosts.swarm("n2"));
    let refused = hosts.fails("n2", &["node", "ls"]);
    assert!(refused.contains("it is still starting or joining"), "{refused}");
    let refused = hosts.fails("n2", &["join", "--token", &token, "10.88.0.1"]);
    assert!(refused.contains("This node is already part of a swarm"), "{refused}");
    let before = hosts.swarm("n2")["NodeID"].clone();
    hosts.stop("n2", Signal::SIGKILL);
    hosts.start_with("n2", &deaf);
    assert!(hosts.is("n2", "pending"), "{}", hosts.swarm("n2"));
    hosts.stop("n2", Signal::SIGKILL);
    // Its operator has mended it.
    hosts.start("n2");
    until("it takes part", || hosts.is("n2", "active").then_some(()));
    assert_eq!(hosts.swarm("n2")["NodeID"], before, "one node all the time");
    hosts.until_managers("n1", 2);
    hosts.until_ready(2);
}

#[test]
fn init_and_join_need_no_flag_beside_docker0_and_a_second_network() {
    needs_root!();
    let hosts = Hosts::new(2);
    let ip = |host, line: &str| hosts.sh(host, &format!("ip {line}"));
    ip("n2", "link add eth1 up type veth peer name far");
    ip("n2", "addr add 10.0.2.15/24 dev eth1");
    ip("n2", "link set far up");
    // A NIC without a cable, and a floating address.
    ip("n1", "link add eth2 up type veth peer name unplugged");
    ip("n1", "addr add 10.0.3.15/24 dev eth2");
    ip("n1", "addr add 10.88.0.200/32 dev eth0");
    ip("n1", "link add tunnel up type vxlan id 9 dstport 8472");
    ip("n1", "addr add 100.64.0.5/24 dev tunnel");
    hosts.lab.set_names("10.88.0.1 manager\n").unwrap();
    hosts.start("n1");
    hosts.start("n2");
    let refused = hosts.fails("n2", &["init"]);
    assert!(refused.contains("(10.88.0.2 on eth0, 10.0.2.15 on eth1)"), "{refused}");
    hosts.ok("n1", &["init"]);
    hosts.ok("n2", &["join", "--token", &hosts.token("n1", "worker"), "manager"]);
    hosts.until_ready(2);
    let addresses = |hosts: &Hosts| ["n1", "n2"].map(|host| hosts.swarm(host)["NodeAddr"].clone());
    assert_eq!(addresses(&hosts), ["10.88.0.1", "10.88.0.2"]);

    // A boot at which DHCP is late on the interface that leads to the cluster: systemd tries again.
    hosts.stop("n2", Signal::SIGKILL);
    ip("n2", "addr flush dev eth0");
    let ended = hosts.fails_to_start("n2", &[]);
    assert!(ended.contains("keeping the previous IP address"), "{ended}");
    ip("n2", "addr add 10.88.0.2/24 dev eth0");
    hosts.start("n2");
    until("it takes part", || hosts.is("n2", "active").then_some(()));
    assert_eq!(addresses(&hosts), ["10.88.0.1", "10.88.0.2"]);

    // Nor does a recovery need a flag once a manager has a second network.
    ip("n1", "link add eth1 up type veth peer name far");
    ip("n1", "addr add 10.0.2.15/24 dev eth1");
    ip("n1", "link set far up");
    hosts.ok("n1", &["init", "--force-new-cluster"]);
    assert_eq!(hosts.swarm("n1")["NodeAddr"], "10.88.0.1");
}
