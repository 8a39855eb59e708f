//! Names within a stack, before a task is healthy, and of its host.

use std::net::TcpListener;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

use super::{FAMILIES, addresses, at, tasks};

#[test]
fn a_short_name_stays_in_its_stack_and_host_gateway_leads_to_the_host() {
    needs_root!();
    let cluster = Cluster::up("nk", 1);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "proxy"]);
    let (image, binary) = cluster.must(lab.image());
    let stack = format!(
        "services:
  api: {{image: '{image}', command: ['{binary}', responder], networks: [default, proxy]}}
  front:
    image: '{}'
    command: [sleep, 1d]
    networks: [default, proxy]
    extra_hosts: ['host.docker.internal:host-gateway']
networks:
  proxy: {{external: true}}
",
        lab.image_of_tools()
    );
    for name in ["shop", "test"] {
        let deploy = ["stack", "deploy", "--detach=false", "-c", "-", name];
        cluster.must(lab.shoal_with_input("n1", &deploy, &stack));
    }
    cluster.must(lab.accept("input", "iifname shoal0 tcp dport 9000"));
    let host = cluster.must(lab.inside("n1", || Ok(TcpListener::bind("0.0.0.0:9000")?)).flatten());
    let flagged =
        cluster.shells("flagged", &["--host", "host.docker.internal:host-gateway"]).remove(0);
    let fronts = ["shop", "test"].map(|name| tasks(&cluster, &format!("{name}_front")).remove(0));
    for (name, front) in ["shop", "test"].iter().zip(&fronts) {
        let found = cluster.must(addresses(&cluster, front, "api", FAMILIES[0]));
        let answering = found.iter().flat_map(|address| cluster.must(at(front, *address, 1)));
        assert_eq!(answering.collect::<Vec<_>>(), [format!("{name}_api.1")]);
    }
    std::thread::spawn(move || host.incoming().take(2).for_each(drop));
    for task in [&fronts[0], &flagged] {
        let connect = ["curl", "-sS", "--max-time", "3", "telnet://host.docker.internal:9000"];
        cluster.must(lab.run_in(task, &connect));
    }
}

#[test]
fn members_find_each_other_by_their_host_names_before_they_are_healthy() {
    needs_root!();
    let cluster = Cluster::up_with("np", 1, 1);
    cluster.shoal(&["network", "create", "back"]);
    let flags = "--network back --replicas 2 --hostname kv-{{.Task.Slot}} --timeout 30s \
                 --health-interval 1s --health-start-period 60s --health-cmd";
    let flags = flags.split_whitespace().chain(["getent hosts kv-1 && getent hosts kv-2"]);
    assert_eq!(cluster.shells("kv", &flags.collect::<Vec<_>>()).len(), 2);
}

#[test]
fn a_service_resolves_before_it_is_healthy_and_without_tasks() {
    needs_root!();
    let cluster = Cluster::up("nv", 1);
    cluster.shoal(&["network", "create", "back"]);
    let front = cluster.shells("front", &["--network", "back"]).remove(0);
    let create = "service create --detach --name api --network name=back,alias=upstream \
                  --health-cmd false --health-start-period 1h --stop-grace-period 1s";
    let create = create.split_whitespace().chain([cluster.lab.image_of_tools(), "sleep", "1d"]);
    cluster.shoal(&create.collect::<Vec<_>>());
    let of = |name| addresses(&cluster, &front, name, FAMILIES[0]);
    let own = cluster.wait("the name to resolve", 20, || of("api"));
    assert_eq!(cluster.must(of("upstream")), own);
    assert!(of("tasks.api").is_err(), "no task is healthy");

    cluster.shoal(&["service", "scale", "--detach", "api=0"]);
    cluster.wait("its task to end", 20, || {
        ensure!(cluster.lab.tasks() == [front.clone()], "it runs");
        Ok(())
    });
    assert_eq!([cluster.must(of("api")), cluster.must(of("upstream"))], [own.clone(), own]);

    cluster.shoal(&["service", "rm", "api"]);
    cluster.wait("the names to go", 20, || {
        ensure!(of("api").is_err() && of("upstream").is_err(), "they resolve");
        Ok(())
    });
}

#[test]
fn peers_reach_a_task_with_a_published_port_at_the_address_of_its_host_name() {
    needs_root!();
    let cluster = Cluster::up("no", 1);
    cluster.shoal(&["network", "create", "back"]);
    let peer = cluster.shells("peer", &["--network", "back"]).remove(0);
    let flags = ["--network", "back", "--publish", "8080:80"];
    let image = cluster.lab.image_of_tools();
    let binary = match cluster.lab.has_engines() {
        true => cluster.must(cluster.lab.image()).1,
        false => cluster.lab.binary().display().to_string(),
    };
    let create = ["service", "create", "--quiet", "--name", "member", "--update-monitor", "0s"];
    cluster.shoal(&[&create[..], &flags, &[image, &binary, "responder", "--port", "80"]].concat());
    let member = tasks(&cluster, "member").remove(0);
    let own = cluster.must(cluster.lab.run_in(&member, &["hostname", "-i"]));
    let own = own.trim().parse().unwrap_or_else(|_| panic!("{own} is not one address"));
    assert_eq!(cluster.must(at(&peer, own, 1)), ["member.1".to_owned()].into());
}
