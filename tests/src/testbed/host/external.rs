//! Forwarders, their flows and SYN cookies in collections.

use shoal_datapath::Side;
use shoal_datapath::abi::{
    Account, Binding, Cookies, Counter, FlowKey, Forwarder, LOGS_ENDS, RATE_SEED, SnatKey, Splice,
    TaskKey,
};
use shoal_datapath::conntrack::events::ConnectionTables as _;
use shoal_datapath::cookie::CookieTables;
use shoal_datapath::external::{ExternalTables, account, better_binding_port, find_binding_port};
use shoal_datapath::lb::rate_limit::RateTables as _;
use shoal_datapath::splice::SpliceTables;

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
        if key.is_some() {
            tables.splices.remove(flow);
        }
    }

    fn uptime_ms(&self) -> u64 {
        u64::from(self.world.now) * 1_000
    }

    fn logs_ends(&self, task: TaskKey) -> bool {
        self.connections.logged(task) & LOGS_ENDS != 0
    }

    fn open_account(&self, flow: &FlowKey) -> bool {
        let accounts = &mut self.external.borrow_mut().accounts;
        accounts.len() < CAPACITY && accounts.insert(*flow, Account::default()).is_none()
    }

    fn edit_account<R>(&self, flow: &FlowKey, edit: impl FnOnce(&mut Account) -> R) -> Option<R> {
        self.external.borrow_mut().accounts.get_mut(flow).map(edit)
    }

    fn close_account(&self, flow: &FlowKey) -> bool {
        let mut tables = self.external.borrow_mut();
        let (account, has_room) = (tables.accounts.remove(flow), tables.ended.len() < CAPACITY);
        tables.ended.extend(account.filter(|_| has_room));
        has_room || account.is_none()
    }

    fn add_to_account(&self, flow: &FlowKey, side: Side, flags: u8, bytes: u32) -> bool {
        account::add(self, flow, side, flags, bytes)
    }

    fn find_binding_port(&self, key: &SnatKey, hashes: u64, is_full: bool) -> u16 {
        find_binding_port(self, key, hashes, is_full)
    }

    fn better_binding_port(&self, key: &SnatKey, client: u32, is_full: bool, best: u64) -> u64 {
        better_binding_port(self, key, client, is_full, best)
    }
}

impl SpliceTables for Memory<'_> {
    fn splice(&self, flow: &FlowKey) -> Option<&Splice> {
        Some(leak(*self.external.borrow().splices.get(flow)?))
    }

    fn edit_splice(&self, flow: &FlowKey, edit: impl FnOnce(&mut Splice)) {
        self.external.borrow_mut().splices.entry(*flow).and_modify(edit);
    }

    fn put_splice(&self, flow: &FlowKey, splice: &Splice) -> bool {
        let splices = &mut self.external.borrow_mut().splices;
        let has_room = splices.len() < CAPACITY || splices.contains_key(flow);
        splices.extend(has_room.then_some((*flow, *splice)));
        has_room
    }

    fn secret(&self) -> u64 {
        self.rates.cell(RATE_SEED)
    }
}

impl CookieTables for Memory<'_> {
    fn cookies(&self, service: u16) -> Option<&Cookies> {
        self.world.external.cookies.get(&service)
    }

    fn count_cookie(&self, service: u16, count: usize) {
        self.external.borrow_mut().cookies.entry(service).and_modify(|it| it.counts[count] += 1);
    }
}
