//! Restrictions are enforced, or the write that asks for them is refused.

use shoal_tests::cluster::Cluster;
use shoal_tests::lab::{CLIENT, checked};
use shoal_tests::needs_root;

use super::{await_outcome, shoal};

/// Runs a command line on `n1`, and checks that it succeeds and prints these texts.
fn says(cluster: &Cluster, line: &str, texts: &[&str]) {
    let output = cluster.lab.command("n1", "sh").args(["-c", line]).output().unwrap();
    let said = cluster.must(checked(line, &output)) + &String::from_utf8_lossy(&output.stderr);
    assert!(texts.iter().all(|text| said.matches(text).count() == 1), "{line}: {said}");
    assert!(!texts.is_empty() || !said.contains("WARNING"), "{line}: {said}");
}

#[test]
fn filters_apply_to_ports_on_the_host_network() {
    needs_root!();
    let cluster = Cluster::up_with("ih", 1, 1);
    cluster.must(cluster.lab.open_port(80));
    let lab = &cluster.lab;
    let flags = "--network host -p mode=host,published=80,target=80 --allow-from 10.99.0.0/16 \
                 --constraint node.hostname==n2";
    let tasks = cluster.responders("edge", &flags.split(' ').collect::<Vec<_>>());
    let gets = |from, wanted: [&str; 2]| {
        for (ip, wanted) in lab.addrs("n2").into_iter().zip(wanted) {
            await_outcome(&cluster, from, (ip, 80), wanted);
        }
    };
    gets("n2", ["edge"; 2]);
    gets(CLIENT, ["timed out"; 2]);
    await_outcome(&cluster, CLIENT, (lab.addrs("n1")[0], 80), "refused");
    shoal(&cluster, "service update -d --allow-from-add 10.88.0.0/24 --allow-from-add ::/0 edge");
    gets(CLIENT, ["edge"; 2]);

    says(&cluster, "shoal deny add 192.0.2.7", &[]);
    cluster.must(lab.kill("n2"));
    says(&cluster, "shoal deny add fd88::100", &["have not applied the ban yet", ": n2."]);
    cluster.must(lab.start("n2"));
    gets(CLIENT, ["edge", "timed out"]);
    assert_eq!(lab.tasks(), tasks);

    // The port is the host's again, although the task stays in its history.
    shoal(&cluster, "node update --availability drain n2");
    gets(CLIENT, ["refused"; 2]);
}

#[test]
fn both_clients_refuse_a_restriction_that_would_not_hold() {
    needs_root!();
    let cluster = Cluster::up_with("jr", 1, 0);
    let script = r#"for client in shoal docker; do
            create() { $client service create -d --no-resolve-image --replicas 0 --name web "$@" x; }
            list=allow-from=10.99.0.0/16
            fails "is not a known option" create -p 81:80 -l shoal.allow_from=10.99.0.0/16
            fails "as a container label" create -p 81:80 --container-label shoal.$list
            fails "no port is published" create -l shoal.limit-rate=5/s
            fails "mode=host" create --network host -l shoal.$list
            fails "full access" create -l shoal.api=read-only --mount type=bind,src=/,dst=/host
            create -p 81:80 -l shoal.$list
            fails "open to all clients" $client service update -d --label-rm shoal.allow-from web
            prints "allows more clients" $client service update -d --label-add shoal.allow-from=all web
            $client service rm web
        done
        shoal service create -d --no-resolve-image --replicas 0 --name web -p 82:80 --$list x
        fails "open to all clients" shoal service update -d --allow-from-rm 10.99.0.0/16 web
        fails "leave those clients allowed" shoal service update -d --allow-from-rm 10.99.0.7 web
        echo 'services: {db: {image: x, ports: ["${UNSET}:83:80"]}}' >unset.yml
        for flag in --dry-run -d; do fails "empty address" shoal stack deploy $flag -c unset.yml s; done"#;
    cluster.script("n1", &[], script);
}

#[test]
fn both_clients_warn_of_wider_access() {
    needs_root!();
    let cluster = Cluster::up_with("iv", 1, 0);
    for (client, port) in [("shoal", 81), ("docker", 82)] {
        let says = |verb: &str, texts| says(&cluster, &format!("{client} {verb} {client}"), texts);
        let create = format!("service create -d --no-resolve-image --replicas 0 --name {client}");
        says(&create, &[]);
        says(&format!("service update -d --publish-add {port}:80"), &["/tcp on all addresses"]);
        says("service update -d --label-add shoal.allow-from=10.99.0.0/16", &[]);
        says("service rollback -d", &["removes the allow list"]);
        says("service update -d --label-add shoal.deny-from=10.0.0.0/8", &["own nodes (n1)"]);
    }
    says(&cluster, "shoal service rollback -d shoal", &["changes: labels, filters"]);
    says(&cluster, "shoal deny add 10.88.0.0/24", &["own nodes (n1)"]);
    says(&cluster, "shoal network create --subnet 10.88.0.0/24 lan", &["overlaps a subnet"]);

    let deploy = |flag: &str, port: &str, texts| {
        let file = format!("services: {{w: {{image: 'rootfs:/', command: x, ports: ['{port}']}}}}");
        says(&cluster, &format!("echo \"{file}\" | shoal stack deploy {flag} -c - s"), texts);
    };
    deploy("-d", "127.0.0.1:9000:80", &["Creating service"]);
    deploy("-d", "9000:80", &["keeps 9000/tcp on 127.0.0.1", "unchanged services: 1"]);
    for flag in ["--dry-run", "-d"] {
        deploy(flag, "[::]:9000:80", &["opens 9000/tcp on all addresses"]);
    }
}
