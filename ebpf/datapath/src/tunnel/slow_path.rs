//! Keeps a flow's packets in order while some of them take the *slow path* by the VXLAN device.
//!
//! What goes there waits until the uplink's queue is worked off, so a packet that leaves the tunnel
//! at the uplink would overtake it. GRO packets often have to go there. For a moment after each,
//! the single packets of its flow follow it.

use crate::{
    abi::{SLOW_PATH_MS, SLOW_PATHS_MAX, VNI_RETURN},
    tunnel::TunnelTables,
};

/// A flow's entry of `SLOW_PATHS`.
#[derive(Clone, Copy)]
pub(crate) struct SlowPath(u32);

impl SlowPath {
    /// Replies share none with other packets: where those leave the tunnel at the uplink even if
    /// they are merged, their single ones must not wait at the device.
    ///
    /// * `source_port` - the outer one, which is a hash of the flow.
    #[inline(always)]
    pub(crate) fn of(source_port: u16, vni: u32) -> Self {
        Self((u32::from(source_port) << 1 | u32::from(vni == VNI_RETURN)) % SLOW_PATHS_MAX)
    }

    /// Notes that a GRO packet takes it.
    #[inline(always)]
    pub(crate) fn begin<T: TunnelTables>(self, tables: &T) {
        tables.note_slow_path(self.0, tables.milliseconds().wrapping_add(SLOW_PATH_MS));
    }

    /// Whether a single packet must follow. It does not prolong the slow path, or a busy flow would
    /// never leave it.
    #[inline(always)]
    pub(crate) fn lasts<T: TunnelTables>(self, tables: &T) -> bool {
        let until = tables.slow_path(self.0);
        if until == 0 {
            return false;
        }
        let lasts = until.wrapping_sub(tables.milliseconds()) <= SLOW_PATH_MS;
        if !lasts {
            // So that the next one need not ask the clock.
            tables.note_slow_path(self.0, 0);
        }
        lasts
    }
}
