//! The uplinks, by which clients come in, as the host's interfaces come and go.
//!
//! [`choose`] says which they are. Here, and nowhere else, they get their programs, and the maps
//! what these must know of them. The task in the background asks for it at each of the kernel's
//! reports, for what has changed; a repair has everything attached again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_datapath::abi::{
    DIRECT_BY_UPLINK, DIRECT_RETURN, HAS_FLOATING, NODE_LOCAL, SENDS_ENCRYPTED, SEVERAL_UPLINKS,
    TUNNEL_IN_VPN, VIA_INGRESS,
};
use shoal_routing::driver::{DataplaneStatus, NicHook};
use shoal_routing::floating::{Announce, Floating};
use shoal_routing::ipsec::Table;
use tokio::sync::watch;
use tracing::{info, warn};

use crate::attach::links::Links;
use crate::attach::xdp::{Wanted, XdpNics};
use crate::bpf_maps::addresses::Addresses;
use crate::bpf_maps::ipsec::IpsecPolicies;
use crate::bpf_maps::own_ports;
use crate::bpf_maps::route_classes::RouteClassMap;
use crate::bpf_maps::tables::Settings;
use crate::error::{Error, LoadError};
use crate::floating::HostView;
use crate::host::host_link::Routed;
use crate::host::interfaces::{Choice, HostNetwork, choose, fits};
use crate::host::ipsec;
use crate::host::loopback::LOOPBACK;
use crate::host::net::{Interface, Net};
use crate::host::routes::{OtherRoutes, overruled};
use crate::options::{Options, ReplyMode};

/// How long an uplink with native XDP may be without an address before it is let go.
///
/// A NIC may lose its link when XDP comes or goes, and the host's network manager takes the
/// address of a link that was lost. If XDP followed the address, it would go on like this for ever.
/// So it waits for longer than an address can take to return: a switch with spanning tree lets
/// nothing through for up to 50 s, and DHCP's fifth question comes after 60 s.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(120);

/// Interfaces that do not serve and are named in reports.
const NAMED_MAX: usize = 16;

/// The flags of the node's configuration that follow from its uplinks.
pub(crate) const OF_UPLINKS: u32 =
    SEVERAL_UPLINKS | DIRECT_RETURN | DIRECT_BY_UPLINK | TUNNEL_IN_VPN | HAS_FLOATING;

/// The uplinks, shared by who loads the data plane and the task in the background.
pub(crate) struct Uplinks {
    /// Held while the host's interfaces are read and followed: the last to write has read
    /// last.
    turn: tokio::sync::Mutex<Routed>,
    options: Options,
    pub(crate) ipsec: Arc<IpsecPolicies>,
    held: Mutex<UplinkState>,
}

struct UplinkState {
    links: Arc<Mutex<Links>>,
    xdp: XdpNics,
    /// Whether the XDP links are to be set up again, for other programs or as a repair.
    repairs_xdp: bool,
    settings: Settings,
    addresses: Addresses,
    other_routes: OtherRoutes,
    route_classes: RouteClassMap,
    /// The data path's first, while it is there.
    all: Vec<Uplink>,
    /// The data path's as it was last.
    data_path: Interface,
    /// Interfaces that have uplinks' programs, by index. Not known at first: another process may
    /// have put them anywhere.
    attached: Option<Vec<u32>>,
    /// Whether programs may be attached: not before those of the tasks and the tunnel, nor after
    /// the end.
    may_attach: bool,
    /// As in [`Choice`].
    passed_over: Vec<(String, &'static str)>,
    absent: Absent,
    /// Whether the data path's network was found to carry packets with other nodes' addresses.
    carries_foreign: bool,
    /// Whether the host has IPsec policies that the programs must not bypass.
    has_ipsec: bool,
    host_view: watch::Sender<Arc<HostView>>,
}

/// Since when interfaces have been without an address, by index.
#[derive(Debug, Default)]
struct Absent(BTreeMap<u32, Instant>);

/// One of them.
struct Uplink {
    interface: Interface,
    /// Whether it has been one of [`Choice::main`]. It stays so: a default route may be away for
    /// the moment of its renewal.
    is_main: bool,
    /// Whether its TC programs are attached.
    is_attached: bool,
    /// Why they could not be.
    refusal: Option<String>,
}

impl Uplinks {
    /// * `data_path` - the interface of the data path, as it was found.
    pub(crate) fn new(
        options: Options,
        (links, xdp): (Arc<Mutex<Links>>, XdpNics),
        (settings, addresses, other_routes, route_classes): (
            Settings,
            Addresses,
            OtherRoutes,
            RouteClassMap,
        ),
        ipsec: IpsecPolicies,
        data_path: Interface,
    ) -> Self {
        let held = UplinkState {
            links,
            xdp,
            repairs_xdp: true,
            settings,
            addresses,
            other_routes,
            route_classes,
            all: Vec::new(),
            data_path,
            attached: None,
            may_attach: false,
            passed_over: Vec::new(),
            absent: Absent::default(),
            carries_foreign: false,
            has_ipsec: false,
            host_view: watch::Sender::default(),
        };
        let (turn, ipsec) = (tokio::sync::Mutex::default(), Arc::new(ipsec));
        Self { turn, options, ipsec, held: Mutex::new(held) }
    }

