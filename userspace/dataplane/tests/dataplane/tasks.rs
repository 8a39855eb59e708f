//! Tasks of one host: what they get when they are attached, and what stays of them: nothing.

use shoal_tests::lab::netns::Netns;
use shoal_tests::needs_root;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use crate::common::{BlockOn as _, Host, load, names, pinned, plan, programs_on, task, until};
use aya::maps::{HashMap, MapData};
use shoal_datapath::abi::{Endpoint, EndpointKey, Flow, FlowKey, maps};
use shoal_dataplane::TcMode;
use shoal_routing::keys::address_bytes;
use shoal_routing::{DataplaneDriver, Detachment, NAME_SERVER, NAME_SERVER_PORT, TaskLink};

#[test]
fn a_task_gets_its_interface_and_loses_it() {
    needs_root!();
    for mode in [TcMode::Auto, TcMode::Clsact] {
        let mut host = Host::alone();
        host.options.tc = mode;
        let inside = Netns::anonymous();
        let link = task(7, 1).link();
        host.ns.block_on(|| async {
            let mut dataplane = load(&host.options).await;
            let port = dataplane.attach(&link, inside.fd()).await.unwrap();
            // Given, not drawn: udev would replace it.
            assert_eq!(port.host_mac, [0x0e, 0x42, 10, 0, 0, 7]);
            let mac = port.host_mac.map(|byte| format!("{byte:02x}")).join(":");

            assert_eq!(
                inside.sh("ip -4 -br addr show eth0").split_whitespace().nth(2),
                Some("10.0.0.7/24")
            );
            let routes = inside.sh("ip -4 route");
            assert_eq!(routes.trim(), "default via 10.0.0.1 dev eth0 proto static onlink");
            let neighbours = inside.sh("ip neigh");
            assert!(neighbours.contains(&format!("10.0.0.1 dev eth0 lladdr {mac} PERMANENT")));
            let interface = inside.sh("ip link show eth0");
            assert!(interface.contains("mtu 1450") && interface.contains("02:42:0a:00:00:07"));
            assert!(inside.sh("ip -br link show lo").contains("LOOPBACK,UP"));

            let endpoints = || -> HashMap<MapData, EndpointKey, Endpoint> {
                pinned(host.pin_dir(), maps::ENDPOINTS).try_into().unwrap()
            };
            let key = EndpointKey { mac: link.mac, pad: [0; 2] };
            let endpoint = endpoints().get(&key, 0).unwrap();
            assert_eq!((endpoint.ifindex, endpoint.gateway), (port.ifindex, port.host_mac));
            assert_eq!(endpoint.address[12..], [10, 0, 0, 7]);
            match mode {
                TcMode::Clsact => {
                    let filters = host.ns.sh("tc filter show dev shvtask7 ingress");
                    assert_eq!(filters.matches("direct-action").count(), 1, "{filters}");
                }
                _ => assert_eq!(programs_on("shvtask7").len(), 1),
            }

            // The same again, also by the next process, finds its work done.
            assert_eq!(dataplane.attach(&link, inside.fd()).await.unwrap(), port);
            drop(dataplane);
            let mut dataplane = load(&host.options).await;
            assert_eq!(dataplane.attach(&link, inside.fd()).await.unwrap(), port);

            dataplane.detach(vec![Detachment::whole(&link.task_id)]).await.unwrap();
            assert!(endpoints().get(&key, 0).is_err());
            assert!(!host.ns.sh("ip -br link").contains("shv"));
            assert!(!inside.sh("ip -br link").contains("eth0"));
            dataplane.detach(vec![Detachment::whole(&link.task_id)]).await.unwrap();
        });
    }
}

#[test]
fn after_a_restart_only_an_interface_that_has_changed_is_set_up_again() {
    needs_root!();
    let (host, inside) = (Host::alone(), Netns::anonymous());
    host.ns.block_on(|| async {
        let mut link = task(7, 1).link();
        load(&host.options).await.attach(&link, inside.fd()).await.unwrap();
        let mut dataplane = load(&host.options).await;
        // Setting the interface up replaces the route, and so removes this mark.
        let mut is_set_up_again = async |link: &TaskLink, fault: &dyn Fn()| {
            inside.sh("ip route replace default via 10.0.0.1 dev eth0 onlink advmss 1000");
            fault();
            dataplane.attach(link, inside.fd()).await.unwrap();
            let routes = inside.sh("ip -4 route");
            assert!(routes.contains("default via 10.0.0.1"), "{routes}");
            !routes.contains("advmss")
        };
        assert!(!is_set_up_again(&link, &|| ()).await);
        assert!(is_set_up_again(&link, &|| drop(host.ns.sh("ip link set shvtask7 down"))).await);
        assert!(is_set_up_again(&link, &|| drop(inside.sh("ip link set eth0 down"))).await);
        // As an earlier release leaves it, or a daemon that was killed halfway.
        assert!(is_set_up_again(&link, &|| drop(inside.sh("ip link set eth0 alias ''"))).await);
        let key = EndpointKey { mac: link.mac, pad: [0; 2] };
        let remove_endpoint = || {
            let mut endpoints: HashMap<MapData, EndpointKey, Endpoint> =
                pinned(host.pin_dir(), maps::ENDPOINTS).try_into().unwrap();
            endpoints.remove(&key).unwrap();
        };
        assert!(is_set_up_again(&link, &remove_endpoint).await);
        link.routes_by_source = true;
        assert!(is_set_up_again(&link, &|| ()).await);
        assert!(!is_set_up_again(&link, &|| ()).await);
    });
}

