//! Keeps the XDP program on the NICs that should have it, as [`policy`] decides.
//!
//! Many NICs lose their link when a program is attached or detached. One rule therefore holds
//! throughout: such a NIC's program comes or goes only while its link is down, at the user's word,
//! or when it has failed its trial. Drivers get only the [`root`] program, which never changes,
//! and a NIC that has refused it is not asked again.

pub(crate) mod boot;
pub(crate) mod demand;
mod drivers;
mod nic;
mod policy;
pub(crate) mod root;
mod status;
pub(crate) mod trial;
pub(crate) mod unproven;

use std::collections::{BTreeMap, BTreeSet};

use nix::net::if_::if_indextoname;
use parking_lot::Mutex;
use shoal_datapath::abi::NO_UPLINK;
use shoal_routing::driver::{NicHook, NicReport};
use tokio::sync::watch;
use tracing::{info, warn};

use self::nic::Nic;
use self::policy::Policy;
use self::root::{Cause, GENERIC, NATIVE, XdpRoot};
use self::status::Status;
use self::trial::Trials;
use self::unproven::Unproven;
use crate::attach::links::Links;
use crate::attach::offloads;
use crate::bpf::pins::{Pins, split_pin_name};
use crate::bpf_maps::xdp_nics::XdpNicMap;
use crate::error::{Error, LoadError, chain};
use crate::host::ethtool::Offload;
use crate::host::net::Interface;
use crate::options::{Options, XdpMode};

const FAILED_TRIAL: &str = "no neighbour responded while it had XDP";

/// The uplinks that get XDP on demand, by index, and whether each has it now.
pub(crate) type OnDemand = BTreeMap<u32, bool>;

/// The NICs of the main uplinks, and their XDP links.
pub(crate) struct XdpNics {
    pins: Pins,
    mode: XdpMode,
    map: XdpNicMap,
    nics: Vec<Status>,
    /// Why NICs have refused the program, by index. It holds for as long as the NIC exists.
    refusals: BTreeMap<u32, String>,
    /// NICs that do not leave VLAN tags in their frames, by index.
    untagged: BTreeSet<u32>,
    /// `None` where no boot attaches XDP.
    unproven: Option<Unproven>,
    /// Switches on demand that the next [`Self::follow`] makes, by the index of the uplink.
    orders: BTreeMap<u32, bool>,
    /// Whether [`Self::follow`] attaches XDP to the NICs that await a boot.
    pub(crate) starts_now: bool,
    on_demand: watch::Sender<OnDemand>,
    trials: watch::Sender<Trials>,
}

/// What [`XdpNics::follow`] is to bring about.
pub(crate) struct Wanted<'a> {
    /// The main uplinks, and all of the host's interfaces.
    pub(crate) uplinks: &'a [&'a Interface],
    pub(crate) interfaces: &'a [Interface],
    /// The index of the uplink on which the settings `native` and `generic` must succeed.
    pub(crate) data_path: u32,
    /// Provides the program that the root calls. `None` makes the root pass every packet, because
    /// the host has IPsec policies.
    pub(crate) program: Option<&'a Mutex<Links>>,
    /// Whether to set up again what seems to be in place.
    pub(crate) repairs: bool,
}

impl XdpNics {
    pub(crate) fn new(pins: Pins, options: &Options, map: XdpNicMap) -> Self {
        Self {
            pins,
            mode: options.xdp,
            map,
            nics: Vec::new(),
            refusals: BTreeMap::new(),
            untagged: BTreeSet::new(),
            unproven: options.xdp_boot_list.as_deref().map(Unproven::beside),
            orders: BTreeMap::new(),
            starts_now: false,
            on_demand: watch::Sender::default(),
            trials: watch::Sender::default(),
        }
    }

