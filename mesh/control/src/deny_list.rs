//! The cluster's deny list: networks whose clients may use no published port.
//!
//! It is stored in shards, so that one ban writes and sends a 256th of it.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;
use prost::Message as _;
use shoal_api::limits::MOST_DENIED;
use shoal_api::validate::Invalid;
use shoal_api::{DenyList, Kind, UpdateDenyListRequest, UpdateDenyListResponse, deny_list};

use crate::answer::WriteAnswer;
use crate::draft::{BATCH_BYTES, Draft};
use crate::refusal::Refusal;

/// Removes networks, then adds others.
pub(crate) fn update(
    draft: &mut Draft<'_>,
    request: &UpdateDenyListRequest,
) -> Result<WriteAnswer, Refusal> {
    let mut shards: BTreeMap<u8, BTreeSet<IpNetwork>> = BTreeMap::new();
    let mut counts = UpdateDenyListResponse::default();
    let removals = request.remove.iter().map(|text| (text, false));
    for (text, is_added) in removals.chain(request.add.iter().map(|text| (text, true))) {
        let network = deny_list::network(text).map_err(Invalid::from)?;
        let shard = deny_list::shard(network);
        let stored = || draft.deny_list(shard).into_iter().flat_map(|it| it.networks()).collect();
        let networks = shards.entry(shard).or_insert_with(stored);
        match is_added {
            true => counts.added += u32::from(networks.insert(network)),
            false => counts.removed += u32::from(networks.remove(&network)),
        }
    }
    let before: usize = draft.deny_lists().map(|list| list.count()).sum();
    if before + counts.added as usize - counts.removed as usize > MOST_DENIED {
        return Err(Refusal::TooMany { what: "denied networks", most: MOST_DENIED });
    }
    let list = |(shard, networks): (&u8, &BTreeSet<IpNetwork>)| DenyList {
        meta: draft.deny_list(*shard).and_then(|stored| stored.meta),
        ..DenyList::of(*shard, networks)
    };
    let lists: Vec<DenyList> = shards.iter().map(list).collect();
    if lists.iter().map(DenyList::encoded_len).sum::<usize>() > BATCH_BYTES {
        return Err(Refusal::DenyListChange);
    }
    for list in lists {
        match list.count() {
            0 => draft.remove(Kind::DenyList, &list.id),
            _ => draft.put(list),
        }
    }
    Ok(WriteAnswer::DenyList(counts))
}
