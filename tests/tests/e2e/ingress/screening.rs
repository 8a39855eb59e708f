//! Deny lists and rate limits.

use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::{Asker, RETRY_TIMEOUT};
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::{await_outcome, service_at, shoal};

/// A second address of the client's host.
const FLOODER: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 101);

/// Packets that a node has counted for a reason, by TC or by XDP.
fn counted(cluster: &Cluster, host: &str, reason: &str) -> u64 {
    let stats = ["network", "stats", "--reasons", "--format", "{{.Name}} {{.Packets}}"];
    let stats = cluster.must(cluster.lab.shoal(host, &stats));
    let lines = stats.lines().filter_map(|line| line.split_once('_')?.1.split_once(' '));
    lines.filter(|(name, _)| *name == reason).map(|(_, count)| count.parse::<u64>().unwrap()).sum()
}

fn connect_from_flooder(target: SocketAddr, flags: SockFlag) -> Result<OwnedFd> {
    let fd = socket::socket(AddressFamily::Inet, SockType::Stream, flags, None)?;
    socket::bind(fd.as_raw_fd(), &SockaddrStorage::from(SocketAddr::from((FLOODER, 0))))?;
    match socket::connect(fd.as_raw_fd(), &SockaddrStorage::from(target)) {
        Ok(()) | Err(nix::errno::Errno::EINPROGRESS) => Ok(fd),
        Err(error) => Err(error.into()),
    }
}

