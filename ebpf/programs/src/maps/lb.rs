//! Implements the tables that select a backend.

use shoal_datapath::{
    abi::{Address, BACKENDS_PAGE, BIG_RING_SIZE, Backend, Frontend, RING_SIZE, Ring, Slot},
    hash::{big_slot, slot},
    lb::{
        LbTables, Steered,
        screening::{Arrival, Miss},
    },
};

use super::{BACKENDS, BIG_RINGS, FRONTENDS, Maps, RINGS, screening, search};

impl LbTables for Maps {
    #[inline(always)]
    fn frontend(&self, index: u32) -> Option<&Frontend> {
        FRONTENDS.get(index)
    }

    #[inline(always)]
    fn screen(&self, arrival: &Arrival) -> Result<Frontend, Miss> {
        screening::screen(arrival)
    }

    #[inline(always)]
    fn frontend_on(&self, _: Frontend, index: u32, address: &Address) -> Frontend {
        screening::on_address(index, address)
    }

    #[inline(always)]
    fn slot(&self, key: u32, hash: u32) -> Option<Slot> {
        if let Some(map) = RINGS.get(key) {
            // SAFETY: it has only numbers.
            let ring: &Ring<RING_SIZE> = unsafe { map.get(&0_u32) }?;
            return ring.slots.get(slot(hash, RING_SIZE)).copied();
        }
        // SAFETY: as above.
        let ring: &Ring<BIG_RING_SIZE> = unsafe { BIG_RINGS.get(key)?.get(&0_u32) }?;
        ring.slots.get(big_slot(hash)).copied()
    }

    #[inline(always)]
    fn backend(&self, number: u32) -> Option<&Backend> {
        // SAFETY: it has only numbers.
        unsafe { BACKENDS.get(number / BACKENDS_PAGE)?.get(&(number % BACKENDS_PAGE)) }
    }

    #[inline(always)]
    fn steer(&self, slot: Slot, (key, service): (u64, u16), packet: Steered) -> Slot {
        Slot(search::steer_flow(slot.0, key, service, packet as u32))
    }
}
