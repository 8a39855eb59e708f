//! The advertise address, and the others that a node listens at and sends from.
//!
//! Without a flag it is the address by which a joining node reaches its manager, as in Docker, else
//! the best one that the host has: see [`choose`].

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use ipnetwork::IpNetwork;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use shoal_config::{Advertise, IpOrInterface};

use super::interfaces::{self, Kind};

/// Why no address can be chosen.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// There is none that others could reach.
    #[error("could not find the system's IP address - specify one with --advertise-addr")]
    None,
    /// There are several and the user must choose.
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses \
         ({}) - specify one with --advertise-addr",
        found.join(", ")
    )]
    Several {
        /// `10.0.0.1 on eth0`.
        found: Vec<String>,
    },
    /// The interface is not there or has no address.
    #[error(
        "interface {interface} is missing or has no IP address: this machine has {}",
        list(found)
    )]
    Interface {
        /// Its name.
        interface: String,
        /// `10.0.0.1 on eth0`.
        found: Vec<String>,
    },
    /// It is another machine's, or nobody's.
    #[error(
        "{address} is not an address of this machine ({}): specify a local address or an interface",
        if found.is_empty() { "it has none".to_owned() } else { found.join(", ") }
    )]
    NotHere {
        /// As given.
        address: IpAddr,
        /// `10.0.0.1 on eth0`.
        found: Vec<String>,
    },
    /// `0.0.0.0` cannot be reached.
    #[error("{address} cannot be advertised: specify an address that other nodes can reach")]
    Unspecified {
        /// As given.
        address: IpAddr,
    },
}

fn list(found: &[String]) -> String {
    if found.is_empty() { "none".to_owned() } else { found.join(", ") }
}

/// An interface's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub(super) interface: String,
    pub(super) address: IpAddr,
    subnet: IpNetwork,
    kind: Kind,
    /// It is [secondary](is_secondary) or temporary, or its interface has no carrier.
    is_spare: bool,
}

impl Address {
    /// Whether another machine might reach it, so that it can be chosen without being named.
    fn is_usable(&self) -> bool {
        is_routable(self.address)
    }

    fn show(&self) -> String {
        format!("{} on {}", self.address, self.interface)
    }
}

pub fn is_routable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local() && !v4.is_unspecified(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    }
}

/// Whether a member's new address is probably just the first that its interface got at a boot:
/// link-local addresses and those of the other family may come before DHCP has answered.
pub fn is_premature(had: IpAddr, new: IpAddr, addresses: &[Address]) -> bool {
    let is_worse = is_routable(had) && (!is_routable(new) || had.is_ipv4() != new.is_ipv4());
    is_worse && here(had, addresses).is_err()
}

/// Addresses of this network namespace.
///
/// # Errors
/// The system refuses to list them.
pub fn addresses() -> anyhow::Result<Vec<Address>> {
    let (kinds, mut listed) = (interfaces::kinds()?, Vec::new());
    let is_passing = interfaces::addresses()?;
    for entry in getifaddrs()? {
        let up = entry.flags.contains(InterfaceFlags::IFF_UP);
        let Some(address) = entry.address.filter(|_| up).and_then(ip_of) else { continue };
        // A floating IP that this node holds for now.
        if !is_passing.contains_key(&address) {
            continue;
        }
        let mask = entry.netmask.and_then(ip_of);
        let subnet = mask.and_then(|mask| IpNetwork::with_netmask(address, mask).ok());
        let has_carrier = entry.flags.contains(InterfaceFlags::IFF_RUNNING);
        listed.push((entry.interface_name, subnet.unwrap_or_else(|| address.into()), has_carrier));
    }
    let address = |(interface, subnet, has_carrier): &(String, IpNetwork, bool)| {
        let siblings = listed.iter().filter(|(other, ..)| link_of(other) == link_of(interface));
        let siblings: Vec<IpNetwork> = siblings.map(|(_, subnet, _)| *subnet).collect();
        Address {
            interface: interface.clone(),
            address: subnet.ip(),
            subnet: *subnet,
            kind: kinds.get(link_of(interface)).copied().unwrap_or_default(),
            is_spare: !has_carrier
                || is_secondary(*subnet, &siblings)
                || is_passing.get(&subnet.ip()) == Some(&true),
        }
    };
    Ok(listed.iter().map(address).collect())
}