#[test]
fn tasks_are_attached_beside_plans_and_repairs_and_detached_together() {
    needs_root!();
    let host = Host::alone();
    let tasks: Vec<_> = (2..18).map(|number| task(number, 1)).collect();
    let inside: Vec<_> = tasks.iter().map(|_| Netns::anonymous()).collect();
    let counts = || {
        let endpoints: HashMap<MapData, EndpointKey, Endpoint> =
            pinned(host.pin_dir(), maps::ENDPOINTS).try_into().unwrap();
        let pins = names(&host.pin_dir().join("links"));
        let pins = pins.iter().filter(|pin| pin.starts_with("task-")).count();
        [host.ns.sh("ip -br link").matches("shv").count(), endpoints.keys().count(), pins]
    };
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        let mut attaching = Vec::new();
        for (task, ns) in tasks.iter().zip(&inside) {
            attaching.push(tokio::spawn(dataplane.attach(&task.link(), ns.fd())));
        }
        dataplane.apply(&plan(1, 1, &tasks)).await.unwrap();
        assert_eq!(dataplane.resync().await.unwrap(), 0, "it sees no half-made interface");
        assert_eq!(counts(), [tasks.len(); 3]);
        for attached in attaching {
            attached.await.unwrap().unwrap();
        }

        let mut all: Vec<_> =
            tasks.iter().map(|task| Detachment::whole(&task.link().task_id)).collect();
        all[0].kept = vec![0];
        dataplane.detach(all).await.unwrap();
        assert_eq!(counts(), [1; 3]);
        assert_eq!(programs_on("shvtask2").len(), 1);
    });
}

#[test]
fn a_networks_limit_of_packets_holds_and_none_is_larger_than_the_uplink_carries() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        for (wanted, expected) in [(1400, "mtu 1350 "), (9000, "mtu 1450 ")] {
            let inside = Netns::anonymous();
            let link = TaskLink { mtu: Some(wanted), ..task(7, 1).link() };
            dataplane.attach(&link, inside.fd()).await.unwrap();
            let interface = inside.sh("ip link show eth0");
            assert!(interface.contains(expected), "{interface}");
            dataplane.detach(vec![Detachment::whole(&link.task_id)]).await.unwrap();
        }
    });
}

#[test]
fn a_task_goes_without_ipv6_where_the_kernel_or_the_interface_has_none() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        for (off, mtu) in [("1", None), ("0", Some(1000))] {
            let inside = Netns::anonymous();
            inside.sh(&format!("sysctl -qw net.ipv6.conf.default.disable_ipv6={off}"));
            let link = TaskLink { mtu, ..task(7, 1).link() };
            dataplane.attach(&link, inside.fd()).await.unwrap();
            assert_eq!(
                inside.sh("ip -6 -br addr show eth0").trim(),
                "",
                "disabled: {off}, {mtu:?}"
            );
            assert!(inside.sh("ip -4 -br addr show eth0").contains("10.0.0.7/24"));
            let endpoints: HashMap<MapData, EndpointKey, Endpoint> =
                pinned(host.pin_dir(), maps::ENDPOINTS).try_into().unwrap();
            let key = EndpointKey { mac: link.mac, pad: [0; 2] };
            assert_eq!(endpoints.get(&key, 0).unwrap().prefix, [0; 12]);
            dataplane.detach(vec![Detachment::whole(&link.task_id)]).await.unwrap();
        }
    });
}

