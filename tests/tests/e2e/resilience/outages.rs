//! Connections to tasks that are kept outlast an outage of their node.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::RETRY_TIMEOUT;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::{PORT, await_refusal, await_served_by, await_state, create};

/// Longer than the outage and the retransmission that follows it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);

/// The node whose task responds on an open connection.
fn node_of(stream: &mut TcpStream) -> Result<String> {
    Ok(http::parse_answer(&http::get_on(stream, "/", RESPONSE_TIMEOUT, true)?)?.node)
}

/// Open connections to a task on `n3`.
fn to_n3(address: SocketAddr) -> Result<Vec<TcpStream>> {
    let mut streams = Vec::new();
    for _ in 0..40 {
        let mut stream = TcpStream::connect_timeout(&address, RETRY_TIMEOUT)?;
        if node_of(&mut stream)? == "n3" {
            streams.push(stream);
        }
    }
    ensure!(!streams.is_empty(), "{address} does not lead to n3");
    Ok(streams)
}

#[test]
fn connections_to_kept_tasks_outlast_an_outage_and_new_ones_do_not_wait() {
    needs_root!();
    let cluster = Cluster::up_with("ro", 1, 2);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "back"]);
    let db = ["--constraint", "node.hostname==n3", "--mount", "type=volume,src=data,dst=/var/opt"];
    create(&cluster, "db", &[&db[..], &["--network", "back", "-p", "5432:80"]].concat());
    create(&cluster, "proxy", &["--mode", "global", "--network", "back", "-p", "8080:80"]);
    let on_n1 = ["--constraint", "node.hostname==n1", "--network", "back"];
    let shell = cluster.shells("shell", &on_n1).remove(0);
    await_served_by(&cluster, "n1", &["n1", "n2", "n3"]);
    let [db, db_task, proxy] = ["db", "tasks.db", "proxy"].map(|name| {
        cluster.wait(&format!("{name} to respond"), 20, || {
            let found = lab.run_in(&shell, &["getent", "ahostsv4", name])?;
            let ip: IpAddr = found.split_whitespace().next().context("no address")?.parse()?;
            let address = SocketAddr::new(ip, 80);
            shell.inside(|| http::ask(address, RETRY_TIMEOUT)).map(|_| address)
        })
    });
    let published = [5432, PORT].map(|port| SocketAddr::new(lab.addr("n1").into(), port));
    let external = published.map(|it| lab.inside(CLIENT, || to_n3(it)).flatten());
    let internal = [db, db_task, proxy].map(|it| shell.inside(|| to_n3(it)));
    let streams: Vec<_> =
        external.into_iter().chain(internal).flat_map(|it| cluster.must(it)).collect();
    let tasks = lab.tasks();

    cluster.must(lab.cut("n3"));
    await_state(&cluster, "n3", "Down");
    // A task's own address is refused only by routes that say that its node is down.
    for address in [db_task, db] {
        cluster.wait(&format!("{address} to be refused"), 20, || {
            let error = shell.inside(|| http::ask(address, RETRY_TIMEOUT)).err();
            let error = format!("{:#}", error.context("it responds")?);
            ensure!(error.contains("refused"), "{error}");
            Ok(())
        });
    }
    std::thread::scope(|scope| {
        let ask = |mut stream| scope.spawn(move || node_of(&mut stream));
        let waiting: Vec<_> = streams.into_iter().map(ask).collect();
        await_refusal(&cluster, "n1", 5432);
        await_served_by(&cluster, "n1", &["n1", "n2"]);
        for _ in 0..40 {
            cluster.must(shell.inside(|| http::ask(proxy, RETRY_TIMEOUT)));
        }
        cluster.must(lab.heal("n3"));
        for request in waiting {
            assert_eq!(cluster.must(request.join().unwrap()), "n3");
        }
    });
    await_served_by(&cluster, "n1", &["n1", "n2", "n3"]);
    assert_eq!(lab.tasks(), tasks);
}
