//! The bare redirect: a TC program that only sets MACs and redirects. No program can be faster.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::Array;
use aya::programs::{TcAttachType, tc};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::LinkAddr;
use shoal_datapath::abi::Mac;
use shoal_tests::lab::plain::{TASK, TASK_ADDR};
use shoal_tests::lab::{CLIENT, CLIENT_ADDR, Lab, netns};
use shoal_tests::testbed::kernel;

/// Where the program sends a packet.
pub struct Hop<'a> {
    pub netns: &'a Path,
    pub interface: &'a str,
    /// Whether the packet goes straight to that veth's peer.
    pub is_peer: bool,
    pub to: Mac,
}

impl Hop<'_> {
    /// Makes it the hop of all destinations with this second byte.
    pub fn store(&self, programs: &mut Ebpf, second_byte: u8) -> Result<()> {
        let link = netns::inside(self.netns, || link(self.interface))??;
        let (index, own) = (u32::try_from(link.ifindex())?, link.addr().context("no MAC")?);
        let is_peer = u32::from(self.is_peer);
        let hop = [&index.to_ne_bytes()[..], &is_peer.to_ne_bytes(), &self.to, &own].concat();
        let map = programs.map_mut("HOPS").context("no map")?;
        let mut hops = Array::<_, [u8; 20]>::try_from(map)?;
        Ok(hops.set(second_byte.into(), &<[u8; 20]>::try_from(&hop[..])?, 0)?)
    }
}

/// The redirect on the two hosts of the plain task. It is read once, because that is slow.
pub struct Redirect(Vec<(Ebpf, PathBuf, &'static [&'static str])>);

impl Redirect {
    const PROGRAM: &str = "redirect_tcp_tc";

    pub fn new(lab: &Lab, [ingress, backend]: [&str; 2]) -> Result<Self> {
        let on = |host: &str, toward_client: &str, (interface, toward_task): (&str, &str)| {
            let mut programs = Ebpf::load_file(kernel::object("bench"))?;
            let netns = &lab.netns(host);
            for (address, interface, next) in
                [(CLIENT_ADDR, "eth0", toward_client), (TASK_ADDR, interface, toward_task)]
            {
                let to = mac(&lab.netns(next), "eth0")?;
                let hop = Hop { netns, interface, is_peer: next == TASK, to };
                hop.store(&mut programs, address.octets()[1])?;
            }
            anyhow::Ok(programs)
        };
        Ok(Self(vec![
            (on(ingress, CLIENT, ("eth0", backend))?, lab.netns(ingress), &["eth0"]),
            (on(backend, ingress, ("plain0", TASK))?, lab.netns(backend), &["eth0", "plain0"]),
        ]))
    }

    /// Forwards the task's packets from now on.
    pub fn attach(&mut self) -> Result<()> {
        self.0.iter_mut().try_for_each(|(programs, netns, interfaces)| {
            interfaces.iter().try_for_each(|it| attach_tc(programs, netns, it, Self::PROGRAM))
        })
    }

    /// Leaves them to routing again.
    pub fn detach(&mut self) -> Result<()> {
        self.0.iter_mut().try_for_each(|(programs, netns, _)| {
            netns::inside(netns, || Ok(kernel::tc(programs, Self::PROGRAM)?.unload()?))?
        })
    }
}

/// Attaches a program to an interface's ingress.
pub fn attach_tc(programs: &mut Ebpf, netns: &Path, interface: &str, program: &str) -> Result<()> {
    attach_tc_at(programs, netns, (interface, TcAttachType::Ingress), program)
}

/// The same for either direction.
pub fn attach_tc_at(
    programs: &mut Ebpf,
    netns: &Path,
    (interface, hook): (&str, TcAttachType),
    program: &str,
) -> Result<()> {
    let attached = netns::inside(netns, || {
        let program = kernel::tc(programs, program)?;
        let interface = &CString::new(interface)?;
        // A kernel without tcx needs the qdisc, which would slow plain routing on the others.
        if program.attach(interface, hook).is_err() {
            tc::qdisc_add_clsact(interface)?;
            program.attach(interface, hook)?;
        }
        anyhow::Ok(())
    });
    attached?.with_context(|| format!("cannot attach {program} to {interface}"))
}

pub fn mac(netns: &Path, interface: &str) -> Result<Mac> {
    netns::inside(netns, || link(interface))??.addr().context("no MAC")
}

pub fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Index and MAC of an interface of this thread's network namespace.
pub fn link(interface: &str) -> Result<LinkAddr> {
    let own = getifaddrs()?.filter(|it| it.interface_name == interface);
    let mut links = own.filter_map(|it| it.address?.as_link_addr().copied());
    links.next().with_context(|| format!("no interface {interface}"))
}
