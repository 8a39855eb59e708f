//! Services of containers: the cluster is the same, whatever runs its tasks.

mod name_server;
mod removal;
mod surroundings;
mod volume_plugin;

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use aya::maps::{Array, Map, MapData};
use nix::sys::signal::Signal;
use shoal_datapath::abi::{Config, maps};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::checked;
use shoal_tests::lab::engine::IMAGE;
use shoal_tests::lab::roots::BINARY;
use shoal_tests::lab::wrk::Loads;
use shoal_tests::needs_root;

/// A cluster whose first hosts have an engine each. The daemons choose by themselves.
fn cluster(letter: &str, hosts: usize, engines: usize) -> Cluster {
    let cluster = Cluster::hosts(letter, hosts);
    for host in &cluster.lab.nodes()[..engines] {
        cluster.must(cluster.lab.start_engine(host, &["--live-restore"]));
        cluster.must(cluster.lab.import_image(host));
    }
    // One manager: what is killed here must not take the quorum with it for a moment.
    cluster.must(cluster.lab.form_with(1, hosts - 1));
    cluster
}

fn names(service: &str, count: usize) -> BTreeSet<String> {
    (1..=count).map(|slot| format!("{service}.{slot}")).collect()
}

#[test]
fn doctor_warns_of_an_engine_without_live_restore() {
    needs_root!();
    let cluster = Cluster::hosts("dlr", 1);
    cluster.must(cluster.lab.start_engine("n1", &[]).and_then(|()| cluster.lab.form()));
    cluster.wait("the warning", 40, || {
        let said = cluster.lab.shoal("n1", &["network", "doctor"])?;
        ensure!(said.contains("\"live-restore\": true"), "{said}");
        Ok(())
    });
}

#[test]
fn doctor_reports_an_engine_that_can_no_longer_run_tasks() {
    needs_root!();
    let cluster = cluster("dcr", 1, 1);
    let (lab, state) = (&cluster.lab, cluster.lab.host_dir("n1").join("state"));
    let engine = cluster.must(lab.engine_pids("n1"))[0];
    let hide = format!("mount --make-rslave / && mount -t tmpfs -o ro none {}", state.display());
    cluster.must(lab.sh("n1", &format!("nsenter --target {engine} --mount sh -c '{hide}'")));
    cluster.must(lab.kill("n1").and_then(|()| lab.start("n1")));
    cluster.wait("doctor to fail", 40, || {
        let output = lab.shoal_output("n1", &["doctor"])?;
        let said = String::from_utf8(output.stdout)?;
        ensure!(!output.status.success() && said.contains("cannot run a test container"), "{said}");
        Ok(())
    });
}

#[test]
fn the_size_of_an_engines_volume_is_listed() {
    needs_root!();
    let cluster = cluster("dvs", 1, 1);
    let write = ["run", "--network=none", "-v", "data:/data", IMAGE, "sh", "-c", "echo 1 >/data/a"];
    cluster.must(cluster.lab.docker("n1", &write));
    let listed = cluster.shoal(&["volume", "ls", "--size"]);
    assert!(listed.contains("data") && !listed.contains("N/A"), "{listed}");
}

#[test]
fn a_remapped_user_reads_its_private_secret() {
    needs_root!();
    let cluster = Cluster::hosts("dun", 1);
    let (lab, directory) = (&cluster.lab, cluster.lab.host_dir("n1").join("docker"));
    let ranges = directory.join("subids");
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(&ranges, "daemon:200000:65536\n").unwrap();
    cluster.must(lab.start_engine("n1", &["--userns-remap=daemon"]));
    cluster.must(lab.import_image("n1").and_then(|()| lab.form()));
    cluster.shoal(&["secret", "create", "key", ranges.to_str().unwrap()]);
    let create = "service create -d --name app --user 7 --secret src=key,uid=7,gid=8,mode=0400";
    let script = "cd /run/secrets; echo $(stat -c %u:%g key; cat key /proc/self/uid_map); sleep 99";
    cluster.shoal(&Vec::from_iter(create.split(' ').chain([IMAGE, "sh", "-c", script])));
    cluster.wait("the task to print its secret", 40, || {
        let tasks = lab.shoal("n1", &["service", "ps", "--no-trunc", "app"])?;
        let log = lab.shoal("n1", &["service", "logs", "app"])?;
        ensure!(log.contains("7:8 daemon:200000:65536 0 200000 65536"), "{log}{tasks}");
        Ok(())
    });
    // The shim also takes a placeholder off inside a user namespace.
    let (base, image) =
        (cluster.must(lab.docker("n1", &["create", IMAGE, "sh"])), "localhost:1/db");
    cluster.must(lab.docker("n1", &["commit", "--change", "VOLUME /db/data", base.trim(), image]));
    let create = "service create -d --name db --mount src=db,dst=/db";
    let script = "[ $(stat -c %d /db) = $(stat -c %d /db/data) ] && echo same; sleep 99";
    cluster.shoal(&Vec::from_iter(create.split(' ').chain([image, "sh", "-c", script])));
    cluster.wait("the task to see the named volume at its image's volume", 40, || {
        let tasks = lab.shoal("n1", &["service", "ps", "--no-trunc", "db"])?;
        let log = lab.shoal("n1", &["service", "logs", "db"])?;
        ensure!(log.contains("same"), "{log}{tasks}");
        Ok(())
    });
}

