//! The clsact filter that a program has on an interface where the kernel is without tcx links.
//!
//! It stands at a fixed place, so that the next process finds it without a pin.

use std::error::Error as StdError;

use aya::programs::tc::{self, NlOptions, SchedClassifierLink, TcAttach, TcHandle};
use aya::programs::{SchedClassifier, TcAttachType};
use tracing::debug;

use crate::options::Options;

/// Our filters' priority: nobody else's default.
pub(crate) const PRIORITY: u16 = 0x5348;

type Cause = Box<dyn StdError + Send + Sync>;

/// Where our clsact filter is among those of our priority. Daemons of other prefixes have their
/// own, so that none replaces another's in one network namespace.
pub(crate) fn clsact_handle(options: &Options) -> TcHandle {
    // FNV-1a, folded: the same in every release.
    let hash = options
        .prefix
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let folded = u16::try_from(hash >> 16 ^ hash & 0xffff).expect("both halves have 16 bits");
    // 0 would let the kernel choose.
    TcHandle::new(0, folded.max(1))
}

/// True if there was no filter of ours.
pub(crate) fn attach_clsact(
    program: &mut SchedClassifier,
    (interface, side): (u32, TcAttachType),
    handle: TcHandle,
) -> Result<bool, Cause> {
    attach_clsact_at(program, (interface, side), (PRIORITY, handle))
}

/// The same for one of several filters of ours. Those of a lower priority run first.
pub(crate) fn attach_clsact_at(
    program: &mut SchedClassifier,
    (interface, side): (u32, TcAttachType),
    (priority, handle): (u16, TcHandle),
) -> Result<bool, Cause> {
    // There may be one already, ours or another's; both are right.
    if let Err(error) = tc::qdisc_add_clsact(interface) {
        debug!(%error, interface, "clsact");
    }
    let held = SchedClassifierLink::attached(interface, side.into(), priority, handle, None)?;
    let (id, new) = match program.attach_to_link(held) {
        Ok(id) => (id, false),
        Err(_) => {
            let options = NlOptions { priority, handle, classid: None };
            (program.attach(interface, TcAttach::Netlink { parent: side.into(), options })?, true)
        }
    };
    // Dropping it would detach the filter, which must outlive us.
    std::mem::forget(program.take_link(id)?);
    Ok(new)
}

/// Removes our clsact filter, if there is one.
pub(crate) fn detach_clsact((interface, side): (u32, TcAttachType), handle: TcHandle) {
    detach_clsact_at((interface, side), (PRIORITY, handle));
}

/// The same for one of several filters of ours.
pub(crate) fn detach_clsact_at(
    (interface, side): (u32, TcAttachType),
    (priority, handle): (u16, TcHandle),
) {
    drop(SchedClassifierLink::attached(interface, side.into(), priority, handle, None));
}