/// Sends SYNs and datagrams, some thousands a second. Gives the responses to datagrams.
fn flood(target: SocketAddr, stop: &AtomicBool) -> Result<u32> {
    let (udp, mut responses) = (UdpSocket::bind((FLOODER, 0))?, 0);
    udp.set_nonblocking(true)?;
    while !stop.load(Relaxed) {
        for _ in 0..10 {
            udp.send_to(b"?", target)?;
        }
        connect_from_flooder(target, SockFlag::SOCK_NONBLOCK)?;
        while udp.recv(&mut [0; 256]).is_ok() {
            responses += 1;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(responses)
}

#[test]
fn under_a_flood_over_each_limit_open_connections_and_other_clients_go_on() {
    needs_root!();
    let cluster = Cluster::up_with("il", 1, 1);
    let lab = &cluster.lab;
    cluster.must(lab.sh(CLIENT, &format!("ip address add {FLOODER}/24 dev eth0")));
    let ports = ["-p", "8080:80", "-p", "8080:80/udp", "--constraint", "node.hostname==n1"];
    let tasks = cluster.responders("web", &ports);
    let target = SocketAddr::from((lab.addr("n2"), 8080));
    await_outcome(&cluster, CLIENT, (target.ip(), 8080), "web");
    let open = lab.inside(CLIENT, || connect_from_flooder(target, SockFlag::empty()));
    let mut open = TcpStream::from(cluster.must(open.flatten()));

    for (flags, reason, rate) in [
        ("--limit-client-rate 100/s", "client_rate_limited", 100.0),
        ("--limit-client-rate none --limit-rate 400/s", "rate_limited", 400.0),
    ] {
        shoal(&cluster, &format!("service update {flags} web"));
        let (stop, began) = (AtomicBool::new(false), Instant::now());
        let (asks, responses) = std::thread::scope(|scope| {
            let flood = scope.spawn(|| lab.inside(CLIENT, || flood(target, &stop)).flatten());
            let asker = Asker::start(lab, &["n2".into()], 8080, Duration::from_millis(50));
            let went_on = shoal_tests::lab::wait_for("the flood", Duration::from_mins(1), || {
                http::get_on(&mut open, "/", RETRY_TIMEOUT, true).expect("an open connection");
                let dropped = counted(&cluster, "n2", reason);
                ensure!(dropped > 20_000, "{dropped} packets are dropped");
                Ok(())
            });
            stop.store(true, Relaxed);
            cluster.must(went_on);
            (cluster.must(asker.stop()), cluster.must(flood.join().unwrap()))
        });
        let failed: Vec<_> = asks.iter().filter(|ask| ask.outcome.is_err()).collect();
        assert!(failed.is_empty() && asks.len() > 10, "{flags}: {failed:?} of {}", asks.len());
        // A limit allows a second's worth of burst.
        let most = rate * (began.elapsed().as_secs_f64() + 1.0);
        println!("{flags}: {responses} responses, of {most:.0} at most");
        assert!((rate / 2.0..=most).contains(&f64::from(responses)), "{responses} of {most}");
    }
    assert_eq!(lab.tasks(), tasks);
}

#[test]
fn a_hundred_thousand_networks_are_denied_within_five_seconds_and_stay_so_across_a_restart() {
    needs_root!();
    let cluster = Cluster::up_with("id", 1, 1);
    let lab = &cluster.lab;
    let tasks =
        [cluster.responders("api", &["-p", "81:80"]), cluster.responders("web", &["-p", "80:80"])];
    let [ipv4, ipv6] = lab.addrs("n2");
    let gets = |ip: IpAddr, port, wanted| await_outcome(&cluster, CLIENT, (ip, port), wanted);
    gets(ipv4, 80, "web");

    shoal(&cluster, "service update --deny-from-add 10.88.0.0/24 web");
    gets(ipv4, 80, "timed out");
    gets(ipv4, 81, "api");
    gets(ipv6, 80, "web");
    shoal(&cluster, "service update --deny-from-rm 10.88.0.0/24 web");
    gets(ipv4, 80, "web");

    let mut list = "\u{feff}; as Windows saves it\r\n".to_owned();
    for number in 0..100_000_u32 {
        write!(list, "{}/28\r\n", Ipv4Addr::from_bits((100 << 24) + (number << 5))).unwrap();
    }
    let began = Instant::now();
    let added = cluster.must(lab.shoal_with_input("n1", &["deny", "add", "--file", "-"], &list));
    assert_eq!(added, "100000 added, 0 already denied\n");
    // Nodes apply changes in their order, so this one is the last.
    shoal(&cluster, "deny add fd88::100");
    let explain = ["trace", "--explain", "[fd88::100]:5000", "[fd88::2]:80"];
    cluster.wait("the list to be loaded", 30, || {
        let said = lab.shoal("n2", &explain).unwrap_or_else(|error| error.to_string());
        ensure!(said.contains("deny list"), "{said}");
        Ok(())
    });
    println!("the list took {:?}", began.elapsed());
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());

    cluster.must(lab.kill("n2").and_then(|()| lab.start("n2")));
    gets(ipv6, 81, "timed out");
    gets(ipv4, 81, "api");
    assert!(counted(&cluster, "n2", "denied") > 0);
    assert_eq!(cluster.must(service_at(&cluster, "n2", ipv6, 81)), "api");
    assert_eq!(shoal(&cluster, "deny ls --quiet").lines().count(), 100_001);
    shoal(&cluster, "deny rm fd88::100");
    gets(ipv6, 81, "api");
    // The bitmap in front of so long a list follows each change.
    shoal(&cluster, "deny add 10.88.0.100");
    gets(ipv4, 81, "timed out");
    shoal(&cluster, "deny rm 10.88.0.100");
    gets(ipv4, 81, "api");
    let mut now = lab.tasks();
    now.sort_by(|one, other| one.name.cmp(&other.name));
    assert_eq!(now, tasks.concat());
}

#[test]
fn a_named_deny_list_is_replaced_and_other_bans_stay() {
    needs_root!();
    let cluster = Cluster::up("nl", 1);
    cluster.create("web", 1, "8080:80", &[]);
    let script = "
        served() { curl -fm1 10.88.0.1:8080; }
        shoal deny add 192.0.2.1
        shoal deny replace drop 10.88.0.100 192.0.2.1 192.0.2.2
        fails '' served
        fails 'no entries' shoal deny replace drop --file /dev/null
        prints '1 added, 2 removed, 1 unchanged' shoal deny replace drop 192.0.2.2 2001:db8::/32
        soon served
        prints 192.0.2.2/32=drop shoal deny ls --format '{{.Network}}={{.Lists}}'
        shoal deny add 192.0.2.2 2001:db8::/32
        prints 'list drop still denies 192.0.2.2/32' shoal deny rm 192.0.2.2
        prints 192.0.2.2/32=drop shoal deny ls --format '{{.Network}}={{.Lists}}'
        prints '1 removed, 1 not on the list' shoal deny rm --all 2001:db8::/32 192.0.2.3
        fails '' grep 2001:db8 <(shoal deny ls -q)
        fails 'did you mean drop' shoal deny clear dropp
        shoal deny clear drop
        test $(shoal deny ls -q) = 192.0.2.1/32";
    cluster.script(
        "client",
        &[("SHOAL_SOCKET", cluster.lab.socket("n1").to_str().unwrap())],
        script,
    );
}
