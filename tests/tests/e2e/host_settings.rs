//! A host's interfaces, addresses, routes, rules and sysctls change only as the manual lists.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd as _;

use anyhow::{Result, ensure};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, sendto, setsockopt,
    socket, sockopt,
};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::{needs_root, root};

/// Prints one line for each object, without lifetimes and counters.
const SNAPSHOT: &str = r"
    ip -o link | sed -E 's/^[0-9]+:/link/; s/ (xdp|qdisc).*//'
    ip -o address | sed -E 's/^[0-9]+:/address/; s/\\.*//'
    for family in -4 -6; do
        ip $family route show table all | sed -E 's/^/route /; s/ expires [0-9]+sec//'
        ip $family rule | sed 's/^/rule /'
    done
    sysctl --all --pattern '^net\.' 2>/dev/null | sed '/nf_conntrack_count/d; s/^/sysctl /'";

fn snapshot(cluster: &Cluster, host: &str) -> BTreeSet<String> {
    cluster.wait("duplicate address detection to end", 20, || {
        let text = cluster.lab.sh(host, SNAPSHOT)?;
        ensure!(!text.contains("tentative") && text.contains("eth0.accept_ra"), "{text}");
        Ok(text.lines().map(|it| it.split_whitespace().collect::<Vec<_>>().join(" ")).collect())
    })
}

/// The patterns of the manual's table that apply at these times.
fn documented(times: &[&str]) -> Vec<String> {
    let page = std::fs::read_to_string(root().join("docs/installation.md")).unwrap();
    let section = page.split("\n## ").find(|it| it.starts_with("Changes to the host")).unwrap();
    let mut patterns = Vec::new();
    for row in section.lines() {
        if let ["", when, kind, entries, ..] = row.split('|').map(str::trim).collect::<Vec<_>>()[..]
            && times.contains(&when)
        {
            patterns.extend(entries.split('`').skip(1).step_by(2).map(|it| format!("{kind} {it}")));
        }
    }
    patterns
}

/// Whether a line begins with a pattern, in which `*` is any text.
fn matches(pattern: &str, line: &str) -> bool {
    let mut parts = pattern.split('*');
    let rest = parts.next().and_then(|first| line.strip_prefix(first));
    rest.and_then(|rest| parts.try_fold(rest, |rest, it| Some(rest.split_once(it)?.1))).is_some()
}

/// Advertises a default route and the prefix 2001:db8:1::/64 (RFC 4861, section 4.2).
fn advertise_router() -> Result<()> {
    let header = [134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
    let option = [3, 4, 64, 0x80, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    let packet = [header, option, "2001:db8:1::".parse::<Ipv6Addr>()?.octets()].concat();
    let raw =
        socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    setsockopt(&raw, sockopt::Ipv6MulticastHops, &255)?;
    let all = SocketAddrV6::new("ff02::1".parse()?, 0, 0, nix::net::if_::if_nametoindex("eth0")?);
    sendto(raw.as_raw_fd(), &packet, &SockaddrIn6::from(all), MsgFlags::empty())?;
    Ok(())
}

#[test]
fn a_host_changes_only_as_documented_and_is_as_before_when_it_has_left() {
    needs_root!();
    let mut cluster = Cluster::hosts("hs", 2);
    cluster.lab.set("SHOAL_WIREGUARD", "userspace");
    let (lab, hosts) = (&cluster.lab, ["n1", "n2"]);
    let sh = |host, line: &str| cluster.must(lab.sh(host, line));
    let shoal = |line: &str| cluster.shoal(&line.split(' ').collect::<Vec<_>>());
    sh(CLIENT, "sysctl -w net.ipv6.conf.all.forwarding=1");
    for host in hosts {
        // What a Docker Engine changes is there before Shoal is.
        if lab.has_engines() {
            cluster.must(lab.provide_engine(host));
        }
        sh(host, "sysctl -w net.ipv6.conf.eth0.accept_ra=1");
        cluster.wait("a learned default route", 20, || {
            lab.inside(CLIENT, advertise_router)??;
            lab.sh(host, "ip -6 route show default | grep 'proto ra'")
        });
    }
    // Its learned routes stay until they expire.
    sh("n2", "sysctl -w net.ipv6.conf.eth0.accept_ra=0");
    let before = hosts.map(|host| snapshot(&cluster, host));
    let check = |times: &[&str]| {
        let patterns = documented(times);
        let is_listed = |line: &&String| patterns.iter().any(|it| matches(it, line));
        for (host, before) in hosts.iter().zip(&before) {
            let now = snapshot(&cluster, host);
            let new: Vec<_> = now.difference(before).filter(|it| !is_listed(it)).collect();
            let lost: Vec<_> = before.difference(&now).filter(|it| !is_listed(it)).collect();
            assert!(new.is_empty() && lost.is_empty(), "{host}, {times:?}: +{new:#?} -{lost:#?}");
        }
    };

    cluster.must(lab.form_with(1, 1));
    check(&["in a cluster"]);
    // The daemon enables forwarding on its device again, as after `sysctl --system`.
    sh("n1", "sysctl -w net.ipv6.conf.all.forwarding=0");
    let forwards = || lab.sh("n1", "grep 1 /proc/sys/net/ipv6/conf/shoal-vx/forwarding");
    cluster.wait("forwarding to be enabled again", 10, forwards);
    cluster.create("web", 2, "8080:80", &[]);
    cluster.answering("n1", 8_080, 4);
    check(&["in a cluster", "with tasks"]);

    shoal("address create --constraint node.hostname==n1 front 10.88.0.80 fd88::80");
    shoal("address create --announce route routed 203.0.113.1");
    shoal("update --encrypt all");
    let held = || lab.sh("n1", "test $(ip -o address | grep -c 'metric 2377') = 3");
    cluster.wait("the floating IPs", 20, held);
    check(&["in a cluster", "with tasks", "with floating IPs", "with encryption"]);

    cluster.must(lab.shoal("n2", &["leave"]));
    shoal("leave --force");
    check(&[]);
}
