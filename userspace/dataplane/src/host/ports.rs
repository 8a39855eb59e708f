//! Published ports on the host itself: what has one keeps it, and what comes later cannot have it.
//!
//! The programs take a published port's packets before the host's sockets see them. So where a
//! process of the host listens already, clients are left to it, at the addresses that it listens
//! on: nobody loses his SSH to a service. Other TCP ports are bound by sockets that never listen.
//! Then another process is told that the address is in use, and the kernel gives the port to no
//! connection of the host's own, whose answers the programs would take for clients' questions. A
//! bound UDP socket would swallow what it should refuse, so UDP's are
//! [reserved](crate::host::reserved_ports) instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, bind, socket};
use shoal_datapath::abi::{ANY_IPV4, ANY_IPV6, BoundKey, Frontend, LEFT_TO_HOST};
use shoal_datapath::wire::protocol::Protocol;
use shoal_routing::Plan;
use shoal_routing::keys::address_bytes;
use tracing::{info, warn};

use crate::host::saved_listeners::{Listener, SavedListeners};
use crate::host::servers::servers;

/// Addresses on which a port is bound: a node may have hundreds, and services as many ports.
const RESERVED_MAX: usize = 4;

/// Of the files that this process may have open, the part that reserved ports may take: the rest of
/// the daemon needs some, too.
const RESERVED_PART: u64 = 2;

/// How long a port of the host's must be free before a service gets it: whoever had it may be
/// starting anew.
const FREE_FOR: Duration = Duration::from_mins(1);

/// The host's side of the frontends.
#[derive(Debug)]
pub(crate) struct Ports {
    /// Sockets that keep frontends' ports, by address: none where a connection of the host's own is
    /// in the way.
    bound: BTreeMap<u32, BTreeMap<IpAddr, OwnedFd>>,
    /// Frontends whose port the host has at addresses of this bit of [`LEFT_TO_HOST`], and when it
    /// was last seen to have it.
    left: BTreeMap<(u32, u32), Instant>,
    /// What users should know of them.
    troubles: BTreeMap<u32, String>,
    /// Whether some are served without being reserved, because there are too many.
    too_many: bool,
    /// What `bound` was made for, if no socket is missing from it.
    reserved_for: Option<Reserved>,
    saved: SavedListeners,
    /// When the host began to shut down.
    shutdown_at: Option<Instant>,
}

/// A plan's frontends on all addresses and on one, and the node's addresses.
type Reserved = (BTreeMap<u32, Frontend>, BTreeMap<BoundKey, Frontend>, BTreeMap<IpAddr, u32>);

impl Ports {
    /// * `file` - of the [`SavedListeners`], which have [`FREE_FOR`] from `now` on to listen again.
    pub(crate) fn new(file: Option<PathBuf>, now: Instant) -> Self {
        Self {
            bound: BTreeMap::new(),
            left: BTreeMap::new(),
            troubles: BTreeMap::new(),
            too_many: false,
            reserved_for: None,
            saved: SavedListeners::load(file, now),
            shutdown_at: None,
        }
    }

    /// No port becomes free from `now` on: a process that the shutdown stops returns at the boot.
    pub(crate) fn shut_down(&mut self, now: Instant) {
        self.shutdown_at.get_or_insert(now);
    }

    /// Leaves a plan's frontends to the host at the addresses where it has their ports, and
    /// reserves the others.
    ///
    /// * `held` - what is served already stays: whoever listens there now came later.
    /// * `serving` - the node's addresses that serve frontends, with their bits of
    ///   [`LEFT_TO_HOST`].
    /// * `now` - a port that was the host's is so until it has been free for [`FREE_FOR`].
    pub(crate) fn admit(
        &mut self,
        plan: &mut Plan,
        held: &Plan,
        serving: &BTreeMap<IpAddr, u32>,
        now: Instant,
    ) {
        let now = self.shutdown_at.unwrap_or(now);
        let not_served = |key: &u32| {
            // The listener is the task itself.
            if plan.frontends.get(key).is_some_and(Frontend::is_host_network) {
                return 0;
            }
            let Some(before) = taken(held, *key) else { return LEFT_TO_HOST };
            let left = before.flags & LEFT_TO_HOST;
            // On its other addresses, the host may have taken the port since.
            match only_on(held, *key, serving) {
                Some(had) if only_on(plan, *key, serving).as_ref() != Some(&had) => {
                    let served = had.values().fold(0, |all, bits| all | bits);
                    left | LEFT_TO_HOST & !(served & !(ANY_IPV4 | ANY_IPV6))
                }
                _ => left,
            }
        };
        let (restored, started) = self.saved.restored(now, FREE_FOR);
        let restored = listening(&restored, serving);
        for port in &restored {
            self.left.entry(*port).or_insert(started);
        }
        let is_served = (&plan.frontends, &plan.bound) == (&held.frontends, &held.bound);
        let may_conflict = !is_served && plan.frontends.keys().any(|key| not_served(key) != 0);
        let found = if may_conflict { servers() } else { Vec::new() };
        self.left.extend(listening(&found, serving).into_iter().map(|port| (port, now)));
        self.left.retain(|(key, bit), seen| {
            let is_free = now.duration_since(*seen) >= FREE_FOR;
            // After a boot, a listener's address may appear when the port is served already.
            let was_first = not_served(key) & bit != 0 || restored.contains(&(*key, *bit));
            !is_free && taken(plan, *key).is_some() && was_first
        });
        for (key, bit) in self.left.keys() {
            plan.frontends.entry(*key).and_modify(|frontend| frontend.flags |= bit);
        }
        self.saved.update(&found, |listener| {
            listening(&[*listener], serving).iter().any(|port| self.left.contains_key(port))
        });
        self.tell(plan, serving);
        self.reserve(plan, serving);
    }

