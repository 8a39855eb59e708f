//! What someone on the wire between nodes can read and write.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use shoal_datapath::abi::{Mac, NO_PREVIOUS_OWNERS};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::netns::Netns;
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;
use shoal_tests::testbed::packet::frame;

use super::{has_mtu, has_peers, shell, up};

/// One packet, one that fits only the client's link, and several fragments.
const SIZES: [usize; 3] = [100, 1_440, 5_000];
/// Nothing listens there.
const CLOSED: u16 = 9;

fn marked(marker: &str, bytes: usize) -> Vec<u8> {
    marker.bytes().cycle().take(bytes).collect()
}

fn socket_to(to: SocketAddr, timeout: Duration) -> Result<UdpSocket> {
    let any = if to.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket)
}

/// Sends each kind of packet with a marker of its own, to a responder and to a closed port.
fn talk(way: &str, [open, closed]: [SocketAddr; 2], timeout: Duration) -> Vec<Result<()>> {
    let way = format!("{way}{}", if open.is_ipv4() { 4 } else { 6 });
    let datagram = |bytes: usize| {
        let socket = socket_to(open, timeout)?;
        socket.send(&marked(&format!("<{way}-udp{bytes}>"), bytes))?;
        socket.recv(&mut [0; 8_192]).map(drop).with_context(|| format!("{bytes} bytes to {open}"))
    };
    let error = || {
        let socket = socket_to(closed, timeout)?;
        socket.send(&marked(&format!("<{way}-icmp>"), 100))?;
        match socket.recv(&mut [0; 100]) {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Ok(()),
            other => bail!("{closed}: {other:?}"),
        }
    };
    let upload = || {
        let body = marked(&format!("<{way}-tcp>"), 300_000);
        let mut stream = TcpStream::connect_timeout(&open, timeout)?;
        stream.set_read_timeout(Some(5 * timeout))?;
        write!(stream, "POST /bytes HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len())?;
        stream.write_all(&body)?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.contains("300000"), "{response}");
        http::get(open, "/bytes/300000", 5 * timeout).map(drop)
    };
    SIZES.map(datagram).into_iter().chain([error(), upload()]).collect()
}

/// The addresses of a service's tasks, as another task resolves them.
fn addresses(cluster: &Cluster, from: &Task, service: &str) -> Vec<IpAddr> {
    let resolve = |family| {
        let name = format!("tasks.{service}");
        let text = cluster.lab.run_in(from, &["getent", family, &name])?;
        Ok(text.split_whitespace().next().unwrap_or_default().parse()?)
    };
    ["ahostsv4", "ahostsv6"].map(|family| cluster.wait(service, 10, || resolve(family))).into()
}

/// What the switch sees between nodes while `act` runs.
fn captured(cluster: &Cluster, act: impl FnOnce()) -> String {
    let [ipv4, ipv6] = cluster.lab.addrs(CLIENT);
    let capture =
        cluster.must(cluster.lab.capture(&format!("not host {ipv4} and not host {ipv6}")));
    act();
    let last = || UdpSocket::bind("0.0.0.0:0")?.send_to(b"<end>", (cluster.lab.addr("n2"), CLOSED));
    cluster.must(cluster.lab.inside("n3", last)).unwrap();
    cluster.must(capture.wait_for(|pcap| String::from_utf8_lossy(pcap).contains("<end>")));
    String::from_utf8_lossy(&cluster.must(capture.finish())).into_owned()
}

/// Sends requests on connections whose task must be searched for after a scale-up.
fn search(cluster: &Cluster, port: u16) {
    let name = format!("grows{port}");
    let publish = format!("{port}:80");
    cluster.responders(
        &name,
        &["-p", &publish, "--constraint", "node.hostname!=n1", "--replicas-max-per-node", "1"],
    );
    let at = SocketAddr::from((cluster.lab.addr("n1"), port));
    let ask = |stream: &mut TcpStream| http::get_on(stream, "/?[previous-owner]", TIMEOUT, true);
    let open = || (0..20).map(|_| Ok(TcpStream::connect(at)?)).collect::<Result<Vec<_>>>();
    let mut streams = cluster.must(cluster.lab.inside(CLIENT, open).flatten());
    streams.iter_mut().for_each(|stream| drop(cluster.must(ask(stream))));
    let passed_on = || -> u64 {
        let info = |host| cluster.must(cluster.lab.shoal_json(host, &["info", "--format", "json"]));
        let count = |host| info(host)[0]["Counters"]["flow_second"]["Packets"].as_u64();
        ["n2", "n3"].into_iter().filter_map(count).sum()
    };
    let before = passed_on();
    cluster.shoal(&["service", "scale", &format!("{name}=2")]);
    streams.iter_mut().for_each(|stream| drop(cluster.must(ask(stream))));
    assert!(passed_on() > before, "no packet went to a previous owner");
}

