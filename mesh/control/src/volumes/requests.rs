//! Users' requests about a volume's location: move, abandon, reset and import.
//!
//! The client copies the data of a move, under a lease. The source stays the copy in use until the
//! one write that commits the move, so an interruption at any point leaves a whole copy in use.

use std::sync::Arc;

use shoal_api::dirty::is_current;
use shoal_api::id::IdSource;
use shoal_api::local_volume::{MOVE_LEASE, is_valid_name};
use shoal_api::update_volume_location_request::Action;
use shoal_api::{
    BeginVolumeMove, ExistingCopy, Node, NodeState, TaskState, UpdateState,
    UpdateVolumeLocationRequest, VolumeBinding, VolumeLocation, VolumeMove, VolumeStamp,
    VolumeState,
};

use super::inventory::lose;
use super::location::{
    bound_services, describe, displace, edit, fault, hostname, is_available, upsert, users,
    volumes_of_slot,
};
use super::stamps::{self, retire};
use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::orchestrator::{is_stopped, is_wanted};
use crate::reconcilers::enforcer::placement_fits;
use crate::refusal::Refusal;
use crate::store::Store;
use crate::volume_refusal::VolumeRefusal;

type Copies = Vec<Arc<VolumeLocation>>;

pub(crate) fn update(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    request: UpdateVolumeLocationRequest,
) -> Result<WriteAnswer, Refusal> {
    let UpdateVolumeLocationRequest { name, node_id, action } = request;
    // A bound copy outlives its node.
    let node = find_node(draft, &node_id);
    let copy = find_copy(draft, &name, &node_id);
    let changed = match action.ok_or(Refusal::Empty)? {
        Action::BeginMove(wish) => {
            // A copy that is out of use can be taken back.
            let takes_back = wish.existing() == ExistingCopy::Use && wish.target_node_id == node_id;
            let own = draft.copy_on(&name, &node_id).filter(|_| takes_back).cloned();
            begin(draft, ids, own.map_or(copy, Ok)?, &wish)?
        }
        Action::RenewMove(id) => {
            let expires_at_ns = (draft.now() + MOVE_LEASE).nanos();
            let renew = |it: &mut VolumeLocation| {
                it.moving.get_or_insert_default().expires_at_ns = expires_at_ns;
            };
            sources(draft, &id, &name)?.iter().map(|it| edit(draft, it, renew)).collect()
        }
        Action::CommitMove(id) => commit(draft, ids, &sources(draft, &id, &name)?)?,
        Action::CancelMove(id) => {
            let sources = sources(draft, &id, &name)?;
            sources.iter().map(|it| edit(draft, it, |it| it.moving = None)).collect()
        }
        Action::Abandon(wish) => {
            let others = wish.others.iter().map(|name| find_copy(draft, name, &node_id));
            let copies = std::iter::once(copy).chain(others).collect::<Result<_, _>>()?;
            abandon(draft, node.ok().as_deref(), &copies)?
        }
        Action::Reset(wish) => vec![reset(draft, ids, &*node?, &*copy?, wish.dry_run)?],
        Action::Removed(_) => {
            if let Some(copy) =
                draft.copy_on(&name, &node_id).filter(|it| users(draft, it).is_empty()).cloned()
            {
                lose(draft, &copy);
            }
            Vec::new()
        }
        Action::Imported(_) if !is_valid_name(&name) => {
            return Err(Refusal::NotFound { what: "volume", id: name });
        }
        Action::Imported(_) => {
            let key = (&*name, &*node?.id);
            let bound = draft.copy_on(key.0, key.1).filter(|it| !it.bindings.is_empty());
            let stamp = stamps::next(draft, ids, &name, bound.and_then(|it| it.latest_stamp()));
            vec![upsert(draft, key, VolumeState::Current, |copy| accept(copy, stamp))]
        }
    };
    Ok(WriteAnswer::VolumeLocations(changed))
}

/// Makes the files that a copy's node has now the current data.
fn accept(copy: &mut VolumeLocation, stamp: Option<VolumeStamp>) {
    // A report that is on its way may be older than these files.
    copy.reported &= stamp.is_none();
    (copy.adopts, copy.stamp, copy.start) = (stamp.is_some(), stamp, None);
    copy.set_state(VolumeState::Current);
}

fn find_node(store: &Store, id: &str) -> Result<Arc<Node>, Refusal> {
    store.node(id).cloned().ok_or_else(|| Refusal::NotFound { what: "node", id: id.to_owned() })
}

