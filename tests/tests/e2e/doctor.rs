//! `shoal doctor` names the cause in its first line. `on_call` injects more faults.

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::faults::Traffic;
use shoal_tests::needs_root;

/// Waits until `shoal doctor ARGS` fails on a host, with the cause in its first line.
pub fn names_first(cluster: &Cluster, host: &str, args: &str, cause: &str) {
    let words = Vec::from_iter(std::iter::once("doctor").chain(args.split_whitespace()));
    cluster.wait(&format!("`doctor {args}` to name: {cause}"), 45, || {
        let output = cluster.lab.shoal_output(host, &words)?;
        let text = String::from_utf8_lossy(&output.stdout);
        let first = text.lines().next().unwrap_or_default();
        ensure!(first.contains(cause) && output.status.code() == Some(1), "{output:?}");
        println!("{first}");
        Ok(())
    });
}

fn shoal(cluster: &Cluster, line: &str) -> String {
    cluster.shoal(&Vec::from_iter(line.split_whitespace()))
}

#[test]
fn faults_of_jobs_backends_paths_and_nodes_are_named_first() {
    needs_root!();
    let cluster = Cluster::up_with("dk", 1, 1);
    let (lab, tools) = (&cluster.lab, cluster.lab.image_of_tools());
    let first = |cause| names_first(&cluster, "n1", "", cause);
    let is_well =
        || cluster.wait("no error", 45, || lab.shoal_json("n1", &["doctor", "--format", "json"]));
    cluster.shells("db", &["--mount", "src=data,dst=/mnt", "--constraint", "node.hostname==n2"]);
    is_well();
    assert!(cluster.must(lab.shoal("n2", &["doctor"])).starts_with("ok       node n2"));
    let job = "--mode replicated-job --restart-condition none";
    for (flags, cause) in [
        (format!("{job} {tools} false"), "has not completed: bad.0 on n"),
        (format!("--ready tcp:81 {tools} sleep 900"), "(--ready tcp:81)"),
        ("-p 8080:81 --backend 10.88.0.100".to_owned(), "external backend bad.10.88.0.100"),
    ] {
        shoal(&cluster, &format!("service create -d --name bad --stop-grace-period 1s {flags}"));
        first(cause);
        shoal(&cluster, "service rm bad");
    }
    cluster.must(lab.block("n1", "n2", Traffic::DataPath));
    first("4789/udp");
    cluster.must(lab.unblock("n1", "n2"));
    is_well();
    cluster.must(lab.cut("n2"));
    first("node n2: is down");
    names_first(&cluster, "n2", "", "1 of 1 managers are unreachable: 10.88.0.1:2377");
    let all = cluster.must(lab.shoal_output("n1", &["doctor"]));
    assert!(
        String::from_utf8_lossy(&all.stdout)
            .contains("volume data: it is on node n2, which is down"),
        "{all:?}"
    );
    cluster.must(lab.kill("n1"));
    first("Is the shoal daemon running?");
}

#[test]
fn a_connection_is_followed_to_the_step_that_stops_it() {
    needs_root!();
    let cluster = Cluster::up_with("dj", 1, 1);
    shoal(&cluster, "network create back");
    let flags = "--mode global --network name=back,alias=api -p 8080:80 --allow-from 192.0.2.0/24";
    cluster.responders("shop_api", &Vec::from_iter(flags.split(' ')));
    cluster.shells("web", &["--network", "back"]);
    cluster.shells("apart", &[]);
    shoal(&cluster, "deny add 192.0.2.9");
    for good in ["web api:80", "web.1 shop_api:80/udp", "192.0.2.1 10.88.0.2:8080"] {
        let steps = shoal(&cluster, &format!("doctor {good}"));
        assert_eq!(steps.matches("it listens on").count(), 2, "{steps}");
    }
    for (args, cause) in [
        ("web shop_apo:80", "did you mean shop_api?"),
        ("apart api:80", "share no overlay network"),
        ("web api:8080", "nothing listens on port 8080/tcp, only on"),
        ("192.0.2.1 10.88.0.2:80", "port 80/tcp is not published"),
        ("192.0.2.9 shop_api:8080", "deny list has 192.0.2.9/32"),
        ("198.51.100.1 n1:8080", "allow list lacks 198.51.100.1"),
        ("web 10.88.0.1:8080", "(the address of the tasks on n"),
        ("web.1 10.88.0.2:8080", "(the address of the tasks on n"),
    ] {
        names_first(&cluster, "n1", args, cause);
    }
    assert_eq!(shoal(&cluster, "task exec web echo inside"), "inside\n");
    let broken = [
        "--stop-grace-period",
        "0s",
        "--update-monitor",
        "10s",
        "--args",
        "sh -c 'echo bad $((6*7)); exit 3'",
    ];
    let update = [&["service", "update", "-q"][..], &broken, &["apart"]].concat();
    let error = format!("{:#}", cluster.lab.shoal("n1", &update).unwrap_err());
    for part in ["non-zero exit (3)", "| bad 42", "shoal service rollback apart"] {
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn a_wrong_port_a_broken_health_check_and_clients_without_a_task_are_reported() {
    needs_root!();
    let cluster = Cluster::up_with("dw", 1, 1);
    let (lab, (image, binary)) = (&cluster.lab, cluster.must(cluster.lab.image()));
    shoal(&cluster, "network create back");
    shoal(
        &cluster,
        &format!("service create -d --name none --replicas 0 --network back -p 8081:80 {image} x"),
    );
    let flags =
        "--network back --constraint node.hostname==n1 -p mode=host,published=8082,target=80";
    let caller = cluster.shells("caller", &["--network", "back"]);
    cluster.responders("app", &Vec::from_iter(flags.split(' ')));
    names_first(&cluster, "n1", "192.0.2.1 n2:8082", "no task runs on this node");
    names_first(&cluster, "n1", "caller 10.88.0.2:8081", "none is running");

    let mut flows = lab.command("n1", "shoal");
    flows.args(["flows", "--failed", "--service", "none", "--format", "{{.Event}} {{.Client}}"]);
    let flows = cluster.must(lab.background("n1", &mut flows));
    cluster.must(flows.line_with("Watching 2 of 2"));
    assert!(cluster.ask("n2", 8081, 2).iter().all(Result::is_err));
    cluster
        .must(flows.line_with("no-task 10.88.0.100:").and_then(|_| flows.line_with("no-task [")));
    lab.run_in(&caller[0], &["curl", "-m2", "--local-port", "4711", "none"]).unwrap_err();
    cluster.must(flows.line_with(":4711"));

    let script = "
        shoal service create -d --name typo --health-cmd crul $TOOLS sleep 1d
        soon prints 'crul: not found' shoal service ps --no-trunc typo
        prints Starting shoal service ps typo
        fails 'it listens on 80/tcp' shoal service create -q -p 8083:8000 $IMAGE $BINARY responder";
    cluster.script(
        "n1",
        &[("IMAGE", &image), ("BINARY", &binary), ("TOOLS", lab.image_of_tools())],
        script,
    );
}
