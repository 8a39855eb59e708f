//! GRO packets between nodes: whole at their task, and on fixed kernels past
//! the VXLAN device.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use aya::util::nr_cpus;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use shoal_dataplane::{TcMode, XdpMode};
use shoal_tests::lab::netns::Netns;
use shoal_tests::needs_root;
use shoal_tests::qemu::{self, Guest};

use crate::common::cluster::{BULK, Cluster, bulk, node};

fn veths(ns: &Netns) -> Vec<String> {
    let links = ns.sh("ip -o link show type veth");
    links.lines().filter_map(|line| line.split([' ', ':', '@']).nth(2)).map(str::to_owned).collect()
}

/// Gives every veth of a namespace these settings of `ethtool`, and two queues.
fn offloads(ns: &Netns, settings: &str) {
    for link in veths(ns) {
        ns.sh(&format!("ethtool -K {link} {settings} >/dev/null; ethtool -L {link} rx 2 tx 2"));
    }
}

/// Has the veths of a namespace receive as NICs do: in batches, and each flow on one CPU.
/// By itself a veth takes that of the sender, who moves: packets would pass each other without any
/// balancer.
fn receives_as_cards(ns: &Netns) {
    let (sys, links) = (tempfile::tempdir().unwrap(), veths(ns));
    let processors = if nr_cpus().unwrap().get() > 1 { "3" } else { "1" };
    ns.run(|| {
        // Of this thread alone, and gone with it.
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let none = None::<&str>;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        mount(Some("sysfs"), sys.path(), Some("sysfs"), MsFlags::empty(), none).unwrap();
        for link in links {
            for (file, value) in [
                ("queues/rx-0/rps_cpus", processors),
                ("queues/rx-1/rps_cpus", processors),
                ("gro_flush_timeout", "200000"),
                ("napi_defer_hard_irqs", "10"),
            ] {
                fs::write(sys.path().join("class/net").join(&link).join(file), value).unwrap();
            }
        }
    });
}

/// Sends much through both nodes and back. Half of it crosses to the other node.
fn bulk_side_by_side(cluster: &Cluster) {
    std::thread::scope(|scope| {
        for number in 0..16 {
            let client = &cluster.client;
            scope.spawn(move || client.run(|| bulk(node(1 + number % 2))));
        }
    });
}

fn counter(ns: &Netns, name: &str) -> u64 {
    let row = ns.sh(&format!("nstat -asz {name} | grep {name}"));
    row.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// GRO packets wait at the VXLAN device for a moment, where single ones could overtake them.
#[test]
fn gro_packets_and_single_ones_of_a_flow_stay_in_order() {
    needs_root!();
    // The switch keeps its programs, so it copies each segment, and hosts merge them as NICs do.
    // Uncopied, single ones are still their sender's, and have another queue in the VXLAN device.
    let cluster = Cluster::new(XdpMode::Off, TcMode::Auto);
    let hosts = || cluster.hosts.iter().map(|host| &host.ns);
    for ns in [&cluster.switch.ns, &cluster.client].into_iter().chain(hosts()) {
        offloads(ns, "gro on");
        receives_as_cards(ns);
    }
    // Two segments at most, so that single ones are often left over.
    for ns in hosts() {
        ns.sh("ip link set eth0 gro_max_size 4000");
    }
    // No more under way than a veth holds: what follows a lost segment is out of order, too.
    for buffer in ["rmem", "wmem"] {
        cluster.client.sh(&format!("echo 4096 16384 16384 > /proc/sys/net/ipv4/tcp_{buffer}"));
    }
    bulk_side_by_side(&cluster);
    let on_slow_path: u64 = hosts().map(|ns| counter(ns, "UdpInDatagrams")).sum();
    assert!(on_slow_path > 0, "nothing was merged");
    let stacks = cluster.tasks.iter().map(|(_, ns)| ns).chain([&cluster.client]);
    let late: u64 = stacks.map(|ns| counter(ns, "TcpExtTCPOFOQueue")).sum();
    assert_eq!(late, 0, "segments out of order");
    cluster.no_checksum_errors();
}

#[test]
fn gro_packets_arrive_whole_and_only_fixed_kernels_decapsulate_them_at_the_uplink() {
    needs_root!();
    let mut cluster = Cluster::new(XdpMode::Off, TcMode::Auto);
    // With the ports' XDP programs, no packet crosses that stands for several.
    for port in veths(&cluster.switch.ns) {
        cluster.switch.ns.sh(&format!("ip link set {port} xdp off"));
    }
    let hosts = cluster.hosts.iter().map(|host| &host.ns);
    for ns in hosts.chain([&cluster.switch.ns, &cluster.client]) {
        // Packets stay as large as their stack makes them.
        offloads(ns, "tx on tso on gso on gro on");
    }
    bulk_side_by_side(&cluster);
    let unwrapped: u64 =
        cluster.kill().iter().filter_map(|counters| Some(counters.get("tc_unwrapped")?.1)).sum();
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> =
        release.trim().split(['.', '-', '+']).map_while(|n| n.parse().ok()).collect();
    let strips = version >= vec![7, 3, 7] && !release.contains("-rc") && !release.contains(".rc");
    assert_eq!(unwrapped > BULK as u64, strips, "{unwrapped} bytes");
    cluster.no_checksum_errors();
}

/// Runs the test above on another kernel, in QEMU.
fn passes_on(kernel: &str) {
    if let Some(why) = qemu::why_not(kernel) {
        eprintln!("SKIPPED: {why}");
        return;
    }
    let own = std::env::current_exe().unwrap();
    let tools = ["sh", "cat", "grep", "nstat", "ip"].map(|tool| format!("/usr/bin/{tool}"));
    let tools = tools.into_iter().chain(["/usr/sbin/ethtool".to_owned()]);
    let files: Vec<PathBuf> = tools.map(PathBuf::from).collect();
    let guest = Guest {
        kernel,
        command: &[own.to_str().unwrap(), "--nocapture", "gro_packets_arrive"],
        files: &files.iter().map(PathBuf::as_path).collect::<Vec<_>>(),
        disk: None,
        deadline: Duration::from_secs(400),
    };
    let log = guest.run().unwrap_or_else(|error| panic!("{error:#}"));
    assert!(log.contains("1 passed"), "{log}");
}

#[test]
fn the_newest_kernel_carries_packets_between_nodes() {
    passes_on(qemu::NEWEST);
}

#[test]
fn the_oldest_kernel_carries_packets_between_nodes() {
    passes_on(qemu::OLDEST);
}
