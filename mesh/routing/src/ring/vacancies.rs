//! Shares the slots of vacant places evenly among the others. No other slot moves.

use shoal_datapath::abi::RING_SIZE;

use super::maglev::Permutation;

/// Returns each slot's owner, as an index into `held`. As in Maglev, the held places take turns,
/// and each claims the next vacant slot of its own permutation, so one more vacancy moves few of
/// those.
///
/// * `homes` - each slot's place.
/// * `held` - the places that are not vacant, sorted and not empty.
pub(super) fn fill(homes: &[u64], held: &[u64], seed: u64) -> Vec<usize> {
    let mut owners: Vec<_> = homes.iter().map(|home| held.binary_search(home).ok()).collect();
    let vacant = owners.iter().filter(|owner| owner.is_none()).count();
    let parts = homes.len() / RING_SIZE;
    let mut turns: Vec<_> = held.iter().map(|place| Permutation::of(*place, !seed)).collect();
    for index in (0..held.len()).cycle().take(vacant) {
        let turn = &mut turns[index];
        // A slot is vacant, and a permutation visits every slot.
        loop {
            if let Some(owner) =
                owners[turn.next * parts..][..parts].iter_mut().find(|it| it.is_none())
            {
                *owner = Some(index);
                break;
            }
            turn.advance();
        }
    }
    owners.into_iter().flatten().collect()
}
