//! After the chaos: in a cluster where all works, an update stops no more tasks at a time than its
//! config allows, and an update that changes no task replaces none.

use std::collections::BTreeSet;

use shoal_api::{
    Service, Task, TaskState, UpdateOrder, UpdateServiceRequest, UpdateState, write::Write,
};
use shoal_control::Store;

use super::world::World;
use crate::invariants::floors::{count, runs};
use crate::oracle::{self, is_wanted};

pub fn check(world: &mut World) {
    let services: Vec<_> = world.store.services().cloned().collect();
    let services: Vec<_> = services.into_iter().filter(|it| is_calm(&world.store, it)).collect();
    let running = |store: &Store| -> BTreeSet<_> {
        let tasks = store.tasks().filter(|task| runs(task));
        tasks.map(|task| task.id.clone()).collect()
    };
    let before = running(&world.store);
    for service in &services {
        change(world, service, |service| {
            let spec = service.spec.as_mut().expect("it has a spec");
            spec.labels.insert("calm".into(), "yes".into());
            spec.update.get_or_insert_default().monitor_ns = Some(500_000_000);
            let task = spec.task.get_or_insert_default();
            task.restart.get_or_insert_default().delay_ns = Some(0);
        });
    }
    settle(world);
    // A finished slot may be restarted, since its restart policy is another one now.
    let after = running(&world.store);
    assert!(before.is_subset(&after), "labels replace nothing");
    for service in &services {
        let service = world.store.service(&service.id).expect("it stays").clone();
        let running = count(&world.store, &service.id);
        let config = service.spec.as_ref().and_then(|spec| spec.update).unwrap_or_default();
        // Where no node has room for one more task of the service, the old one makes room. And
        // one with a volume of its own stops first.
        let has_volume = |task: &std::sync::Arc<Task>| runs(task) && oracle::is_bound(task);
        let keeps = config.order() == UpdateOrder::StartFirst
            && !world.store.tasks_of_service(&service.id).any(has_volume)
            && oracle::placement(&service).max_replicas == 0
            && !oracle::reserves(&service);
        let at_once = match config.parallelism {
            _ if keeps => 0,
            None => 1,
            Some(0) => u64::MAX,
            Some(most) => most,
        };
        world.memory.floors.insert(service.id.clone(), running.saturating_sub(at_once));
        change(world, &service, |service| {
            let task = service.spec.get_or_insert_default().task.get_or_insert_default();
            task.force_update += 1;
        });
    }
    settle(world);
    for service in &services {
        let service = world.store.service(&service.id).expect("it stays");
        let done = oracle::update_state(service) == UpdateState::Completed;
        let waits = world
            .store
            .tasks_of_service(&service.id)
            .any(|task| is_wanted(task) && world.waits(task));
        let none = oracle::slots(&world.store, service).is_empty();
        assert!(done || waits || none, "{}: {:?}", service.name(), service.update_status);
        world.counters.calm += u32::from(done);
    }
}

fn is_calm(store: &Store, service: &Service) -> bool {
    let waits = store.tasks_of_service(&service.id).any(|task| task.state() == TaskState::Pending);
    !oracle::is_job(service) && !oracle::is_unfinished(service) && !waits
}

fn change(world: &mut World, service: &Service, edit: impl FnOnce(&mut Service)) {
    let mut edited = service.clone();
    edit(&mut edited);
    world.ask(Write::UpdateService(UpdateServiceRequest {
        service_id: service.id.clone(),
        version: service.version(),
        spec: edited.spec,
        rollback: false,
        rebalance: false,
        promote: false,
        resume: false,
        force: false,
    }));
}

fn settle(world: &mut World) {
    for _ in 0..600 {
        world.tick();
        world.check();
        if world.quiet_ticks() > 30 {
            return;
        }
    }
    panic!("it does not come to rest");
}