fn find_copy(store: &Store, name: &str, node_id: &str) -> Result<Arc<VolumeLocation>, Refusal> {
    let copy = store.copy_on(name, node_id).filter(|it| it.is_active()).cloned();
    copy.ok_or_else(|| Refusal::NotFound { what: "volume", id: name.to_owned() })
}

/// A copy and all others that a task mounts together with it: no task could run if they parted.
///
/// * `with_jobs` - the data is kept. Otherwise a job that backs up two databases must not make one
///   of them share the other's loss; it waits instead.
fn mounted_together(
    store: &Store,
    first: Arc<VolumeLocation>,
    with_jobs: bool,
) -> Result<Copies, VolumeRefusal> {
    let is_mounted = |binding: &VolumeBinding, name: &str| {
        store.service_by_name(&binding.service).map_or(with_jobs, |service| {
            (with_jobs || !service.mode().is_job())
                && volumes_of_slot(service, binding.slot).iter().any(|it| it.name == name)
        })
    };
    let share_a_task = |a: &VolumeLocation, b: &VolumeLocation| {
        a.bindings.iter().any(|it| {
            b.binding(&it.service).is_some_and(|other| other.slot == it.slot)
                && is_mounted(it, &a.name)
                && is_mounted(it, &b.name)
        })
    };
    let others = store.volumes_on(&first.node_id).filter(|it| it.id != first.id && !it.remote);
    let mut others: Copies = others.cloned().collect();
    let (mut group, mut at) = (vec![first], 0);
    while let Some(copy) = group.get(at).cloned() {
        if store.is_moving(&copy.name) {
            return Err(VolumeRefusal::Moving { volume: copy.name.clone() });
        }
        group.extend(others.extract_if(.., |other| share_a_task(&copy, other)));
        at += 1;
    }
    Ok(group)
}

fn begin(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    copy: Arc<VolumeLocation>,
    wish: &BeginVolumeMove,
) -> Result<Vec<String>, Refusal> {
    let (source, target) = (draft.node(&copy.node_id), find_node(draft, &wish.target_node_id)?);
    let (volume, node) = (copy.name.clone(), hostname(draft, &copy.node_id).to_owned());
    let (copies, state) = (wish.existing() != ExistingCopy::Use, source.map(|it| it.state()));
    if target.id == copy.node_id && (copies || is_in_use(draft, &copy)) {
        return Err(VolumeRefusal::SameNode { volume, node }.into());
    }
    if copy.bindings.is_empty() && !copies {
        check_successor(draft, &copy)?;
    }
    if let Some(source) = source.filter(|_| copies) {
        if source.state() != NodeState::Ready {
            return Err(VolumeRefusal::SourceDown { volume, node }.into());
        }
        // An older node would neither check the copy, nor show a task all of its files.
        if stamps::are_known_to(draft, &source.id) && !stamps::are_known_to(draft, &target.id) {
            let (feature, node) = ("this move", target.hostname().to_owned());
            return Err(Refusal::OldNode { feature, node });
        }
    }
    check_available(&target)?;
    let group = mounted_together(draft, copy, copies)?;
    if !copies {
        check_companions(draft, &group, &target)?;
    }
    for copy in &group {
        if let Some((task, _)) =
            users(draft, copy).first().filter(|_| state == Some(NodeState::Unknown))
        {
            return Err(VolumeRefusal::StillRunning { task: task.name(), node }.into());
        }
        if copies {
            check_source(draft, copy)?;
        }
        check_users(draft, copy, &target)?;
        check_existing(draft, &copy.name, &target, wish.existing())?;
        if !wish.force {
            crate::members::check_move(draft, copy)?;
        }
    }
    if wish.dry_run {
        return Ok(group.iter().map(|copy| copy.id.clone()).collect());
    }
    let expires_at_ns = (draft.now() + MOVE_LEASE).nanos();
    let moving = VolumeMove { id: ids.next_id(), target_node_id: target.id.clone(), expires_at_ns };
    let begin = |copy: &Arc<VolumeLocation>| {
        displace(draft, copy);
        upsert(draft, (&copy.name, &target.id), VolumeState::Incoming, |_| {});
        edit(draft, copy, |copy| copy.moving = Some(moving.clone()))
    };
    Ok(group.iter().map(begin).collect())
}

