//! A primary with standbys, and backends by name.

use std::fs;

use super::*;

#[test]
fn no_connection_reaches_a_server_that_refuses_its_check_and_a_former_primary_loses_its_own() {
    needs_root!();
    let (cluster, _servers) = cluster("xq");
    let lab = &cluster.lab;
    // As with Patroni, only the primary passes.
    let role = |host: &str| lab.dir().join(format!("primary-{host}"));
    let _checked = SERVERS.map(|host| {
        let directives = format!("if (!-f {}) {{ return 503; }}", role(host).display());
        cluster.must(lab.nginx_with(host, 8008, "", &directives))
    });
    fs::write(role("n3"), "").unwrap();
    create(&cluster, &format!("{ALL} --ready http:8008/primary --on-unready reset"));
    let refuses_all = |node| {
        let answers = cluster.ask(node, PORT, 20);
        ensure!(answers.iter().all(Result::is_err), "{answers:?}");
        Ok(())
    };
    for (old, new) in [("n3", "n5"), ("n5", "n4")] {
        await_served_by(&cluster, "n1", &[old]);
        let mut kept = KeptAlive::open(&cluster, lab.addrs("n1"));
        fs::remove_file(role(old)).unwrap();
        await_resets(&cluster, &mut kept, old, 5);
        cluster.must(refuses_all("n1"));
        cluster.wait("n2 to refuse, too", 5, || refuses_all("n2"));
        cluster.wait("the server's sockets to be closed", 5, || {
            let sockets = lab.sh(old, "ss -Htn state established sport = :80")?;
            ensure!(sockets.is_empty(), "{sockets}");
            Ok(())
        });
        // Neither a stopped daemon nor a restarted one makes a standby the last resort.
        let asker = Asker::start(lab, &["n1".to_owned(), "n2".to_owned()], PORT, PACE);
        cluster.must(lab.kill("n2").and_then(|()| lab.start("n2")));
        await_listing(&cluster, "service ls", "(0/3 external)", 1);
        await_listing(&cluster, "node ls", "Ready", 2);
        let served =
            Vec::from_iter(cluster.must(asker.stop()).into_iter().filter(|it| it.outcome.is_ok()));
        assert!(served.is_empty(), "{served:?}");
        fs::write(role(new), "").unwrap();
    }
    await_served_by(&cluster, "n2", &["n4"]);
    await_listing(&cluster, "doctor old", "as is normal for a standby", 2);
    let format = "{{.Spec.TaskTemplate.Readiness.Interval}}";
    assert_eq!(shoal(&cluster, &format!("service inspect -f {format} old")).trim(), "500000000");
}

#[test]
fn standbys_take_over_one_at_a_time() {
    needs_root!();
    let (cluster, mut servers) = cluster("xo");
    create(&cluster, "--backend 10.88.0.3 --backend 10.88.0.4,standby=2 --backend fd88::5,standby");
    await_served_by(&cluster, "n2", &["n3"]);
    await_listing(&cluster, "service ps old", "(standby ", 2);
    drop(servers.remove(0));
    await_served_by(&cluster, "n2", &["n5"]);
    drop(servers.pop());
    await_served_by(&cluster, "n2", &["n4"]);
    servers.push(cluster.must(cluster.lab.nginx("n3", 80)));
    await_served_by(&cluster, "n2", &["n3"]);
}

#[test]
fn a_backend_by_name_follows_its_addresses() {
    needs_root!();
    let cluster = Cluster::hosts("xn", 5);
    let lab = &cluster.lab;
    let set_names = |hosts: &[u8]| {
        let lines = hosts.iter().map(|host| format!("10.88.0.{host} web.test"));
        cluster.must(lab.set_names(&(Vec::from_iter(lines).join("\n") + "\n")));
    };
    set_names(&[3, 4]);
    cluster.must(lab.form_among(&["n1", "n2"].map(String::from), 1));
    let _servers = SERVERS.map(|host| cluster.must(lab.nginx(host, 80)));
    create(&cluster, "--backend web.test --ready http:80/");
    await_served_by(&cluster, "n2", &["n3", "n4"]);
    let asker = Asker::start(lab, &["n2".to_owned()], PORT, PACE);
    let mut kept = KeptAlive::open(&cluster, lab.addrs("n2"));
    set_names(&[5]);
    await_served_by(&cluster, "n2", &["n5"]);
    kept.check(&cluster);
    // A name that leads to the loopback is a fault of DNS, and the last addresses stay.
    cluster.must(lab.set_names("127.0.0.1 web.test\n"));
    await_listing(&cluster, "doctor old", "loopback address", 1);
    await_served_by(&cluster, "n2", &["n5"]);
    let failed =
        Vec::from_iter(cluster.must(asker.stop()).into_iter().filter(|it| it.outcome.is_err()));
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn connections_outlast_an_upgrade_from_a_former_release_and_standbys_wait_for_its_end() {
    needs_root!();
    let Some(former) = crate::update::former_release() else { return };
    let mut cluster = Cluster::hosts("xf", 5);
    let new = cluster.lab.binary().to_owned();
    cluster.lab.run_binary(former);
    cluster.lab.set("SHOAL_ADVERTISE_ADDR", "eth0");
    cluster.must(cluster.lab.form_among(&["n1", "n2"].map(String::from), 1));
    let _servers = SERVERS.map(|host| cluster.must(cluster.lab.nginx(host, 80)));
    create(&cluster, ALL);
    let mut kept = ["n1", "n2"].map(|node| {
        await_served_by(&cluster, node, &SERVERS);
        KeptAlive::open(&cluster, cluster.lab.addrs(node))
    });
    cluster.lab.run_binary(new);
    let standby = "service update -q --backend-add 10.88.0.3,standby old";
    for node in ["n1", "n2"] {
        cluster.must(cluster.lab.kill(node).and_then(|()| cluster.lab.start(node)));
        cluster.wait("the manager", 30, || cluster.leader("n1"));
        await_listing(&cluster, "node ls", "Ready", 2);
        await_served_by(&cluster, node, &SERVERS);
        kept.iter_mut().for_each(|it| it.check(&cluster));
        if node == "n1" {
            assert!(refused(&cluster, standby).contains("a standby backend"));
        }
    }
    cluster.wait("the upgrade to be over", 30, || {
        cluster.lab.shoal("n1", &Vec::from_iter(standby.split(' ')))
    });
    await_served_by(&cluster, "n2", &SERVERS[1..]);
    kept.iter_mut().for_each(|it| it.check(&cluster));
}