    /// Whether any port is left to the host.
    pub(crate) fn leaves_any(&self) -> bool {
        !self.left.is_empty()
    }

    /// What users should know of the last plan.
    pub(crate) fn troubles(&self) -> Vec<String> {
        self.troubles.values().cloned().collect()
    }

    /// Says what is left to the host, and what is no more.
    fn tell(&mut self, plan: &Plan, serving: &BTreeMap<IpAddr, u32>) {
        let left = |key: &u32| plan.frontends.get(key).map_or(0, |it| it.flags & LEFT_TO_HOST);
        let keys: BTreeSet<u32> = self.left.keys().map(|(key, _)| *key).collect();
        let troubles = keys.into_iter().filter_map(|key| {
            let only_on = only_on(plan, key, serving);
            let serving = only_on.as_ref().unwrap_or(serving);
            if only_on.is_some() && serving.values().all(|bits| bits & left(&key) == 0) {
                return None;
            }
            let place = place(left(&key), serving);
            let name = name(key);
            let what = match plan.frontends.get(&key).is_some_and(Frontend::is_health) {
                true => format!("health port {name} is not served"),
                false => format!("port {name} is not published"),
            };
            let why = "a process of the host listens on it, or has a minute to return";
            Some((key, format!("{what} {place}: {why}")))
        });
        let before = std::mem::replace(&mut self.troubles, troubles.collect());
        for (_, trouble) in self.troubles.iter().filter(|(key, it)| before.get(key) != Some(it)) {
            warn!("{trouble}");
        }
        for key in before.keys().filter(|key| !self.troubles.contains_key(key)) {
            info!(port = %name(*key), "the port conflict with a host process is resolved");
        }
    }

    /// Binds the TCP ports that are served, and lets go of the others.
    fn reserve(&mut self, plan: &Plan, serving: &BTreeMap<IpAddr, u32>) {
        // Most plans change only backends.
        let inputs = (&plan.frontends, &plan.bound, serving);
        if self.reserved_for.as_ref().is_some_and(|it| (&it.0, &it.1, &it.2) == inputs) {
            return;
        }
        self.bound.retain(|key, _| taken(plan, *key).is_some());
        let bound: usize = self.bound.values().map(BTreeMap::len).sum();
        let mut room = most_reserved().saturating_sub(bound);
        let (mut too_many, mut is_complete) = (false, true);
        let tcp = |key: &u32| key >> 16 == Protocol::Tcp.index();
        for (key, frontend) in
            plan.frontends.iter().filter(|(key, it)| tcp(key) && !it.is_host_network())
        {
            let only_on = only_on(plan, *key, serving);
            let serving = only_on.as_ref().unwrap_or(serving);
            let served = |is_loopback: bool| {
                let served = serving.iter().filter(|(_, bits)| *bits & frontend.flags == 0);
                let served = served.map(|(address, _)| *address);
                served.filter(move |address| address.is_loopback() == is_loopback)
            };
            let wanted = served(false).take(RESERVED_MAX).chain(served(true).take(1));
            let wanted: Vec<IpAddr> = wanted.collect();
            let bound = self.bound.entry(*key).or_default();
            bound.retain(|address, _| wanted.contains(address));
            for address in wanted {
                if bound.contains_key(&address) {
                    continue;
                }
                if room == 0 {
                    too_many = true;
                    break;
                }
                if let Some(socket) = bind_to(SocketAddr::new(address, port(*key))) {
                    bound.insert(address, socket);
                    room -= 1;
                } else {
                    is_complete = false;
                }
            }
        }
        if too_many && !self.too_many {
            warn!("the open file limit is too low to reserve all published ports on the host");
        }
        self.too_many = too_many;
        self.reserved_for = (is_complete && !too_many)
            .then(|| (plan.frontends.clone(), plan.bound.clone(), serving.clone()));
    }
}

