//! Keeps a flow's packets in order while some of them take the *detour* by the VXLAN device.
//!
//! What goes there waits until the uplink's queue is worked off, so a packet that leaves the tunnel
//! at the uplink would overtake it. Merged packets often have to go there. For a moment after each,
//! the single packets of its flow follow it.

use crate::{
    Tables,
    abi::{DETOUR_MS, DETOURS_MAX, VNI_RETURN},
};

/// A flow's entry of `DETOURS`.
#[derive(Clone, Copy)]
pub(crate) struct Detour(u32);

impl Detour {
    /// Replies share none with other packets: where those leave the tunnel at the uplink even if
    /// they are merged, their single ones must not wait at the device.
    ///
    /// * `source_port` - the outer one, which is a hash of the flow.
    #[inline(always)]
    pub(crate) fn of(source_port: u16, vni: u32) -> Self {
        Self((u32::from(source_port) << 1 | u32::from(vni == VNI_RETURN)) % DETOURS_MAX)
    }

    /// Notes that a merged packet takes it.
    #[inline(always)]
    pub(crate) fn begin<T: Tables>(self, tables: &T) {
        tables.note_detour(self.0, tables.milliseconds().wrapping_add(DETOUR_MS));
    }

    /// Whether a single packet must follow. It does not prolong the detour, or a busy flow would
    /// never leave it.
    #[inline(always)]
    pub(crate) fn lasts<T: Tables>(self, tables: &T) -> bool {
        let until = tables.detour(self.0);
        if until == 0 {
            return false;
        }
        let lasts = until.wrapping_sub(tables.milliseconds()) <= DETOUR_MS;
        if !lasts {
            // So that the next one need not ask the clock.
            tables.note_detour(self.0, 0);
        }
        lasts
    }
}
