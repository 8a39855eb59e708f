//! The cluster's deny list: networks whose clients may use no published port.
//!
//! It is stored in shards, so that one ban writes and sends a 256th of it.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use shoal_api::deny_list::Lists;
use shoal_api::limits::{MOST_DENIED, MOST_DENY_LISTS};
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
    let name = &request.list;
    if !name.is_empty() && !request.add.is_empty() {
        deny_list::name(name).map_err(Invalid::from)?;
        let names = draft.deny_lists().flat_map(|it| it.lists.keys()).chain([name]);
        if BTreeSet::from_iter(names.filter(|it| !it.is_empty())).len() > MOST_DENY_LISTS {
            return Err(Refusal::TooMany { what: "named deny lists", most: MOST_DENY_LISTS });
        }
    }
    let mut entries: usize = draft.deny_lists().map(|list| list.entries()).sum();
    let mut shards: BTreeMap<u8, Lists> = BTreeMap::new();
    let mut counts = UpdateDenyListResponse::default();
    let removals = request.remove.iter().map(|text| (text, false));
    for (text, is_added) in removals.chain(request.add.iter().map(|text| (text, true))) {
        let network = deny_list::network(text).map_err(Invalid::from)?;
        let shard = deny_list::shard(network);
        let stored = || draft.deny_list(shard).map(|it| it.by_list()).unwrap_or_default();
        let lists = shards.entry(shard).or_insert_with(stored);
        if is_added {
            counts.added += u32::from(lists.entry(name.clone()).or_default().insert(network));
        } else if lists.get_mut(name).is_some_and(|list| list.remove(&network)) {
            counts.removed += 1;
            entries -= 1;
        }
    }
    if entries + counts.added as usize > MOST_DENIED {
        return Err(Refusal::TooMany { what: "denied networks", most: MOST_DENIED });
    }
    let list = |(shard, lists): (&u8, &Lists)| DenyList {
        meta: draft.deny_list(*shard).and_then(|stored| stored.meta),
        ..DenyList::of_lists(*shard, lists)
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
