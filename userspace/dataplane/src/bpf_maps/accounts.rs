//! The accounts of flows to external backends: the open ones, and those that wait to be logged.

use std::cell::LazyCell;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use aya::Pod;
use aya::maps::{HashMap, IterableMap as _, MapData};
use parking_lot::Mutex;
use shoal_datapath::abi::{
    Account, BINDINGS_MAX, Binding, CLOSED, ENDED_FLOWS_MAX, FlowKey, SnatKey, TaskKey, maps,
};
use shoal_datapath::wire::protocol::TCP;

use crate::bpf::sys;
use crate::bpf_maps::inner_maps::LazyHash;
use crate::bpf_maps::maps::io_failed;
use crate::error::Error;

/// Seconds after which an unfinished handshake counts as given up.
const HANDSHAKE_TIMEOUT: u32 = 10;

type Table<K> = HashMap<MapData, K, Account>;

/// `ACCOUNTS` and `ENDED_FLOWS`, which are created when they are first needed.
pub(crate) struct Accounts {
    /// Where the maps are pinned.
    dir: PathBuf,
    /// Open, because it is read several times a second.
    ended: Mutex<Option<Table<u64>>>,
}

type OpenAndEnded = (LazyHash<FlowKey, Account>, LazyHash<u64, Account>);

impl Accounts {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), ended: Mutex::default() }
    }

    /// Gives the programs the tables that an earlier daemon has created, if any.
    pub(crate) fn take_over(dir: &Path) -> Result<OpenAndEnded, Error> {
        Ok((
            LazyHash::take_over(dir, maps::ACCOUNTS)?,
            LazyHash::take_over(dir, maps::ENDED_FLOWS)?,
        ))
    }

    /// Creates the tables, unless they exist.
    pub(crate) fn provide(&self) -> Result<(), Error> {
        let mut held = self.ended.lock();
        if held.is_none() {
            let (mut open, mut ended) = Self::take_over(&self.dir)?;
            ended.provide(ENDED_FLOWS_MAX)?;
            open.provide(BINDINGS_MAX)?;
            *held = ended.reopen();
        }
        Ok(())
    }

    /// Looks at `max` of those that the programs have closed.
    pub(crate) fn take_ended(
        &self,
        max: usize,
        is_wanted: &dyn Fn(TaskKey) -> bool,
    ) -> Vec<Account> {
        let Some(ended) = &mut *self.ended.lock() else { return Vec::new() };
        let keys = Vec::from_iter(ended.keys().flatten().take(max));
        let is_meant = |it: &Account| is_wanted(TaskKey::of(&it.key));
        let mut taken = Vec::from_iter(keys.iter().filter_map(|key| take(ended, key, is_meant)));
        // To the programs, the daemon's own reset looks like the server's.
        let bindings =
            LazyCell::new(|| LazyHash::<SnatKey, Binding>::open_inner(&self.dir, maps::BINDINGS));
        for account in taken.iter_mut().filter(|it| it.ends.contains(&CLOSED)) {
            let binding = bindings.iter().flatten().find_map(|it| it.get(&account.snat, 0).ok());
            let is_aborted = |it: Binding| it.flow == account.key && it.phase == Binding::ABORTED;
            account.is_aborted = binding.is_some_and(is_aborted).into();
        }
        taken
    }

    /// Takes up to `max` of those whose flows have ended without a last packet.
    pub(crate) fn take_abandoned(
        &self,
        (max, now): (usize, u32),
        is_wanted: &dyn Fn(TaskKey) -> bool,
    ) -> Result<Vec<Account>, Error> {
        let Some(bindings) = LazyHash::<SnatKey, Binding>::open_inner(&self.dir, maps::BINDINGS)?
        else {
            return Ok(Vec::new());
        };
        let binding_of =
            |it: &Account| bindings.get(&it.snat, 0).ok().filter(|own| own.flow == it.key);
        let mut taken = self.take_where::<FlowKey>(maps::ACCOUNTS, max, |account| {
            is_wanted(TaskKey::of(&account.key))
                && binding_of(account).is_none_or(|it| is_abandoned(&it, now))
        })?;
        for account in &mut taken {
            account.is_aborted =
                binding_of(account).is_some_and(|it| it.phase == Binding::ABORTED).into();
        }
        Ok(taken)
    }

    /// Takes all of some forwarders. Connections that have not ended count as aborted.
    pub(crate) fn take_all(
        &self,
        is_meant: impl Fn(TaskKey) -> bool,
    ) -> Result<Vec<Account>, Error> {
        let is_meant = |it: &Account| is_meant(TaskKey::of(&it.key));
        let mut all = self.take_where::<u64>(maps::ENDED_FLOWS, usize::MAX, is_meant)?;
        let open = self.take_where::<FlowKey>(maps::ACCOUNTS, usize::MAX, is_meant)?;
        all.extend(
            open.into_iter().map(|it| Account {
                is_aborted: (is_tcp(&it.key) && !it.has_ended()).into(),
                ..it
            }),
        );
        Ok(all)
    }

    fn take_where<K: Pod + Default>(
        &self,
        name: &'static str,
        max: usize,
        is_meant: impl Fn(&Account) -> bool,
    ) -> Result<Vec<Account>, Error> {
        let Some(mut table) = LazyHash::<K, Account>::open_inner(&self.dir, name)? else {
            return Ok(Vec::new());
        };
        let mut found = Vec::new();
        sys::walk_hash::<K, Account>(table.map().fd().as_fd(), |keys, accounts| {
            let meant = keys.iter().zip(accounts).filter(|(_, it)| is_meant(it));
            found.extend(meant.map(|(key, _)| *key).take(max - found.len()));
        })
        .map_err(io_failed(name))?;
        // The programs may have given a key to a new flow since.
        Ok(found.iter().filter_map(|key| take(&mut table, key, &is_meant)).collect())
    }
}

fn take<K: Pod>(
    table: &mut Table<K>,
    key: &K,
    is_meant: impl Fn(&Account) -> bool,
) -> Option<Account> {
    let account = table.get(key, 0).ok().filter(is_meant)?;
    table.remove(key).ok().map(|()| account)
}

fn is_tcp(flow: &FlowKey) -> bool {
    flow.protocol & 0xff == u32::from(TCP)
}

/// An idle connection is not, until its binding is removed.
fn is_abandoned(binding: &Binding, now: u32) -> bool {
    match binding.phase {
        _ if !is_tcp(&binding.flow) => !binding.holds_port(now),
        Binding::ABORTED => true,
        Binding::CONFIRMED => false,
        _ => now.saturating_sub(binding.seen) >= HANDSHAKE_TIMEOUT,
    }
}