    /// Attaches and detaches what differs. Returns how many links it had to create.
    ///
    /// # Errors
    /// The data path's NIC refuses XDP that the user demands. The other NICs are followed anyway.
    pub(crate) fn follow(&mut self, wanted: &Wanted<'_>) -> Result<usize, LoadError> {
        let exists = |index: &u32| wanted.interfaces.iter().any(|it| it.index == *index);
        self.refusals.retain(|index, _| exists(index));
        self.untagged.retain(exists);
        self.forget_dead_links(wanted)?;
        let nics: Vec<Nic> =
            wanted.uplinks.iter().flat_map(|it| Nic::behind(it, wanted.interfaces)).collect();
        let others = wanted.interfaces.iter().filter(|other| {
            let is_in_use =
                |nic: &Nic| [nic.interface.index, nic.uplink.index].contains(&other.index);
            !nics.iter().any(is_in_use)
        });
        let idle = self.release(others)?;
        let values = nics.iter().map(|nic| (nic.interface.index, nic.map_value()));
        self.map.replace(values.chain(idle.into_iter().map(|index| (index, NO_UPLINK))))?;
        if wanted.repairs && self.pins.xdp_root().exists() {
            let called = self.root(wanted.program);
            called.map_err(|cause| LoadError::Feature { feature: "run XDP", cause })?;
        }
        let (before, mut new) = (std::mem::take(&mut self.nics), 0);
        for nic in nics {
            let had_link = self.link_of(&nic).is_some();
            let status = self.follow_nic(nic, wanted)?;
            new += usize::from(status.policy == Policy::Now && !had_link);
            let (Interface { index, name, .. }, why) =
                (&status.nic.interface, status.reason(self.mode));
            let known = before.iter().find(|it| it.nic.interface.index == *index);
            if known.is_none_or(|it| it.reason(self.mode) != why) {
                info!(interface = name, why, "using {}", status.hook().title());
            }
            self.nics.push(status);
        }
        self.orders.clear();
        self.publish_trials();
        self.publish_on_demand(wanted.program.is_some());
        self.check_demanded(wanted.data_path).map(|()| new)
    }

    /// Has the next [`Self::follow`] switch XDP on those of an uplink's NICs that get it on demand.
    pub(crate) fn order(&mut self, uplink: u32, has_xdp: bool) {
        self.orders.insert(uplink, has_xdp);
    }

    /// Stops XDP from transmitting on bonds' members, because nobody follows a failover any more.
    pub(crate) fn rest(&mut self) {
        if let Err(error) = self.map.deactivate_all() {
            warn!(%error, "XDP may keep transmitting on a bond's backup until the daemon returns");
        }
    }

    pub(crate) fn on_demand(&self) -> watch::Receiver<OnDemand> {
        self.on_demand.subscribe()
    }

    /// The hook of an uplink: that of a bond's first member with XDP.
    pub(crate) fn hook_of(&self, uplink: u32) -> NicHook {
        let hooks = self.nics.iter().filter(|it| it.nic.uplink.index == uplink).map(Status::hook);
        hooks.max().unwrap_or(NicHook::Tc)
    }

    /// Whether an interface has the program in its driver.
    pub(crate) fn is_native(&self, index: u32) -> bool {
        self.link_on(index) == Some(NicHook::Xdp)
    }

    /// The NICs that the next boot attaches XDP to.
    pub(crate) fn for_boot(&self) -> Vec<Interface> {
        let listed = self.nics.iter().filter(|it| it.policy == Policy::AtBoot);
        listed.map(|it| it.nic.interface.clone()).filter(|it| !self.is_unproven(it)).collect()
    }

    pub(crate) fn trials(&self) -> watch::Receiver<Trials> {
        self.trials.subscribe()
    }

    pub(crate) fn reports(&self) -> Vec<NicReport> {
        self.nics.iter().map(|it| it.report(self.mode)).collect()
    }