#[test]
fn containers_keep_their_api_socket_through_restarts_of_the_daemon() {
    needs_root!();
    crate::api_socket::check(&cluster("do", 1, 1), IMAGE);
}

#[test]
fn files_are_copied_into_a_container_and_out_of_it() {
    needs_root!();
    crate::copy::check(&cluster("dcp", 1, 1), IMAGE);
}

#[test]
fn a_container_on_an_overlay_has_ports_and_networks_of_its_engine() {
    needs_root!();
    crate::engine_api::compose::check("dm", false);
}

#[test]
fn containers_resolve_names_while_the_daemon_is_restarted_killed_or_locked() {
    needs_root!();
    crate::networks::name_server::check(&cluster("dq", 1, 1), IMAGE, BINARY);
}

#[test]
fn a_volume_is_copied_from_the_native_runtime_to_an_engine_and_back() {
    needs_root!();
    crate::volume_archives::check(&cluster("dx", 2, 2), IMAGE);
}

#[test]
fn a_container_waits_for_its_own_copy_until_a_user_chooses_another() {
    needs_root!();
    crate::volume_copies::check(&cluster("dc", 3, 3), IMAGE);
}

#[test]
fn the_engines_volumes_and_devices_are_checked_and_managed_like_the_nodes_own() {
    needs_root!();
    crate::volumes::check(&cluster("dv", 2, 2), IMAGE);
}

#[test]
fn a_service_of_containers_answers_on_every_host_through_restarts_of_daemon_and_engine() {
    needs_root!();
    let cluster = cluster("dk", 2, 2);
    let create = ["service", "create", "--name", "web", "--replicas", "4", "-p", "8080:80"];
    let task = ["--update-monitor", "0s", IMAGE, BINARY, "responder", "--port", "80"];
    cluster.shoal(&[create.as_slice(), &task].concat());
    let answers = || {
        for host in cluster.lab.nodes() {
            assert_eq!(cluster.answering(&host, 8080, 60), names("web", 4), "through {host}");
        }
    };
    answers();
    let pids = || cluster.lab.tasks().into_iter().map(|task| task.pid).collect::<BTreeSet<_>>();
    let before = pids();
    assert_eq!(before.len(), 4);
    cluster.must(cluster.lab.kill("n2"));
    cluster.must(cluster.lab.end_engine("n2", Signal::SIGKILL));
    // Nobody is there to help.
    answers();
    cluster.must(cluster.lab.start_engine("n2", &["--live-restore"]));
    cluster.must(cluster.lab.start("n2"));
    answers();
    assert_eq!(pids(), before, "no task was restarted");

    // What a task does first finds its network there.
    let look = ["sh", "-c", "ip -o addr show dev eth0; ip route; sleep 1000"];
    let create = ["service", "create", "--name", "first", "--update-monitor", "0s", IMAGE];
    cluster.shoal(&[create.as_slice(), &look].concat());
    cluster.wait("its output", 10, || {
        let output = cluster.lab.shoal("n1", &["service", "logs", "first"])?;
        ensure!(output.contains("inet ") && output.contains("default via "), "{output}");
        Ok(())
    });
    let task = cluster.lab.tasks().into_iter().find(|task| task.name == "first.1").unwrap();
    let inside = ["task", "exec", &task.id, "sh", "-c", "echo $FROM_IMAGE; exit 7"];
    let output = cluster.must(cluster.lab.shoal_output(&task.host, &inside));
    assert_eq!((&*output.stdout, output.status.code()), (&b"yes\n"[..], Some(7)), "{output:?}");
    cluster.shoal(&["service", "rm", "web", "first"]);
    cluster.wait("the containers to go", 20, || {
        for host in cluster.lab.nodes() {
            let left = cluster.lab.docker(&host, &["ps", "--all", "--quiet"])?;
            ensure!(left.is_empty(), "{host} has {left}");
        }
        Ok(())
    });
}