    /// Takes up what is new among the host's interfaces and addresses, and lets go of what is gone.
    ///
    /// # Errors
    /// The data path has no interface, or its interface refuses its programs. The others are
    /// followed all the same.
    pub(crate) async fn follow(&self, net: &Net) -> Result<usize, LoadError> {
        self.follow_in_turn(net, &mut *self.turn.lock().await).await
    }

    /// Reads the host's IPsec policies. The next [`Self::follow`] attaches or removes the guard.
    pub(crate) fn read_ipsec(&self) -> Result<(), Error> {
        let policies = ipsec::policies().map_err(Error::io("read the host's IPsec policies"))?;
        self.ipsec.replace(policies.map(|it| Table::of(&it)))?;
        let (has_ipsec, mut held) = (self.ipsec.need_guard(), self.held.lock());
        if std::mem::replace(&mut held.has_ipsec, has_ipsec) != has_ipsec {
            info!(has_ipsec, "the host's IPsec policies have changed");
            held.forget_attachments();
        }
        Ok(())
    }

    /// Whether the data path's interface is one without Ethernet headers, or was when last seen.
    pub(crate) fn is_in_vpn(&self) -> bool {
        self.held.lock().data_path.is_l3
    }

    pub(crate) const fn options(&self) -> &Options {
        &self.options
    }

    async fn follow_in_turn(&self, net: &Net, routed: &mut Routed) -> Result<usize, LoadError> {
        let mut seen = HostNetwork::read(net, &self.options).await;
        // A listing that changes while the kernel writes it may leave some out.
        if seen.as_ref().is_ok_and(|seen| self.held.lock().misses_any(seen)) {
            seen = HostNetwork::read(net, &self.options).await;
        }
        // Classes must not outlast routes that could not be read.
        let unknown = BTreeSet::new();
        let destinations = seen.as_ref().map_or(&unknown, |seen| &seen.destinations);
        self.held.lock().route_classes.refresh(destinations)?;
        let seen = seen?;
        routed.follow(net, &self.options, &seen).await;
        self.held.lock().follow(&self.options, &seen)
    }

    /// The same, and attaches all programs, swapping those that are attached. Returns how many were
    /// not. From now on, new uplinks get theirs by themselves.
    pub(crate) async fn attach(&self, net: &Net) -> Result<usize, LoadError> {
        // First, or the task in the background would attach them and count them as its own.
        let mut routed = self.turn.lock().await;
        *routed = Routed::default();
        {
            let mut held = self.held.lock();
            held.may_attach = true;
            held.forget_attachments();
        }
        self.follow_in_turn(net, &mut routed).await
    }

    /// Takes what the probe of [`ReplyMode::Auto`] has found.
    pub(crate) async fn probed(&self, net: &Net, carries_foreign: bool) -> Result<(), LoadError> {
        self.held.lock().carries_foreign = carries_foreign;
        self.follow(net).await.map(drop)
    }

    /// Serves these floating IPs from now on.
    pub(crate) async fn serve_floating(
        &self,
        net: &Net,
        floating: &Floating,
    ) -> Result<(), LoadError> {
        let ips = floating.ips.keys().copied().collect();
        let announced = floating.ips.iter().filter(|(_, it)| it.announce != Announce::None);
        let eligible = announced.filter(|(_, it)| it.candidacy.is_some());
        let eligible = Some(eligible.map(|(ip, it)| (*ip, it.interface.clone())).collect());
        {
            let addresses = &mut self.held.lock().addresses;
            let before = std::mem::replace(&mut addresses.links.eligible, eligible);
            if addresses.floating == ips
                && (before == addresses.links.eligible || floating.ips.is_empty())
            {
                return Ok(());
            }
            addresses.floating = ips;
        }
        self.follow(net).await.map(drop)
    }

