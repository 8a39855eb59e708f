//! Forwarders and bindings in collections.

use shoal_datapath::Side;
use shoal_datapath::abi::{Binding, Counter, FlowKey, Forwarder, SnatKey, TaskKey};
use shoal_datapath::external::{ExternalTables, better_binding_port, find_binding_port};

use super::memory::{Memory, leak};
use crate::testbed::external::CAPACITY;

impl ExternalTables for Memory<'_> {
    fn forwarder(&self, task: TaskKey) -> Option<&Forwarder> {
        self.world.external.forwarders.get(&task)
    }

    fn count_forwarded(&self, task: TaskKey, side: Side, add: Counter) {
        self.external
            .borrow_mut()
            .forwarders
            .entry(task)
            .and_modify(|it| it.traffic[side as usize] = add);
    }

    fn note_unreachable(&self, task: TaskKey, port: u16) {
        self.external.borrow_mut().unreachable.insert(task, port);
    }

    fn binding_key(&self, flow: &FlowKey) -> Option<&SnatKey> {
        Some(leak(*self.external.borrow().keys.get(flow)?))
    }

    fn edit_binding(&self, key: &SnatKey, edit: impl FnOnce(&mut Binding)) {
        self.external.borrow_mut().bindings.entry(*key).and_modify(edit);
    }

    fn bind(&self, key: &SnatKey, binding: &Binding) -> bool {
        let mut tables = self.external.borrow_mut();
        let has_room = tables.bindings.len() < CAPACITY
            && !tables.bindings.contains_key(key)
            && !tables.keys.contains_key(&binding.flow);
        if has_room {
            tables.put(*key, *binding);
            self.snat.borrow_mut().remove(key);
        }
        has_room
    }

    fn unbind(&self, flow: &FlowKey) {
        let mut tables = self.external.borrow_mut();
        let key = tables.keys.remove(flow);
        tables.bindings.retain(|at, it| Some(*at) != key || it.flow != *flow);
    }

    fn find_binding_port(&self, key: &SnatKey, hashes: u64, is_full: bool) -> u16 {
        find_binding_port(self, key, hashes, is_full)
    }

    fn better_binding_port(&self, key: &SnatKey, client: u32, is_full: bool, best: u64) -> u64 {
        better_binding_port(self, key, client, is_full, best)
    }
}
