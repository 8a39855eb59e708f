//! What tools that manage a cluster count on: Portainer's calls, and an `init` that is complete.

use shoal_tests::cluster::Cluster;
use shoal_tests::lab::checked;
use shoal_tests::needs_root;

use super::{Docker, image};

#[test]
fn the_calls_of_portainer_and_its_agent_succeed_on_a_manager_and_a_worker() {
    needs_root!();
    let cluster = Cluster::up_with("ep", 1, 1);
    let (lab, hosts) = (&cluster.lab, ["n1", "n2"]);
    let [image, _] = hosts.map(|host| image(&cluster, host));
    let mut python = lab.command("n1", "python3");
    python.arg("-c").arg(include_str!("portainer.py")).arg(image);
    python.args(hosts.map(|host| lab.api_socket(host)));
    python.arg(if lab.has_engines() { "docker" } else { "native" });
    cluster.must(checked("Portainer's calls", &cluster.must(lab.output("n1", &mut python))));
}

#[test]
fn init_returns_with_the_node_ready_and_a_forced_cluster_locked() {
    needs_root!();
    let cluster = Cluster::hosts("ei", 1);
    cluster.must(cluster.lab.start("n1"));
    let docker = Docker { cluster: &cluster };
    docker.run(&["swarm", "init"]);
    let node = || docker.run(&["node", "inspect", "-f", "{{.Status.State}} {{.Version}}", "n1"]);
    let settled = node();
    assert!(settled.starts_with("ready "), "{settled}");
    docker.run(&["network", "create", "--driver", "overlay", "back"]);
    assert_eq!(node(), settled, "a client's update would have been out of sequence");

    let forced = cluster.shoal(&["init", "--force-new-cluster", "--autolock"]);
    cluster.must(cluster.lab.kill("n1"));
    let key = forced.split_whitespace().find(|word| word.starts_with("SWMKEY-1-"));
    cluster.must(cluster.lab.start("n1"));
    assert_eq!(docker.run(&["info", "--format", "{{.Swarm.LocalNodeState}}"]), "locked");
    docker.run_with(&["swarm", "unlock"], key.expect("init shows the key"));
    assert!(docker.run(&["network", "ls"]).contains("back"));
}

#[test]
fn options_read_back_as_they_were_sent() {
    needs_root!();
    Cluster::up("eb", 1).script(
        "n1",
        &[("TEST", include_str!("read_back.py"))],
        r#"python3 -c "$TEST""#,
    );
}
