//! Programs on interfaces, so that they stay when this process ends and change without a gap.
//!
//! A link is pinned as `links/NAME-IFINDEX`. Loading again swaps the program under the pinned link;
//! a link whose interface is gone is replaced. Kernels without tcx get a clsact filter at a fixed
//! place, which survives by itself and is replaced in that place.

use std::error::Error as StdError;
use std::os::fd::BorrowedFd;

use aya::maps::{MapData, ProgramArray};
use aya::programs::links::{FdLink, PinnedLink};
use aya::programs::tc::{SchedClassifierLink, TcAttach, TcHandle};
use aya::programs::{LinkOrder, ProgramFd, SchedClassifier, TcAttachType};
use shoal_datapath::abi::maps::{STAGES, XDP_STAGE};
use shoal_datapath::abi::{XDP_STAGES, programs, tail_calls};
use shoal_routing::driver::TcHook;
use tracing::{debug, info};

use crate::attach::clsact::{attach_clsact, clsact_handle, detach_clsact};
use crate::attach::offloads;
use crate::bpf::pins::{Pins, split_pin_name};
use crate::bpf::programs::{Group, Programs};
use crate::bpf::sys;
use crate::bpf_maps::maps;
use crate::error::Error;
use crate::host::ethtool::Offload;
use crate::host::loopback::{LOOPBACK, LOOPBACK_INDEX};
use crate::host::net::Interface;
use crate::options::{Options, TcMode};

/// Name of uplinks' pinned links.
const UPLINK_TC: &str = "uplink-tc";
/// The same for the IPsec guard.
const GUARD_TC: &str = "ipsec-tc";

type Cause = Box<dyn StdError + Send + Sync>;

/// How TC programs are attached, once that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tc {
    Tcx,
    Clsact,
}

impl Tc {
    pub(crate) fn hook(self) -> TcHook {
        match self {
            Self::Tcx => TcHook::Tcx,
            Self::Clsact => TcHook::Clsact,
        }
    }
}

/// Attaches programs and pins their links.
#[derive(Debug)]
pub(crate) struct Links {
    programs: Programs,
    /// The groups that are loaded, and whose stages are in place.
    groups: Vec<Group>,
    hooks: TcHooks,
}

/// One TC program, ready to be attached.
pub(crate) struct LentProgram {
    name: &'static str,
    program: SchedClassifier,
    hooks: TcHooks,
}

/// How TC programs are attached, and where their links are pinned.
#[derive(Clone, Debug)]
struct TcHooks {
    pins: Pins,
    mode: TcMode,
    /// Our clsact filter's place.
    handle: TcHandle,
    /// What the first attachment found out.
    tc: Option<Tc>,
}

impl Links {
    pub(crate) fn new(programs: Programs, pins: Pins, options: &Options) -> Self {
        let hooks = TcHooks { pins, mode: options.tc, handle: clsact_handle(options), tc: None };
        Self { programs, groups: vec![Group::Core], hooks }
    }

    /// From now on, attaches these programs, and gives back those that it attached until now.
    pub(crate) fn exchange(&mut self, programs: &mut Programs) {
        std::mem::swap(&mut self.programs, programs);
    }

    pub(crate) fn tc(&self) -> Option<Tc> {
        self.hooks.tc
    }

    /// The program that XDP's root is to call.
    pub(crate) fn xdp_program(&mut self) -> Result<ProgramFd, Error> {
        self.require(Group::Xdp)?;
        self.program(programs::INGRESS_XDP)?.try_clone().map_err(Error::io("share a program"))
    }

    fn program(&self, name: &'static str) -> Result<&ProgramFd, Error> {
        let program = self.programs.ebpf.program(name);
        let program = program.ok_or(Error::Object { what: "program", name })?;
        program.fd().map_err(|cause| Error::Program { name: name.to_owned(), cause })
    }

    /// Loads a group and puts its stages in place, unless that has been done.
    pub(crate) fn require(&mut self, group: Group) -> Result<(), Error> {
        if !self.groups.contains(&group) {
            // Together, so that the kernel verifies both at the same time.
            self.programs.load(&Vec::from_iter(group.needs().into_iter().chain([group])))?;
            group.needs().map_or(Ok(()), |needed| self.require(needed))?;
            self.put_stages_of(group)?;
            self.groups.push(group);
        }
        Ok(())
    }

    /// Puts the stages where hooks look for them. Must precede every attachment of a hook.
    pub(crate) fn put_stages(&mut self) -> Result<(), Error> {
        self.groups.clone().into_iter().try_for_each(|group| self.put_stages_of(group))
    }

