//! The on-call runbook: each failure is injected here, and the command that the manual gives for it
//! shows the cause.
//!
//! The table in `docs/troubleshooting.md` is read, not repeated: its second column is run, and the
//! third has to be in the answer.

use std::net::TcpListener;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

use crate::doctor::names_first;

const PAGE: &str = include_str!("../../../docs/troubleshooting.md");

/// Command and cause of each row.
fn table() -> Vec<[&'static str; 2]> {
    let (_, table) = PAGE.split_once("\n## On-call runbook\n").expect("the page has the table");
    let (table, _) = table.split_once("\n## ").expect("more follows");
    let code = |cell: &'static str| cell.trim().strip_prefix('`')?.strip_suffix('`');
    let row = |line: &'static str| {
        let cells: Vec<_> = line.split('|').collect();
        Some([code(cells.get(2)?)?, code(cells.get(3)?)?])
    };
    table.lines().filter_map(row).collect()
}

#[test]
fn each_row_of_the_on_call_table_has_its_test() {
    let rows = table();
    assert!(rows.len() >= 25, "{}", rows.len());
    let tests = [include_str!("on_call.rs"), include_str!("causes.rs")].concat();
    for [_, cause] in rows {
        assert!(tests.contains(&format!("\"{cause}\"")), "nothing here breaks what shows: {cause}");
    }
}

/// Runs the command of the row with this cause on a host until its answer has the cause. Returns
/// the answer.
///
/// * `words` - what stands for the command's words in capitals.
pub fn shows(cluster: &Cluster, host: &str, cause: &str, words: &[(&str, &str)]) -> String {
    let row = table().into_iter().find(|[_, of_row]| *of_row == cause);
    let [command, _] = row.unwrap_or_else(|| panic!("the table has no row for: {cause}"));
    let fill = |command: String, (name, value): &(&str, &str)| command.replace(name, value);
    let command = words.iter().fold(command.to_owned(), fill);
    let words: Vec<_> = command.split(' ').skip(1).collect();
    cluster.wait(&format!("`{command}` on {host} to show: {cause}"), 45, || {
        let output = cluster.lab.shoal_output(host, &words)?;
        let answer = [output.stdout, output.stderr].concat();
        let answer = String::from_utf8_lossy(&answer);
        ensure!(answer.contains(cause), "{answer}");
        Ok(answer.into_owned())
    })
}