fn ip_of(storage: SockaddrStorage) -> Option<IpAddr> {
    let v4 = storage.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| storage.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}

/// An alias is listed as `eth0:1`.
fn link_of(interface: &str) -> &str {
    interface.split(':').next().unwrap_or_default()
}

/// Whether the kernel sends to an IPv4 address's subnet from another address of its link: an
/// earlier one with that prefix, or one whose subnet holds this /32, as floating addresses are.
///
/// * `of_link` - in the kernel's order, with this one.
fn is_secondary(own: IpNetwork, of_link: &[IpNetwork]) -> bool {
    let is_floating = own.prefix() == 32;
    let mut around = of_link.iter().filter(|it| it.contains(own.ip()));
    let primary =
        around.find(|it| if is_floating { it.prefix() < 32 } else { it.prefix() == own.prefix() });
    own.is_ipv4() && primary.is_some_and(|primary| primary.ip() != own.ip())
}

/// The address from which this host sends to another. No packet is sent to find out.
pub fn source_towards(peer: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// What is known of the address that a node needs.
#[derive(Clone, Copy, Debug)]
pub enum Hint<'a> {
    /// A new node: the source addresses towards its managers, if it joins.
    New(&'a [IpAddr]),
    /// A member: the address by which the others know it, and what [`interface_among_several`]
    /// said of that.
    Member(IpAddr, Option<&'a str>),
}

/// The interface that has an address, if another one could be chosen by mistake while it is down.
pub fn interface_among_several(address: IpAddr, addresses: &[Address]) -> Option<String> {
    let own = addresses.iter().find(|it| it.address == address)?;
    let mut others = addresses.iter().filter(|it| it.interface != own.interface);
    others.any(|it| it.is_usable() && it.kind != Kind::LocalBridge).then(|| own.interface.clone())
}

/// The address that this node has the others use, with its port.
///
/// # Errors
/// None or several could be meant.
pub fn advertise(
    wanted: Option<&Advertise>,
    listen: SocketAddr,
    hint: Hint<'_>,
    addresses: &[Address],
) -> Result<SocketAddr, AddressError> {
    let port = wanted.and_then(|wanted| wanted.port).unwrap_or_else(|| listen.port());
    // The other nodes are of a member's family.
    let is_of_family = |it: &&Address| match hint {
        Hint::Member(had, _) if is_routable(had) => it.address.is_ipv4() == had.is_ipv4(),
        _ => true,
    };
    let addresses: &[Address] = &addresses.iter().filter(is_of_family).cloned().collect::<Vec<_>>();
    let address = match wanted {
        Some(wanted) => match (&wanted.host, hint) {
            // The order of an interface's addresses may have changed.
            (IpOrInterface::Interface(name), Hint::Member(had, _))
                if is_routable(had)
                    && addresses.iter().any(|it| it.interface == *name && it.address == had) =>
            {
                had
            }
            (host, _) => lookup(host, addresses)?,
        },
        // Who listens on one address only can be reached at no other.
        None if !listen.ip().is_unspecified() => listen.ip(),
        None => detect(hint, addresses)?,
    };
    if address.is_unspecified() {
        return Err(AddressError::Unspecified { address });
    }
    Ok(SocketAddr::new(address, port))
}

/// Where a manager's port is opened; `0.0.0.0` is everywhere.
///
/// # Errors
/// The interface has no address.
pub fn listen(
    wanted: &Advertise,
    port: u16,
    addresses: &[Address],
) -> Result<SocketAddr, AddressError> {
    let address = lookup(&wanted.host, addresses)?;
    Ok(SocketAddr::new(address, wanted.port.unwrap_or(port)))
}

/// The address that carries packets between nodes.
///
/// # Errors
/// The interface has none.
pub fn data_path(
    wanted: Option<&IpOrInterface>,
    advertised: SocketAddr,
    addresses: &[Address],
) -> Result<IpAddr, AddressError> {
    let Some(wanted) = wanted else { return Ok(advertised.ip()) };
    // Of an interface, the advertised address's family if it has both.
    let alike = addresses
        .iter()
        .filter(|it| it.is_usable() && it.address.is_ipv4() == advertised.is_ipv4());
    match advertised {
        SocketAddr::V6(_) => lookup(wanted, &alike.cloned().collect::<Vec<_>>())
            .or_else(|_| lookup(wanted, addresses)),
        SocketAddr::V4(_) => lookup(wanted, addresses),
    }
}

/// The host's own address behind one that it does not have, as with 1:1 NAT in clouds; `None` if it
/// has the address itself.
///
/// * `source` - what the host sends from towards the address; `None` where NAT is out of question.
///
/// # Errors
/// The address is a neighbour's, or nothing leads to it.
pub fn behind_nat(
    address: IpAddr,
    source: Option<IpAddr>,
    addresses: &[Address],
) -> Result<Option<IpAddr>, AddressError> {
    let is_on_link = addresses.iter().any(|it| it.subnet.contains(address));
    match source {
        Some(source) if !is_on_link && is_routable(address) && is_routable(source) => {
            Ok(Some(source))
        }
        _ => here(address, addresses).map(|()| None),
    }
}

/// The address that a new node would take in the other IP family than this one's.
pub fn of_other_family(than: IpAddr, sources: &[IpAddr], addresses: &[Address]) -> Option<IpAddr> {
    let others = addresses.iter().filter(|it| it.address.is_ipv4() != than.is_ipv4());
    choose(sources, &others.cloned().collect::<Vec<_>>()).ok()
}

/// Others would be sent to a machine that does not know this cluster.
fn here(address: IpAddr, addresses: &[Address]) -> Result<(), AddressError> {
    if addresses.iter().any(|here| here.address == address) {
        return Ok(());
    }
    let found = addresses.iter().filter(|here| here.is_usable()).map(Address::show).collect();
    Err(AddressError::NotHere { address, found })
}

fn lookup(wanted: &IpOrInterface, addresses: &[Address]) -> Result<IpAddr, AddressError> {
    match wanted {
        IpOrInterface::Ip(ip) => Ok(*ip),
        IpOrInterface::Interface(name) => {
            let on = |v4: bool| {
                let of = |a: &&Address| a.interface == *name && a.address.is_ipv4() == v4;
                // A link-local or secondary address is worth taking only where there is no other.
                let best = addresses.iter().filter(of).min_by_key(|a| (!a.is_usable(), a.is_spare));
                best.map(|a| a.address)
            };
            let none = || AddressError::Interface {
                interface: name.clone(),
                found: addresses.iter().filter(|a| a.is_usable()).map(Address::show).collect(),
            };
            on(true).or_else(|| on(false)).ok_or_else(none)
        }
    }
}

fn detect(hint: Hint<'_>, addresses: &[Address]) -> Result<IpAddr, AddressError> {
    match hint {
        Hint::New(sources) => choose(sources, addresses),
        // At a boot its interface may have no address yet, while another has.
        Hint::Member(had, interface) => {
            let may_be = |it: &&Address| match interface {
                Some(interface) => it.interface == interface,
                None => it.kind != Kind::LocalBridge || it.address == had,
            };
            // Without its own address, a floating one may be the primary by now.
            let as_equals = |it: &Address| Address {
                is_spare: it.is_spare && it.address.is_ipv6() && it.address != had,
                ..it.clone()
            };
            choose(&[had], &addresses.iter().filter(may_be).map(as_equals).collect::<Vec<_>>())
        }
    }
}

/// Bridges of containers and VMs go last. Else IPv4 goes before IPv6, then a NIC before a tunnel,
/// then a primary address with carrier before others. Two equals are a choice that is not ours.
fn choose(preferred: &[IpAddr], addresses: &[Address]) -> Result<IpAddr, AddressError> {
    let usable = || addresses.iter().filter(|it| it.is_usable());
    let rank =
        |it: &Address| (it.kind == Kind::LocalBridge, it.address.is_ipv6(), it.kind, it.is_spare);
    let best = usable().min_by_key(|it| rank(it)).ok_or(AddressError::None)?;
    // A manager's name may lead to both families. The kernel prefers temporary IPv6 addresses.
    let may_be =
        |ip: &&IpAddr| usable().any(|it| it.address == **ip && (ip.is_ipv4() || !it.is_spare));
    if let Some(address) = preferred.iter().filter(may_be).min_by_key(|ip| ip.is_ipv6()) {
        return Ok(*address);
    }
    let mut equals: Vec<_> =
        usable().filter(|it| rank(it) == rank(best)).map(Address::show).collect();
    // An interface may have one address with two prefixes.
    equals.dedup();
    if equals.len() > 1 { Err(AddressError::Several { found: equals }) } else { Ok(best.address) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(addresses: &[(&str, &str)]) -> Vec<Address> {
        let address = |&(interface, address): &(&str, &str)| Address {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
            subnet: IpNetwork::new(address.parse().unwrap(), 24).unwrap(),
            kind: match interface {
                "docker0" | "virbr0" => Kind::LocalBridge,
                "lo" | "wg0" => Kind::Virtual,
                _ => Kind::Nic,
            },
            is_spare: false,
        };
        addresses.iter().map(address).collect()
    }

    fn check(
        wanted: Option<&str>,
        listen: &str,
        on: &[(&str, &str)],
        expected: Result<&str, &str>,
    ) {
        let wanted = wanted.map(|wanted| wanted.parse().unwrap());
        let got = advertise(wanted.as_ref(), listen.parse().unwrap(), Hint::New(&[]), &machine(on));
        let got = got.and_then(|got| behind_nat(got.ip(), None, &machine(on)).map(|_| got));
        let got = got.map(|got| got.to_string()).map_err(|error| error.to_string());
        assert_eq!(got, expected.map(str::to_owned).map_err(str::to_owned));
    }

    const ANY: &str = "0.0.0.0:2377";

    #[test]
    fn the_only_address_is_advertised_and_ipv4_goes_first() {
        check(None, ANY, &[("eth0", "10.0.0.1")], Ok("10.0.0.1:2377"));
        check(None, ANY, &[("eth0", "fd88::1"), ("eth0", "10.0.0.1")], Ok("10.0.0.1:2377"));
        check(None, ANY, &[("eth0", "fd88::1")], Ok("[fd88::1]:2377"));
        check(None, "10.0.0.9:99", &[("eth0", "10.0.0.9")], Ok("10.0.0.9:99"));
        let with_own = [("lo", "127.0.0.1"), ("lo", "::1"), ("eth0", "10.0.0.1")];
        check(None, ANY, &with_own, Ok("10.0.0.1:2377"));
    }

    #[test]
    fn bridges_of_containers_and_tunnels_count_only_where_there_is_nothing_else() {
        let (docker, vms) = (("docker0", "172.17.0.1"), ("virbr0", "192.168.122.1"));
        let vpn = ("wg0", "10.9.0.1");
        check(None, ANY, &[docker, vms, vpn, ("eth0", "10.0.0.1")], Ok("10.0.0.1:2377"));
        check(None, ANY, &[docker, ("eth0", "fd88::1")], Ok("[fd88::1]:2377"));
        check(None, ANY, &[docker, vpn, ("eth0", "fd88::1")], Ok("10.9.0.1:2377"));
        check(None, ANY, &[docker], Ok("172.17.0.1:2377"));
    }

    #[test]
    fn an_address_that_reaches_the_cluster_is_taken_while_the_host_has_it() {
        let on = [("eth0", "10.0.2.15"), ("eth1", "10.1.0.1"), ("eth1", "fd88::1")];
        let on = machine(&[&on[..], &[("lo", "127.0.0.1")]].concat());
        let chosen = |preferred: &[&str]| {
            let preferred: Vec<IpAddr> = preferred.iter().map(|it| it.parse().unwrap()).collect();
            choose(&preferred, &on).ok().map(|address| address.to_string())
        };
        assert_eq!(chosen(&["10.1.0.1", "10.0.2.15"]).as_deref(), Some("10.1.0.1"));
        assert_eq!(chosen(&["10.7.0.1", "fd88::1", "10.0.2.15"]).as_deref(), Some("10.0.2.15"));
        assert_eq!(chosen(&["127.0.0.1"]), None);
    }

    #[test]
    fn a_member_follows_its_interface_and_moves_to_no_other_while_that_is_down() {
        let (docker, nat) = (("docker0", "172.17.0.1"), ("eth0", "10.0.2.15"));
        let had = "10.9.0.1".parse().unwrap();
        let check = |before: &[_], now: &[_], expected: Option<&str>| {
            let interface = interface_among_several(had, &machine(before));
            let detected = detect(Hint::Member(had, interface.as_deref()), &machine(now));
            assert_eq!(detected.ok().map(|it| it.to_string()).as_deref(), expected, "{now:?}");
        };
        let by_vpn = [docker, nat, ("wg0", "10.9.0.1")];
        check(&by_vpn, &by_vpn, Some("10.9.0.1"));
        check(&by_vpn, &[docker, nat], None);
        check(&by_vpn, &[docker, nat, ("wg0", "10.9.0.2")], Some("10.9.0.2"));
        let by_its_only_nic = [docker, ("eth0", "10.9.0.1")];
        check(&by_its_only_nic, &[docker], None);
        check(&by_its_only_nic, &[docker, ("ens3", "10.7.0.1")], Some("10.7.0.1"));
    }

    #[test]
    fn a_member_waits_for_its_ipv4_address_and_leaves_a_link_local_one() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let premature = |new, on: &[_]| is_premature(ip("10.0.0.1"), ip(new), &machine(on));
        for early in ["fe80::1", "fd88::1", "169.254.0.1"] {
            assert!(premature(early, &[("eth1", early)]), "{early}");
        }
        assert!(!premature("10.0.0.2", &[("eth1", "10.0.0.2")]));
        let both = [("eth1", "fe80::1"), ("eth1", "10.0.0.1")];
        assert!(!premature("fe80::1", &both), "the operator asks for it");

        let (wanted, had) = ("eth1".parse().unwrap(), Hint::Member(ip("fe80::1"), None));
        let now = advertise(Some(&wanted), ANY.parse().unwrap(), had, &machine(&both));
        assert_eq!(now.unwrap().ip(), ip("10.0.0.1"));
    }

    #[test]
    fn a_later_address_of_a_subnet_and_a_floating_one_in_it_are_secondary() {
        let link = ["10.0.0.50/32", "10.0.0.5/24", "10.0.0.6/24", "10.1.0.5/24", "192.0.2.1/32"];
        let link = [&link[..], &["fd88::1/64", "fd88::2/64"]].concat();
        let link: Vec<IpNetwork> = link.iter().map(|it| it.parse().unwrap()).collect();
        let secondary = link.iter().filter(|it| is_secondary(**it, &link));
        let secondary: Vec<_> = secondary.map(ToString::to_string).collect();
        assert_eq!(secondary, ["10.0.0.50/32", "10.0.0.6/24"]);
    }

    #[test]
    fn a_new_node_takes_the_primary_address_and_a_member_keeps_its_own() {
        let mut on = machine(&[("eth0", "10.0.0.2"), ("eth0", "10.0.0.1"), ("eth0", "10.0.0.1")]);
        on[0].is_spare = true;
        let chosen = |wanted: Option<&str>, hint| {
            let wanted = wanted.map(|wanted| wanted.parse().unwrap());
            let address = advertise(wanted.as_ref(), ANY.parse().unwrap(), hint, &on);
            address.map_or_else(|_| "none".to_owned(), |address| address.ip().to_string())
        };
        let member = |had: &str| Hint::Member(had.parse().unwrap(), None);
        assert_eq!(chosen(None, Hint::New(&[])), "10.0.0.1");
        assert_eq!(chosen(Some("eth0"), Hint::New(&[])), "10.0.0.1");
        assert_eq!(chosen(None, member("10.0.0.2")), "10.0.0.2");
        assert_eq!(chosen(Some("eth0"), member("10.0.0.2")), "10.0.0.2");
        assert_eq!(chosen(None, member("10.0.0.3")), "none");
    }

    #[test]
    fn several_addresses_are_the_users_choice() {
        check(
            None,
            ANY,
            &[("eth0", "10.0.0.1"), ("eth1", "10.1.0.1")],
            Err("could not choose an IP address to advertise since this system has multiple \
                 addresses (10.0.0.1 on eth0, 10.1.0.1 on eth1) - specify one with \
                 --advertise-addr"),
        );
        check(
            Some("eth1"),
            ANY,
            &[("eth0", "10.0.0.1"), ("eth1", "10.1.0.1")],
            Ok("10.1.0.1:2377"),
        );
        check(Some("10.0.0.1:5"), ANY, &[("eth0", "10.0.0.1")], Ok("10.0.0.1:5"));
        check(Some("127.0.0.1"), ANY, &[("lo", "127.0.0.1")], Ok("127.0.0.1:2377"));
    }

    #[test]
    fn an_address_that_cannot_be_reached_is_refused() {
        check(
            None,
            ANY,
            &[],
            Err("could not find the system's IP address - specify one with --advertise-addr"),
        );
        check(
            Some("eth7"),
            ANY,
            &[],
            Err("interface eth7 is missing or has no IP address: this machine has none"),
        );
        check(
            Some("eth7"),
            ANY,
            &[("eth0", "10.0.0.1"), ("eth1", "10.1.0.1")],
            Err(
                "interface eth7 is missing or has no IP address: this machine has 10.0.0.1 on eth0, 10.1.0.1 on eth1",
            ),
        );
        check(
            Some("0.0.0.0"),
            ANY,
            &[],
            Err("0.0.0.0 cannot be advertised: specify an address that other nodes can reach"),
        );
        check(
            Some("10.9.9.9"),
            ANY,
            &[("lo", "127.0.0.1"), ("eth0", "10.0.0.1")],
            Err("10.9.9.9 is not an address of this machine (10.0.0.1 on eth0): specify a local \
                 address or an interface"),
        );
        let advertised = "10.0.0.1:2377".parse().unwrap();
        let data_path = |wanted: &str| {
            let on = machine(&[("eth0", "10.0.0.1"), ("eth1", "10.1.0.1")]);
            data_path(Some(&wanted.parse().unwrap()), advertised, &on)
        };
        assert_eq!(data_path("eth1"), Ok("10.1.0.1".parse().unwrap()));
    }

    #[test]
    fn an_address_beyond_a_router_is_taken_for_nat_and_a_neighbours_is_not() {
        let on = machine(&[("eth0", "10.0.0.1")]);
        let own = Some(on[0].address);
        let behind = |address: &str, source| behind_nat(address.parse().unwrap(), source, &on).ok();
        assert_eq!(behind("10.0.0.1", own), Some(None));
        assert_eq!(behind("198.51.100.1", own), Some(own));
        assert_eq!([behind("198.51.100.1", None), behind("10.0.0.2", own)], [None, None]);
    }

    #[test]
    fn an_ipv6_node_takes_no_temporary_address_and_stays_in_its_family() {
        let mut on = machine(&[("eth0", "fd88::99"), ("eth0", "fd88::1"), ("eth0", "10.0.0.1")]);
        on[0].is_spare = true;
        let [temporary, lasting, ipv4] = [0, 1, 2].map(|at| on[at].address);
        assert_eq!(choose(&[temporary], &on[..2]), Ok(lasting));
        assert_eq!(choose(&[lasting], &on), Ok(lasting));
        assert_eq!(of_other_family(ipv4, &[ipv4], &on), Some(lasting));
        let moved = Hint::Member("fd77::1".parse().unwrap(), None);
        assert_eq!(advertise(None, ANY.parse().unwrap(), moved, &on).unwrap().ip(), lasting);
    }
}