#[test]
fn a_task_has_port_53_for_itself_beside_its_name_server() {
    needs_root!();
    let host = Host::alone();
    let inside = Netns::anonymous();
    host.ns.block_on(|| async {
        let link = TaskLink { vni: 4096, ..task(7, 1).link() };
        for _ in 0..2 {
            load(&host.options).await.attach(&link, inside.fd()).await.unwrap();
        }
    });
    let filters = inside.sh("tc filter show dev lo ingress");
    assert_eq!(filters.matches("direct-action").count(), 1, "{filters}");
    inside.run(|| {
        let listen =
            |at: SocketAddr| (UdpSocket::bind(at).unwrap(), TcpListener::bind(at).unwrap());
        let names = listen((NAME_SERVER, NAME_SERVER_PORT).into());
        let own = listen(([0, 0, 0, 0], 53).into());
        let timeout = Some(Duration::from_secs(3));
        let ask = |at: [u8; 4]| {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(timeout).unwrap();
            socket.connect((Ipv4Addr::from(at), 53)).unwrap();
            socket.send(b"who?").unwrap();
            socket
        };
        for (at, (udp, tcp)) in [(NAME_SERVER, &names), ([127, 0, 0, 1], &own)] {
            // A connected socket hears only whom it asked.
            let socket = ask(at);
            udp.set_read_timeout(timeout).unwrap();
            let (_, client) = udp.recv_from(&mut [0; 8]).unwrap();
            udp.send_to(b"me", client).unwrap();
            assert_eq!(socket.recv(&mut [0; 8]).unwrap(), 2, "{at:?}");
            let mut stream = TcpStream::connect((Ipv4Addr::from(at), 53)).unwrap();
            tcp.accept().unwrap().0.write_all(b"me").unwrap();
            stream.set_read_timeout(timeout).unwrap();
            assert_eq!(stream.read(&mut [0; 8]).unwrap(), 2, "{at:?}");
        }
        drop(names);
        let refused = ask(NAME_SERVER).recv(&mut [0; 8]).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "while it is away");
    });
}

#[test]
fn a_task_whose_namespace_died_leaves_nothing() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        let inside = Netns::anonymous();
        let link = task(7, 1).link();
        dataplane.attach(&link, inside.fd()).await.unwrap();
        drop(inside);
        // The kernel takes namespaces down in the background.
        until(|| match host.ns.sh("ip -br link") {
            links if links.contains("shv") => Err(links),
            _ => Ok(()),
        })
        .await;
        dataplane.detach(vec![Detachment::whole(&link.task_id)]).await.unwrap();
        let endpoints: HashMap<MapData, EndpointKey, Endpoint> =
            pinned(host.pin_dir(), maps::ENDPOINTS).try_into().unwrap();
        assert_eq!(endpoints.keys().count(), 0);
        let links = names(&host.pin_dir().join("links"));
        assert!(!links.iter().any(|link| link.starts_with("task-")), "{links:?}");
    });
}

#[test]
fn the_overflowed_flows_of_an_ended_task_are_forgotten_and_no_others() {
    needs_root!();
    let mut host = Host::alone();
    host.options.flows_max = Some(1 << 19);
    // Far more than are read in one go.
    const EACH: u16 = 10_000;
    let [seven, eight, stranger] = [7, 8, 9].map(|number| task(number, 1).link());
    let open = || -> HashMap<MapData, FlowKey, Flow> {
        pinned(host.pin_dir(), maps::FLOWS).try_into().unwrap()
    };
    let left = |link: &TaskLink| {
        let task = address_bytes(link.address);
        open().keys().filter(|key| key.as_ref().unwrap().task == task).count()
    };
    host.ns.block_on(|| async {
        let inside = [Netns::anonymous(), Netns::anonymous()];
        let mut dataplane = load(&host.options).await;
        for (link, ns) in [&seven, &eight].into_iter().zip(&inside) {
            dataplane.attach(link, ns.fd()).await.unwrap();
        }
        let mut flows = open();
        for link in [&seven, &eight, &stranger] {
            let task = address_bytes(link.address);
            for client_port in 0..EACH {
                let key = FlowKey { client_port, task, protocol: 6, ..FlowKey::default() };
                flows.insert(&key, &Flow::default(), 0).unwrap();
            }
        }
        let each = usize::from(EACH);
        // The table may forget a few by itself.
        let most = each * 9 / 10..=each;

        dataplane.detach(vec![Detachment::whole(&seven.task_id)]).await.unwrap();
        assert_eq!(left(&seven), 0);
        assert!(most.contains(&left(&eight)) && most.contains(&left(&stranger)));

        // A repair finds a task whose namespace went away without a word.
        drop(inside);
        until(|| match host.ns.sh("ip -br link") {
            links if links.contains("shv") => Err(links),
            _ => Ok(()),
        })
        .await;
        dataplane.resync().await.unwrap();
        assert_eq!(left(&eight), 0);
        assert!(most.contains(&left(&stranger)));
    });
}