/// A port's frontend, if it takes packets away from the host's sockets.
fn taken(plan: &Plan, key: u32) -> Option<&Frontend> {
    plan.frontends.get(&key).filter(|frontend| !frontend.is_host_network())
}

/// The node's addresses on which a port is published, if that is not all.
fn only_on(
    plan: &Plan,
    key: u32,
    serving: &BTreeMap<IpAddr, u32>,
) -> Option<BTreeMap<IpAddr, u32>> {
    plan.frontends.get(&key).filter(|frontend| frontend.is_only_bound())?;
    let has_it = |ip: &IpAddr| {
        plan.bound.contains_key(&BoundKey { index: key, pad: 0, address: address_bytes(*ip) })
    };
    Some(serving.iter().filter(|(ip, _)| has_it(ip)).map(|(ip, bits)| (*ip, *bits)).collect())
}

/// Where a port is left to the host: `here`, or `on 10.0.0.5`.
fn place(left: u32, serving: &BTreeMap<IpAddr, u32>) -> String {
    let (is_left, others): (Vec<_>, Vec<_>) = serving
        .iter()
        .filter(|(address, _)| !address.is_loopback())
        .partition(|(_, bits)| *bits & left != 0);
    if others.is_empty() {
        return "here".to_owned();
    }
    if is_left.is_empty() {
        return "on the loopback".to_owned();
    }
    let addresses: Vec<String> = is_left.iter().map(|(address, _)| address.to_string()).collect();
    format!("on {}", addresses.join(", "))
}

/// How many sockets may be open for reserved ports.
fn most_reserved() -> usize {
    let open = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(now, _)| now);
    usize::try_from(open / RESERVED_PART).unwrap_or(usize::MAX)
}

/// `22/tcp`.
fn name(key: u32) -> String {
    let protocol = if key >> 16 == Protocol::Tcp.index() { "tcp" } else { "udp" };
    format!("{}/{protocol}", port(key))
}

/// The ports of these listeners, as frontends, each with the bits of the addresses where the
/// programs would take what is for them.
fn listening(listeners: &[Listener], serving: &BTreeMap<IpAddr, u32>) -> BTreeSet<(u32, u32)> {
    let single = |address: &IpAddr| {
        let bits = serving.get(address).map(|bits| bits & !(ANY_IPV4 | ANY_IPV6));
        bits.filter(|bits| *bits != 0)
    };
    let mut found = BTreeSet::new();
    for &(protocol, address, port) in listeners {
        let key = protocol.index() << 16 | u32::from(port);
        match address {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => found.extend([(key, ANY_IPV4)]),
            // It takes IPv4's clients, too, unless it says otherwise, which nobody tells.
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => found.extend([(key, ANY_IPV4), (key, ANY_IPV6)]),
            address => found.extend(single(&address).map(|bit| (key, bit))),
        }
    }
    found
}

/// A frontend's port.
fn port(key: u32) -> u16 {
    u16::try_from(key & 0xffff).expect("a key's low half is a port")
}