#[test]
fn no_payload_is_seen_between_nodes_also_without_the_device_or_a_route() {
    needs_root!();
    let cluster = up("ew", 1, 2);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "--ipv6", "back"]);
    let ports = ["-p", "8080:80", "-p", "8080:80/udp", "-p", "8009:9/udp"];
    cluster.responders(
        "web",
        &[&["--network", "back", "--constraint", "node.hostname==n2"][..], &ports].concat(),
    );
    let asker = shell(&cluster, "asker", "n1", &["--network", "back"]);
    let tasks = addresses(&cluster, &asker, "web");
    let all = |timeout| {
        let of = |way, ips: &[IpAddr], ports: [u16; 2]| -> Vec<_> {
            ips.iter()
                .flat_map(|ip| talk(way, ports.map(|port| (*ip, port).into()), timeout))
                .collect()
        };
        let ingress = lab.inside(CLIENT, || of("ingress", &lab.addrs("n1"), [8080, 8009]));
        let overlay = asker.inside(|| Ok(of("overlay", &tasks, [80, CLOSED])));
        [ingress, overlay].into_iter().flat_map(|it| cluster.must(it)).collect::<Vec<_>>()
    };
    let works = |port| {
        all(2 * TIMEOUT).into_iter().for_each(|outcome| cluster.must(outcome));
        search(&cluster, port);
    };
    let ways = ["ingress4", "ingress6", "overlay4", "overlay6"];
    let kinds = ["udp100", "udp1440", "udp5000", "icmp", "tcp"];
    let markers = ways.iter().flat_map(|way| kinds.map(|kind| format!("<{way}-{kind}>")));
    let markers: Vec<String> =
        markers.chain(["[previous-owner]", "\"task\":"].map(String::from)).collect();
    let seen = |wire: &str| markers.iter().filter(|it| wire.contains(*it)).collect::<Vec<_>>();

    assert_eq!(seen(&captured(&cluster, || works(8081))), Vec::from_iter(&markers), "in the clear");

    cluster.shoal(&["update", "--encrypt", "all"]);
    has_mtu(&cluster, &asker, 1_390);
    let wire = captured(&cluster, || works(8082));
    assert!(wire.len() > 2_000_000, "the capture has only {} bytes", wire.len());
    assert_eq!(seen(&wire), [""; 0]);

    // Without its daemon, nothing repairs the node.
    cluster.must(lab.kill("n1"));
    let n2 = lab.addr("n2");
    let no_route =
        format!("ip route add unreachable {n2}; ip route add default via {}", lab.addr("n3"));
    cluster.must(lab.sh("n1", &no_route));
    assert_eq!(seen(&captured(&cluster, || drop(all(TIMEOUT / 10)))), [""; 0], "without a route");
    cluster.must(lab.sh("n1", &format!("ip route del unreachable {n2}; ip link del shoal-wg0")));
    let nothing_passes = || assert!(all(TIMEOUT / 10).iter().all(Result::is_err));
    assert_eq!(seen(&captured(&cluster, nothing_passes)), [""; 0], "without the device");
    cluster.must(lab.start("n1"));
    has_peers(&cluster, "n1", &[("n2", "connected"), ("n3", "connected")]);
    cluster.wait("the new device to carry all", 30, || {
        all(TIMEOUT).into_iter().collect::<Result<()>>()
    });
}

/// A task with a UDP socket, and what a frame for it must say.
struct Sink {
    socket: UdpSocket,
    address: Ipv4Addr,
    mac: Mac,
}

