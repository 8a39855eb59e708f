//! Volumes in the simulation: services that mount them, nodes that report them, and a user who
//! moves, abandons, imports and deletes them.

use std::collections::BTreeMap;

use shoal_api::time::Timestamp;
use shoal_api::update_volume_location_request::Action;
use shoal_api::write::Write;
use shoal_api::{
    AbandonVolume, BeginVolumeMove, ExistingCopy, Mount, MountType, Reachability, ResetVolume,
    UpdateVolumeLocationRequest, VolumeLocation,
};
use shoal_control::{Input, Store, WriteAnswer};

use super::counters::Counters;
use super::daemon::Daemon;
use crate::invariants::data::Memory;
use crate::rng::Rng;

/// The command line's part of the requests about volumes: it copies and deletes the files.
#[derive(Debug, Default)]
pub struct Client {
    /// By the move's id: whether it copies the files.
    moves: BTreeMap<String, bool>,
}

/// Gives some services volumes: two of their own, one of another service's, or one for each slot.
pub fn mount(wish: &mut Write, rng: &Rng) {
    let spec = match wish {
        Write::CreateService(request) => request.spec.as_mut(),
        Write::UpdateService(request) => request.spec.as_mut(),
        _ => None,
    };
    let Some(spec) = spec.filter(|spec| !spec.mode().is_global()) else { return };
    let (sources, most): (&[&str], _) = match spec.name.as_str() {
        "a" => (&["data", "wal"], 1),
        "b" => (&["shard-{{.Task.Slot}}"], u64::MAX),
        "c" => (&["wal"], 1),
        "d" => (&["files"], rng.of(&[1, 1, 3])),
        _ => return,
    };
    spec.replicas = spec.replicas.min(most);
    // Growth needs the permission, and other specs stay under the rule of one writer.
    let grows = spec.name == "d" && spec.replicas > 1;
    spec.task.get_or_insert_default().volume_overlap = grows;
    spec.set_reschedule_after_ns(rng.of(&[None, None, None, Some(1_000_000_000)]));
    let mount = |(at, source): (usize, &&str)| Mount {
        r#type: MountType::Volume.into(),
        source: (*source).to_owned(),
        target: format!("/{at}"),
        ..Mount::default()
    };
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    container.mounts = sources.iter().enumerate().map(mount).collect();
}

/// Adds to each heartbeat what its node knows of its volumes, and of the other nodes by its probes.
pub fn add_reports(inputs: &mut Vec<Input>, store: &Store, daemons: &[Daemon], now: Timestamp) {
    let mut reachability = Reachability::default();
    for (daemon, node) in daemons.iter().filter_map(|it| Some((it, store.node(&it.agent.node)?))) {
        match daemon.away_until > now {
            true => reachability.unreachable.push(node.number),
            false => reachability.reached.push(node.number),
        }
    }
    let mut reports = Vec::new();
    for input in inputs.iter() {
        let Input::Heartbeat { session_id, caller, .. } = input else { continue };
        let (session_id, caller) = (session_id.clone(), caller.clone());
        let daemon = daemons.iter().find(|it| it.agent.node == caller);
        let report = daemon.map(|it| it.agent.disk.report()).unwrap_or_default();
        reports.push(Input::Volumes { caller: caller.clone(), report });
        reports.push(Input::Reachability { session_id, caller, report: reachability.clone() });
    }
    inputs.append(&mut reports);
}

/// A random request about a volume. It may be wrong.
pub fn wish(store: &Store, rng: &Rng) -> Option<Write> {
    if let Some(source) = store.moving_volumes().next() {
        let actions =
            [Action::CommitMove, Action::CommitMove, Action::RenewMove, Action::CancelMove];
        return Some(request(source, rng.of(&actions)(source.moving.clone()?.id)));
    }
    let (copies, nodes): (Vec<_>, Vec<_>) =
        (store.volume_locations().collect(), store.nodes().collect());
    let copy = copies.get(rng.below(copies.len() * 2 + 1))?;
    let action = match rng.below(12) {
        0..=2 => {
            let others =
                store.volumes_on(&copy.node_id).filter(|it| it.is_active() && rng.below(2) == 0);
            Action::Abandon(AbandonVolume { others: others.map(|it| it.name.clone()).collect() })
        }
        3 => rng.of(&[Action::Imported(true), Action::Removed(true)]),
        4 => Action::Reset(ResetVolume::default()),
        kind => {
            let existing = if kind < 7 { ExistingCopy::Use } else { ExistingCopy::Replace };
            let (target_node_id, existing) = (rng.of(&nodes).id.clone(), existing.into());
            Action::BeginMove(BeginVolumeMove { target_node_id, existing, ..<_>::default() })
        }
    };
    Some(request(copy, action))
}