    fn put_stages_of(&mut self, group: Group) -> Result<(), Error> {
        self.programs.load(&[group])?;
        let stages = tail_calls().map(|(index, name)| (STAGES, index, name));
        let stages = stages.chain((0..).zip(XDP_STAGES).map(|(at, name)| (XDP_STAGE, at, name)));
        for (array, index, name) in stages.filter(|(.., name)| Group::of_program(name) == group) {
            let mut map: ProgramArray<MapData> = maps::open_in(&self.hooks.pins.maps(), array)?;
            map.set(index, self.program(name)?, 0).map_err(maps::failed(array))?;
        }
        Ok(())
    }

    /// Puts a TC program on the one interface that has it as `name`. True if there was none.
    pub(crate) fn attach_tc(
        &mut self,
        program: &'static str,
        name: &str,
        interface: &Interface,
    ) -> Result<bool, Error> {
        let new = self.put_tc(program, name, interface)?;
        self.hooks.pins.remove_links(name, &[interface.index])?;
        Ok(new)
    }

    /// Removes the pinned links of this name, whose interface is gone.
    pub(crate) fn forget(&self, name: &str) -> Result<(), Error> {
        self.hooks.pins.remove_links(name, &[])
    }

    /// Puts a TC program on an interface, instead of the one that the last process put
    /// there as `name`. True if there was none.
    pub(crate) fn put_tc(
        &mut self,
        program: &'static str,
        name: &str,
        interface: &Interface,
    ) -> Result<bool, Error> {
        self.require(Group::of_program(program))?;
        self.hooks.put_tc((program, classifier(&mut self.programs, program)?), name, interface)
    }

    /// A handle of its own to a program. Attaching waits for the kernel, and with this handle
    /// nobody else waits for `self` meanwhile.
    pub(crate) fn lend(&mut self, name: &'static str) -> Result<LentProgram, Error> {
        self.require(Group::of_program(name))?;
        let info = classifier(&mut self.programs, name)?.info();
        let program = info.and_then(|info| SchedClassifier::from_program_info(info, name.into()));
        let program = program.map_err(|cause| Error::Program { name: name.to_owned(), cause })?;
        Ok(LentProgram { name, program, hooks: self.hooks.clone() })
    }

    /// Puts an uplink's TC programs on an interface, with the guard if the host has IPsec policies.
    /// Returns how many were not there yet.
    pub(crate) fn attach_uplink(
        &mut self,
        has_ipsec: bool,
        uplink: &Interface,
    ) -> Result<usize, Error> {
        let new_guard = has_ipsec && self.put_tc(programs::IPSEC_TC, GUARD_TC, uplink)?;
        if !has_ipsec {
            self.hooks.pins.remove_link_on(GUARD_TC, uplink.index)?;
            detach_clsact((uplink.index, TcAttachType::Egress), self.hooks.handle);
        }
        let program = if uplink.is_l3 { programs::L3_TC } else { programs::INGRESS_TC };
        let new_tc = self.put_tc(program, UPLINK_TC, uplink)?;
        offloads::turn_lro_off(&self.hooks.pins, uplink);
        Ok(usize::from(new_guard) + usize::from(new_tc))
    }

    /// Takes uplinks' TC programs from all interfaces but these, by index.
    ///
    /// * `others` - interfaces that may have what no pin tells of.
    pub(crate) fn leave_uplinks<'a>(
        &mut self,
        uplinks: &[u32],
        others: impl Iterator<Item = &'a Interface>,
    ) -> Result<(), Error> {
        self.hooks.pins.remove_links(UPLINK_TC, uplinks)?;
        self.hooks.pins.remove_links(GUARD_TC, uplinks)?;
        others.for_each(|interface| release(&self.hooks.pins, interface, self.hooks.handle));
        Ok(())
    }
}

impl LentProgram {
    /// See [`Links::put_tc`].
    pub(crate) fn put_tc(mut self, name: &str, interface: &Interface) -> Result<bool, Error> {
        self.hooks.put_tc((self.name, &mut self.program), name, interface)
    }

    /// Puts the program on the loopback of a task.
    ///
    /// Always as a filter: it goes with the task's namespace, where a link's pin would stay.
    pub(crate) fn put_on_loopback(self, netns: BorrowedFd<'_>) -> Result<(), Error> {
        let Self { name, mut program, hooks } = self;
        let attached = sys::in_netns(netns, || {
            Ok(attach_clsact(&mut program, (LOOPBACK_INDEX, side_of(name)), hooks.handle))
        });
        let attached = attached.map_err(Error::io("enter the task's namespace"))?;
        let interface = LOOPBACK.to_owned();
        attached.map(drop).map_err(|cause| Error::Attach { program: name, interface, cause })
    }
}

