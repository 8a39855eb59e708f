//! Packets that a host has merged, between nodes: whole at their task, and on new kernels past the
//! VXLAN device.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aya::util::KernelVersion;
use shoal_dataplane::{TcMode, XdpMode};
use shoal_tests::qemu::{self, Guest};

use crate::common::cluster::{BULK, Cluster, bulk, node};
use crate::common::{Ns, needs_root};

/// Has every link of a namespace carry packets as large as its stack makes them, by two queues with
/// an interrupt each.
fn merges(ns: &Ns) {
    let links = ns.sh("ip -o link show type veth");
    for link in links.lines().filter_map(|line| line.split([' ', ':', '@']).nth(2)) {
        ns.sh(&format!(
            "ethtool -K {link} tx on tso on gso on gro on >/dev/null; ethtool -L {link} rx 2 tx 2"
        ));
    }
}

#[test]
fn merged_packets_arrive_whole_and_linux_7_3_takes_them_out_at_the_uplink() {
    if !needs_root() {
        return;
    }
    let mut cluster = Cluster::new(XdpMode::Off, TcMode::Auto);
    cluster.switch.take_xdp();
    let hosts = cluster.hosts.iter().map(|host| &host.ns);
    hosts.chain([&cluster.switch.ns, &cluster.client]).for_each(merges);
    // Half of them cross to the other node, and their answers back.
    std::thread::scope(|scope| {
        for number in 0..16 {
            let client = &cluster.client;
            scope.spawn(move || client.run(|| bulk(node(1 + number % 2))));
        }
    });
    // Merged packets that wait at the VXLAN device for a moment may be overtaken, by few.
    let stacks = cluster.tasks.iter().map(|(_, ns)| ns).chain([&cluster.client]);
    let late: usize = stacks
        .map(|ns| {
            let row = ns.sh("nstat -asz TcpExtTCPOFOQueue | grep Tcp");
            row.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap()
        })
        .sum();
    println!("{late} segments out of order");
    assert!(late < 16 * 2 * BULK / 1500 / 100, "{late} segments out of order");
    let unwrapped: u64 =
        cluster.kill().iter().filter_map(|counters| Some(counters.get("tc_unwrapped")?.1)).sum();
    let strips = KernelVersion::current().unwrap() >= KernelVersion::new(7, 3, 0);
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
    let bench = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../ebpf/objects/bench.o");
    let files: Vec<PathBuf> = tools.map(PathBuf::from).chain([bench]).collect();
    let guest = Guest {
        kernel,
        command: &[own.to_str().unwrap(), "--nocapture", "merged_packets_arrive"],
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
