//! The audit log records each administrative action, and no read and no secret.

use std::fs;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

use crate::engine_api::client;

const SECRET: &str = "hunter2";

fn records(cluster: &Cluster, host: &str) -> Vec<String> {
    let log = fs::read_to_string(cluster.lab.log(host)).unwrap();
    log.lines().filter_map(|it| Some(it.split_once(" INFO audit: ")?.1.to_owned())).collect()
}

/// Runs a script on `n1`. A host must get a record with each of these lists of words, and no other.
fn check(cluster: &Cluster, script: &str, host: &str, expected: &[&[&str]]) {
    let before = records(cluster, host).len();
    let variables =
        [("SECRET", SECRET), ("DOCKER", client()), ("IMAGE", cluster.lab.image_of_tools())];
    cluster.script("n1", &variables, script);
    let new = cluster.wait(script, 10, || {
        let new = records(cluster, host).split_off(before);
        ensure!(new.len() == expected.len(), "{new:#?}");
        Ok(new)
    });
    for (record, words) in new.iter().zip(expected) {
        assert!(words.iter().all(|it| record.contains(it)), "{script}: {words:?} in {new:#?}");
        assert!(!record.contains(SECRET) && !record.contains("SWM"), "{record}");
    }
}

#[test]
fn each_administrative_action_leaves_one_record_without_a_secret() {
    needs_root!();
    let mut cluster = Cluster::hosts("au", 3);
    cluster.lab.set("SHOAL_LOG_LEVEL", "error");
    cluster.must(cluster.lab.form_among(&["n1", "n2"].map(String::from), 1));
    let joined = records(&cluster, "n1").into_iter().find(|it| it.contains("Ca/Join"));
    assert!(joined.is_some_and(|it| it.contains("result=\"ok\" user=\"host:10.88.0.2\"")));
    let on_n1 = |script, expected: &[&str]| check(&cluster, script, "n1", &[expected]);

    on_n1(
        "echo $SECRET | shoal secret create key -",
        &["call=\"Control/CreateSecret\" result=\"ok\"", "client=\"shoal[", "spec.name=key"],
    );
    on_n1(
        "shoal service create -q --name db --constraint node.hostname==n2 --update-monitor 0s \
             --stop-grace-period 0s -e PASSWORD=$SECRET -e KEPT=1 $IMAGE sleep 1d",
        &["Control/CreateService", "spec.name=db", "container.env.PASSWORD"],
    );
    on_n1(
        "shoal service update -q --env-add PASSWORD=$SECRET-2 --secret-add key db",
        &["object=\"db\"", "container.env.PASSWORD", "secrets[0].name=key"],
    );
    assert!(!records(&cluster, "n1").last().unwrap().contains("KEPT"));
    on_n1(
        "$DOCKER node update --label-add a=$SECRET --availability pause n1",
        &["Control/UpdateNode", "request=\"POST /nodes/", "labels.a", "availability=pause"],
    );
    on_n1("fails 'in use' shoal secret rm key", &["Control/RemoveSecret", "object=\"key\""]);
    assert!(!records(&cluster, "n1").last().unwrap().contains("result=\"ok\""));
    on_n1("shoal join-token manager", &["Control/GetCluster"]);
    on_n1("shoal backup state.backup", &["Local/Backup"]);
    on_n1("shoal deny add 192.0.2.0/24", &["Control/UpdateDenyList", "add=192.0.2.0/24"]);
    on_n1("shoal address create front 10.88.0.80", &["Control/CreateAddress", "name=front"]);
    on_n1("shoal address rm front", &["Control/RemoveAddress", "object=\"front\""]);
    on_n1("shoal update --task-history-limit 7", &["Control/UpdateCluster", "=7"]);
    on_n1("! $DOCKER container pause absent", &["call=\"POST /containers/absent/pause\""]);

    let mistaken = "! shoal task exec db.1 \"mysql -p$SECRET\"";
    check(&cluster, mistaken, "n2", &[&["program=mysql\""], &["/start"]]);

    // The task's node records who has entered it.
    let entered: [&[&str]; 2] =
        [&["Local/FindTask", "@n1\"", "program=echo"], &["/start", "@n1\""]];
    check(&cluster, "shoal task exec db.1 echo $SECRET", "n2", &entered);
    cluster.script("n2", &[("DOCKER", client())], "$DOCKER volume create data");
    let export = "shoal volume export --node n2 data > data.tar";
    check(&cluster, export, "n2", &[&["Runtime/ExportVolume", "@n1\"", "name=data"]]);

    let reads = "shoal info; shoal node ls; shoal service ps db; shoal service logs db
        shoal volume ls; shoal doctor || true; $DOCKER info; $DOCKER service inspect db";
    for host in ["n1", "n2"] {
        check(&cluster, reads, host, &[]);
    }

    let token = cluster.shoal(&["join-token", "-q", "worker"]);
    let wrong = format!("{}-{}", token.trim().rsplit_once('-').unwrap().0, "a".repeat(25));
    cluster.must(cluster.lab.start("n3"));
    cluster.lab.shoal("n3", &["join", "--token", &wrong, "10.88.0.1:2377"]).unwrap_err();
    let refused = records(&cluster, "n1").pop().unwrap();
    assert!(refused.contains("host:10.88.0.3") && !refused.contains("\"ok\""), "{refused}");
    assert!(!refused.contains("SWM"), "{refused}");

    let events = "events() { shoal events --since 1h --until 0s \"$@\"; }
        user=$(events --format '{{index .Actor.Attributes \"user\"}}' -f type=secret)
        prints 'secret create' events -f user=$user
        prints 'secret create' events -f user=${user%@*}
        [[ -z $(events -f user=nobody) && $(events -f user=$user) != *'task start'* ]]";
    cluster.script("n1", &[], events);
}