#[test]
fn the_cause_why_a_service_does_not_serve_is_one_command_away() {
    needs_root!();
    let cluster = Cluster::up("oc", 1);
    let lab = &cluster.lab;
    let (image, binary) = cluster.must(lab.image());
    let tools = lab.image_of_tools();
    let listener = cluster.must(lab.inside("n1", || TcpListener::bind("0.0.0.0:8616")));
    let create = |name: &str, options: &str, task: &[&str]| {
        let options = options.split(' ').filter(|option| !option.is_empty());
        let args = ["service", "create", "--detach", "--name", name].into_iter();
        cluster.shoal(&args.chain(options).chain(task.iter().copied()).collect::<Vec<_>>());
    };
    let (server, rest) = ([&*image, &*binary, "responder"], [tools, "sleep", "900"]);
    let script = |script| [tools, "sh", "-c", script];
    cluster.shoal(&["network", "create", "--subnet", "10.86.0.0/29", "small"]);

    create("port", "-p 8601:8080", &server);
    create("local", "-p 8602:80", &[&server[..], &["--address", "127.0.0.1"]].concat());
    // The client is no registry.
    create("image", "", &["10.88.0.100:5000/none:1"]);
    create("program", "", &[tools, "/bin/none"]);
    create("ends", "", &script("echo no settings; exit 3"));
    create("memory", "--limit-memory 24m", &script("x=x; while :; do x=$x$x; done"));
    create("ill", "--health-cmd false --health-interval 200ms --health-retries 1", &rest);
    create("label", "--constraint node.labels.disk==ssd", &rest);
    create("large", "--reserve-memory 900g", &rest);
    create("host-port", "--replicas 2 -p published=8610,target=80,mode=host", &server);
    create("most", "--replicas 2 --replicas-max-per-node 1", &rest);
    create("crowd", "--replicas 9 --network small", &rest);
    create("directory", "--mount type=bind,source=/no/such,target=/data", &rest);
    create("allowed", "-p 8615:80 --allow-from 192.0.2.0/24", &server);
    create("denied", "-p 8617:80 --deny-from 10.88.0.100", &server);
    create("taken", "-p 8616:80", &server);
    create("update", "--update-monitor 2s --restart-condition none", &rest);

    let causes = [
        ("image", "No such image"),
        ("program", "no such file or directory"),
        ("ends", "non-zero exit"),
        ("memory", "out of memory"),
        ("ill", "unhealthy container"),
        ("label", "scheduling constraints not satisfied"),
        ("large", "insufficient resources"),
        ("host-port", "host-mode port already in use"),
        ("most", "max replicas per node limit exceed"),
        ("crowd", "no address is free in network"),
        ("directory", "bind source path does not exist"),
        ("local", "only on loopback"),
    ];
    for (service, cause) in causes {
        shows(&cluster, "n1", cause, &[("SERVICE", service)]);
    }
    for (service, lacks) in [
        ("label", "no node meets node.labels.disk==ssd: none has that label"),
        ("large", "a task reserves 900GiB of memory, and no node has more than"),
    ] {
        let shown = cluster.shoal(&["service", "ps", "--no-trunc", service]);
        assert!(shown.contains(lacks), "{shown}");
    }
    let shown = shows(&cluster, "n1", "it listens on", &[("SERVICE", "port")]);
    assert!(shown.contains("on its published port 8080/tcp: it listens on 80/tcp"), "{shown}");
    let ended = cluster.shoal(&["service", "ps", "--quiet", "ends"]);
    // The newest one may still run, and the oldest one is about to be forgotten.
    let ended = ended.lines().nth(1).expect("the service has been restarted");
    let format = "{{.Status.ContainerStatus.ExitCode}}";
    assert_eq!(cluster.shoal(&["task", "inspect", "--format", format, ended]).trim(), "3");
    let logs = cluster.shoal(&["service", "logs", "--raw", "ends"]);
    assert!(logs.contains("no settings"), "{logs}");
    let asked = [("CLIENT", "10.88.0.100"), ("NODE", "10.88.0.1"), ("PORT", "8615")];
    shows(&cluster, "n1", "does not allow this client", &asked);
    shows(&cluster, "n1", "deny list has this client", &[asked[0], asked[1], ("PORT", "8617")]);
    shows(&cluster, "n1", "a process of the host listens on it", &[]);
    names_first(&cluster, "n1", "", "a process of the host listens on it");
    drop(listener);
    cluster.shoal(&["service", "rm", "taken"]);
    assert!(cluster.shoal(&["service", "ls", "-f", "name=ends"]).contains("crash loop"));
    // Services are listed by name, so each is first once those before it are gone.
    let mut causes = [&causes[..], &[("port", "it listens on")]].concat();
    causes.sort_unstable();
    for (service, cause) in causes {
        names_first(&cluster, "n1", "", cause);
        cluster.shoal(&["service", "rm", service]);
    }

    cluster.shoal(&["service", "update", "--detach", "--args", "false", "update"]);
    shows(&cluster, "n1", "update paused", &[("SERVICE", "update")]);
    names_first(&cluster, "n1", "", "update paused: update.1 on n1: task: non-zero exit (1)");
    assert!(cluster.shoal(&["service", "ls"]).contains("update paused"));
    cluster.shoal(&["node", "update", "--availability", "drain", "n1"]);
    create("nowhere", "", &rest);
    shows(&cluster, "n1", "not available for new tasks", &[("SERVICE", "nowhere")]);
}

