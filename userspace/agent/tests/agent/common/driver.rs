//! A kernel in memory.

use std::collections::BTreeMap;
use std::future::ready;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use shoal_api::{DataplaneStatus, KernelReport};
use shoal_routing::{DataplaneDriver, Detachment, DriverError, Pending, Plan, TaskLink, TaskPort};

/// What the kernel was asked, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Applied(u64),
    Attached(String),
    Detached(String),
}

#[derive(Debug, Default)]
pub struct CurrentMaps {
    pub plan: Option<Plan>,
    /// Link and the namespace's inode, by task.
    pub links: BTreeMap<String, (TaskLink, u64)>,
    pub events: Vec<Event>,
    /// How many plans are to fail.
    pub failures: usize,
    /// How many attachments are to fail.
    pub attach_failures: usize,
}

/// The driver of one node; clones share what is held, as daemons share a kernel.
#[derive(Clone, Debug, Default)]
pub struct Memory(pub Arc<Mutex<CurrentMaps>>);

fn refusal() -> DriverError {
    DriverError("the kernel said no".into())
}

#[async_trait]
impl DataplaneDriver for Memory {
    async fn apply(&mut self, plan: &Plan) -> Result<usize, DriverError> {
        let mut held = self.0.lock();
        if held.failures > 0 {
            held.failures -= 1;
            return Err(refusal());
        }
        held.plan = Some(plan.clone());
        held.events.push(Event::Applied(plan.index));
        Ok(1)
    }

    fn attach(
        &mut self,
        link: &TaskLink,
        netns: BorrowedFd<'_>,
    ) -> Pending<Result<TaskPort, DriverError>> {
        let mut held = self.0.lock();
        if held.attach_failures > 0 {
            held.attach_failures -= 1;
            return Box::pin(ready(Err(refusal())));
        }
        let inode = nix::sys::stat::fstat(netns).expect("the namespace is open").st_ino;
        held.events.push(Event::Attached(link.task_id.clone()));
        held.links.insert(link.task_id.clone(), (link.clone(), inode));
        Box::pin(ready(Ok(TaskPort { ifindex: 1, host_mac: [2, 0, 0, 0, 0, 1] })))
    }

    fn detach(&mut self, tasks: Vec<Detachment>) -> Pending<Result<(), DriverError>> {
        let mut held = self.0.lock();
        for Detachment { task_id, .. } in tasks {
            held.links.remove(&task_id);
            held.events.push(Event::Detached(task_id));
        }
        Box::pin(ready(Ok(())))
    }

    fn counters(&self) -> Result<BTreeMap<String, (u64, u64)>, DriverError> {
        Ok(BTreeMap::from([("forwarded".to_owned(), (2, 128))]))
    }

    fn report(&self) -> KernelReport {
        let status = DataplaneStatus { mtu: 1400, ..DataplaneStatus::default() };
        KernelReport { dataplane: Some(status), ..KernelReport::default() }
    }
}
