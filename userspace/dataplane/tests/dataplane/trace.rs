//! Programs that tell what they do, in the place of the plain ones, under real connections.

use shoal_tests::needs_root;
use std::io::Write;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::common::cluster::{CLIENT, Cluster, Command, asked_while, bulk, connect, line, node};
use crate::common::{BlockOn as _, Host, PORT, TASK_PORT, load, task, until};
use aya::maps::loaded_maps;
use aya::programs::{SchedClassifier, TcAttachType};
use shoal_datapath::abi::maps;
use shoal_dataplane::inspect::{MapReader, Protocol, Refusal};
use shoal_dataplane::trace_event::{Event, Filter, Hook, Reason, TracedPacket, Verdict};
use shoal_dataplane::{TcMode, XdpMode};
use shoal_routing::{DataplaneDriver as _, Teller, Told};

/// Who keeps what is told.
#[derive(Clone, Default)]
struct Ear {
    events: Arc<Mutex<Vec<Event>>>,
    lost: Arc<AtomicU64>,
}

impl Ear {
    fn teller(&self) -> Teller {
        let ear = self.clone();
        Arc::new(move |told| match told {
            Told::Event(event) => ear.events.lock().unwrap().push(*event),
            Told::Lost(lost) => drop(ear.lost.fetch_add(lost, Ordering::Relaxed)),
        })
    }

    /// What was decided where, as far as it was told.
    fn heard(&self) -> Vec<(Hook, Reason)> {
        let events = self.events.lock().unwrap();
        let decided = |event: &Event| (event.hook().unwrap(), event.reasons().next().unwrap());
        events.iter().map(decided).collect()
    }
}

/// Whether the program at a host's uplink tells what it does.
fn is_traced(host: &Host) -> bool {
    let (_, programs) =
        host.ns.run(|| SchedClassifier::query_tcx(c"eth0", TcAttachType::Ingress).unwrap());
    let used: Vec<u32> =
        programs.iter().filter_map(|program| program.map_ids().unwrap()).flatten().collect();
    let events = |map: &aya::maps::MapInfo| map.name_as_str() == Some("TRACE_EVENTS");
    loaded_maps().filter_map(Result::ok).filter(events).any(|map| used.contains(&map.id()))
}

#[test]
fn each_program_on_a_packets_way_tells_what_it_did_and_why() {
    needs_root!();
    for (xdp, tc) in [(XdpMode::Native, TcMode::Auto), (XdpMode::Auto, TcMode::Clsact)] {
        let cluster = Cluster::new(xdp, tc);
        let ear = Ear::default();
        let client =
            Filter { port: PORT, ..Filter::ALL.of_client(CLIENT.to_ipv6_mapped().octets(), 128) };
        cluster.daemons[0].ask(Command::Trace(Some(client), ear.teller()));
        cluster.both_answer(&cluster.client, CLIENT.into(), 1);
        let forwarder = if xdp == XdpMode::Native {
            (Hook::IngressXdp, Reason::XdpForwarded)
        } else {
            (Hook::IngressTc, Reason::TcForwarded)
        };
        let expected = [
            forwarder,
            (Hook::IngressTc, Reason::TcDelivered),
            (Hook::TaskTc, Reason::TaskReplied),
            (Hook::MeshTc, Reason::MeshReturned),
        ];
        let all_told = || {
            let heard = ear.heard();
            if expected.iter().all(|wanted| heard.contains(wanted)) { Ok(()) } else { Err(heard) }
        };
        cluster.hosts[0].ns.block_on(|| until(all_told));
        for event in ear.events.lock().unwrap().iter() {
            let (traced, reason) = (TracedPacket::of(event), event.reasons().next().unwrap());
            let (from, to) = (traced.came.source.unwrap(), traced.came.destination.unwrap());
            assert!([from.ip(), to.ip()].contains(&CLIENT.into()), "{from} {to}");
            match reason {
                Reason::XdpForwarded | Reason::TcForwarded => {
                    assert_eq!(traced.to, Some(node(2).into()));
                    assert_eq!(traced.macs[0], task(8, 2).link().mac);
                }
                Reason::TcDelivered => {
                    let left = traced.left.unwrap().destination.unwrap();
                    assert_eq!((left.ip(), left.port()), (task(7, 1).link().address, TASK_PORT));
                }
                Reason::MeshReturned | Reason::XdpReturned => {
                    assert_eq!((traced.from, traced.to), (Some(node(2).into()), None));
                }
                _ => {}
            }
        }

        // One who wants drops alone hears of nothing else.
        let drops = Filter { drops: 1, ..Filter::ALL };
        cluster.daemons[0].ask(Command::Trace(Some(drops), ear.teller()));
        ear.events.lock().unwrap().clear();
        let clients: Vec<_> = cluster.client.run(|| {
            let socket = UdpSocket::bind((CLIENT, 4789)).unwrap();
            (0..20).for_each(|_| assert_eq!(socket.send_to(b"?", (node(1), PORT)).unwrap(), 1));
            (0..6).map(|_| connect(node(1)).unwrap().local_addr().ok()).collect()
        });
        let told = || {
            let reflected = |it: &(Hook, Reason)| it.1 == Reason::FlowReflected;
            if ear.heard().iter().any(reflected) { Ok(()) } else { Err(ear.heard()) }
        };
        // The client's one port may be the other node's task's.
        if !matches!(explained(&cluster, 4789), Some(2)) {
            cluster.hosts[0].ns.block_on(|| until(told));
        }
        let is_drop = |event: &Event| event.verdict() == Verdict::DROP;
        // The ends of earlier connections may be told late.
        let is_new = |event: &&Event| clients.contains(&TracedPacket::of(event).came.source);
        assert!(ear.events.lock().unwrap().iter().filter(is_new).all(is_drop));
        assert_eq!(ear.lost.load(Ordering::Relaxed), 0);
        cluster.no_checksum_errors();
    }
}

