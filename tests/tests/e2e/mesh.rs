//! A published port on real hosts: every host answers, and kills of daemons change nothing.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use shoal_datapath::abi::{VNI_INGRESS, VNI_RETURN};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, TIMEOUT};
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

fn names(name: &str, count: usize) -> BTreeSet<String> {
    (1..=count).map(|slot| format!("{name}.{slot}")).collect()
}

#[test]
fn every_host_answers_for_every_task_and_scaling_is_followed() {
    needs_root!();
    let cluster = Cluster::up("m", 3);
    cluster.create("web", 3, "8080:80", &[]);
    for host in cluster.lab.nodes() {
        assert_eq!(cluster.answering(&host, 8080, 40), names("web", 3), "through {host}");
    }
    cluster.shoal(&["service", "scale", "web=5"]);
    for host in cluster.lab.nodes() {
        assert_eq!(cluster.answering(&host, 8080, 80), names("web", 5), "through {host}");
    }
    cluster.shoal(&["service", "scale", "web=1"]);
    for host in cluster.lab.nodes() {
        assert_eq!(cluster.answering(&host, 8080, 20).len(), 1, "through {host}");
    }
    cluster.shoal(&["service", "rm", "web"]);
    for host in cluster.lab.nodes() {
        cluster.wait("the port to close", 10, || {
            ensure!(cluster.ask(&host, 8080, 1)[0].is_err(), "{host} still answers");
            // It is the host's again, and no longer reserved.
            cluster.lab.inside(&host, || std::net::TcpListener::bind("0.0.0.0:8080"))??;
            Ok(())
        });
    }
    cluster.wait("the tasks to end", 20, || {
        let left = cluster.lab.tasks();
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    });
}

#[test]
fn a_host_process_keeps_its_port_although_it_starts_after_the_daemon_at_a_boot() {
    needs_root!();
    let cluster = Cluster::up_with("hb", 1, 1);
    let lab = &cluster.lab;
    cluster.must(lab.open_port(8080));
    let listen = || cluster.must(lab.inside("n2", || std::net::TcpListener::bind("[::]:8080")));
    let listener = listen().unwrap();
    let flags = ["-p", "8080:80", "-p", "8081:80", "--constraint", "node.hostname==n1"];
    cluster.responders("web", &flags);
    let serves = || cluster.wait("n2 to serve", 30, || cluster.ask("n2", 8081, 1).remove(0));
    serves();
    cluster.must(lab.kill_host("n2"));
    drop(listener);
    cluster.must(lab.boot("n2"));
    serves();

    let listener = listen().expect("the port is still the host's");
    listener.set_nonblocking(true).unwrap();
    let connect = || TcpStream::connect_timeout(&(lab.addr("n2"), 8080).into(), TIMEOUT);
    let _client = cluster.must(lab.inside(CLIENT, connect)).unwrap();
    cluster.wait("the host's process to get its client", 5, || Ok(listener.accept()?));
}

#[test]
fn ten_thousand_ports_of_a_service_are_served() {
    needs_root!();
    let cluster = Cluster::up("mp", 2);
    let (_, binary) = cluster.must(cluster.lab.image());
    let ports = [10_000, 14_999, 19_999];
    let listen = format!("for port in {ports:?}; do \"$0\" responder --port $port & done; wait");
    let listen = listen.replace(['[', ']', ','], "");
    let create = ["service", "create", "--quiet", "--name", "rtp", "--update-monitor", "0s"];
    let publish =
        ["--publish", "10000-19999:10000-19999", "--publish", "10000-19999:10000-19999/udp"];
    let task = [cluster.lab.image_of_tools(), "sh", "-c", &listen, &binary];
    cluster.shoal(&[&create[..], &publish, &task].concat());
    for host in cluster.lab.nodes() {
        for port in ports {
            assert_eq!(cluster.answering(&host, port, 3), names("rtp", 1), "{host}:{port}");
        }
    }
}