impl TcHooks {
    fn put_tc(
        &mut self,
        (program, classifier): (&'static str, &mut SchedClassifier),
        name: &str,
        interface: &Interface,
    ) -> Result<bool, Error> {
        let attach_failed =
            |cause: Cause| Error::Attach { program, interface: interface.name.clone(), cause };
        let (pins, side) = (&self.pins, side_of(program));
        let by_tcx = match (self.tc, self.mode) {
            (Some(Tc::Clsact), _) | (None, TcMode::Clsact) => None,
            (Some(Tc::Tcx), _) | (None, TcMode::Tcx) => Some(
                Self::attach_tcx(pins, classifier, name, (interface, side))
                    .map_err(attach_failed)?,
            ),
            (None, TcMode::Auto) => {
                match Self::attach_tcx(pins, classifier, name, (interface, side)) {
                    Ok(new) => Some(new),
                    Err(error) => {
                        info!(%error, "tcx is not supported: using clsact filters");
                        None
                    }
                }
            }
        };
        if let Some(new) = by_tcx {
            // A filter of an earlier start in the other mode would see each packet again.
            detach_clsact((interface.index, side), self.handle);
            self.tc = Some(Tc::Tcx);
            Ok(new)
        } else {
            let new = attach_clsact(classifier, (interface.index, side), self.handle)
                .map_err(attach_failed)?;
            self.pins.remove_link_on(name, interface.index)?;
            self.tc = Some(Tc::Clsact);
            Ok(new)
        }
    }

    fn attach_tcx(
        pins: &Pins,
        program: &mut SchedClassifier,
        name: &str,
        (interface, side): (&Interface, TcAttachType),
    ) -> Result<bool, Cause> {
        let pin = pins.link(name, interface.index);
        if pin.exists() {
            let mut swapped = || -> Result<(), Cause> {
                let link: SchedClassifierLink =
                    FdLink::from(PinnedLink::from_pin(&pin)?).try_into()?;
                let id = program.attach_to_link(link)?;
                // The pin holds the link; ours may go.
                drop(program.take_link(id)?);
                Ok(())
            };
            match swapped() {
                Ok(()) => return Ok(false),
                // It was detached, or its interface is gone and the index is used again.
                Err(error) => debug!(%error, pin = %pin.display(), "cannot reuse the pinned link"),
            }
            pins.remove_link_on(name, interface.index)?;
        }
        let id = program.attach(
            interface.index,
            TcAttach::Tcx { attach_type: side, order: LinkOrder::first() },
        )?;
        let link: FdLink = program.take_link(id)?.try_into()?;
        link.pin(&pin)?;
        Ok(true)
    }
}

/// Removes the pinned links of tasks whose interface is not among these.
pub(crate) fn sweep_task_links(pins: &Pins, interfaces: &[Interface]) -> Result<(), Error> {
    for pin in pins.link_names()? {
        if let Some((of, index)) = split_pin_name(&pin)
            && let Some(name) = of.strip_prefix("task-")
            && !interfaces.iter().any(|known| known.index == index && known.name == name)
        {
            pins.remove_link(&pin)?;
        }
    }
    Ok(())
}

/// Name of the pinned link of a task's interface, without its index.
pub(crate) fn task_link(interface: &str) -> String {
    format!("task-{interface}")
}

fn classifier<'a>(
    programs: &'a mut Programs,
    name: &'static str,
) -> Result<&'a mut SchedClassifier, Error> {
    let missing = Error::Object { what: "program", name };
    match programs.ebpf.program_mut(name).map(<&mut SchedClassifier>::try_from) {
        Some(Ok(program)) => Ok(program),
        _ => Err(missing),
    }
}

/// Takes from an interface what no pin holds: our clsact filter, and the setting of LRO.
pub(crate) fn release(pins: &Pins, interface: &Interface, handle: TcHandle) {
    for side in [TcAttachType::Ingress, TcAttachType::Egress] {
        detach_clsact((interface.index, side), handle);
    }
    offloads::restore(pins, interface, Offload::Lro);
}

/// Where a TC program runs.
fn side_of(program: &str) -> TcAttachType {
    if program == programs::IPSEC_TC { TcAttachType::Egress } else { TcAttachType::Ingress }
}

/// The program that a network's tasks need.
pub(crate) fn program_on(vni: u32) -> &'static str {
    if vni == 0 { programs::TASK_TC } else { programs::OVERLAY_TC }
}
