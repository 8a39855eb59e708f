//! Attaches `steer_tc` inside a task whose server listens only on an overlay address.
//!
//! The program is a clsact filter, so it outlives the daemon and goes with the task's interface.

use std::error::Error as StdError;
use std::net::Ipv4Addr;
use std::os::fd::BorrowedFd;

use aya::EbpfLoader;
use aya::programs::tc::TcHandle;
use aya::programs::{SchedClassifier, TcAttachType};
use nix::net::if_::if_nametoindex;

use crate::attach::clsact::attach_clsact;
use crate::bpf::sys;
use crate::error::Error;

static OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/steer.o"));
const PROGRAM: &str = "steer_tc";

/// * `interface` - the number of the task's interface on the ingress network.
pub(crate) fn attach(
    netns: BorrowedFd<'_>,
    interface: u8,
    listener: Ipv4Addr,
    handle: TcHandle,
) -> Result<(), Error> {
    let interface = format!("eth{interface}");
    let attach = || -> Result<(), Box<dyn StdError + Send + Sync>> {
        let listener = u32::from_ne_bytes(listener.octets());
        let mut ebpf =
            EbpfLoader::new().override_global("LISTENER", &listener, true).load(OBJECT)?;
        let missing = Error::Object { what: "program", name: PROGRAM };
        let program: &mut SchedClassifier = ebpf.program_mut(PROGRAM).ok_or(missing)?.try_into()?;
        program.load()?;
        let inside = || {
            let index = if_nametoindex(interface.as_str())?;
            Ok(attach_clsact(program, (index, TcAttachType::Ingress), handle))
        };
        sys::in_netns(netns, inside)?.map(drop)
    };
    attach().map_err(|cause| Error::Attach { program: PROGRAM, interface, cause })
}
