//! Facts of this machine: its name, its resources, the subnets that it reaches, its cgroups.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::OnceLock;

use ipnetwork::Ipv4Network;
use nix::sched::{CloneFlags, unshare};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use shoal_api::NodeDescription;
use shoal_config::{Config, Wireguard};
use shoal_dataplane::WireguardDriver;

use super::advertise::source_towards;
use super::netlink;

/// Subnets of its own that a node tells the managers at most.
const SUBNETS_MAX: usize = 64;

/// What the managers are told about this machine.
pub fn description(config: &Config) -> NodeDescription {
    let host = || nix::unistd::gethostname().ok()?.into_string().ok();
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    NodeDescription {
        hostname: config.name.clone().or_else(host).unwrap_or_default(),
        os: std::env::consts::OS.to_owned(),
        arch: std::env::consts::ARCH.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        nano_cpus: cpus as u64 * 1_000_000_000,
        memory_bytes: memory(&std::fs::read_to_string("/proc/meminfo").unwrap_or_default()),
        labels: config.offers.labels.clone(),
        generic: config.offers.generic.clone(),
        no_ipv6: !gives_ipv6(),
        runtime: String::new(),
        wireguard: available_wireguard(config).to_owned(),
        wireguard_endpoint: config.wireguard_endpoint.map(|it| it.to_string()).unwrap_or_default(),
        feature_level: shoal_api::features::LEVEL,
        metrics_addr: config.metrics_addr.map(|addr| addr.to_string()).unwrap_or_default(),
        subnets: subnets(&routes(&shoal_dns::host_dns::resolvers()).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list this host's routes: networks may overlap them");
            BTreeSet::new()
        })),
    }
}

/// The implementation of WireGuard that the settings name.
pub fn wireguard(config: &Config) -> WireguardDriver {
    match config.wireguard {
        Wireguard::Kernel => WireguardDriver::Kernel,
        Wireguard::Userspace => WireguardDriver::Userspace(config.state_dir.join("wireguard")),
    }
}

/// Its name, or nothing if this host lacks it.
pub fn available_wireguard(config: &Config) -> &'static str {
    let driver = wireguard(config);
    if driver.is_available() { driver.word() } else { "" }
}

/// Whether the kernel gives IPv6 to a new network namespace, such as every task has.
///
/// That this host's own interfaces have none is no reason for a task to have none: the mesh brings
/// its clients' packets in tunnels.
fn gives_ipv6() -> bool {
    static FOUND: OnceLock<bool> = OnceLock::new();
    *FOUND.get_or_init(look_for_ipv6)
}

fn look_for_ipv6() -> bool {
    // Shows the settings of whoever reads it, and a thread may have a namespace to itself.
    let look = || {
        unshare(CloneFlags::CLONE_NEWNET).ok()?;
        Some(std::fs::read_to_string("/proc/sys/net/ipv6/conf/default/disable_ipv6"))
    };
    let found = std::thread::spawn(look).join().ok().flatten();
    // Who may make no namespace has no tasks that could miss it.
    found.is_none_or(|disabled| disabled.is_ok_and(|disabled| disabled.trim() == "0"))
}

/// `MemTotal` of `/proc/meminfo`, which is in KiB.
fn memory(meminfo: &str) -> u64 {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// The private IPv4 subnets that this host has routes to, and its resolvers. All tables count: VPNs
/// keep their own.
fn routes(resolvers: &[SocketAddr]) -> anyhow::Result<BTreeSet<Ipv4Network>> {
    let mut all = RouteMessage::default();
    all.header.address_family = AddressFamily::Inet;
    let routes = netlink::dump(RouteNetlinkMessage::GetRoute(all))?;
    let subnets = routes.iter().filter_map(|message| match message {
        RouteNetlinkMessage::NewRoute(route) => destination(route),
        _ => None,
    });
    let resolvers = resolvers.iter().filter_map(|&server| match server {
        SocketAddr::V4(ipv4) => source_towards(server).map(|_| Ipv4Network::from(*ipv4.ip())),
        SocketAddr::V6(_) => None,
    });
    Ok(subnets.chain(resolvers).filter(|subnet| subnet.ip().is_private()).collect())
}

/// Where a route leads, if it is to other hosts and not to everywhere.
fn destination(route: &RouteMessage) -> Option<Ipv4Network> {
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(*address),
        _ => None,
    })?;
    let subnet = Ipv4Network::new(address, route.header.destination_prefix_length).ok()?;
    (route.header.kind == RouteType::Unicast).then_some(subnet)
}