/// Number of the node that a datagram from a port of the client's goes to by node 1.
fn explained(cluster: &Cluster, port: u16) -> Option<u16> {
    let maps = MapReader::new(cluster.hosts[0].options.clone());
    let (client, to) = ((CLIENT, port).into(), (node(1), PORT).into());
    let way = maps.explain(client, to, Protocol::Udp).unwrap().ok()?;
    Some(way.candidates[0].node)
}

#[test]
fn no_connection_notices_that_a_trace_begins_or_ends_and_a_crash_leaves_none() {
    needs_root!();
    let mut cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    let mut held = cluster.client.run(|| connect(node(1)).unwrap());
    line(&mut held).unwrap();
    let mut still_there = |when: &str| {
        writeln!(held, "{when}").unwrap();
        assert_eq!(line(&mut held).unwrap(), when);
    };
    let client = cluster.client.fd().try_clone_to_owned().unwrap();
    let asked = asked_while(client, || {
        let ear = Ear::default();
        for _ in 0..3 {
            for daemon in &cluster.daemons {
                daemon.ask(Command::Trace(Some(Filter::ALL), ear.teller()));
            }
            assert!(cluster.hosts.iter().all(is_traced));
            still_there("traced");
            cluster.client.run(|| bulk(node(1)));
            for daemon in &cluster.daemons {
                daemon.ask(Command::Trace(None, ear.teller()));
            }
            assert!(!cluster.hosts.iter().any(is_traced));
            still_there("plain");
        }
        assert!(ear.events.lock().unwrap().len() > 100);
        cluster.daemons[0].ask(Command::Trace(Some(Filter::ALL), ear.teller()));
        cluster.kill();
        assert!(is_traced(&cluster.hosts[0]), "as a killed process leaves it");
        still_there("killed");
        cluster.start(&[task(7, 1), task(8, 2)]);
        assert!(!is_traced(&cluster.hosts[0]), "the next one sees to it");
        still_there("restarted");
    });
    println!("{asked} connections, none refused or late");
    cluster.no_checksum_errors();
}

#[test]
fn a_clients_way_is_told_without_a_packet_and_is_the_one_that_packets_take() {
    needs_root!();
    let cluster = Cluster::new(XdpMode::Native, TcMode::Auto);
    let maps = MapReader::new(cluster.hosts[0].options.clone());
    let explain = |client, to, protocol| maps.explain(client, to, protocol).unwrap();
    let to = (node(1), PORT).into();
    for _ in 0..12 {
        let (client, name) = cluster.client.run(|| {
            let mut stream = connect(node(1)).unwrap();
            let greeting = line(&mut stream).unwrap();
            let way = explain(stream.local_addr().unwrap(), to, Protocol::Tcp).unwrap();
            (way, greeting.split(' ').next().unwrap().to_owned())
        });
        let first = &client.candidates[0];
        assert_eq!(name, format!("task{}", first.number));
        assert_eq!((client.service, client.target_port), (crate::common::SERVICE, TASK_PORT));
        assert!(client.slot.is_some());
        // Its own task's connection is remembered here, the other's there.
        assert_eq!(first.knows, (first.node == 1).then_some(true));
        let hop = first.hop.map(|hop| hop.address);
        assert_eq!(hop, (first.node == 2).then(|| node(2).to_ipv6_mapped().octets()));
    }
    let client = (CLIENT, 9).into();
    let refused = |to, protocol| explain(client, to, protocol).unwrap_err();
    assert_eq!(refused((node(1), 22).into(), Protocol::Tcp), Refusal::NotPublished);
    assert_eq!(refused((node(2), PORT).into(), Protocol::Udp), Refusal::Address);
    assert_eq!(refused("[::1]:8080".parse().unwrap(), Protocol::Tcp), Refusal::Families);

    // What the tasks got and sent is what their interfaces say.
    let carried = cluster.hosts[0].ns.block_on(|| async { maps.tasks().await.unwrap() });
    assert_eq!(carried.len(), 1, "{carried:?}");
    assert_eq!(carried[0].task_id, "task7");
    let size = crate::common::cluster::BULK as u64;
    // Each has one chance in two to come to this task.
    let connections = (1..=40).find(|_| {
        cluster.client.run(|| bulk(node(1)));
        let later = cluster.hosts[0].ns.block_on(|| async { maps.tasks().await.unwrap() });
        later[0].received.1 - carried[0].received.1 >= size
            && later[0].sent.1 - carried[0].sent.1 >= size
    });
    let connections = connections.expect("the task's interface counts what it carries");
    let (packets, bytes) = maps.services(&[crate::common::SERVICE]).unwrap()[0];
    assert!(packets > 20 && bytes > connections * size, "{packets} packets, {bytes} bytes");
}

#[test]
fn a_trace_is_refused_when_its_programs_would_get_another_map() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        let pin = host.pin_dir().join("maps").join(maps::FRONTENDS);
        std::fs::remove_file(&pin).unwrap();
        dataplane.prepare_trace().await;
        let error = dataplane.trace(Some(Filter::ALL), &Ear::default().teller()).await.unwrap_err();
        assert!(
            error.to_string().ends_with("FRONTENDS was removed: restart the daemon"),
            "{error}"
        );
        assert!(!pin.exists());
    });
}