/// Binds a TCP port of an address, so that nobody can have it there, nor everywhere.
fn bind_to(address: SocketAddr) -> Option<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let fd = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).ok()?;
    bind(fd.as_raw_fd(), &SockaddrStorage::from(address)).ok().map(|()| fd)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_port_of_the_hosts_is_left_to_it_until_it_has_been_free_for_a_while() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let key = u32::from(listener.local_addr().unwrap().port());
        let (mut ports, began) = (Ports::new(None, Instant::now()), Instant::now());
        let mut is_left = |after| is_left(&mut ports, key, began + after);
        assert!(is_left(Duration::ZERO));
        drop(listener);
        assert!(is_left(FREE_FOR / 2));
        assert!(!is_left(FREE_FOR));
        assert!(TcpListener::bind(("127.0.0.1", port(key))).is_err());
    }

    #[test]
    fn after_a_boot_a_port_waits_a_while_for_the_process_that_had_it() {
        let directory = tempfile::tempdir().unwrap();
        let (file, now) = (directory.path().join("listeners"), Instant::now());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let key = u32::from(listener.local_addr().unwrap().port());
        let left = |(ports, held): &mut (Ports, Plan), bit: Option<u32>, after| {
            let serving = bit.map(|bit| (Ipv4Addr::LOCALHOST.into(), ANY_IPV4 | bit));
            let frontend = Frontend { service: 5, ..Frontend::default() };
            let mut plan = Plan { frontends: [(key, frontend)].into(), ..Plan::default() };
            ports.admit(&mut plan, held, &serving.into_iter().collect(), now + after);
            *held = plan;
            held.frontends[&key].flags & LEFT_TO_HOST
        };
        let boot = || (Ports::new(Some(file.clone()), now), Plan::default());
        assert_eq!(left(&mut boot(), Some(1 << 10), Duration::ZERO), 1 << 10);
        drop(listener);
        // This daemon ends before it has its assignments.
        boot().0.admit(&mut Plan::default(), &Plan::default(), &BTreeMap::new(), now);
        let mut node = boot();
        // The address comes late, and gets another bit.
        assert_eq!(left(&mut node, None, Duration::ZERO), 0);
        assert_eq!(left(&mut node, Some(1 << 11), FREE_FOR / 2), 1 << 11);
        assert_eq!(left(&mut node, Some(1 << 11), FREE_FOR), 0);
        assert!(!file.exists());
    }

    /// Whether a service's first plan leaves this TCP port to the host.
    fn is_left(ports: &mut Ports, key: u32, now: Instant) -> bool {
        let serving = BTreeMap::from([(Ipv4Addr::LOCALHOST.into(), ANY_IPV4 | 1 << 10)]);
        let frontend = Frontend { service: 5, ..Frontend::default() };
        let mut plan = Plan { frontends: [(key, frontend)].into(), ..Plan::default() };
        ports.admit(&mut plan, &Plan::default(), &serving, now);
        plan.frontends[&key].flags & LEFT_TO_HOST != 0
    }

    #[test]
    fn a_saved_listener_outlasts_a_slow_shutdown() {
        let directory = tempfile::tempdir().unwrap();
        let (file, now) = (directory.path().join("listeners"), Instant::now());
        let start = || Ports::new(Some(file.clone()), now);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let key = u32::from(listener.local_addr().unwrap().port());
        let mut ports = start();
        assert!(is_left(&mut ports, key, now));
        ports.shut_down(now);
        drop(listener);
        assert!(is_left(&mut ports, key, now + FREE_FOR * 10));
        assert!(is_left(&mut start(), key, now));
    }

    #[test]
    fn the_host_keeps_the_addresses_that_it_listens_on_and_no_others() {
        let addresses = ["127.0.0.1", "127.0.0.2", "::1"].map(|it| it.parse::<IpAddr>().unwrap());
        let [one, two, six] = addresses;
        let serving = BTreeMap::from([
            (one, ANY_IPV4 | 1 << 10),
            (two, ANY_IPV4 | 1 << 11),
            (six, ANY_IPV6 | 1 << 12),
        ]);
        let check = |at: &str, expected: u32| {
            let listener = TcpListener::bind((at, 0)).unwrap();
            let key = u32::from(listener.local_addr().unwrap().port());
            let found =
                listening(&servers(), &serving).into_iter().filter(|(port, _)| *port == key);
            assert_eq!(found.fold(0, |all, (_, bit)| all | bit), expected, "{at}");
        };
        check("127.0.0.1", 1 << 10);
        check("127.0.0.2", 1 << 11);
        check("127.0.0.3", 0);
        check("0.0.0.0", ANY_IPV4);
        check("::1", 1 << 12);
        check("::", ANY_IPV4 | ANY_IPV6);
    }

    #[test]
    fn users_read_where_the_host_has_a_port() {
        let of = |address: &str, bits: u32| (address.parse::<IpAddr>().unwrap(), bits);
        let serving = BTreeMap::from([
            of("127.0.0.1", ANY_IPV4 | 1 << 10),
            of("10.0.0.5", ANY_IPV4 | 1 << 11),
            of("fd00::5", ANY_IPV6 | 1 << 12),
        ]);
        let check = |left, expected| assert_eq!(place(left, &serving), expected, "{left:x}");
        check(ANY_IPV4 | ANY_IPV6, "here");
        check(ANY_IPV4, "on 10.0.0.5");
        check(1 << 12, "on fd00::5");
        check(1 << 10, "on the loopback");
    }

    #[test]
    fn a_port_is_named_as_users_write_it() {
        assert_eq!((name(22).as_str(), name(1 << 16 | 53).as_str()), ("22/tcp", "53/udp"));
    }
}
