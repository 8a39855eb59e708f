//! Misconfigurations that would keep clients out, or tasks from running: it does not happen, or the
//! command that one looks at first says it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use crate::on_call::shows;

#[test]
fn clients_of_a_lan_that_the_usual_networks_would_cover_are_answered() {
    needs_root!();
    let cluster = Cluster::hosts("la", 1);
    cluster.must(cluster.lab.start("n1"));
    let server = Ipv4Addr::new(10, 0, 0, 11);
    for (host, address) in [("n1", server), (CLIENT, Ipv4Addr::new(10, 0, 0, 4))] {
        let address = format!("{address}/24");
        cluster.must(cluster.lab.run(host, &["ip", "address", "add", &address, "dev", "eth0"]));
    }
    let advertised = cluster.lab.addr("n1").to_string();
    cluster.shoal(&["init", "--advertise-addr", &advertised]);
    cluster.create("web", 3, "8080:80", &[]);
    // Without a LAN in the way, tasks have 10.0.0.2 to 10.0.0.5.
    let ask = || http::ask(SocketAddr::from((server, 8080)), Duration::from_secs(3));
    for _ in 0..12 {
        let answer = cluster.must(cluster.lab.inside(CLIENT, ask).and_then(|answer| answer));
        assert_eq!(answer.client.ip(), Ipv4Addr::new(10, 0, 0, 4));
    }
}

#[test]
fn a_node_whose_disk_is_full_says_so_and_gets_no_tasks_until_it_has_room() {
    needs_root!();
    let cluster = Cluster::hosts("fd", 2);
    let state = cluster.lab.host_dir("n2").join("state");
    std::fs::create_dir_all(&state).unwrap();
    let (disk, size) = (Some("tmpfs"), Some("size=40m,mode=0700"));
    nix::mount::mount(disk, &state, disk, nix::mount::MsFlags::empty(), size).unwrap();
    cluster.must(cluster.lab.form_with(1, 1));
    let nodes_of = |service: &str| {
        let running = ["--filter", "desired-state=running", "--format", "{{.Node}} {{.Error}}"];
        cluster.shoal(&[&["service", "ps", "--no-trunc", service], &running[..]].concat())
    };
    cluster.create("web", 2, "8601:80", &[]);
    assert_eq!(nodes_of("web").split_whitespace().collect::<BTreeSet<_>>().len(), 2);

    let fill = state.join("fill");
    let full = std::io::copy(&mut std::io::repeat(7), &mut File::create(&fill).unwrap());
    assert_eq!(full.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    shows(&cluster, "n1", "its disk is full", &[]);
    crate::doctor::names_first(&cluster, "n1", "", "its disk is full");
    let found = cluster.must(cluster.lab.shoal_output("n1", &["network", "doctor"]));
    let found = String::from_utf8(found.stdout).unwrap();
    assert!(found.contains("is unschedulable: its disk is full"), "{found}");

    cluster.create("new", 3, "8602:80", &[]);
    assert_eq!(nodes_of("new"), "n1 \n".repeat(3));
    cluster.shoal(&["service", "update", "--quiet", "--force", "web"]);
    assert_eq!(nodes_of("web"), "n1 \n".repeat(2), "both were replaced, where there is room");
    let there = ["--constraint-add", "node.hostname==n2", "--replicas", "1", "new"];
    cluster.shoal(&[&["service", "update", "--detach"], &there[..]].concat());
    let waits = "disk full on 1 node";
    cluster.wait("the task to say why it waits", 20, || {
        let shown = cluster.shoal(&["service", "ps", "--no-trunc", "new"]);
        anyhow::ensure!(shown.contains(waits), "{shown}");
        Ok(())
    });

    assert_eq!(nodes_of("new"), "n1 \n", "the old one serves until there is room");

    std::fs::remove_file(&fill).unwrap();
    cluster.wait("a task on n2", 30, || {
        let shown = nodes_of("new");
        anyhow::ensure!(shown == "n2 \n", "{shown}");
        Ok(())
    });
    let problems = ["node", "ls", "--format", "{{.Hostname}}: {{.Problem}}"];
    assert_eq!(cluster.shoal(&problems), "n1: \nn2: \n");
}

#[test]
fn a_command_says_that_it_waits_for_a_daemon_that_does_not_answer_yet() {
    needs_root!();
    let cluster = Cluster::hosts("dw", 1);
    cluster.must(cluster.lab.start("n1"));
    let daemon = Pid::from_raw(cluster.lab.daemon_pid("n1").unwrap());
    // It has its socket and answers nobody, as while it starts.
    kill(daemon, Signal::SIGSTOP).unwrap();
    let mut command = cluster.lab.command("n1", "shoal");
    let mut waits =
        command.arg("info").stderr(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut said = String::new();
    BufReader::new(waits.stderr.take().unwrap()).read_line(&mut said).unwrap();
    assert!(said.contains("does not respond yet: it may be starting. Waiting for it."), "{said}");
    kill(daemon, Signal::SIGCONT).unwrap();
    let output = waits.wait_with_output().unwrap();
    assert!(output.status.success() && !output.stdout.is_empty(), "{output:?}");
}

#[test]
fn info_doctor_and_metrics_follow_the_tunnel_bypass_and_name_the_rule_for_a_blocked_path() {
    needs_root!();
    let cluster = Cluster::up_with("yq", 1, 1);
    let lab = &cluster.lab;
    let reports = |mode: &str, form: &str, state: &str| {
        cluster.wait(&format!("the state {state}"), 40, || {
            let info = lab.shoal_json("n2", &["info", "--format", "json"])?.remove(0);
            let (bypass, peer) = (&info["TunnelBypass"], &info["TunnelBypass"]["Peers"][0]);
            let shown = [&bypass["Mode"], &peer["Form"], &peer["State"]];
            anyhow::ensure!(shown == [mode, form, state], "{bypass}");
            let series = format!("shoal_tunnel_peers{{form=\"{form}\",state=\"{state}\"}} 1");
            anyhow::ensure!(lab.shoal("n2", &["metrics"])?.contains(&series), "no {series}");
            let doctor = lab.shoal_output("n1", &["network", "doctor"])?;
            let has_form =
                String::from_utf8_lossy(&doctor.stdout).contains(&format!("{form} to n1"));
            let has_rule = String::from_utf8_lossy(&doctor.stderr).contains("allow 4789/tcp");
            let is_right = has_form && has_rule == (state == "blocked");
            anyhow::ensure!(doctor.status.success() && is_right, "{doctor:?}");
            Ok(())
        });
    };
    reports("on", "tagged", "open");
    cluster.shoal(&["update", "--tunnel-bypass", "off"]);
    reports("off", "vxlan", "off");
    let firewall =
        "add table ip host; add chain ip host out { type filter hook output priority 0; }
                    add rule ip host out tcp dport 4789 drop";
    cluster.must(lab.run("n2", &["nft", firewall]));
    cluster.shoal(&["update", "--tunnel-bypass", "auto"]);
    reports("on", "vxlan", "blocked");
}