    fn follow_nic(&mut self, nic: Nic, wanted: &Wanted<'_>) -> Result<Status, Error> {
        let index = nic.interface.index;
        let has_failed = trial::has_failed(&self.pins, index);
        let mut policy = match self.refusals.get(&index) {
            _ if has_failed => Policy::Never(FAILED_TRIAL.to_owned()),
            Some(why) => Policy::Never(why.clone()),
            None => policy::decide(self.mode, &nic),
        };
        let link = self.link_of(&nic);
        if matches!(policy, Policy::AtBoot | Policy::OnDemand)
            && nic.interface.has_xdp
            && link.is_none()
        {
            policy = Policy::Never("another XDP program is attached".to_owned());
        }
        let ordered = self.orders.get(&nic.uplink.index).copied();
        let is_native = link == Some(NicHook::Xdp);
        let should_have = match policy {
            Policy::Now => true,
            Policy::AtBoot => is_native || self.starts_now && wanted.program.is_some(),
            Policy::OnDemand => ordered.unwrap_or(is_native) && wanted.program.is_some(),
            Policy::Never(_) => {
                is_native && nic.would_lose_link() && !has_failed && self.mode != XdpMode::Off
            }
        };
        if should_have
            && (link.is_none() || wanted.repairs)
            && let Err(cause) = match policy {
                Policy::AtBoot if !is_native => self.attach_on_trial(&nic, wanted.program),
                _ => self.attach(&nic, wanted.program),
            }
        {
            let why = format!("attaching XDP failed: {}", chain(cause.as_ref()));
            self.refusals.insert(index, why.clone());
            policy = Policy::Never(why);
        } else if !should_have && link.is_some() {
            detach(&self.pins, self.holder(&nic))?;
        }
        Ok(Status {
            link: self.link_of(&nic),
            is_paused: wanted.program.is_none(),
            is_unproven: policy == Policy::AtBoot && self.is_unproven(&nic.interface),
            missed_boot: self.pins.has_note(&boot::miss_note(index)),
            nic,
            policy,
        })
    }

    /// Opens the root program, and has it call the data plane's.
    fn root(&self, program: Option<&Mutex<Links>>) -> Result<XdpRoot<'_>, Cause> {
        let program = program.map(|links| links.lock().xdp_program()).transpose()?;
        let mut root = XdpRoot::open(&self.pins)?;
        root.call(program.as_ref())?;
        Ok(root)
    }

    fn attach_on_trial(&mut self, nic: &Nic, program: Option<&Mutex<Links>>) -> Result<(), Cause> {
        let (unproven, interface) = (self.unproven.clone(), &nic.interface);
        unproven.iter().try_for_each(|it| it.add(interface))?;
        self.attach(nic, program)
            .inspect_err(|_| unproven.iter().for_each(|it| it.remove(interface)))?;
        Ok(trial::begin(&self.pins, interface.index)?)
    }

    fn attach(&mut self, nic: &Nic, program: Option<&Mutex<Links>>) -> Result<(), Cause> {
        let interface = self.holder(nic);
        let mut root = self.root(program)?;
        if self.mode == XdpMode::Generic {
            offloads::restore(&self.pins, interface, Offload::RxVlan);
            return root.attach(GENERIC, interface.index);
        }
        let is_new = !self.is_native(interface.index);
        if is_new && nic.would_lose_link() {
            warn!(interface = interface.name, "attaching XDP: this driver may reset the link");
        }
        // First, because a driver without XDP may take the link down for the offload.
        root.attach(NATIVE, interface.index)?;
        if !self.untagged.contains(&interface.index)
            && let Err(error) = offloads::turn_off(&self.pins, interface, Offload::RxVlan)
        {
            if is_new && self.mode != XdpMode::Native {
                detach(&self.pins, interface)?;
                return Err(format!("VLAN tags would be lost: {error}").into());
            }
            let name = &interface.name;
            warn!(%error, interface = name, "XDP cannot distinguish frames of different VLANs");
            self.untagged.insert(interface.index);
        }
        Ok(())
    }

    /// Takes the program from interfaces that are no longer behind a main uplink. Returns the ones
    /// that must keep it.
    fn release<'a>(&self, others: impl Iterator<Item = &'a Interface>) -> Result<Vec<u32>, Error> {
        let mut kept = Vec::new();
        for interface in others.filter(|it| it.has_xdp && self.link_on(it.index).is_some()) {
            match self.mode != XdpMode::Off && must_keep(&self.pins, interface) {
                true => kept.push(interface.index),
                false => detach(&self.pins, interface)?,
            }
        }
        Ok(kept)
    }

    /// Removes the pins of links whose interface is gone. A repair also removes those that somebody
    /// else has detached, and so counts them when it attaches them again.
    fn forget_dead_links(&self, wanted: &Wanted<'_>) -> Result<(), Error> {
        for pin in self.pins.link_names()? {
            let Some((NATIVE | GENERIC, index)) = split_pin_name(&pin) else { continue };
            let listed = wanted.interfaces.iter().find(|it| it.index == index);
            // A listing that changed while the kernel wrote it may lack an interface.
            if listed
                .map_or_else(|| if_indextoname(index).is_err(), |it| wanted.repairs && !it.has_xdp)
            {
                self.pins.remove_link(&pin)?;
            }
        }
        Ok(())
    }

    fn publish_trials(&self) {
        let mut trials = Trials::new();
        for Status { nic, .. } in self.nics.iter().filter(|it| it.link.is_some()) {
            if let Some(since) = trial::since(&self.pins, nic.interface.index) {
                let trial = trials.entry(nic.uplink.index).or_default();
                trial.since = trial.since.max(since);
                trial.nics.push(nic.interface.clone());
            }
        }
        self.trials.send_replace(trials);
    }

    fn publish_on_demand(&self, may_run: bool) {
        let mut now = OnDemand::new();
        for state in self.nics.iter().filter(|it| may_run && it.policy == Policy::OnDemand) {
            *now.entry(state.nic.uplink.index).or_default() |= state.hook() == NicHook::Xdp;
        }
        self.on_demand.send_if_modified(|it| std::mem::replace(it, now) != *it);
    }

    /// Fails if a NIC of the data path has refused XDP that the setting demands.
    fn check_demanded(&self, data_path: u32) -> Result<(), LoadError> {
        let mut nics = self.nics.iter().filter(|it| it.nic.uplink.index == data_path);
        let refusal = nics.find_map(|it| self.refusals.get(&it.nic.interface.index));
        match self.demanded_feature().zip(refusal) {
            Some((feature, why)) => Err(LoadError::Feature { feature, cause: why.clone().into() }),
            None => Ok(()),
        }
    }

    fn is_unproven(&self, nic: &Interface) -> bool {
        self.unproven.as_ref().is_some_and(|it| it.has(nic))
    }

    const fn demanded_feature(&self) -> Option<&'static str> {
        match self.mode {
            XdpMode::Native => Some("run XDP in this driver"),
            XdpMode::Generic => Some("run XDP on this interface"),
            XdpMode::Auto | XdpMode::Boot | XdpMode::Off => None,
        }
    }

    /// The interface that has a NIC's link. The kernel passes a bond's program on to its members,
    /// and then refuses one of their own.
    fn holder<'n>(&self, nic: &'n Nic) -> &'n Interface {
        if self.link_on(nic.uplink.index).is_some() { &nic.uplink } else { &nic.interface }
    }

    fn link_of(&self, nic: &Nic) -> Option<NicHook> {
        self.link_on(self.holder(nic).index)
    }

    /// The mode of the pinned link on an interface.
    fn link_on(&self, index: u32) -> Option<NicHook> {
        let mut modes = [(NATIVE, NicHook::Xdp), (GENERIC, NicHook::GenericXdp)].into_iter();
        modes.find(|(name, _)| self.pins.link(name, index).exists()).map(|(_, hook)| hook)
    }
}

