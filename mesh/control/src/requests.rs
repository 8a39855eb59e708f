//! Requests of users and nodes: each is checked and staged, or refused as a whole.
//!
//! Every check comes before the first write, so a refusal leaves nothing behind. The requests are
//! handled by the kind of object: `services`, `networks`, `secrets` (and configs), `cluster`,
//! `addresses`, `deny_list`, `volumes`, and `membership` for nodes.

use shoal_api::id::IdSource;
use shoal_api::{FileKind, Write, write};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::features::check_features;
use crate::nodes::membership::{self, Reachable};
use crate::reconcilers::canary;
use crate::refusal::Refusal;
use crate::writes::{
    addresses, attached, cluster, deny_list, networks, rebalance, secrets, slots, task_drain,
};
use crate::{services, volumes};

/// Stages one write. Whether the caller may ask for it was checked before.
///
/// * `reachable` - the managers that answer the leader.
pub(crate) fn write(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    write: Write,
    reachable: &Reachable,
) -> Result<WriteAnswer, Refusal> {
    let write = write.write.ok_or(Refusal::Empty)?;
    check_features(draft, &write, |_| true)?;
    match write {
        write::Write::UpdateService(it) if it.rebalance => rebalance::begin(draft, &it),
        write::Write::UpdateService(it) if it.promote => canary::promote(draft, &it),
        write::Write::CreateService(request) => services::create(draft, ids, request),
        write::Write::UpdateService(request) => services::update(draft, request),
        write::Write::RemoveService(request) => services::remove(draft, &request),
        write::Write::UpdateTask(request) => task_drain::update(draft, request),
        write::Write::UpdateSlot(request) => slots::update(draft, &request),
        write::Write::UpdateNode(request) => membership::update(draft, request, reachable),
        write::Write::Join(request) => membership::join(draft, request),
        write::Write::RemoveNode(request) => membership::remove(draft, &request),
        write::Write::UpdateCluster(write) => cluster::update(draft, write),
        write::Write::Renew(write) => membership::renew(draft, &write),
        write::Write::Leave(write) => membership::leave(draft, &write.node_id, reachable),
        write::Write::Moved(at) => membership::moved(draft, at),
        write::Write::CreateNetwork(request) => networks::create(draft, ids, request),
        write::Write::RemoveNetwork(request) => networks::remove(draft, &request),
        write::Write::CreateAddress(request) => addresses::create(draft, ids, request),
        write::Write::RemoveAddress(request) => addresses::remove(draft, &request),
        write::Write::UpdateDenyList(request) => deny_list::update(draft, &request),
        write::Write::UpdateVolumeLocation(request) => volumes::update(draft, ids, request),
        write::Write::Attach(write) => attached::attach(draft, ids, write),
        write::Write::CreateSecret(it) => secrets::create(draft, ids, FileKind::Secret, it.spec),
        write::Write::CreateConfig(it) => secrets::create(draft, ids, FileKind::Config, it.spec),
        write::Write::UpdateSecret(it) => {
            secrets::update(draft, FileKind::Secret, &it.secret_id, it.version, it.spec)
        }
        write::Write::UpdateConfig(it) => {
            secrets::update(draft, FileKind::Config, &it.config_id, it.version, it.spec)
        }
        write::Write::RemoveSecret(it) => secrets::remove(draft, FileKind::Secret, &it.secret_id),
        write::Write::RemoveConfig(it) => secrets::remove(draft, FileKind::Config, &it.config_id),
    }
}
