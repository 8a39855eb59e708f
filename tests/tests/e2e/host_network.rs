//! Services on their nodes' own network, made by `shoal` and by Docker's own command.

use std::collections::BTreeSet;

use shoal_tests::cluster::Cluster;
use shoal_tests::lab::checked;
use shoal_tests::needs_root;

#[test]
fn a_service_on_its_nodes_own_network_listens_on_their_own_ports() {
    needs_root!();
    let cluster = Cluster::up_with("hn", 1, 1);
    cluster.must(cluster.lab.open_port(9_100));
    cluster.must(cluster.lab.open_port(9_101));
    let lab = &cluster.lab;
    let (image, binary) = cluster.must(lab.image());
    let create = ["service", "create", "--mode", "global", "--network", "host", "--name"];
    let task = [image.as_str(), &binary, "responder", "--port"];
    let own = ["--update-monitor", "0s", "--publish", "mode=host,published=9100,target=9100"];
    cluster.shoal(&[&create[..], &["agent"], &own, &task, &["9100"]].concat());
    let names = |service: &str| -> BTreeSet<String> {
        let listed = cluster.shoal(&["service", "ps", "--format", "{{.Name}}", service]);
        listed.lines().map(str::to_owned).collect()
    };
    // Each host answers by its own task, whose name is what `service ps` shows.
    let answering = |port: u16| -> BTreeSet<String> {
        let hosts = lab.nodes();
        let of = |host: &String| {
            let one = cluster.answering(host, port, 4);
            assert_eq!(one.len(), 1, "{one:?}");
            one
        };
        hosts.iter().flat_map(of).collect()
    };
    assert_eq!(answering(9_100), names("agent"));
    assert_eq!(names("agent").len(), 2);
    let tasks = lab.tasks();
    let task_on_n2 = tasks.iter().find(|task| task.host == "n2").expect("one runs there");
    assert_eq!(cluster.must(lab.run_in(task_on_n2, &["hostname"])).trim(), "n2");

    let docker = |args: &[&str]| {
        let output = lab.command("n1", "/usr/bin/docker").args(args).output()?;
        checked(&format!("docker {}", args.join(" ")), &output)
    };
    let quiet = ["--quiet", "--no-resolve-image"];
    cluster.must(docker(&[&create[..], &["other"], &quiet, &task, &["9101"]].concat()));
    assert_eq!(answering(9_101), names("other"));
    let columns = ["network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}"];
    for listed in [cluster.shoal(&columns), cluster.must(docker(&columns))] {
        for line in ["host host local", "none null local"] {
            assert!(listed.lines().any(|it| it == line), "{listed}");
        }
    }

    let refused = |args: &[&str], expected: &str| {
        let output = cluster.must(lab.shoal_output("n1", args));
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && text.contains(expected), "{text}");
    };
    refused(&["network", "rm", "host"], "host is a pre-defined network and cannot be removed");
    refused(&["network", "create", "host"], "not permitted on predefined host network");
    let mesh = [&create[..], &["mesh", "--publish", "8080:80"], &task, &["80"]].concat();
    refused(&mesh, "port 80 cannot be published with network host");

    // No network at all: a loopback of the task's own.
    let create = ["service", "create", "--quiet", "--network", "none", "--name", "alone"];
    let script = ["sh", "-c", "ip -o link | grep -c . >/tmp/links; exec sleep 1000"];
    cluster.shoal(&[&create[..], &[lab.image_of_tools()], &script].concat());
    let tasks = lab.tasks();
    let alone = tasks.iter().find(|task| task.name == "alone.1").expect("it runs");
    assert_eq!(cluster.must(lab.run_in(alone, &["cat", "/tmp/links"])).trim(), "1");
    assert!(cluster.must(lab.run_in(alone, &["ip", "addr", "show", "lo"])).contains("127.0.0.1"));
}