/// Checks that a switch takes no outdated copy that the user has not chosen. Who goes back to one
/// goes back with the same services' other volumes.
///
/// * `group` - the volume that the user has named, and those that are mounted together with it.
fn check_companions(store: &Store, group: &Copies, target: &Node) -> Result<(), VolumeRefusal> {
    let Some((named, others)) = group.split_first() else { return Ok(()) };
    let is_outdated = |copy: &VolumeLocation| {
        store.copy_on(&copy.name, &target.id).is_some_and(|it| it.has_outdated_files())
    };
    let is_chosen = |copy: &VolumeLocation| {
        let mut services = bound_services(store, copy).filter(|it| !it.mode().is_job());
        is_outdated(named) && services.all(|it| named.binding(it.name()).is_some())
    };
    others.iter().find(|it| is_outdated(it) && !is_chosen(it)).map_or(Ok(()), |other| {
        let (volume, other) = (named.name.clone(), other.name.clone());
        Err(VolumeRefusal::OutdatedCompanion { volume, other, node: target.hostname().to_owned() })
    })
}

/// Checks that a switch from an unbound copy does not outdate one that a service is bound to.
fn check_successor(store: &Store, copy: &VolumeLocation) -> Result<(), VolumeRefusal> {
    let identity = |copy: &VolumeLocation| Some(copy.latest_stamp()?.identity.clone());
    let mut bound = store.bound_copies(&copy.name);
    bound.find(|it| identity(it).is_some() && identity(it) == identity(copy)).map_or(Ok(()), |it| {
        let node = hostname(store, &it.node_id);
        Err(VolumeRefusal::Faulty {
            volume: copy.name.clone(),
            problem: format!("is bound on node {node}"),
            remedy: format!("use --from {node}"),
        })
    })
}

/// Whether a task runs on a copy, and nothing is wrong with that.
fn is_in_use(store: &Store, copy: &VolumeLocation) -> bool {
    let runs = users(store, copy).iter().any(|(task, _)| task.state() >= TaskState::Starting);
    runs && copy.is_active() && fault(store, copy).is_none()
}

/// Checks that a move would not spread the wrong files as the newest copy.
fn check_source(store: &Store, copy: &VolumeLocation) -> Result<(), VolumeRefusal> {
    let Some(fault) = fault(store, copy) else { return Ok(()) };
    let [problem, remedy] = describe(store, copy, fault);
    Err(VolumeRefusal::Faulty { volume: copy.name.clone(), problem, remedy })
}

fn check_available(target: &Node) -> Result<(), VolumeRefusal> {
    let node = target.hostname().to_owned();
    is_available(target).then_some(()).ok_or(VolumeRefusal::TargetUnavailable { node })
}

/// Checks that all tasks of a copy can follow it.
fn check_users(store: &Store, copy: &VolumeLocation, target: &Node) -> Result<(), VolumeRefusal> {
    if let Some(service) = bound_services(store, copy).find(|it| !placement_fits(it, target)) {
        let (service, node) = (service.name().to_owned(), target.hostname().to_owned());
        return Err(VolumeRefusal::Constraint { service, node });
    }
    for (task, is_exclusive) in users(store, copy).into_iter().filter(|(it, _)| is_wanted(it)) {
        let Some(of) = store.service(&task.service_id) else { continue };
        let service = task.service_name.clone();
        if !is_exclusive {
            return Err(VolumeRefusal::Shared { volume: copy.name.clone(), service });
        }
        let update = of.update_status.as_ref().map(shoal_api::UpdateStatus::state);
        if matches!(update, Some(UpdateState::Paused | UpdateState::RollbackPaused))
            && !is_current(of, &task)
        {
            return Err(VolumeRefusal::UpdatePaused { service });
        }
        if let Some(why) = crate::scheduler::why_not_on(store, of, &task, target) {
            return Err(VolumeRefusal::NoFit { service, node: target.hostname().to_owned(), why });
        }
    }
    Ok(())
}

/// Checks that a move neither overwrites nor misses data on its target.
fn check_existing(
    store: &Store,
    name: &str,
    target: &Node,
    wish: ExistingCopy,
) -> Result<(), VolumeRefusal> {
    let (volume, node) = (name.to_owned(), target.hostname().to_owned());
    let copy = store.copy_on(name, &target.id);
    let has_data = copy.is_some_and(|it| {
        it.reported || matches!(it.state(), VolumeState::Current | VolumeState::Outdated)
    });
    let user = copy.and_then(|copy| {
        let bound = bound_services(store, copy).next().map(|it| it.name().to_owned());
        bound.or_else(|| users(store, copy).first().map(|(task, _)| task.service_name.clone()))
    });
    match (wish, user) {
        (ExistingCopy::Use, _) if !has_data => Err(VolumeRefusal::NoCopy { volume, node }),
        (ExistingCopy::Use, _) => Ok(()),
        (_, Some(service)) => Err(VolumeRefusal::TargetInUse { volume, node, service }),
        (ExistingCopy::Refuse, None) if has_data => Err(VolumeRefusal::CopyExists { volume, node }),
        (_, None) => Ok(()),
    }
}

