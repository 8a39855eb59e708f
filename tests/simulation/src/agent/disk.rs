//! A node's volumes in the simulation: their files, their stamps, and the check at the mount.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use shoal_api::{StampOrder, Task, Volume, VolumeReport, VolumeStamp};

use crate::oracle;

/// What runs a task, and has its volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Runtime {
    #[default]
    Native,
    Docker,
}

/// One copy of a volume.
#[derive(Clone, Debug, Default)]
pub struct Files {
    /// The value that each service has written last.
    pub counters: BTreeMap<String, u64>,
    pub stamp: Option<VolumeStamp>,
}

/// The volumes of both runtimes.
#[derive(Debug, Default)]
pub struct Disk {
    pub runtime: Runtime,
    pub volumes: BTreeMap<(String, Runtime), Files>,
    /// Those of the disk that is not mounted, or of the directory that it covers.
    hidden: BTreeMap<(String, Runtime), Files>,
    /// How many nonces the node has drawn.
    nonces: u32,
}

impl Disk {
    /// The host boots without its disk, or with it again.
    pub fn swap(&mut self) {
        std::mem::swap(&mut self.volumes, &mut self.hidden);
    }

    /// The copies that the daemon sees: it asks an engine only if that is its runtime.
    pub fn visible(&self) -> impl Iterator<Item = (&(String, Runtime), &Files)> {
        self.volumes.iter().filter(|((_, runtime), _)| *runtime <= self.runtime)
    }

    /// The copy that commands and orders about a name mean, or where an import creates it.
    pub fn place(&self, name: &str) -> (String, Runtime) {
        self.place_among(name, &[])
    }

    /// Of two copies with the same generation, one that is `mounted` is meant.
    fn place_among(&self, name: &str, mounted: &[(String, Runtime)]) -> (String, Runtime) {
        let copies = self.visible().filter(|((other, _), _)| other == name);
        let latest = copies.max_by_key(|(key, it)| {
            (it.stamp.as_ref().map(|it| it.generation), mounted.contains(key))
        });
        latest.map_or_else(|| (name.to_owned(), self.runtime), |(key, _)| key.clone())
    }

    pub fn report(&self) -> VolumeReport {
        VolumeReport::of(&Vec::from_iter(self.visible().map(|(key, files)| listed(&key.0, files))))
    }

    pub fn obey(&mut self, orders: Vec<StampOrder>, mounted: &[(String, Runtime)]) {
        for StampOrder { name, stamp, .. } in orders {
            let place = self.place_among(&name, mounted);
            if let Some(files) = self.volumes.get_mut(&place) {
                files.put_stamp(stamp, &mut self.nonces);
            }
        }
    }

    /// What would run a task that has not begun.
    pub fn runtime_for(&self, task: &Task) -> Runtime {
        let is_native = task.expected_copies.iter().any(|expected| {
            let files = self.volumes.get(&(expected.name.clone(), Runtime::Native));
            let stamps = expected.stamp.as_ref().zip(files.and_then(|it| it.stamp.as_ref()));
            stamps.is_some_and(|(expected, on_disk)| expected.is_written_as(on_disk))
        });
        if is_native { Runtime::Native } else { self.runtime }
    }

    /// Creates and stamps a task's volumes, if it may. Returns whether it is ready.
    pub fn prepare(&mut self, task: &Task, runtime: Runtime) -> bool {
        if !self.has_copies(task, runtime) {
            return false;
        }
        for name in oracle::volumes(task) {
            let expected = task.expected_copies.iter().find(|it| it.name == name && it.may_create);
            let files = self.volumes.entry((name, runtime)).or_default();
            files.put_stamp(expected.and_then(|it| it.stamp.clone()), &mut self.nonces);
        }
        true
    }

    pub fn may_start(&self, task: &Task, runtime: Runtime) -> bool {
        self.has_copies(task, runtime) && task.expected_copies.iter().all(|it| !it.may_create)
    }

    /// Whether a copy that a task may not create is absent.
    pub fn lacks_files(&self, task: &Task) -> bool {
        let mut expected = task.expected_copies.iter().filter(|it| !it.may_create);
        expected.any(|it| !self.volumes.contains_key(&self.place(&it.name)))
    }

    fn has_copies(&self, task: &Task, runtime: Runtime) -> bool {
        task.expected_copies.iter().all(|expected| {
            let files = self.volumes.get(&(expected.name.clone(), runtime));
            expected.check(files.map(|it| listed(&expected.name, it)).as_ref()).is_ok()
        })
    }
}

impl Files {
    fn put_stamp(&mut self, stamp: Option<VolumeStamp>, nonces: &mut u32) {
        if let Some(stamp) = stamp.filter(|it| it.replaces(self.stamp.as_ref())) {
            self.stamp = Some(stamp.with_nonce(NonZeroU32::MIN.saturating_add(*nonces)));
            *nonces += 1;
        }
    }
}

fn listed(name: &str, files: &Files) -> Volume {
    Volume { name: name.to_owned(), stamp: files.stamp.clone(), ..Volume::default() }
}