#[test]
fn hosts_with_and_without_an_engine_are_one_cluster() {
    needs_root!();
    let cluster = cluster("dm", 3, 1);
    for (host, expected) in [("n1", "docker "), ("n2", "native"), ("n3", "native")] {
        let own = cluster.must(cluster.lab.shoal(host, &["info", "--format", "{{.Runtime}}"]));
        assert!(own.starts_with(expected), "{host}: {own}");
        let format = ["node", "inspect", "--format", "{{.Description.Engine.Runtime}}", host];
        assert_eq!(cluster.shoal(&format), own, "{host}");
    }
    cluster.shoal(&["network", "create", "back"]);
    let create = |name: &str, port: &str, on: &str, image: &str, binary: &str| {
        let create = ["service", "create", "--name", name, "--replicas", "2", "-p", port];
        let place = ["--network", "back", "--constraint", on, "--update-monitor", "0s"];
        let task = [image, binary, "responder", "--port", "80"];
        cluster.shoal(&[create.as_slice(), &place, &task].concat());
    };
    let (image, binary) = cluster.must(cluster.lab.image());
    create("boxed", "8080:80", "node.hostname==n1", IMAGE, BINARY);
    create("plain", "8081:80", "node.hostname!=n1", &image, &binary);
    for host in cluster.lab.nodes() {
        assert_eq!(cluster.answering(&host, 8080, 40), names("boxed", 2), "through {host}");
        assert_eq!(cluster.answering(&host, 8081, 40), names("plain", 2), "through {host}");
    }
    // By name, from a container to a task that is none.
    let tasks = cluster.lab.tasks();
    let boxed = tasks.iter().find(|task| task.name == "boxed.1").expect("it runs");
    let ask = ["/bin/wget", "-q", "-O", "-", "http://plain/"];
    let answer = cluster.wait("an answer", 10, || cluster.lab.run_in(boxed, &ask));
    assert!(answer.contains("plain."), "{answer}");
}