/// What the managers hear of the subnets that this host reaches, so that the cluster's networks
/// keep clear of them.
fn subnets(found: &BTreeSet<Ipv4Network>) -> Vec<String> {
    // A router may know thousands: the wider ones that they lie in say enough.
    let within = |prefix: u8| {
        let widen =
            |subnet: &Ipv4Network| Ipv4Network::new(subnet.ip(), subnet.prefix().min(prefix));
        let wide = found.iter().filter_map(|subnet| widen(subnet).ok());
        wide.map(|subnet| format!("{}/{}", subnet.network(), subnet.prefix())).collect()
    };
    let all = [32, 24, 16, 8].map(within);
    all.into_iter()
        .find(|subnets: &BTreeSet<String>| subnets.len() <= SUBNETS_MAX)
        .into_iter()
        .flatten()
        .collect()
}

/// The parent of the tasks' cgroups: as told, or `shoal` below the cgroup2 mount.
pub fn cgroup_root(config: &Config) -> Option<PathBuf> {
    let mounted = || {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
        Some(cgroup2_mount(&mounts)?.join("shoal"))
    };
    config.cgroup_root.clone().or_else(mounted)
}

/// Fields before the dash: id, parent, device, root, mount point, options; after it: type, …
fn cgroup2_mount(mountinfo: &str) -> Option<PathBuf> {
    let mount = mountinfo.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        (after.split(' ').next() == Some("cgroup2")).then(|| before.split(' ').nth(4))?
    });
    mount.map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_reaches_the_private_subnets_of_all_its_routing_tables() {
        shoal_tests::needs_root!();
        let look = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            for command in [
                "link add lan up type veth peer name far",
                "link set far up",
                "address add 10.0.0.11/24 dev lan",
                "route add default via 10.0.0.1",
                "route add 192.168.160.0/20 via 10.0.0.1",
                "route add 198.51.100.0/24 via 10.0.0.1",
                "route add 10.8.0.0/16 dev lan table 51820",
                "route add 0.0.0.0/1 dev lan table 51820",
                "route add throw 172.16.0.0/12 table 51820",
            ] {
                let status = std::process::Command::new("ip").args(command.split(' ')).status();
                assert!(status.unwrap().success(), "{command}");
            }
            let resolvers = ["10.1.0.2:53", "192.0.2.53:53"].map(|it| it.parse().unwrap());
            subnets(&routes(&resolvers).unwrap())
        };
        let found = std::thread::scope(|scope| scope.spawn(look).join().unwrap());
        assert_eq!(found, ["10.0.0.0/24", "10.1.0.2/32", "10.8.0.0/16", "192.168.160.0/20"]);
    }

    #[test]
    fn many_routes_are_told_as_the_wider_subnets_that_they_lie_in() {
        let routes = |count: u32| -> BTreeSet<Ipv4Network> {
            let route = |number: u32| Ipv4Network::new(((10 << 24) | (number << 10)).into(), 32);
            (1..=count).map(|number| route(number).unwrap()).collect()
        };
        assert_eq!(subnets(&routes(0)), [""; 0]);
        assert_eq!(subnets(&routes(2)), ["10.0.4.0/32", "10.0.8.0/32"]);
        assert_eq!(subnets(&routes(10_000)), ["10.0.0.0/8"]);
    }

    #[test]
    fn tasks_have_ipv6_whatever_their_host_does_with_its_own() {
        shoal_tests::needs_root!();
        let settings = std::path::Path::new("/proc/sys/net/ipv6");
        let without = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            if settings.exists() {
                std::fs::write(settings.join("conf/all/disable_ipv6"), "1").unwrap();
            }
            gives_ipv6()
        };
        let given = std::thread::scope(|scope| scope.spawn(without).join().unwrap());
        assert_eq!(given, settings.exists());
    }

    #[test]
    fn the_cgroup2_mount_is_found_among_others() {
        let mounts = "\
            24 23 0:20 / /sys/fs/cgroup ro,nosuid - tmpfs tmpfs rw\n\
            25 24 0:21 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
            26 24 0:22 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n";
        assert_eq!(cgroup2_mount(mounts), Some("/sys/fs/cgroup/unified".into()));
        assert_eq!(cgroup2_mount(""), None);
        assert_eq!(memory("MemTotal:        2048 kB\nMemFree: 1 kB\n"), 2 << 20);
    }
}