    /// The host's network, whenever it changes.
    pub(crate) fn host_view(&self) -> watch::Receiver<Arc<HostView>> {
        self.held.lock().host_view.subscribe()
    }

    /// Attaches nothing any more. Whoever unloads afterwards leaves nothing behind.
    pub(crate) fn rest(&self) {
        let mut held = self.held.lock();
        held.may_attach = false;
        held.xdp.rest();
    }

    /// Largest packet that the data path's interface carries, in bytes.
    pub(crate) fn mtu(&self) -> u32 {
        self.held.lock().data_path.mtu
    }

    /// The same of whichever main uplink carries least: by which one a client is answered is not
    /// known before.
    pub(crate) fn least_mtu(&self) -> u32 {
        let held = self.held.lock();
        let each = held.main().map(|uplink| uplink.interface.mtu);
        each.chain([held.data_path.mtu]).min().unwrap_or_default()
    }

    /// Returns the uplinks' share of the status: their names, XDP modes and reply modes.
    pub(crate) fn status(&self) -> DataplaneStatus {
        let held = self.held.lock();
        let serving = held.all.iter().filter(|it| it.refusal.is_none());
        let uplinks = serving.map(|it| it.interface.name.clone()).collect();
        let xdp = held.in_words(|uplink| match held.xdp.hook_of(uplink.interface.index) {
            NicHook::Tc => "off",
            NicHook::Xdp => "native",
            NicHook::GenericXdp => "generic",
        });
        let replies =
            held.in_words(|it| if held.is_direct(&self.options, it) { "dsr" } else { "tunnel" });
        DataplaneStatus { uplinks, xdp, replies, ..DataplaneStatus::default() }
    }

    /// The interfaces with an address that serve no published ports, each with the reason.
    pub(crate) fn not_served(&self) -> String {
        let held = self.held.lock();
        let refused =
            held.all.iter().filter_map(|it| Some((&it.interface.name, it.refusal.as_deref()?)));
        let all = held.passed_over.iter().map(|(name, why)| (name, *why)).chain(refused);
        all.take(NAMED_MAX)
            .map(|(name, why)| format!("{name} ({why})"))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Reads or changes the state of XDP. An order takes effect at the next [`Self::follow`].
    pub(crate) fn with_xdp<T>(&self, work: impl FnOnce(&mut XdpNics) -> T) -> T {
        work(&mut self.held.lock().xdp)
    }

    /// The interfaces of the main ones.
    pub(crate) fn main(&self) -> Vec<Interface> {
        self.held.lock().main().map(|uplink| uplink.interface.clone()).collect()
    }

    /// Whether XDP can forward packets that arrive on an uplink. It transmits only there, and
    /// cannot encrypt.
    pub(crate) fn xdp_can_forward_on(&self, uplink: u32) -> Result<bool, Error> {
        let held = self.held.lock();
        Ok(uplink == held.data_path.index
            && held.settings.read()?.encryption & SENDS_ENCRYPTED == 0)
    }

    pub(crate) fn serves_ipv6(&self) -> bool {
        self.held.lock().addresses.serves_ipv6()
    }

    pub(crate) fn data_path_index(&self) -> u32 {
        self.held.lock().data_path.index
    }
}

impl UplinkState {
    /// Has the next [`Self::follow`] attach all programs again.
    fn forget_attachments(&mut self) {
        self.all.iter_mut().for_each(|uplink| uplink.is_attached = false);
        self.repairs_xdp = true;
    }

    fn main(&self) -> impl Iterator<Item = &Uplink> {
        self.all.iter().filter(|uplink| uplink.is_main)
    }

    /// One word where it is the same for all main uplinks, else each one's.
    fn in_words(&self, word: impl Fn(&Uplink) -> &'static str) -> String {
        let words: BTreeSet<&str> = self.main().map(&word).collect();
        match words.first() {
            Some(word) if words.len() == 1 => (*word).to_owned(),
            _ => {
                let each = self.main().map(|it| format!("{}:{}", it.interface.name, word(it)));
                each.collect::<Vec<_>>().join(",")
            }
        }
    }