#[test]
fn a_container_of_a_user_is_on_the_clusters_networks_each_time_it_starts() {
    needs_root!();
    let cluster = cluster("da", 2, 2);
    cluster.shoal(&["network", "create", "--attachable", "back"]);
    cluster.shoal(&["network", "create", "closed"]);
    let create = ["service", "create", "--name", "web", "--network", "back"];
    let place = ["--constraint", "node.hostname==n2", "--update-monitor", "0s"];
    let task = [IMAGE, BINARY, "responder", "--port", "80"];
    cluster.shoal(&[create.as_slice(), &place, &task].concat());

    // Through the daemon's socket, on a worker as on a manager.
    let docker = |host: &str, line: &str| {
        let mut docker = cluster.lab.command(host, "docker");
        let output = cluster.lab.output(host, docker.args(line.split(' ')))?;
        checked(&format!("docker {line}"), &output)
    };
    let unused = "network ls --filter dangling=true --filter scope=swarm --format {{.Name}}";
    assert_eq!(cluster.must(docker("n1", unused)).trim(), "closed");
    assert_eq!(cluster.shoal(&unused.split(' ').collect::<Vec<_>>()).trim(), "closed");
    let own = format!("run --detach --name shell --hostname box --network back {IMAGE}");
    let serve = format!("{own} {BINARY} responder --port 80");
    cluster.must(docker("n1", &serve));
    for host in cluster.lab.nodes() {
        for name in ["web", "shell", "box"] {
            let ask = format!("run --rm --network back {IMAGE} /bin/wget -q -O - http://{name}/");
            cluster.wait(&format!("{name} to answer {host}"), 30, || docker(&host, &ask));
        }
    }
    let refused = cluster.lab.shoal("n1", &["network", "rm", "back"]).unwrap_err().to_string();
    assert!(
        refused.contains("network back is in use") && !refused.contains("Waiting"),
        "{refused}"
    );

    // Its next start finds its network, too, with a daemon that has been restarted.
    cluster.must(cluster.lab.kill("n1"));
    cluster.must(cluster.lab.start("n1"));
    cluster.must(docker("n1", "restart --time 0 shell"));
    let ask = format!("run --rm --network back {IMAGE} /bin/wget -q -O - http://shell/");
    cluster.wait("the container to answer again", 30, || docker("n2", &ask));

    let fails = |line: &str, expected: &str| {
        let error = docker("n1", line).unwrap_err().to_string();
        assert!(error.contains(expected), "{line}: {error}");
    };
    let run = |flags: &str, command: &str| format!("run --rm {flags} {IMAGE} {command}");
    fails(&run("--network closed", "true"), "network closed not manually attachable");
    fails(&run("--network back --publish 80:80", "true"), "cannot be published");
    fails(&run("--network back", "nothing"), "nothing");
    fails("network connect back shell", "is on network back already");

    // Its first instruction finds its own address. The only one passes from container to container.
    let tiny = "network create --attachable --subnet 10.77.0.0/29 --ip-range 10.77.0.4/32 tiny";
    cluster.shoal(&tiny.split(' ').collect::<Vec<_>>());
    let knows = "network inspect tiny";
    cluster.wait("the network", 10, || docker("n1", knows));
    for _ in 0..3 {
        let own = cluster.must(docker("n1", &run("--network tiny", "/bin/busybox hostname -i")));
        assert_eq!(own.trim(), "10.77.0.4");
    }
    cluster.must(docker("n1", "network connect tiny shell"));
    let full = "no address is free in network tiny (10.77.0.0/29) for the container";
    fails(&run("--network tiny", "true"), full);

    // As Compose makes one on two networks.
    cluster.shoal(&["network", "create", "--attachable", "side"]);
    let create = format!("create --name both --network back {IMAGE} {BINARY} responder --port 80");
    for line in [&*create, "network connect --alias twin side both", "start both"] {
        cluster.must(docker("n1", line));
    }
    for (network, name) in [("back", "both"), ("side", "both"), ("side", "twin")] {
        let ask = format!("run --rm --network {network} {IMAGE} /bin/wget -q -O - http://{name}/");
        cluster.wait(&format!("{name} to answer"), 30, || docker("n2", &ask));
    }
    cluster.must(docker("n1", "stop --time 0 both"));
    fails("network connect closed both", "not manually attachable");
    cluster.must(docker("n1", "network disconnect back both"));
    fails("network disconnect side both", "only one");
    cluster.must(docker("n1", "rm both"));
    cluster.must(docker("n1", &run("--network none", "true")));

    // Streams pass whole in both directions: an archive in and out, a build's, an input, and output
    // that is followed.
    let streams = format!(
        "set -e; mkdir streams; cd streams; head -c 9000000 /dev/urandom >data
         docker cp data shell:/data; docker cp shell:/data back; cmp data back
         printf 'FROM {IMAGE}\\nCOPY data /built\\n' >Dockerfile
         DOCKER_BUILDKIT=0 docker build --quiet --network none --tag built .
         docker run --rm -i --network none built /bin/sh -c 'cat - /built' <data >twice
         cat data data | cmp - twice
         docker run -d --name talk --network none built /bin/sh -c \
           'echo early; until [ -e /heard ]; do sleep 0.05; done; echo late'
         timeout 30 docker logs -f talk | {{ read -r first; docker cp Dockerfile talk:/heard
           test \"$first $(cat)\" = 'early late'; }}
         docker rm --force talk"
    );
    let mut shell = cluster.lab.command("n1", "sh");
    shell.current_dir(cluster.lab.dir()).args(["-c", &streams]);
    cluster.must(cluster.lab.output("n1", &mut shell).and_then(|it| checked("streams", &it)));

    cluster.must(docker("n1", "rm --force shell"));
    cluster.shoal(&["service", "rm", "web"]);
    cluster
        .wait("the network to be free", 30, || cluster.lab.shoal("n1", &["network", "rm", "back"]));
}

#[test]
fn a_running_container_is_connected_with_networks_and_disconnected() {
    needs_root!();
    let cluster = cluster("dn", 1, 1);
    let docker = |line: &str| {
        let mut docker = cluster.lab.command("n1", "docker");
        let output = cluster.lab.output("n1", docker.args(line.split(' ')))?;
        checked(&format!("docker {line}"), &output)
    };
    for network in ["back", "side"] {
        cluster.shoal(&["network", "create", "--attachable", network]);
    }
    for (name, network) in [("db", "back"), ("cache", "side"), ("app", "back")] {
        let run = format!("run -d --name {name} --network {network} {IMAGE}");
        cluster.must(docker(&format!("{run} {BINARY} responder --port 80")));
    }
    let get = |from: &str, to: &str| docker(&format!("exec {from} /bin/wget -qO- http://{to}/"));
    let answers = |from, to| cluster.wait(&format!("{to} to answer {from}"), 30, || get(from, to));
    let interfaces = || {
        let listed = cluster.must(docker("exec app /bin/ls /sys/class/net"));
        listed.lines().filter(|name| name.starts_with("eth")).collect::<Vec<_>>().join(" ")
    };
    let index = || cluster.must(docker("exec app /bin/cat /sys/class/net/eth2/ifindex"));

    cluster.must(docker("network connect --alias twin side app"));
    answers("app", "cache");
    answers("app", "db");
    answers("cache", "twin");
    assert_eq!(interfaces(), "eth0 eth1 eth2");
    let before = index();
    let own_lines = || {
        let hostname = cluster.must(docker("exec app /bin/cat /etc/hostname"));
        let hosts = cluster.must(docker("exec app /bin/cat /etc/hosts"));
        assert!(hosts.contains("127.0.0.1\tlocalhost"), "{hosts}");
        hosts.lines().filter(|line| line.ends_with(hostname.trim())).count()
    };
    assert_eq!(own_lines(), 2);

    cluster.must(cluster.lab.kill("n1"));
    cluster.must(cluster.lab.start("n1"));
    answers("app", "cache");
    cluster.must(docker("network disconnect back app"));
    assert_eq!(interfaces(), "eth1 eth2");
    assert_eq!(own_lines(), 1);
    assert_eq!(index(), before, "the other network's interface is the same one");
    cluster.must(get("app", "cache"));
    let refused = docker("network disconnect back app").unwrap_err().to_string();
    assert!(refused.contains("is not on network back"), "{refused}");

    cluster.must(docker("restart --time 0 app"));
    answers("cache", "twin");
    assert_eq!(own_lines(), 1);
    cluster.must(docker("rm --force db"));
    cluster
        .wait("the network to be free", 30, || cluster.lab.shoal("n1", &["network", "rm", "back"]));
}

/// Opens a host's pinned `CONFIG` map.
pub fn config_map(cluster: &Cluster, host: &str) -> Result<Array<MapData, Config>> {
    let pin = cluster.lab.host_dir(host).join("bpf/maps").join(maps::CONFIG);
    Ok(Map::from_map_data(MapData::from_pin(pin)?)?.try_into()?)
}

/// Lets a host's pinned maps look like another release's, so that the next daemon replaces them and
/// all programs.
pub fn age(cluster: &Cluster, host: &str) -> Result<()> {
    let mut config = config_map(cluster, host)?;
    let held = config.get(&0, 0)?;
    Ok(config.set(0, &Config { abi: held.abi - 1, ..held }, 0)?)
}

#[test]
fn no_request_fails_while_daemons_are_killed_and_upgraded_beside_tasks_of_both_kinds() {
    needs_root!();
    let cluster = cluster("du", 2, 1);
    let (image, binary) = cluster.must(cluster.lab.image());
    for (name, port, on, image, binary) in
        [("boxed", "8080:80", "n1", IMAGE, BINARY), ("plain", "8081:80", "n2", &*image, &*binary)]
    {
        let on = format!("node.hostname=={on}");
        let create = ["service", "create", "--name", name, "--replicas", "3", "-p", port];
        let place = ["--constraint", &on, "--update-monitor", "0s"];
        let task = [image, binary, "responder", "--port", "80"];
        cluster.shoal(&[create.as_slice(), &place, &task].concat());
    }
    let tasks = cluster.lab.tasks();
    assert_eq!(tasks.len(), 6);
    let loads = cluster.must(Loads::start(&cluster.lab, &[8080, 8081]));
    for is_upgrade in [false, true] {
        for host in cluster.lab.nodes() {
            cluster.must(cluster.lab.kill(&host));
            if is_upgrade {
                cluster.must(age(&cluster, &host));
            }
            cluster.must(cluster.lab.start(&host));
            cluster.wait("the nodes to be ready", 20, || {
                let nodes = cluster.lab.shoal_json("n1", &["node", "ls", "--format", "json"])?;
                let ready = nodes.iter().filter(|node| node["Status"] == "Ready").count();
                ensure!(ready == 2, "{ready} nodes are ready");
                Ok(())
            });
        }
    }
    cluster.must(loads.none_failed());
    assert_eq!(cluster.lab.tasks(), tasks, "the same tasks run, in the same processes");
}
