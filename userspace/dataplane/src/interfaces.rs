//! The interfaces that a node's data plane stands on: the uplinks, which are chosen among the
//! host's, and the VXLAN device, which is made. Tasks' interfaces are elsewhere, and so is what
//! happens to the uplinks once they are chosen.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv6Addr};

use tracing::debug;

use crate::error::{Error, LoadError};
use crate::local_routes;
use crate::loopback::LOOPBACK;
use crate::net::{Interface, Net, errno, failed};
use crate::options::Options;

/// What the host has at one moment.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) interfaces: Vec<Interface>,
    /// Addresses of global scope, with the index of their interface.
    pub(crate) addresses: Vec<(u32, IpAddr)>,
    /// Those of IPv6 that an interface keeps, the most useful first.
    pub(crate) lasting: Vec<(u32, Ipv6Addr)>,
    /// Addresses that are the host's by a route alone.
    pub(crate) routed: Vec<IpAddr>,
    /// Indexes of the interfaces that a default route leads out of.
    exits: BTreeSet<u32>,
}

impl Seen {
    pub(crate) async fn read(net: &Net, options: &Options) -> Result<Self, Error> {
        // A host may have a million routes: whoever names the uplinks spares it their reading.
        let exits = if options.uplinks.is_empty() { net.exits().await? } else { BTreeSet::new() };
        let (interfaces, addresses) = (net.interfaces().await?, net.addresses().await?);
        let lasting = net.lasting_addresses().await?;
        let routed = local_routes::addresses().await?;
        Ok(Self { interfaces, addresses, lasting, routed, exits })
    }

    /// Addresses that are on no link: balancers that let the servers answer clients themselves, and
    /// anycast, have their addresses there.
    pub(crate) fn parked(&self) -> impl Iterator<Item = IpAddr> {
        let is_parked = |index: u32| {
            let of = self.interfaces.iter().find(|it| it.index == index);
            of.is_some_and(|it| it.is_dummy || it.name == LOOPBACK)
        };
        let on_none = self.addresses.iter().filter(move |(index, _)| is_parked(*index));
        on_none.map(|(_, address)| *address).chain(self.routed.iter().copied())
    }

    /// * `interface` - its index.
    pub(crate) fn has_address(&self, interface: u32) -> bool {
        self.addresses.iter().any(|(index, _)| *index == interface)
    }

    /// Whether both listings have an interface: either may have been cut.
    pub(crate) fn has_all_of(&self, interface: u32) -> bool {
        self.has_address(interface) && self.interfaces.iter().any(|it| it.index == interface)
    }
}

/// The uplinks among a host's interfaces.
#[derive(Debug)]
pub(crate) struct Choice {
    /// The data path's first, unless that is missing.
    pub(crate) uplinks: Vec<Interface>,
    /// Names of those that would be, were they Ethernet interfaces.
    pub(crate) passed_over: Vec<String>,
    /// Why the data path has none.
    pub(crate) missing: Option<LoadError>,
}

/// Chooses the interfaces that clients and nodes are reached through: those that the user names, or
/// else the one that holds the data path's address and all that have an address and a default
/// route.
///
/// * `held` - indexes of those that are uplinks. They stay as long as they have an address: a route
///   may be away for the moment of its renewal, and who lost his programs for it would lose all
///   connections.
/// * `awaited` - indexes of those whose addresses may be back in a moment: they count as having
///   one.
pub(crate) fn choose(
    options: &Options,
    seen: &Seen,
    held: &BTreeSet<u32>,
    awaited: &BTreeSet<u32>,
) -> Choice {
    let holder = seen.addresses.iter().find(|(_, address)| *address == options.data_path_addr);
    let holds = |it: &Interface| holder.is_some_and(|(index, _)| *index == it.index);
    let has_address = |it: &Interface| seen.has_address(it.index) || awaited.contains(&it.index);
    let is_wanted = |it: &&Interface| {
        if options.uplinks.is_empty() {
            let leads_out = seen.exits.contains(&it.index) || held.contains(&it.index);
            holds(it) || (leads_out && has_address(it))
        } else {
            let mut named = options.uplinks.iter();
            named.any(|name| *name == it.name || (fits(name, &it.name) && has_address(it)))
        }
    };
    let others = seen.interfaces.iter().filter(|it| !options.is_own(it));
    let (mut uplinks, no_ethernet): (Vec<Interface>, Vec<Interface>) =
        others.filter(is_wanted).cloned().partition(|it| it.mac.is_some());
    if uplinks.len() > 1 {
        // What comes by the loopback is served there.
        uplinks.retain(|it| it.name != LOOPBACK);
    }
    uplinks.sort_by_key(|it| !holds(it));
    let in_the_way = no_ethernet.iter().find(|it| holds(it) || uplinks.is_empty());
    let missing = if let Some(Interface { name, .. }) = in_the_way {
        Some(format!("interface {name} is no Ethernet interface"))
    } else {
        match options.uplinks.as_slice() {
            [] if holder.is_none() => {
                Some(format!("no interface has the address {}", options.data_path_addr))
            }
            [name] if uplinks.is_empty() && !name.contains('*') => {
                Some(format!("interface {name} does not exist"))
            }
            names if uplinks.is_empty() => {
                Some(format!("no interface with an address is called {}", names.join(" or ")))
            }
            _ => None,
        }
    };
    let passed_over = no_ethernet.into_iter().map(|it| it.name).collect();
    Choice { uplinks, passed_over, missing: missing.map(LoadError::Uplink) }
}