    /// Whether replies leave by an uplink straight to their clients.
    fn is_direct(&self, options: &Options, Uplink { interface, is_main, .. }: &Uplink) -> bool {
        let by_mode = match options.replies {
            ReplyMode::Tunnel => false,
            // Other interfaces may lead to clients that only this host has.
            ReplyMode::Dsr => *is_main,
            // The probe says nothing of other uplinks' networks.
            ReplyMode::Auto => self.carries_foreign && interface.index == self.data_path.index,
        };
        by_mode || options.dsr_uplinks.iter().any(|pattern| fits(pattern, &interface.name))
    }

    /// Its flags in `UPLINKS`.
    fn flags(&self, options: &Options, uplink: &Uplink) -> u32 {
        let Uplink { interface, is_main, .. } = uplink;
        // Other nodes may have no route to the clients there, or one to other hosts.
        let is_private = !is_main || interface.is_l3;
        let is_named = options.dsr_uplinks.iter().any(|pattern| fits(pattern, &interface.name));
        let marks = match is_private && !is_named {
            true if interface.is_bridge => VIA_INGRESS | NODE_LOCAL,
            true => VIA_INGRESS,
            false => 0,
        };
        u32::from(marks) | if self.is_direct(options, uplink) { DIRECT_RETURN } else { 0 }
    }

    /// Whether an uplink seems to be gone, or to have lost its address.
    fn misses_any(&self, seen: &HostNetwork) -> bool {
        self.all.iter().any(|uplink| !seen.has_all_of(uplink.interface.index))
    }

    fn follow(&mut self, options: &Options, seen: &HostNetwork) -> Result<usize, LoadError> {
        let mut awaited = self.await_addresses(seen);
        // An interface that a floating IP names needs no address of its own.
        let names = self.addresses.links.eligible.iter().flat_map(BTreeMap::values);
        let named = seen.interfaces.iter().filter(|it| names.clone().any(|name| *name == it.name));
        awaited.extend(named.map(|it| it.index));
        let Choice { uplinks, main, passed_over, data_path } = choose(options, seen, &awaited);
        for (interface, why) in passed_over.iter().filter(|it| !self.passed_over.contains(it)) {
            info!(interface, why, "interface not used as an uplink");
        }
        self.passed_over = passed_over;
        let missing = data_path.map(|found| self.data_path = found);
        self.replace(uplinks, &main);
        let indexes: Vec<u32> = self.all.iter().map(|uplink| uplink.interface.index).collect();
        // What leaves by a new one is answered there, so its programs come first, and those of one
        // that is let go go last.
        let new = if self.may_attach { self.attach(seen) } else { Ok(0) };
        // Without programs there, a task's answers would reach the host.
        let serving = self.all.iter().filter(|uplink| uplink.refusal.is_none());
        let serving: BTreeMap<u32, u32> =
            serving.map(|uplink| (uplink.interface.index, self.flags(options, uplink))).collect();
        let direct = serving.values().filter(|flags| *flags & DIRECT_RETURN != 0).count();
        self.addresses.refresh(seen, &serving)?;
        self.other_routes.refresh(seen.routes.as_ref(), self.data_path.index)?;
        let spare_ports = own_ports::spare();
        let vxlan = options.vxlan_name();
        let device = seen.interfaces.iter().find(|it| it.name == vxlan);
        let device_ports = device.and_then(|it| it.vxlan?.source_ports);
        let overruled =
            seen.defaults.each_ref().map(|it| overruled(it, self.data_path.index, &indexes));
        self.settings.change(|config| {
            config.overruled = overruled;
            config.uplink = self.data_path.index;
            config.spare_ports = spare_ports;
            config.device_ports = device_ports.unwrap_or_else(own_ports::ephemeral);
            config.set_address_flags(self.addresses.of_data_path());
            config.flags &= !OF_UPLINKS;
            config.flags |= if serving.len() > 1 { SEVERAL_UPLINKS } else { 0 };
            config.flags |= if self.data_path.is_l3 { TUNNEL_IN_VPN } else { 0 };
            config.flags |= if self.addresses.floating.is_empty() { 0 } else { HAS_FLOATING };
            config.flags |= match direct {
                0 => 0,
                all if all == serving.len() => DIRECT_RETURN,
                _ => DIRECT_RETURN | DIRECT_BY_UPLINK,
            };
        })?;
        let uplinks = self.all.iter().map(|uplink| &uplink.interface);
        let view = HostView::of(seen, device, uplinks.filter(|it| serving.contains_key(&it.index)));
        if **self.host_view.borrow() != view {
            self.host_view.send_replace(Arc::new(view));
        }
        let new = new?;
        if self.may_attach && self.attached.as_ref() != Some(&indexes) {
            let others = seen.interfaces.iter().filter(|it| {
                let had = self.attached.as_ref().is_none_or(|had| had.contains(&it.index));
                had && !indexes.contains(&it.index) && it.name != LOOPBACK && !options.is_own(it)
            });
            self.links.lock().leave_uplinks(&indexes, others)?;
            self.attached = Some(indexes);
        }
        missing.map(|()| new)
    }

