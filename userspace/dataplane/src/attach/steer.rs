//! Attaches the [programs inside tasks](shoal_datapath::steering).
//!
//! They are clsact filters, so they outlive the daemon and go with the task's interface. The maps
//! of NAT64 are pinned, so that the next daemon can replace its programs under open connections.

use std::error::Error as StdError;
use std::fs;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;

use aya::programs::tc::TcHandle;
use aya::programs::{SchedClassifier, TcAttachType};
use aya::{Ebpf, EbpfLoader};
use nix::net::if_::if_nametoindex;
use parking_lot::Mutex;
use shoal_datapath::steering::TaskAddresses;
use shoal_routing::driver::Translation;

use crate::attach::clsact::{PRIORITY, attach_clsact_at};
use crate::bpf::sys;
use crate::error::Error;
use crate::host::pseudo_addresses::SECRET;

static OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/steer.o"));
const RECENT: &str = "NAT64_RECENT";
const SOCKETS: &str = "NAT64_SOCKETS";

/// A pair of programs, each with its side and priority.
type Pair = [(&'static str, TcAttachType, u16); 2];

/// The way out comes first, so that no response lacks its translation. NAT64 is the outer pair: its
/// IPv4 packets may go on to the task's hostname.
const NAT64: Pair = [
    ("nat64_out_tc", TcAttachType::Egress, PRIORITY + 1),
    ("nat64_in_tc", TcAttachType::Ingress, PRIORITY),
];
const REDIRECT: Pair = [
    ("steer_out_tc", TcAttachType::Egress, PRIORITY),
    ("steer_in_tc", TcAttachType::Ingress, PRIORITY + 1),
];

pub(super) type Cause = Box<dyn StdError + Send + Sync>;

pub(crate) struct Steerer {
    pins: PathBuf,
    handle: TcHandle,
    /// Tasks without a server on their hostname share these programs, once the first needs them.
    nat64: Mutex<Option<Ebpf>>,
}

impl Steerer {
    pub(crate) const fn new(pins: PathBuf, handle: TcHandle) -> Self {
        Self { pins, handle, nat64: Mutex::new(None) }
    }

    /// * `interface` - the number of the task's interface on the ingress network.
    pub(crate) fn attach(
        &self,
        netns: BorrowedFd<'_>,
        interface: u8,
        translation: Translation,
    ) -> Result<(), Error> {
        let interface = format!("eth{interface}");
        let pair = if matches!(translation, Translation::Nat64 { .. }) { NAT64 } else { REDIRECT };
        let attach = |ebpf: &mut Ebpf| {
            sys::in_netns(netns, || {
                let index = if_nametoindex(interface.as_str())?;
                Ok(pair.into_iter().try_for_each(|(name, side, priority)| {
                    let place = (priority, self.handle);
                    attach_clsact_at(program(ebpf, name)?, (index, side), place).map(drop)
                }))
            })?
        };
        let attached = || match translation {
            Translation::Nat64 { hostname: None } => {
                let mut shared = self.nat64.lock();
                let ebpf = shared.take().map_or_else(|| self.load_nat64(0), Ok)?;
                attach(shared.insert(ebpf))
            }
            Translation::Nat64 { hostname: Some(it) } => attach(&mut self.load_nat64(it.into())?),
            Translation::Redirect { own, ipv6, hostname } => {
                let addresses = TaskAddresses {
                    ipv6: ipv6.map(|it| it.octets()).unwrap_or_default(),
                    hostname6: hostname.1.map(|it| it.octets()).unwrap_or_default(),
                    ipv4: own.into(),
                    hostname: hostname.0.map(u32::from).unwrap_or_default(),
                };
                let mut loader = EbpfLoader::new();
                // These programs use no map.
                loader.override_global("ADDRESSES", &addresses, true).map_max_entries(RECENT, 1);
                attach(&mut load(&mut loader, pair)?)
            }
        };
        attached().map_err(|cause| Error::Attach { program: pair[1].0, interface, cause })
    }

    fn load_nat64(&self, hostname: u32) -> Result<Ebpf, Cause> {
        let secret = SECRET.ok_or("cannot read the kernel's boot ID")?;
        let addresses = TaskAddresses { hostname, ..TaskAddresses::default() };
        fs::create_dir_all(&self.pins)?;
        let mut loader = EbpfLoader::new();
        for map in [RECENT, SOCKETS] {
            loader.map_pin_path(map, self.pins.join(map));
        }
        loader.override_global("ADDRESSES", &addresses, true);
        load(loader.override_global("SECRET", &secret, true), NAT64)
    }
}

fn load(loader: &mut EbpfLoader<'_>, pair: Pair) -> Result<Ebpf, Cause> {
    let mut ebpf = loader.load(OBJECT)?;
    for (name, ..) in pair {
        program(&mut ebpf, name)?.load()?;
    }
    Ok(ebpf)
}

pub(super) fn program<'e>(
    ebpf: &'e mut Ebpf,
    name: &'static str,
) -> Result<&'e mut SchedClassifier, Cause> {
    Ok(ebpf.program_mut(name).ok_or(Error::Object { what: "program", name })?.try_into()?)
}
