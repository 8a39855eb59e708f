//! The XDP program on uplinks: where it runs, and where it does not.
//!
//! A NIC may lose its link each time the program comes or goes: see
//! [`drivers`](crate::attach::drivers). So `auto` puts none where that could be, what was refused
//! is not asked for again, and drivers get only the [root program](crate::attach::xdp_root), which
//! never changes.

use std::collections::{BTreeMap, BTreeSet};

use aya::Ebpf;
use shoal_datapath::abi::programs;
use tracing::{info, warn};

use crate::attach::drivers::{Effect, advice, effect, obstacle_at_boot};
use crate::attach::offloads;
use crate::attach::xdp_boot::FAILED;
use crate::attach::xdp_root::{Cause, GENERIC, NATIVE, XdpRoot};
use crate::bpf::pins::Pins;
use crate::bpf::sys::{self, Offload};
use crate::error::{Error, LoadError, chain};
use crate::host::net::Interface;
use crate::options::XdpMode;

/// Attaches the program and pins its links.
#[derive(Debug)]
pub(crate) struct XdpLinks {
    pins: Pins,
    /// Why interfaces have none, by index. It holds as long as the interface is there.
    without: BTreeMap<u32, String>,
    /// Interfaces that do not leave VLAN tags in their frames, by index.
    untagged: BTreeSet<u32>,
    /// The root program is to pass every packet to TC. It stays attached, so no link is reset.
    pub(super) is_paused: bool,
}

/// How XDP runs on an uplink, and whether its program was not there yet.
pub(crate) type Runs = (&'static str, bool);

impl XdpLinks {
    pub(crate) fn new(pins: Pins) -> Self {
        Self { pins, without: BTreeMap::new(), untagged: BTreeSet::new(), is_paused: false }
    }

    /// Puts the program on an uplink as `mode` says, or swaps the one that is there.
    ///
    /// * `must` - XDP that is asked for and refused is an error. Else TC does its work.
    pub(crate) fn attach(
        &mut self,
        ebpf: &Ebpf,
        (mode, must): (XdpMode, bool),
        uplink: &Interface,
    ) -> Result<Runs, LoadError> {
        let must = must && !self.pins.has_note(FAILED);
        let feature = match mode {
            XdpMode::Native if must => Some("run XDP in this driver"),
            XdpMode::Generic if must => Some("run XDP on this interface"),
            _ => None,
        };
        if !self.without.contains_key(&uplink.index) {
            let why = match self.put(ebpf, mode, uplink) {
                Ok((_, new)) if self.is_paused => return Ok(("off", new)),
                Ok(runs) => return Ok(runs),
                Err(cause) => chain(cause.as_ref()),
            };
            self.take_off(uplink)?;
            if feature.is_none() {
                info!(interface = %uplink.name, why, "using TC without XDP");
            }
            self.without.insert(uplink.index, why);
        }
        match feature {
            Some(feature) => {
                let cause = self.without[&uplink.index].clone().into();
                Err(LoadError::Feature { feature, cause })
            }
            None => Ok(("off", false)),
        }
    }

    /// Forgets what was found out about interfaces that are gone.
    ///
    /// * `interfaces` - those that there are.
    pub(crate) fn forget_gone(&mut self, interfaces: &[Interface]) {
        let is_there = |index: &u32| interfaces.iter().any(|it| it.index == *index);
        self.without.retain(|index, _| is_there(index));
        self.untagged.retain(is_there);
    }

    /// Why an interface has none, if that was found out.
    pub(crate) fn why_not(&self, ifindex: u32) -> Option<&str> {
        let paused = self.is_paused.then_some("the host has IPsec policies");
        self.without.get(&ifindex).map(String::as_str).or(paused)
    }

    /// Whether an interface has the program in its driver.
    pub(crate) fn is_native(&self, ifindex: u32) -> bool {
        self.pins.link(NATIVE, ifindex).exists()
    }

    /// Takes the program from all interfaces but these, by index.
    pub(crate) fn leave(&self, uplinks: &[u32]) -> Result<(), Error> {
        [NATIVE, GENERIC].iter().try_for_each(|name| self.pins.remove_links(name, uplinks))
    }

    /// # Errors
    /// Why there is to be none.
    fn put(&mut self, ebpf: &Ebpf, mode: XdpMode, uplink: &Interface) -> Result<Runs, Cause> {
        match mode {
            XdpMode::Off => return Err("disabled".into()),
            XdpMode::Generic => {
                offloads::restore(&self.pins, uplink, Offload::RxVlan);
                let new = self.link(ebpf, GENERIC, uplink)?;
                return Ok(("generic", new));
            }
            XdpMode::Native | XdpMode::Auto | XdpMode::Boot => {}
        }
        if self.pins.has_note(FAILED) {
            return Err(
                "no neighbour responded with XDP, so it is off until after the next boot".into()
            );
        }
        let driver = sys::driver(&uplink.name).unwrap_or_default();
        match effect(&driver) {
            Effect::Worse(why) if mode != XdpMode::Native => return Err(why.into()),
            // One that another mode or release has put there stays: the link would go down for its
            // end, too.
            Effect::Reset if !self.is_native(uplink.index) => {
                if mode != XdpMode::Native {
                    let advice = || advice(&driver, &uplink.name, mode == XdpMode::Boot);
                    return Err(obstacle_at_boot(&driver, uplink.mtu)
                        .unwrap_or_else(advice)
                        .into());
                }
                let interface = &uplink.name;
                warn!(interface, driver, "attaching XDP: this driver may reset the link");
            }
            _ => {}
        }
        // First, since a driver without XDP may take the link down for the setting.
        let new = self.link(ebpf, NATIVE, uplink)?;
        if !self.untagged.contains(&uplink.index)
            && let Err(error) = offloads::turn_off(&self.pins, uplink, Offload::RxVlan)
        {
            if mode != XdpMode::Native {
                return Err(format!("VLAN tags would be lost: {error}").into());
            }
            let interface = &uplink.name;
            warn!(%error, interface, "XDP cannot distinguish frames of different VLANs");
            self.untagged.insert(uplink.index);
        }
        Ok(("native", new))
    }

    fn take_off(&self, uplink: &Interface) -> Result<(), Error> {
        self.pins.remove_link_on(NATIVE, uplink.index)?;
        self.pins.remove_link_on(GENERIC, uplink.index)?;
        offloads::restore(&self.pins, uplink, Offload::RxVlan);
        Ok(())
    }

    /// True if there was no link yet.
    fn link(&self, ebpf: &Ebpf, name: &'static str, uplink: &Interface) -> Result<bool, Cause> {
        let missing = Error::Object { what: "program", name: programs::INGRESS_XDP };
        let mut root = XdpRoot::open(&self.pins)?;
        if self.is_paused {
            root.pause()?;
        } else {
            root.call(ebpf.program(programs::INGRESS_XDP).ok_or(missing)?.fd()?)?;
        }
        root.attach(name, uplink.index)
    }
}

/// Whether [`XdpMode::Boot`] has an uplink get XDP at boot.
pub(crate) fn is_for_boot(uplink: &Interface) -> bool {
    let driver = sys::driver(&uplink.name).unwrap_or_default();
    let resets =
        effect(&driver) == Effect::Reset && obstacle_at_boot(&driver, uplink.mtu).is_none();
    resets && !uplink.is_l3 && !uplink.is_bridge
}