/// Whether a name is what a pattern says, in which `*` stands for anything.
pub(crate) fn fits(pattern: &str, name: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else { return pattern == name };
    let Some(rest) = name.strip_prefix(before) else { return false };
    rest.char_indices().map(|(at, _)| at).chain([rest.len()]).any(|at| fits(after, &rest[at..]))
}

/// Why the VXLAN device could not be made or used.
pub(crate) fn vxlan_failed(
    error: rtnetlink::Error,
    options: &Options,
    what: &'static str,
) -> LoadError {
    match errno(&error) {
        Some(libc::EEXIST | libc::EADDRINUSE) => LoadError::VxlanPort { port: options.vxlan_port },
        _ => failed(&options.vxlan_name(), what)(error).into(),
    }
}

/// The VXLAN device, found or made. It is up only where its program has been attached.
pub(crate) async fn vxlan_device(net: &Net, options: &Options) -> Result<Interface, LoadError> {
    let name = options.vxlan_name();
    let port = options.vxlan_port;
    let mut device = net.by_name(&name).await?;
    if let Some(found) = &device {
        match found.vxlan {
            Some((held, true)) if held == port => {}
            Some((_, true)) => {
                net.remove(found.index).await?;
                device = None;
            }
            _ => {
                let alias = found.alias.clone();
                return Err(Error::Taken { interface: name, alias }.into());
            }
        }
    }
    if device.is_none() {
        let made = net.add_vxlan(&name, port).await;
        made.map_err(|error| vxlan_failed(error, options, "make it"))?;
        device = net.by_name(&name).await?;
    }
    let device = device.ok_or_else(|| Error::Missing { interface: name.clone() })?;
    if let Err(error) = net.no_own_address(device.index).await {
        debug!(%error, interface = %name, "the kernel gives it an IPv6 address of its own");
    }
    answer_routes(&name);
    Ok(device)
}