/// Each flow between hosts would be one more that is never answered, until the table is full.
#[test]
fn a_hosts_firewall_tracks_hardly_any_packets_between_hosts() {
    needs_root!();
    let cluster = Cluster::up("ct", 2);
    let firewall =
        "table inet f { chain in { type filter hook input priority 0; ct state new counter; }; }";
    let hosts = cluster.lab.nodes();
    for host in &hosts {
        cluster.must(cluster.lab.run(host, &["nft", firewall]));
    }
    cluster.create("web", 2, "8080:80", &[]);
    for host in &hosts {
        // Half of them go on to the other host, each from another port of the tunnel.
        assert_eq!(cluster.answering(host, 8080, 400), names("web", 2), "through {host}");
    }
    for host in &hosts {
        let tracked = cluster.must(cluster.lab.run(host, &["cat", "/proc/net/nf_conntrack"]));
        assert!(tracked.contains("dport=2377"), "{host} tracks nothing: {tracked}");
        let tunnels = tracked.lines().filter(|line| line.contains("dport=4789")).count();
        assert!(tunnels < 20, "{host} tracks {tunnels} flows between hosts");
    }
    // GRO packets are another matter, and the manual says how to exempt them.
    let manual = std::fs::read_to_string(shoal_tests::root().join("docs/networking.md")).unwrap();
    let (_, rest) = manual.split_once("exempt them: `nft '").unwrap();
    let exempt = rest.split('\'').next().unwrap();
    let download = || {
        for host in &hosts {
            let addr = SocketAddr::new(cluster.lab.addr(host).into(), 8080);
            for _ in 0..20 {
                let body = cluster.lab.inside(CLIENT, || http::get(addr, "/bytes/200000", TIMEOUT));
                assert_eq!(cluster.must(body.and_then(|body| body)).len(), 200_000);
            }
        }
    };
    let count = || {
        let tracked = |host| cluster.lab.run(host, &["cat", "/proc/net/nf_conntrack"]);
        let tracked = hosts.iter().map(|host| cluster.must(tracked(host)));
        tracked.map(|table| table.matches("dport=4789").count()).sum::<usize>()
    };
    for host in &hosts {
        cluster.must(cluster.lab.run(host, &["nft", exempt]));
    }
    let before = count();
    download();
    let after = count();
    assert!(after <= before, "{before} flows between hosts were tracked, then {after}");
}

#[test]
fn much_data_crosses_unchanged_in_size() {
    needs_root!();
    let cluster = Cluster::up("b", 2);
    cluster.create("web", 2, "8080:80", &[]);
    let bytes = 20_000_000;
    for address in cluster.lab.nodes().iter().flat_map(|host| cluster.lab.addrs(host)) {
        let addr = SocketAddr::new(address, 8080);
        // Enough connections that both the near and the far task are asked.
        for _ in 0..3 {
            let body = cluster.lab.inside(CLIENT, || {
                http::get(addr, &format!("/bytes/{bytes}"), Duration::from_secs(20))
            });
            let body = cluster.must(body.and_then(|body| body));
            assert_eq!(body.len(), bytes, "at {address}");
        }
    }
}