    /// The uplinks that have no address for now. Only native XDP is worth waiting for: TC's
    /// programs come and go without a trace.
    fn await_addresses(&mut self, seen: &HostNetwork) -> BTreeSet<u32> {
        let absent = seen.interfaces.iter().filter(|it| !seen.has_address(it.index));
        let absent = absent.filter(|it| it.controller.is_none()).map(|it| it.index);
        self.absent.wait(absent.filter(|it| self.xdp.is_native(*it)).collect(), Instant::now())
    }

    fn replace(&mut self, uplinks: Vec<Interface>, main: &BTreeSet<u32>) {
        let mut before = std::mem::take(&mut self.all);
        for interface in uplinks {
            let known = before.iter().position(|it| it.interface.index == interface.index);
            let mut uplink = match known {
                Some(at) => Uplink { interface, ..before.swap_remove(at) },
                None => {
                    info!(interface = %interface.name, "uplink added");
                    // The last daemon found it to be a main one.
                    let is_main = self.xdp.is_native(interface.index);
                    Uplink { interface, is_main, is_attached: false, refusal: None }
                }
            };
            uplink.is_main |= main.contains(&uplink.interface.index);
            self.all.push(uplink);
        }
        for Uplink { interface, .. } in before {
            info!(interface = %interface.name, "uplink removed");
        }
    }

    /// Puts programs where there are none yet. Returns how many there really were none of.
    ///
    /// # Errors
    /// The data path's interface refuses them. The others have theirs all the same.
    fn attach(&mut self, seen: &HostNetwork) -> Result<usize, LoadError> {
        let mut links = self.links.lock();
        let mut new = Ok(0);
        for uplink in self.all.iter_mut().filter(|uplink| !uplink.is_attached) {
            match links.attach_uplink(self.has_ipsec, &uplink.interface) {
                Ok(attached) => {
                    (uplink.is_attached, uplink.refusal) = (true, None);
                    new = new.map(|new| new + attached);
                }
                Err(error) if uplink.interface.index == self.data_path.index => new = Err(error),
                Err(error) => {
                    let refusal = Some(error.to_string());
                    if uplink.refusal != refusal {
                        warn!(%error, interface = %uplink.interface.name, "failed to attach to an uplink");
                        uplink.refusal = refusal;
                    }
                }
            }
        }
        drop(links);
        let main = self.all.iter().filter(|it| it.is_main && it.is_attached);
        let new_xdp = self.xdp.follow(&Wanted {
            uplinks: &main.map(|it| &it.interface).collect::<Vec<_>>(),
            interfaces: &seen.interfaces,
            data_path: self.data_path.index,
            // No guard could see what XDP sends.
            program: (!self.has_ipsec).then_some(&self.links),
            repairs: self.repairs_xdp,
        })?;
        self.repairs_xdp = false;
        Ok(new? + new_xdp)
    }
}

impl Absent {
    /// Which of these, that have no address now, have had one lately.
    fn wait(&mut self, absent: BTreeSet<u32>, now: Instant) -> BTreeSet<u32> {
        self.0.retain(|index, _| absent.contains(index));
        let is_awaited = |index: &u32| now - *self.0.entry(*index).or_insert(now) < ADDRESS_TIMEOUT;
        absent.into_iter().filter(is_awaited).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_awaited_anew_each_time_it_goes_and_not_for_ever() {
        let mut absent = Absent::default();
        let start = Instant::now();
        let mut check = |at_s: u64, without: &[u32], awaited: &[u32]| {
            let now = start + Duration::from_secs(at_s);
            let waits = absent.wait(without.iter().copied().collect(), now);
            assert_eq!(waits, awaited.iter().copied().collect(), "after {at_s} s");
        };
        check(0, &[2], &[2]);
        check(60, &[2, 3], &[2, 3]);
        check(119, &[2, 3], &[2, 3]);
        check(120, &[2, 3], &[3]);
        check(150, &[3], &[3]);
        check(151, &[], &[]);
        check(200, &[3], &[3]);
        check(319, &[3], &[3]);
        check(320, &[3], &[]);
    }
}