impl Client {
    /// Does what comes before a request. Returns whether that worked, so that it is sent.
    pub fn prepare(
        &self,
        request: &UpdateVolumeLocationRequest,
        (store, now): (&Store, Timestamp),
        daemons: &mut [Daemon],
        memory: &mut Memory,
    ) -> bool {
        let (name, node) = (&request.name, &request.node_id);
        let idle = |daemons: &[Daemon], name: &str, node: &str| {
            daemons.iter().position(|it| {
                it.agent.node == node && it.away_until <= now && !it.agent.mounts(name)
            })
        };
        match request.action.as_ref().expect("it has an action") {
            Action::CommitMove(id) => match self.moves.get(id) {
                Some(true) => store.moving_volumes().all(|source| {
                    let Some(moving) = source.moving.as_ref().filter(|it| it.id == *id) else {
                        return true;
                    };
                    let ends = [&source.node_id, &moving.target_node_id];
                    let [Some(from), Some(to)] = ends.map(|it| idle(daemons, &source.name, it))
                    else {
                        return false;
                    };
                    let from = &daemons[from].agent.disk;
                    let files = from.volumes.get(&from.place(&source.name));
                    let files = files.filter(|it| it.stamp.as_ref().is_none_or(|it| !it.outdated));
                    let Some(counters) = files.map(|it| it.counters.clone()) else { return false };
                    memory.give_up(store, &source.name, &moving.target_node_id);
                    let place = daemons[to].agent.disk.place(&source.name);
                    daemons[to].agent.disk.volumes.entry(place).or_default().counters = counters;
                    true
                }),
                known => known.is_some(),
            },
            action @ (Action::Imported(_) | Action::Removed(_) | Action::Reset(_)) => {
                let Some(at) = idle(daemons, name, node) else { return false };
                let (place, disk) =
                    (daemons[at].agent.disk.place(name), &mut daemons[at].agent.disk);
                match action {
                    Action::Imported(_) => disk.volumes.entry(place).or_default().counters.clear(),
                    _ => drop(disk.volumes.remove(&place)),
                }
                memory.give_up(store, name, node);
                true
            }
            Action::BeginMove(_)
            | Action::RenewMove(_)
            | Action::CancelMove(_)
            | Action::Abandon(_) => true,
        }
    }

    /// The managers have stored a request.
    ///
    /// * `before`, `after` - the store around its batch.
    pub fn granted(
        &mut self,
        (request, answer): (&UpdateVolumeLocationRequest, &WriteAnswer),
        [before, after]: [&Store; 2],
        memory: &mut Memory,
        counters: &mut Counters,
    ) {
        let WriteAnswer::VolumeLocations(ids) = answer else { panic!("{answer:?}") };
        let find = |id: &String| after.volume_location(id).or_else(|| before.volume_location(id));
        for copy in ids.iter().filter_map(find) {
            match request.action.as_ref().expect("it has an action") {
                Action::BeginMove(wish) => {
                    let id = copy.moving.as_ref().map(|it| it.id.clone()).unwrap_or_default();
                    self.moves.insert(id, wish.existing() != ExistingCopy::Use);
                }
                Action::CommitMove(id) if self.moves[id] => {
                    counters.moved += 1;
                    memory.moved(&copy.name, [&request.node_id, &copy.node_id]);
                }
                Action::CommitMove(_) => memory.give_up(before, &copy.name, &request.node_id),
                Action::Abandon(_) => {
                    counters.abandoned += 1;
                    memory.give_up(before, &copy.name, &request.node_id);
                }
                // These count when the files change.
                Action::Imported(_) | Action::Removed(_) | Action::Reset(_) => {}
                Action::RenewMove(_) | Action::CancelMove(_) => {}
            }
        }
    }
}

/// Cancels a move, if one is going on.
pub fn cancel(store: &Store) -> Option<Write> {
    let source = store.moving_volumes().next()?;
    Some(request(source, Action::CancelMove(source.moving.clone()?.id)))
}

fn request(copy: &VolumeLocation, action: Action) -> Write {
    let (name, node_id) = (copy.name.clone(), copy.node_id.clone());
    Write::UpdateVolumeLocation(UpdateVolumeLocationRequest { name, node_id, action: Some(action) })
}