#[test]
fn datagrams_find_a_task_and_their_answers_the_way_back() {
    needs_root!();
    let cluster = Cluster::up("u", 3);
    cluster.create("dns", 2, "5353:80/udp", &["--udp"]);
    let hosts = cluster.lab.nodes();
    let ways = hosts
        .iter()
        .flat_map(|host| cluster.lab.addrs(host).into_iter().zip(cluster.lab.addrs(CLIENT)));
    // All stay open: a source port that is used for a second node would get an alternate one.
    let mut sockets = Vec::new();
    for (host, client) in ways {
        let addr = SocketAddr::new(host, 5353);
        let answers = cluster.lab.inside(CLIENT, || -> Result<BTreeSet<String>> {
            let mut tasks = BTreeSet::new();
            for _ in 0..20 {
                let socket = UdpSocket::bind((client, 0))?;
                socket.set_read_timeout(Some(TIMEOUT))?;
                socket.connect(addr)?;
                socket.send(b"who?")?;
                let mut buffer = [0; 1500];
                let length = socket.recv(&mut buffer).context("no answer")?;
                let answer = http::parse_answer(&String::from_utf8_lossy(&buffer[..length]))?;
                ensure!(answer.client.ip() == client, "seen as {}", answer.client);
                ensure!(answer.client.port() == socket.local_addr()?.port(), "another port");
                tasks.insert(answer.task);
                sockets.push(socket);
            }
            Ok(tasks)
        });
        let tasks = cluster.must(answers.and_then(|answers| answers));
        assert_eq!(tasks, names("dns", 2), "at {addr}");
    }
}

#[test]
fn answers_leave_straight_to_clients_while_the_network_lets_them() {
    needs_root!();
    let mut cluster = Cluster::hosts("d", 3);
    cluster.lab.set("SHOAL_REPLIES", "auto");
    cluster.must(cluster.lab.form_with(1, 2));
    let lab = &cluster.lab;
    cluster.create("web", 3, "8080:80", &[]);
    // Behind the flags of VXLAN comes the network's number.
    let of = |bytes: &[u8], vni: u32| {
        let header = [0x0800_0000_u32.to_be_bytes(), (vni << 8).to_be_bytes()].concat();
        bytes.windows(header.len()).filter(|window| *window == header).count()
    };
    let check = |replies: &str| {
        for host in lab.nodes() {
            cluster.wait("the probe's result", 30, || {
                let chosen = lab.shoal(&host, &["info", "--format", "{{.Dataplane.replies}}"])?;
                ensure!(chosen.trim() == replies, "{host}: {chosen}");
                Ok(())
            });
        }
        let capture = cluster.must(lab.capture("udp port 4789"));
        for host in lab.nodes() {
            assert_eq!(cluster.answering(&host, 8080, 40), names("web", 3), "through {host}");
        }
        let captured = cluster.must(capture.finish());
        let (there, back) = (of(&captured, VNI_INGRESS), of(&captured, VNI_RETURN));
        assert!(there > 0, "no request went through a tunnel");
        assert_eq!(back == 0, replies == "dsr", "{back} answers went through one");
    };
    check("dsr");

    // As a cloud does: each host may send under its own address only.
    let mut rules = "add table bridge f; \
                     add chain bridge f forward { type filter hook forward priority 0; }"
        .to_owned();
    for host in lab.nodes() {
        let mac = cluster.must(lab.run(&host, &["ip", "-brief", "link", "show", "eth0"]));
        let (mac, own) = (mac.split_whitespace().nth(2).expect("its MAC"), lab.addr(&host));
        rules =
            format!("{rules}; add rule bridge f forward ether saddr {mac} ip saddr != {own} drop");
    }
    cluster.must(lab.run("sw", &["nft", &rules]));
    check("tunnel");
}

#[test]
fn a_task_is_reached_by_ipv6_though_its_host_has_turned_that_off() {
    needs_root!();
    let cluster = Cluster::up("vo", 2);
    let off = ["sysctl", "-qw", "net.ipv6.conf.all.disable_ipv6=1"];
    cluster.must(cluster.lab.run("n2", &off));
    cluster.create("web", 2, "8080:80", &[]);
    let addr = SocketAddr::new(cluster.lab.addr6("n1").into(), 8080);
    let ask = || -> Result<BTreeSet<String>> {
        (0..30).map(|_| Ok(http::ask(addr, TIMEOUT)?.task)).collect()
    };
    let tasks = cluster.must(cluster.lab.inside(CLIENT, ask).and_then(|tasks| tasks));
    assert_eq!(tasks, names("web", 2));
}