/// Detaches the program from all interfaces that keep their link, and has it pass every packet on
/// the others. Returns whether there are any.
pub(crate) fn unload(pins: &Pins, interfaces: &[Interface]) -> Result<bool, Error> {
    let (kept, others): (Vec<_>, Vec<_>) = interfaces.iter().partition(|it| must_keep(pins, it));
    others.into_iter().try_for_each(|interface| detach(pins, interface))?;
    for Interface { name, .. } in &kept {
        let paused = XdpRoot::open(pins).and_then(|mut root| root.call(None));
        paused.map_err(|cause| Error::Attach { program: "XDP", interface: name.clone(), cause })?;
        info!(interface = name, "XDP passes all packets until the next boot, to keep the link up");
    }
    Ok(!kept.is_empty())
}

/// Whether an interface has the root program, and would lose its link if that were detached.
fn must_keep(pins: &Pins, interface: &Interface) -> bool {
    pins.link(NATIVE, interface.index).exists() && Nic::read(interface, interface).would_lose_link()
}

fn detach(pins: &Pins, interface: &Interface) -> Result<(), Error> {
    if pins.link(NATIVE, interface.index).exists() {
        Nic::read(interface, interface)
            .detach_by(|| pins.remove_link_on(NATIVE, interface.index))?;
    }
    pins.remove_link_on(GENERIC, interface.index)?;
    offloads::restore(pins, interface, Offload::RxVlan);
    Ok(())
}
