//! The health endpoint, as real clients see it.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener};

use shoal_datapath::abi::Frontend;
use shoal_dataplane::{TcMode, XdpMode};
use shoal_routing::{DataplaneDriver, Plan};
use shoal_tests::lab::netns::Netns;
use shoal_tests::needs_root;

use crate::common::cluster::{Cluster, connect_at, node, node6};
use crate::common::{BlockOn as _, Host, held, load, plan, task, until};

const PORT: u16 = 8099;
const RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

fn healthy(mut plan: Plan) -> Plan {
    plan.frontends.insert(PORT.into(), Frontend::HEALTH);
    plan
}

/// Leaves the host healthy, and without a daemon.
fn serve_health(host: &Host, plan: Plan) {
    host.ns.block_on(|| async {
        load(&host.options).await.apply(&healthy(plan)).await.unwrap();
    });
}

/// Checks in all the ways that clients have, none of which may leave a connection half closed.
fn check(from: &Netns, at: IpAddr) {
    let to = SocketAddr::new(at, PORT);
    let curl = format!("curl -sS --noproxy '*' -m 5 -w '%{{http_code}}' http://{to}/");
    assert_eq!(from.sh(&curl).trim(), "200");
    let exchange = |parts: &[&[u8]], closes_first: bool| {
        let mut stream = connect_at(to).unwrap();
        stream.set_nodelay(true).unwrap();
        parts.iter().for_each(|part| stream.write_all(part).unwrap());
        if closes_first {
            stream.shutdown(Shutdown::Write).unwrap();
        }
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    };
    from.block_on(|| async {
        assert_eq!(exchange(&[], true), "");
        assert_eq!(exchange(&[b"GET / HTTP/1.0\r\n\r\n"], true), RESPONSE);
        assert_eq!(exchange(&[b"G", b"ET / HTTP/1.0\r\n", b"\r\n"], false), RESPONSE);
        assert_eq!(exchange(&[&vec![b'x'; 100_000]], false), RESPONSE);
        let open = format!("ss -Htn state connected exclude time-wait dport = :{PORT}");
        until(|| Some(from.sh(&open)).filter(|it| !it.trim().is_empty()).map_or(Ok(()), Err)).await;
    });
    let errors = from.sh("nstat -asz TcpInCsumErrors IpInHdrErrors | awk 'NR > 1 && $2 != 0'");
    assert_eq!(errors.trim(), "");
}

#[test]
fn clients_the_host_and_its_tasks_get_200_without_a_daemon() {
    needs_root!();
    for xdp in [XdpMode::Native, XdpMode::Auto] {
        let mut cluster = Cluster::new(xdp, TcMode::Auto);
        cluster.kill();
        let host = &cluster.hosts[0];
        serve_health(host, plan(1, 2, &[task(7, 1), task(8, 2)]));
        for at in [node(1).into(), node6(1).into()] {
            for from in [&cluster.client, &host.ns, &cluster.tasks[0].1] {
                check(from, at);
            }
        }
        check(&host.ns, Ipv4Addr::LOCALHOST.into());
        check(&host.ns, Ipv6Addr::LOCALHOST.into());
        let unhealthy = cluster.client.run(|| connect_at((node(2), PORT).into()));
        assert_eq!(unhealthy.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }
}

/// A veth hands a checksum over unfinished. One that may not makes its kernel finish it, as a NIC
/// would, and the far end checks it.
#[test]
fn checksums_are_right_whatever_the_offloads() {
    needs_root!();
    let (host, client) = (Host::alone(), Netns::anonymous());
    host.ns.sh(&format!(
        "ip link set far netns {}; ip addr add fd88::1/64 dev eth0 nodad",
        client.path()
    ));
    client.sh("ip addr add 10.88.0.100/24 dev far; ip addr add fd88::100/64 dev far nodad; \
         ip link set far up");
    serve_health(&host, plan(1, 1, &[]));
    for (of_client, of_host) in [
        ("tx on", "tx off gro off"),
        ("tx on", "tx on gro off"),
        ("tx off", "tx off gro on"),
        ("tx off", "tx on gro off"),
    ] {
        client.sh(&format!("ethtool -K far {of_client} >/dev/null"));
        host.ns.sh(&format!("ethtool -K eth0 {of_host} >/dev/null"));
        check(&client, node(1).into());
        check(&client, node6(1).into());
    }
}

#[test]
fn the_health_port_is_read_back_reserved_and_left_to_who_had_it() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let listen = || TcpListener::bind(("0.0.0.0", PORT));
        let mut dataplane = load(&host.options).await;
        let unhealthy = plan(1, 2, &[task(8, 2)]);
        let healthy = healthy(unhealthy.clone());
        dataplane.apply(&unhealthy).await.unwrap();
        assert_eq!(dataplane.apply(&healthy).await.unwrap(), 1);
        assert_eq!(dataplane.read().unwrap(), held(&healthy));
        assert_eq!(dataplane.resync().await.unwrap(), 0);
        assert_eq!(listen().unwrap_err().kind(), ErrorKind::AddrInUse);

        assert_eq!(dataplane.apply(&unhealthy).await.unwrap(), 1);
        let refused = connect_at((node(1), PORT).into()).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);

        let listener = listen().unwrap();
        dataplane.apply(&healthy).await.unwrap();
        let told = dataplane.troubles();
        assert!(told[0].starts_with("health port 8099/tcp is not served"), "{told:?}");
        let _client = connect_at((node(1), PORT).into()).unwrap();
        listener.set_nonblocking(true).unwrap();
        until(|| listener.accept().map(drop)).await;
    });
}