#[test]
fn a_client_stays_with_its_task_where_the_service_wants_it() {
    needs_root!();
    let cluster = Cluster::up("a", 2);
    cluster.create("web", 4, "8080:80", &[]);
    let host = |host: &String| cluster.answering(host, 8080, 40);
    assert_eq!(host(&"n1".into()), names("web", 4));
    cluster.shoal(&["service", "update", "--quiet", "--affinity", "client-ip", "web"]);
    let hosts = cluster.lab.nodes();
    let answers = hosts.iter().flat_map(|host| cluster.ask(host, 8080, 20));
    let answers = answers.map(|answer| cluster.must(answer));
    let pairs: BTreeSet<_> = answers.map(|answer| (answer.client.ip(), answer.task)).collect();
    assert_eq!(pairs.len(), 2, "one task for each of the client's addresses: {pairs:?}");
    cluster.shoal(&["service", "update", "--quiet", "--affinity", "none", "web"]);
    assert_eq!(host(&"n2".into()), names("web", 4));
}

#[test]
fn only_allowed_clients_are_answered_and_others_hear_nothing() {
    needs_root!();
    let cluster = Cluster::up("al", 2);
    let client = cluster.lab.addrs(CLIENT);
    let other = [IpAddr::from([10, 88, 0, 101]), "fd88::101".parse().expect("an address")];
    for (address, prefix) in other.iter().zip([32, 64]) {
        let add = format!("ip addr add {address}/{prefix} dev eth0 nodad");
        cluster.must(cluster.lab.run(CLIENT, &add.split(' ').collect::<Vec<_>>()));
    }
    let curl = |host: &str, url: &str, more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--max-time", "1", url]).args(more);
        cluster.must(cluster.lab.output(host, &mut curl)).status.code()
    };
    // What curl says of an answer, and of silence; a refusal is neither.
    let (answered, silence) = (Some(0), Some(28));
    let all_hear = |port: u16, from: &[IpAddr], expected: Option<i32>| {
        for host in cluster.lab.nodes() {
            let [four, six] = cluster.lab.addrs(&host);
            for from in from {
                let to = if from.is_ipv4() { four } else { six };
                let url = format!("http://{}/", SocketAddr::new(to, port));
                let from = from.to_string();
                cluster.wait("the list to be in force", 10, || {
                    let got = curl(CLIENT, &url, &["--interface", &from]);
                    ensure!(got == expected, "{from} at {url}: {got:?}, not {expected:?}");
                    Ok(())
                });
            }
            let own = curl(&host, &format!("http://localhost:{port}/"), &[]);
            assert_eq!(own, answered, "{host} asks itself");
        }
    };

    let (image, binary) = cluster.must(cluster.lab.image());
    let [four, six] = client.map(|address| address.to_string());
    let create = ["service", "create", "--quiet", "--name", "web", "--mode", "global"];
    let ports = ["-p", "8080:80", "-p", "published=8081,target=80,mode=host"];
    let allow = ["--allow-from", &four, "--allow-from", &six, "--update-monitor", "0s"];
    let task = [&image, &binary, "responder", "--port", "80"];
    cluster.shoal(&[&create[..], &ports, &allow, &task].concat());
    let tasks = cluster.shoal(&["service", "ps", "--quiet", "web"]);
    for port in [8080, 8081] {
        all_hear(port, &client, answered);
        all_hear(port, &other, silence);
    }

    let addr = SocketAddr::new(cluster.lab.addr("n1").into(), 8080);
    let stream = cluster.lab.inside(CLIENT, || TcpStream::connect_timeout(&addr, TIMEOUT));
    let mut stream = cluster.must(stream.and_then(|stream| Ok(stream?)));
    cluster.must(http::get_on(&mut stream, "/", TIMEOUT, true));
    let update =
        ["service", "update", "--quiet", "--allow-from-rm", &four, "--allow-from-rm", &six];
    cluster.shoal(&[&update[..], &["--allow-from-add", "10.88.0.101", "web"]].concat());
    all_hear(8080, &other[..1], answered);
    all_hear(8080, &client, silence);
    let cut = http::get_on(&mut stream, "/", Duration::from_secs(1), true);
    assert!(cut.is_err(), "a connection outlived its permission");

    cluster.shoal(&["service", "update", "--quiet", "--allow-from-add", "all", "web"]);
    all_hear(8080, &client, answered);
    all_hear(8081, &other, answered);
    assert_eq!(cluster.shoal(&["service", "ps", "--quiet", "web"]), tasks, "no task was replaced");
}

