//! What only the data is judged under: every kind of call, restores, lost disks and changes of
//! runtime. The other invariants assume a store that never goes back.

use shoal_control::Store;

use super::world::World;
use super::{calls, volumes};
use crate::agent::Runtime;

/// One tick's faults.
///
/// * `backup` - the last one that was taken.
pub fn strike(world: &mut World, backup: &mut Option<Store>) {
    if world.rng.one_in(3)
        && let Some(mut call) = calls::any(&world.store, &world.rng)
    {
        volumes::mount(&mut call, &world.rng);
        world.ask(call);
    }
    if world.rng.one_in(60) {
        *backup = Some(world.store.clone());
    }
    if let Some(backup) = backup.as_ref().filter(|_| world.rng.one_in(150)) {
        world.restore(backup);
    }
    for daemon in &mut world.daemons {
        if world.rng.one_in(600) {
            world.counters.lost_disks += 1;
            daemon.lose_power(&mut world.ids);
            daemon.agent.disk.swap();
        } else if world.rng.one_in(300) {
            world.counters.changed_runtimes += 1;
            daemon.agent.disk.runtime = world.rng.of(&[Runtime::Native, Runtime::Docker]);
        } else {
            continue;
        }
        daemon.disconnect(world.now, &world.rng);
    }
}