#[test]
fn the_cause_why_a_node_does_not_help_is_one_command_away() {
    needs_root!();
    let mut cluster = Cluster::hosts("on", 4);
    let hosts = ["n1", "n2", "n3"].map(str::to_owned);
    cluster.must(cluster.lab.form_among(&hosts, 2));
    // Of `n4`: it has none.
    cluster.lab.set("SHOAL_RUNTIME", "docker");
    let lab = &cluster.lab;
    // Another network of the host, with the addresses of the ingress network.
    for command in ["link add lan type bridge", "addr add 10.0.0.11/24 dev lan", "link set lan up"]
    {
        let words = std::iter::once("ip").chain(command.split(' ')).collect::<Vec<_>>();
        cluster.must(lab.run("n4", &words));
    }
    // In the suite `containers` every host has an engine, so this daemon must look elsewhere.
    let no_engine = lab.host_dir("n4").join("no-engine.sock");
    cluster.must(lab.start_with("n4", &[("SHOAL_DOCKER_SOCKET", no_engine.to_str().unwrap())]));
    let switch = |command: &[&str]| drop(cluster.must(lab.run("sw", command)));

    let old = cluster.must(lab.token("worker"));
    cluster.shoal(&["join-token", "--rotate", "--quiet", "worker"]);
    let asked = [("TOKEN", &*old), ("MANAGER", "10.88.0.1")];
    shows(&cluster, "n4", "invalid join token", &asked);
    let today = cluster.must(lab.token("worker"));
    // A host without a daemon.
    let asked = [("TOKEN", &*today), ("MANAGER", "10.88.0.100")];
    shows(&cluster, "n4", "no manager answered", &asked);
    let said =
        lab.shoal("n4", &["join", "--token", &today, "10.88.0.100"]).unwrap_err().to_string();
    assert!(said.contains("\n  ufw allow proto tcp from NETWORK to any port 2377\n"), "{said}");
    let firewall = "add table bridge f; \
                    add chain bridge f forward { type filter hook forward priority 0; }; \
                    add rule bridge f forward udp dport 4789 drop";
    switch(&["nft", firewall]);
    let joined = cluster.must(lab.shoal_output("n4", &["join", "--token", &today, "10.88.0.1"]));
    let said = String::from_utf8(joined.stderr).unwrap();
    assert!(joined.status.success() && said.contains("no response to VXLAN probes"), "{said}");
    assert!(said.contains("ufw allow proto udp from NETWORK to any port 4789"), "{said}");
    shows(&cluster, "n1", "port 4789/udp is closed", &[]);
    switch(&["nft", "delete table bridge f"]);
    shows(&cluster, "n1", "overlaps network", &[]);

    // Both ends of the link know of more.
    switch(&["ip", "link", "set", "n3", "mtu", "1400"]);
    shows(&cluster, "n1", "are dropped on the path to", &[]);
    switch(&["ip", "link", "set", "n3", "mtu", "1500"]);
    shows(&cluster, "n1", "its Docker Engine does not respond", &[]);

    cluster.must(lab.cut("n3"));
    cluster.must(lab.kill("n4"));
    shows(&cluster, "n1", "heartbeat failure", &[]);
    shows(&cluster, "n1", "the host responds to probes", &[]);
    cluster.wait("one to be down, and one unknown", 10, || {
        let states = lab.shoal("n1", &["node", "ls", "--format", "{{.Status}}"])?;
        ensure!(states.contains("Down") && states.contains("Unknown"), "{states}");
        Ok(())
    });
    let renewed = cluster.must(lab.shoal_output("n1", &["ca", "--rotate", "--timeout", "1s"]));
    let said = String::from_utf8_lossy(&renewed.stderr);
    assert!(!renewed.status.success() && said.contains("not complete after 1s"), "{said}");

    cluster.must(lab.kill("n2"));
    shows(&cluster, "n1", "does not have a leader", &[]);
    names_first(&cluster, "n1", "", "1 of 2 managers are unreachable: 10.88.0.2:2377");
    cluster.must(lab.start("n2"));
    cluster.wait("a leader", 20, || lab.shoal("n1", &["update", "--autolock=true"]));
    cluster.must(lab.kill("n1"));
    cluster.must(lab.start("n1"));
    shows(&cluster, "n1", "needs to be unlocked", &[]);
    names_first(&cluster, "n1", "", "needs to be unlocked");
}
