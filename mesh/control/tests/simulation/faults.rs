//! What only the data is judged under: every kind of call, restores, lost disks and changes of
//! runtime. The other invariants assume a store that never goes back.

use shoal_control::Store;

use crate::disk::Runtime;
use crate::world::World;
use crate::{calls, volumes};

/// One tick's faults.
///
/// * `backup` - the last one that was taken.
pub fn strike(world: &mut World, backup: &mut Option<Store>) {
    if world.dice.one_in(3)
        && let Some(mut call) = calls::any(&world.store, &mut world.dice)
    {
        volumes::mount(&mut call, &mut world.dice);
        world.ask(call);
    }
    if world.dice.one_in(60) {
        *backup = Some(world.store.clone());
    }
    if let Some(backup) = backup.as_ref().filter(|_| world.dice.one_in(150)) {
        world.restore(backup);
    }
    for agent in &mut world.agents {
        if world.dice.one_in(600) {
            world.seen.lost_disks += 1;
            agent.lose_power(&mut world.ids);
            agent.disk.swap();
        } else if world.dice.one_in(300) {
            world.seen.changed_runtimes += 1;
            agent.disk.runtime = world.dice.of(&[Runtime::Native, Runtime::Docker]);
        } else {
            continue;
        }
        agent.disconnect(world.now, &mut world.dice);
    }
}
