//! What users are told about a NIC: its hook, and the reason for it.

use shoal_routing::driver::{NicHook, NicReport};

use super::nic::Nic;
use super::policy::Policy;
use crate::options::XdpMode;

/// One NIC, after its program was attached or detached.
pub(super) struct Status {
    pub(super) nic: Nic,
    pub(super) policy: Policy,
    /// The mode in which the root program is attached, if it is.
    pub(super) link: Option<NicHook>,
    /// The root program passes every packet, because the host has IPsec policies.
    pub(super) is_paused: bool,
    /// It has had XDP with this kernel, and has not passed its trial.
    pub(super) is_unproven: bool,
    /// It was listed for this boot, which did not attach XDP.
    pub(super) missed_boot: bool,
}

impl Status {
    pub(super) fn hook(&self) -> NicHook {
        self.link.filter(|_| !self.is_paused).unwrap_or(NicHook::Tc)
    }

    pub(super) fn awaits_boot(&self) -> bool {
        self.policy == Policy::AtBoot && self.link.is_none() && !self.is_paused
    }

    pub(super) fn report(&self, mode: XdpMode) -> NicReport {
        let Nic { interface, uplink, driver_name, .. } = &self.nic;
        NicReport {
            name: interface.name.clone(),
            driver: driver_name.clone(),
            bond: if self.nic.is_bond_member() { uplink.name.clone() } else { String::new() },
            hook: self.hook().into(),
            reason: self.reason(mode).to_owned(),
            awaits_boot: self.awaits_boot(),
        }
    }

    pub(super) fn reason(&self, mode: XdpMode) -> &str {
        match (self.link, &self.policy) {
            (None, Policy::Never(why)) => why,
            _ if self.is_paused => "XDP is paused while the host has IPsec policies",
            (None, Policy::OnDemand) => {
                "XDP starts on demand, at 2,000 small packets a second, but not soon after a stop"
            }
            (None, _) if self.is_unproven => {
                "XDP did not pass its trial at an earlier boot; `shoal xdp start` tries again, and \
                 takes the link down for up to 10 seconds"
            }
            (None, _) if self.missed_boot => {
                "this boot did not attach XDP, and `journalctl -b -u 'shoal*'` says why; `shoal \
                 xdp start` tries now, and takes the link down for up to 10 seconds"
            }
            (None, _) => {
                "XDP at the next boot; `shoal xdp start` starts it now, and takes the link down \
                 for up to 10 seconds"
            }
            (Some(NicHook::GenericXdp), _) => "the setting xdp is \"generic\"",
            (Some(_), Policy::Never(_)) => {
                "it stays until the next boot, so that the link stays up"
            }
            (Some(_), Policy::OnDemand) => "it started on demand, because small packets dominate",
            (Some(_), _) if self.nic.interface.is_bond_backup => {
                "it forwards once the bond uses this member"
            }
            (Some(_), _) if mode == XdpMode::Native => "the setting xdp is \"native\"",
            (Some(_), _) => "it is faster than TC with this driver",
        }
    }
}
