//! Nodes at their limits: the flow table, and the SNAT ports towards an external backend.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use aya::maps::{HashMap, Map, MapData};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use shoal_datapath::abi::{Flow, FlowKey, maps};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::http;
use shoal_tests::needs_root;

use super::shoal;

fn allow_many_files() {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
}

#[test]
fn new_connections_spill_to_another_nodes_ports_and_open_ones_stay() {
    needs_root!();
    allow_many_files();
    let cluster = Cluster::hosts("lp", 3);
    let (lab, nodes) = (&cluster.lab, ["n1", "n2"].map(String::from));
    // That leaves each node 4,536 ports.
    for node in &nodes {
        cluster.must(lab.set_sysctl(node, "net/ipv4/ip_local_port_range", "1024 65535"));
    }
    cluster.must(lab.form_among(&nodes, 1).and_then(|()| lab.open_port(80)));
    let server =
        cluster.must(lab.inside("n3", || Ok(TcpListener::bind("10.88.0.3:80")?)).flatten());
    shoal(&cluster, "service create -q --name old -p 8080:80 --backend 10.88.0.3");
    let to = SocketAddr::from((lab.addr("n1"), 8080));
    let open = || -> Result<(TcpStream, TcpStream)> {
        let mut client = TcpStream::connect_timeout(&to, TIMEOUT)?;
        client.set_read_timeout(Some(5 * TIMEOUT))?;
        client.write_all(b"?")?;
        // The nodes' checks may complete a handshake, too.
        loop {
            let (mut accepted, _) = server.accept()?;
            if accepted.read_exact(&mut [0]).is_ok() {
                return Ok((client, accepted));
            }
        }
    };
    let open_all = |count| lab.inside(CLIENT, || (0..count).map(|_| open()).collect()).flatten();
    let forwarder = |(_, accepted): &(TcpStream, TcpStream)| accepted.peer_addr().unwrap().ip();
    let await_forwarder = |node: &str| {
        cluster.wait(&format!("{node} to forward"), 30, || {
            let some: Vec<_> = open_all(5)?;
            ensure!(some.iter().all(|it| forwarder(it) == lab.addr(node)), "it does not");
            Ok(())
        });
    };
    await_forwarder("n1");
    let mut held: Vec<_> = cluster.must(open_all(3_450));
    await_forwarder("n2");
    held.extend(cluster.must(open_all(2_500)));
    assert!(held[3_450..].iter().all(|it| forwarder(it) == lab.addr("n2")));
    for (client, accepted) in &mut held {
        client.write_all(b"1").and_then(|()| accepted.read_exact(&mut [0])).unwrap();
        accepted.write_all(b"2").and_then(|()| client.read_exact(&mut [0])).unwrap();
    }
    let mut spilled = held.split_off(3_450);
    drop(held);
    await_forwarder("n1");
    for (client, accepted) in &mut spilled {
        client.write_all(b"3").and_then(|()| accepted.read_exact(&mut [0])).unwrap();
    }
}

#[test]
fn a_full_flow_table_is_reported_and_avoided_and_loses_only_connections_that_no_task_has() {
    needs_root!();
    check_full_flow_table("lf", &[], 30);
}

#[test]
fn a_full_flow_table_tells_translated_connections_from_abandoned_ones() {
    needs_root!();
    // Each flow takes more lookups, and sweeps that take longer are further apart.
    check_full_flow_table("lt", &["--address", "0.0.0.0"], 90);
}

fn check_full_flow_table(letter: &str, responder: &[&str], sweep_seconds: u64) {
    allow_many_files();
    let mut cluster = Cluster::hosts(letter, 2);
    cluster.lab.set("SHOAL_FLOWS_MAX", "1024");
    cluster.must(cluster.lab.form_with(1, 1));
    cluster.create("web", 2, "8080:80", responder);
    let lab = &cluster.lab;
    let open = |ip| -> Result<TcpStream> {
        let mut stream = TcpStream::connect_timeout(&SocketAddr::new(ip, 8080), TIMEOUT)?;
        http::get_on(&mut stream, "/", 5 * TIMEOUT, true)?;
        Ok(stream)
    };
    let held =
        lab.inside(CLIENT, || lab.addrs("n1").into_iter().cycle().take(3_200).map(open).collect());
    let _held: Vec<TcpStream> = cluster.must(held.flatten());
    let pin = lab.host_dir("n1").join("bpf/maps").join(maps::FLOWS);
    let map = Map::from_map_data(MapData::from_pin(pin).unwrap()).unwrap();
    let mut overflow: HashMap<_, FlowKey, Flow> = map.try_into().unwrap();
    let real: Vec<_> = overflow.iter().map(Result::unwrap).collect();
    // Nothing shows that the entries of a port without a listener are abandoned.
    let fill = |overflow: &mut HashMap<_, FlowKey, Flow>, task_port: u16| {
        let copies = (0..).map(|number: u16| {
            let (mut key, flow) = real[usize::from(number) % real.len()];
            key.client[15] = 99;
            (FlowKey { client_port: number, task_port: task_port.to_be(), ..key }, flow)
        });
        Vec::from_iter(copies.take_while(|(key, flow)| overflow.insert(key, flow, 0).is_ok()))
    };
    let unknown = fill(&mut overflow, 81);
    cluster.wait("doctor to name the table", 60, || {
        let told = String::from_utf8(lab.shoal_output("n1", &["doctor"])?.stdout)?;
        ensure!(told.contains("flow table is full") && told.contains("flows_max"), "{told}");
        Ok(())
    });
    let await_tasks = |count| {
        cluster.wait(&format!("{count} tasks to take all new connections"), 30, || {
            let asked = ["n1", "n2"].into_iter().flat_map(|host| cluster.ask(host, 8080, 20));
            let tasks = asked.map(|it| Ok(it?.task)).collect::<Result<BTreeSet<_>>>()?;
            ensure!(tasks.len() == count, "{tasks:?} do");
            Ok(())
        });
    };
    await_tasks(1);
    unknown.iter().for_each(|(key, _)| overflow.remove(key).unwrap());
    assert!(fill(&mut overflow, 80).len() > 15_000);
    cluster.wait("the abandoned connections to go", sweep_seconds, || {
        let left = overflow.keys().count();
        ensure!(left <= real.len(), "{left} entries are left");
        Ok(())
    });
    assert!(real.iter().all(|(key, _)| overflow.get(key, 0).is_ok()));
    await_tasks(2);
}