#[test]
fn datagrams_of_several_packets_cross_both_ways() {
    needs_root!();
    let cluster = Cluster::up("f", 2);
    cluster.create("dns", 2, "5353:80/udp", &["--udp"]);
    let question = [b'?'; 5_000];
    let hosts = cluster.lab.nodes();
    for addr in hosts.iter().flat_map(|host| cluster.lab.addrs(host)) {
        let addr = SocketAddr::new(addr, 5353);
        let answers = cluster.lab.inside(CLIENT, || -> Result<BTreeSet<String>> {
            let mut tasks = BTreeSet::new();
            for _ in 0..20 {
                let socket = UdpSocket::bind(if addr.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
                socket.set_read_timeout(Some(TIMEOUT))?;
                socket.connect(addr)?;
                socket.send(&question)?;
                let mut buffer = [0; 8_000];
                let length = socket.recv(&mut buffer).context("no answer")?;
                ensure!(length == question.len(), "{length} bytes came");
                let answer = String::from_utf8_lossy(&buffer[..length]);
                tasks.insert(http::parse_answer(answer.trim_end())?.task);
            }
            Ok(tasks)
        });
        let tasks = cluster.must(answers.and_then(|answers| answers));
        assert_eq!(tasks, names("dns", 2), "at {addr}");
    }
}

#[test]
fn forwarding_outlives_all_daemons_and_their_return_changes_nothing() {
    needs_root!();
    let cluster = Cluster::up("k", 3);
    cluster.create("web", 3, "8080:80", &[]);
    let hosts = cluster.lab.nodes();
    let tasks = cluster.lab.tasks();
    assert_eq!(tasks.len(), 3);

    // Established connections, several per host so that they end at near and far tasks.
    let connect = |address| {
        let addr = SocketAddr::new(address, 8080);
        cluster.must(cluster.lab.inside(CLIENT, || -> Result<TcpStream> {
            Ok(TcpStream::connect_timeout(&addr, TIMEOUT)?)
        }))
    };
    let mut established: Vec<TcpStream> = hosts
        .iter()
        .flat_map(|host| [cluster.lab.addrs(host); 2].concat())
        .map(|address| connect(address).unwrap())
        .collect();
    let mut all_answer = |when: &str| {
        for stream in &mut established {
            let answer = http::get_on(stream, "/", TIMEOUT, true);
            cluster.must(answer.with_context(|| format!("an established connection, {when}")));
        }
    };
    all_answer("before the kill");

    let asker = Asker::start(&cluster.lab, &hosts, 8080, Duration::from_millis(50));
    for host in &hosts {
        cluster.must(cluster.lab.kill(host));
    }
    all_answer("with all daemons dead");
    for host in &hosts {
        assert_eq!(cluster.answering(host, 8080, 40), names("web", 3), "daemons dead, {host}");
    }
    for host in &hosts {
        cluster.must(cluster.lab.start(host));
    }
    cluster.wait("the cluster to be whole again", 30, || {
        let nodes = cluster.lab.shoal_json("n1", &["node", "ls", "--format", "json"])?;
        let ready = nodes.iter().filter(|node| node["Status"] == "Ready").count();
        let leader = nodes.iter().any(|node| node["ManagerStatus"] == "Leader");
        ensure!(ready == 3 && leader, "{ready} nodes are ready");
        Ok(())
    });
    all_answer("after the daemons' return");
    let asks = cluster.must(asker.stop());
    let failed: Vec<_> = asks.iter().filter(|ask| ask.outcome.is_err()).collect();
    assert!(failed.is_empty(), "{} of {}: {:?}", failed.len(), asks.len(), failed.first());
    assert!(asks.len() > 50, "only {} requests were made", asks.len());
    assert_eq!(cluster.lab.tasks(), tasks, "the same tasks run, in the same processes");
}

#[test]
fn a_cut_host_is_replaced_and_welcome_again() {
    needs_root!();
    let cluster = Cluster::up("c", 3);
    cluster.create("web", 3, "8080:80", &[]);
    cluster.must(cluster.lab.cut("n3"));
    cluster.wait("the tasks of n3 to be replaced", 30, || {
        for host in ["n1", "n2"] {
            let answers: Result<Vec<_>> = cluster.ask(host, 8080, 30).into_iter().collect();
            let tasks: BTreeSet<String> = answers?.into_iter().map(|answer| answer.task).collect();
            ensure!(tasks == names("web", 3), "{tasks:?} answer through {host}");
        }
        Ok(())
    });
    cluster.must(cluster.lab.heal("n3"));
    cluster.wait("n3 to be ready and serve again", 30, || {
        let nodes = cluster.lab.shoal_json("n1", &["node", "ls", "--format", "json"])?;
        let n3 = nodes.iter().find(|node| node["Hostname"] == "n3").context("n3 is not listed")?;
        ensure!(n3["Status"] == "Ready", "n3 is {}", n3["Status"]);
        let answers: Result<Vec<_>> = cluster.ask("n3", 8080, 30).into_iter().collect();
        let tasks: BTreeSet<String> = answers?.into_iter().map(|answer| answer.task).collect();
        ensure!(tasks == names("web", 3), "{tasks:?} answer through n3");
        // The orphans that n3 ran while it was cut off are stopped.
        let running = cluster.lab.tasks();
        ensure!(running.len() == 3, "{running:?}");
        Ok(())
    });
}

#[test]
fn a_port_in_use_is_refused_by_the_name_of_its_owner() {
    needs_root!();
    let cluster = Cluster::up("p", 1);
    cluster.create("web", 1, "8080:80", &[]);
    let second = ["service", "create", "--name", "more", "-p", "8080:80", "rootfs:/", "/bin/true"];
    let output = cluster.must(cluster.lab.shoal_output("n1", &second));
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("8080") && text.contains("web"), "{text}");
    assert!(text.trim().lines().count() == 1, "one sentence, not {text}");
    let services =
        cluster.must(cluster.lab.shoal_json("n1", &["service", "ls", "--format", "json"]));
    assert_eq!(services.len(), 1, "nothing was half created: {services:?}");
}

#[test]
fn a_missing_image_is_said_and_retried_at_the_pace_of_the_restart_delay() {
    needs_root!();
    let cluster = Cluster::up("i", 1);
    let begun = Instant::now();
    cluster.shoal(&["service", "create", "--detach", "--name", "web", "rootfs:/none", "/bin/true"]);
    let rejected = |count: usize| {
        cluster.wait("tasks to be rejected", 20, || {
            let tasks = ["service", "ps", "web", "--format", "json"];
            let tasks = cluster.lab.shoal_json("n1", &tasks)?;
            let with_reason = tasks
                .iter()
                .filter(|task| task["Error"].to_string().contains("No such image: rootfs:/none"));
            let found = with_reason.count();
            ensure!(found >= count, "{found} of {count}: {tasks:?}");
            Ok(())
        });
    };
    rejected(1);
    rejected(3);
    // The second attempt is prepared while it waits for the restart delay of five seconds, and
    // fails at that; the third one has to wait for the end of that delay.
    assert!(begun.elapsed() > Duration::from_secs(4), "three attempts in {:?}", begun.elapsed());
}