impl Sink {
    fn new(cluster: &Cluster, network: &str) -> Self {
        let task = shell(cluster, &format!("{network}-sink"), "n1", &["--network", network]);
        let socket = cluster.must(task.inside(|| Ok(UdpSocket::bind("0.0.0.0:7000")?)));
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        // This machine's `ip`: that of a container's image may have no JSON.
        let netns = cluster.must(Netns::open(&task.netns()));
        let shown = cluster.must(netns.try_sh("ip -json address show eth0"));
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        let mac = shown[0]["address"].as_str().unwrap().split(':');
        let mac: Vec<u8> = mac.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
        let address = shown[0]["addr_info"][0]["local"].as_str().unwrap().parse().unwrap();
        Self { socket, address, mac: mac.try_into().unwrap() }
    }

    fn gets(&self) -> bool {
        self.socket.recv(&mut [0; 1_500]).is_ok()
    }
}

/// The UDP payloads in a capture of IPv4 frames.
fn payloads(pcap: &[u8]) -> Vec<&[u8]> {
    let (mut rest, mut all) = (pcap.get(24..).unwrap_or_default(), Vec::new());
    while let Some((header, behind)) = rest.split_first_chunk::<16>() {
        let (frame, next) =
            behind.split_at(u32::from_ne_bytes(header[8..12].try_into().unwrap()) as usize);
        all.push(&frame[42..]);
        rest = next;
    }
    all
}

#[test]
fn an_encrypted_network_takes_no_cleartext_and_no_replay_from_anyone() {
    needs_root!();
    let cluster = up("ec", 1, 1);
    let lab = &cluster.lab;
    cluster.shoal(&["network", "create", "plain"]);
    cluster.shoal(&["network", "create", "--opt", "encrypted", "secret"]);
    let [plain, secret] = ["plain", "secret"].map(|network| Sink::new(&cluster, network));
    let source = shell(&cluster, "source", "n2", &["--network", "secret"]);
    has_peers(&cluster, "n2", &[("n1", "connected")]);
    let uplink = cluster.must(lab.sh("n2", "ip link show eth0 | grep -oP '(?<=mtu )[0-9]+'"));
    has_mtu(&cluster, &source, uplink.trim().parse::<u32>().unwrap() - 110);
    let send = |host: &str, port, payload: &[u8]| {
        let socket = cluster.must(lab.inside(host, || UdpSocket::bind("0.0.0.0:0"))).unwrap();
        socket.send_to(payload, (lab.addr("n1"), port)).unwrap();
    };
    let forge = |host, vni: u32, sink: &Sink| {
        let inner = frame(sink.mac, NO_PREVIOUS_OWNERS)
            .ipv4(Ipv4Addr::from_bits(sink.address.to_bits() + 9), sink.address);
        let header = [0x0800_0000, vni << 8].map(u32::to_be_bytes).concat();
        send(host, 4789, &[header, inner.udp(5_000, 7_000).payload(b"forged").bytes()].concat());
    };

    forge("n2", 4_096, &plain);
    assert!(plain.gets(), "a node's host can write into a network without encryption");
    for host in ["n2", CLIENT] {
        [0xe0_0000, 4_096, 1].into_iter().for_each(|vni| forge(host, vni, &secret));
    }
    assert!(!secret.gets());
    let counted =
        cluster.shoal(&["network", "stats", "--reasons", "--format", "{{.Name}} {{.Packets}}"]);
    assert!(counted.lines().any(|line| line == "mesh_not_encrypted 2"), "{counted}");

    let capture = cluster.must(lab.capture(&format!("udp and src {}", lab.addr("n2"))));
    let socket = cluster.must(source.inside(|| socket_to((secret.address, 7_000).into(), TIMEOUT)));
    socket.send(&marked("<secret>", 500)).unwrap();
    assert!(secret.gets());
    // WireGuard pads to 16 bytes.
    let is_it = |payload: &&[u8]| payload.len() == (500 + 28 + 50_usize).next_multiple_of(16) + 32;
    cluster.must(capture.wait_for(|pcap| payloads(pcap).iter().any(is_it)));
    let pcap = cluster.must(capture.finish());
    assert!(!String::from_utf8_lossy(&pcap).contains("<secret>"));
    let replayed = payloads(&pcap).into_iter().find(is_it).unwrap();
    ["n2", CLIENT].into_iter().for_each(|host| send(host, 2377, replayed));
    assert!(!secret.gets());

    cluster.shoal(&["update", "--encrypt", "all"]);
    forge("n2", 4_096, &plain);
    assert!(!plain.gets(), "no network takes cleartext now");
}
