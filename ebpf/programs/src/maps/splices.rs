//! The map of spliced connections.

use aya_ebpf::{btf_maps::ArrayOfMaps, macros::btf_map};
use shoal_datapath::{
    abi::{FlowKey, RATE_SEED, Splice},
    lb::rate_limit::RateTables as _,
    splice::SpliceTables,
};

use super::{Maps, inner::InnerHash};

#[btf_map]
pub static SPLICES: ArrayOfMaps<InnerHash<{ size_of::<FlowKey>() }, { size_of::<Splice>() }>, 1> =
    ArrayOfMaps::new();

impl SpliceTables for Maps {
    #[inline(always)]
    fn splice(&self, flow: &FlowKey) -> Option<&Splice> {
        // SAFETY: the memory stays; see the header for what it may say.
        unsafe { SPLICES.get(0)?.get(flow) }
    }

    #[inline(always)]
    fn edit_splice(&self, flow: &FlowKey, edit: impl FnOnce(&mut Splice)) {
        if let Some(mut splice) = SPLICES.get(0).and_then(|map| map.find(flow)) {
            // SAFETY: the memory stays, and each field is written whole.
            edit(unsafe { splice.as_mut() });
        }
    }

    #[inline(always)]
    fn put_splice(&self, flow: &FlowKey, splice: &Splice) -> bool {
        SPLICES.get(0).is_some_and(|map| map.put(flow, splice))
    }

    #[inline(always)]
    fn secret(&self) -> u64 {
        self.cell(RATE_SEED)
    }
}
