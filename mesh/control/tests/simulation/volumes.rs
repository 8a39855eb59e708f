//! Volumes in the simulation: services that mount them, nodes that report them, and a user who
//! moves and abandons them.

use std::collections::BTreeMap;

use shoal_api::features::LEVEL;
use shoal_api::time::Timestamp;
use shoal_api::update_volume_location_request::Action;
use shoal_api::write::Write;
use shoal_api::{
    AbandonVolume, BeginVolumeMove, ExistingCopy, Mount, MountType, Reachability,
    UpdateVolumeLocationRequest, VolumeLocation, VolumeReport,
};
use shoal_control::{Input, Store};

use crate::agent::Agent;
use crate::dice::Dice;
use crate::oracle;

/// Gives some services volumes: two of their own, one of another service's, or one for each slot.
pub fn mount(wish: &mut Write, dice: &mut Dice) {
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
        "d" => (&["files"], 1),
        _ => return,
    };
    spec.replicas = spec.replicas.min(most);
    spec.set_reschedule_after_ns(dice.of(&[None, None, None, Some(1_000_000_000)]));
    let mount = |(at, source): (usize, &&str)| Mount {
        r#type: MountType::Volume.into(),
        source: (*source).to_owned(),
        target: format!("/{at}"),
        ..Mount::default()
    };
    let container = spec.task.get_or_insert_default().container.get_or_insert_default();
    container.mounts = sources.iter().enumerate().map(mount).collect();
}

/// Makes the inputs those of this release's nodes, which probe each other and list their volumes.
pub fn upgrade(inputs: &mut Vec<Input>, store: &Store, agents: &[Agent], now: Timestamp) {
    let mut reachability = Reachability::default();
    for (agent, node) in agents.iter().filter_map(|it| Some((it, store.node(&it.node)?))) {
        match agent.away_until > now {
            true => reachability.unreachable.push(node.number),
            false => reachability.reached.push(node.number),
        }
    }
    let mut reports = Vec::new();
    for input in inputs.iter_mut() {
        let description = match input {
            Input::Bootstrap { founding, .. } => &mut founding.node.description,
            Input::ForceNew { node, .. } => {
                node.description = store.node(&node.node_id).and_then(|it| it.description.clone());
                continue;
            }
            Input::SessionOpened { request, .. } => &mut request.description,
            Input::Write { write: shoal_api::Write { write: Some(Write::Join(join)) }, .. } => {
                &mut join.description
            }
            Input::Heartbeat { session_id, caller, .. } => {
                let (session_id, caller) = (session_id.clone(), caller.clone());
                let runs =
                    agents.iter().filter(|it| it.node == caller).flat_map(|it| it.runs.values());
                let kept =
                    store.volumes_on(&caller).filter(|it| it.reported).map(|it| it.name.clone());
                let local = runs.flat_map(|run| oracle::volumes(&run.task)).chain(kept).collect();
                let report = VolumeReport { local, ..VolumeReport::default() };
                reports.push(Input::Volumes { caller: caller.clone(), report });
                reports.push(Input::Reachability {
                    session_id,
                    caller,
                    report: reachability.clone(),
                });
                continue;
            }
            _ => continue,
        };
        description.get_or_insert_default().feature_level = LEVEL;
    }
    inputs.append(&mut reports);
}

/// A random request about a volume. It may be wrong.
pub fn wish(store: &Store, dice: &mut Dice) -> Option<Write> {
    if let Some(source) = store.moving_volumes().next() {
        let actions =
            [Action::CommitMove, Action::CommitMove, Action::RenewMove, Action::CancelMove];
        return Some(request(source, dice.of(&actions)(source.moving.clone()?.id)));
    }
    let (copies, nodes): (Vec<_>, Vec<_>) =
        (store.volume_locations().collect(), store.nodes().collect());
    let copy = copies.get(dice.below(copies.len() * 2 + 1))?;
    if dice.below(4) == 0 {
        let others =
            store.volumes_on(&copy.node_id).filter(|it| it.is_active() && dice.below(2) == 0);
        let others = others.map(|it| it.name.clone()).collect();
        return Some(request(copy, Action::Abandon(AbandonVolume { others })));
    }
    let (target_node_id, existing) = (dice.of(&nodes).id.clone(), ExistingCopy::Replace.into());
    Some(request(
        copy,
        Action::BeginMove(BeginVolumeMove {
            target_node_id,
            existing,
            dry_run: false,
            force: false,
        }),
    ))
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

/// The requests about volumes among the inputs, by ticket.
pub fn requests(inputs: &[Input]) -> BTreeMap<u64, UpdateVolumeLocationRequest> {
    let request = |input: &Input| {
        let Input::Write { id, write } = input else { return None };
        let Some(Write::UpdateVolumeLocation(request)) = &write.write else { return None };
        Some((*id, request.clone()))
    };
    inputs.iter().filter_map(request).collect()
}