/// The sources of a move that is still going on.
fn sources(draft: &Draft<'_>, id: &str, name: &str) -> Result<Copies, VolumeRefusal> {
    let sources =
        draft.moving_volumes().filter(|it| it.moving.as_ref().is_some_and(|it| it.id == id));
    let sources: Copies = sources.cloned().collect();
    (!sources.is_empty())
        .then_some(sources)
        .ok_or_else(|| VolumeRefusal::Expired { volume: name.to_owned() })
}

fn commit(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    sources: &Copies,
) -> Result<Vec<String>, Refusal> {
    let moving = sources.first().and_then(|source| source.moving.as_ref()).ok_or(Refusal::Empty)?;
    let target = find_node(draft, &moving.target_node_id)?;
    check_available(&target)?;
    for source in sources {
        if let Some((task, _)) = users(draft, source).iter().find(|(it, _)| !is_stopped(draft, it))
        {
            let node = hostname(draft, &source.node_id).to_owned();
            return Err(VolumeRefusal::StillRunning { task: task.name(), node }.into());
        }
    }
    let commit = |source: &Arc<VolumeLocation>| {
        let (name, bindings) = (&source.name, source.bindings.clone());
        // Another service's copy stays what that service expects.
        let shared = draft.copy_on(name, &target.id).filter(|it| it.id != source.id);
        let is_shared = shared.is_some_and(|it| bound_services(draft, it).next().is_some());
        let stamp = stamps::next(draft, ids, name, source.latest_stamp());
        retire(draft, source);
        upsert(draft, (name, &target.id), VolumeState::Current, |copy| {
            copy.bindings.retain(|it| source.binding(&it.service).is_none());
            copy.bindings.extend(bindings);
            if !is_shared {
                accept(copy, stamp);
            }
        })
    };
    Ok(sources.iter().map(commit).collect())
}

fn abandon(
    draft: &mut Draft<'_>,
    node: Option<&Node>,
    copies: &Copies,
) -> Result<Vec<String>, VolumeRefusal> {
    // Where there is no data, nothing is left behind.
    for copy in copies.iter().filter(|copy| copy.state() != VolumeState::Missing) {
        let group = mounted_together(draft, copy.clone(), false)?;
        let is_needed = |it: &&Arc<VolumeLocation>| bound_services(draft, it).next().is_some();
        if is_needed(&copy) && group.iter().filter(is_needed).any(|it| !copies.contains(it)) {
            let volumes: Vec<_> =
                group.iter().filter(is_needed).map(|it| it.name.as_str()).collect();
            return Err(VolumeRefusal::Together { volumes: volumes.join(" ") });
        }
        let Some(node) = node else { continue };
        for (task, _) in users(draft, copy) {
            let fits = draft.service(&task.service_id).is_some_and(|it| placement_fits(it, node));
            if is_available(node) && fits && is_wanted(&task) {
                return Err(VolumeRefusal::Healthy {
                    task: task.name(),
                    node: node.hostname().to_owned(),
                });
            }
        }
    }
    let abandon = |copy: &Arc<VolumeLocation>| {
        displace(draft, copy);
        retire(draft, copy)
    };
    Ok(copies.iter().map(abandon).collect())
}

/// Lets the tasks of a copy, whose files the client deletes, start on an empty one.
fn reset(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    node: &Node,
    copy: &VolumeLocation,
    dry_run: bool,
) -> Result<String, Refusal> {
    let (volume, host) = (copy.name.clone(), node.hostname().to_owned());
    if draft.is_moving(&copy.name) {
        return Err(VolumeRefusal::Moving { volume }.into());
    }
    if node.state() != NodeState::Ready {
        return Err(VolumeRefusal::SourceDown { volume, node: host }.into());
    }
    let users = users(draft, copy);
    if let Some((task, _)) = users.iter().find(|(task, _)| task.state() >= TaskState::Starting) {
        return Err(VolumeRefusal::Mounted { volume, task: task.name() }.into());
    }
    if dry_run {
        return Ok(copy.id.clone());
    }
    displace(draft, copy);
    let stamp = stamps::next(draft, ids, &copy.name, copy.latest_stamp());
    Ok(edit(draft, copy, |copy| {
        (copy.stamp, copy.found, copy.adopts, copy.reported) = (stamp, None, false, false);
        copy.set_state(VolumeState::New);
    }))
}