/// Lets programs ask the kernel by which of several uplinks a packet leaves, and XDP to whom: it
/// answers as a router would, and only for an interface that forwards. Nothing is ever forwarded
/// there, because the program at the VXLAN device hands the stack nothing. The setting goes with
/// the device.
fn answer_routes(vxlan: &str) {
    for family in ["ipv4", "ipv6"] {
        let setting = format!("/proc/sys/net/{family}/conf/{vxlan}/forwarding");
        if let Err(error) = fs::write(&setting, "1") {
            // A kernel may be without IPv6.
            debug!(%error, setting, "packets leave by the first uplink alone, and replies not by XDP");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host with these interfaces: name, address if it has one, whether a default route leads
    /// out.
    fn host(interfaces: &[(&str, Option<&str>, bool)]) -> Seen {
        let mut seen = Seen::default();
        for (index, (name, address, exit)) in (1..).zip(interfaces) {
            let mac = (!name.starts_with("tun")).then_some([2; 6]);
            let name = (*name).to_owned();
            seen.interfaces.push(Interface { index, name, mac, ..Interface::default() });
            seen.addresses.extend(address.map(|address| (index, address.parse().unwrap())));
            seen.exits.extend(exit.then_some(index));
        }
        seen
    }

    fn choice(names: &[&str], seen: &Seen, held: &[u32], awaited: &[u32]) -> Choice {
        let uplinks = names.iter().map(|name| (*name).to_owned()).collect();
        let options = Options { uplinks, ..Options::new("/p", [10, 0, 0, 1].into()) };
        let [held, awaited] = [held, awaited].map(|indexes| indexes.iter().copied().collect());
        choose(&options, seen, &held, &awaited)
    }

    fn chosen(names: &[&str], seen: &Seen, held: &[u32]) -> Result<String, String> {
        let choice = choice(names, seen, held, &[]);
        let names: Vec<String> = choice.uplinks.into_iter().map(|it| it.name).collect();
        match choice.missing {
            Some(missing) => Err(missing.to_string()),
            None => Ok(names.join(" ")),
        }
    }

    #[test]
    fn an_interface_that_either_listing_lacks_may_be_there() {
        let whole = || host(&[("lo", None, false), ("eth0", Some("192.0.2.1"), true)]);
        assert!(whole().has_all_of(2));
        assert!(!Seen { addresses: Vec::new(), ..whole() }.has_all_of(2));
        assert!(!Seen { interfaces: Vec::new(), ..whole() }.has_all_of(2));
    }

    #[test]
    fn the_data_path_s_interface_and_those_with_a_default_route_are_uplinks() {
        let two = [("lo", None, false), ("eth0", Some("192.0.2.1"), true)];
        let check = |more: &[(&str, Option<&str>, bool)], held: &[u32], expected: &str| {
            let seen = host(&[&two, more].concat());
            assert_eq!(chosen(&[], &seen, held).as_deref(), Ok(expected), "{more:?}");
        };
        let data_path = ("eth1", Some("10.0.0.1"), false);
        check(&[data_path], &[], "eth1 eth0");
        check(&[data_path, ("eth2", Some("198.51.100.1"), false)], &[], "eth1 eth0");
        check(&[data_path, ("eth2", None, true)], &[], "eth1 eth0");
        check(&[data_path, ("tun0", Some("198.51.100.1"), true)], &[], "eth1 eth0");
        check(&[data_path, ("shoal-vx", Some("198.51.100.1"), true)], &[], "eth1 eth0");
        // One whose route is away stays while it has an address.
        check(&[data_path, ("eth2", Some("198.51.100.1"), false)], &[4], "eth1 eth0 eth2");
        check(&[data_path, ("eth2", None, false)], &[4], "eth1 eth0");
        let nowhere = chosen(&[], &host(&two), &[]);
        assert_eq!(nowhere, Err("no uplink: no interface has the address 10.0.0.1".into()));
        let no_ethernet = chosen(&[], &host(&[("tun0", Some("10.0.0.1"), true)]), &[]);
        assert_eq!(no_ethernet, Err("no uplink: interface tun0 is no Ethernet interface".into()));
        // A routed host has the address on its loopback.
        let routed = host(&[("lo", Some("10.0.0.1"), false), ("eth0", Some("192.0.2.1"), true)]);
        assert_eq!(chosen(&[], &routed, &[]).as_deref(), Ok("eth0"));
    }

    #[test]
    fn addresses_on_no_link_are_those_of_the_loopback_of_dummies_and_by_route() {
        let [lo, dummy, route] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"];
        let of = [
            ("lo", Some(lo), false),
            ("vips", Some(dummy), false),
            ("br0", Some("10.9.0.1"), false),
        ];
        let mut seen = host(&of);
        seen.interfaces[1].is_dummy = true;
        seen.routed = vec![route.parse().unwrap()];
        let parked: Vec<String> = seen.parked().map(|it| it.to_string()).collect();
        assert_eq!(parked, [lo, dummy, route]);
    }

    #[test]
    fn an_uplink_whose_address_is_awaited_stays() {
        let seen = host(&[("eth0", Some("192.0.2.1"), true), ("eth1", None, false)]);
        for names in [&[] as &[_], &["eth*"]] {
            let check = |awaited: &[u32], expected: &[&str]| {
                let choice = choice(names, &seen, &[1, 2], awaited);
                let names: Vec<String> = choice.uplinks.into_iter().map(|it| it.name).collect();
                assert_eq!(names, expected, "{awaited:?}");
            };
            check(&[], &["eth0"]);
            check(&[2], &["eth0", "eth1"]);
        }
    }

    #[test]
    fn who_names_the_uplinks_gets_those() {
        let seen = host(&[
            ("eth0", Some("192.0.2.1"), true),
            ("eth1", Some("10.0.0.1"), false),
            ("eth2", None, false),
            ("tun0", None, false),
        ]);
        let check = |names: &[&str], expected: Result<&str, &str>| {
            let expected = expected.map(str::to_owned).map_err(|it| format!("no uplink: {it}"));
            assert_eq!(chosen(names, &seen, &[]), expected, "{names:?}");
        };
        check(&["eth0"], Ok("eth0"));
        check(&["eth0", "eth1", "eth9"], Ok("eth1 eth0"));
        // A pattern may fit the ports of a bond or a bridge, which have no address.
        check(&["eth*"], Ok("eth1 eth0"));
        check(&["e*2"], Err("no interface with an address is called e*2"));
        check(&["eth2"], Ok("eth2"));
        check(&["nope"], Err("interface nope does not exist"));
        check(&["ens*", "nope"], Err("no interface with an address is called ens* or nope"));
        check(&["tun0"], Err("interface tun0 is no Ethernet interface"));
    }
}
