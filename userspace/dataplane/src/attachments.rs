//! Attaches and detaches tasks in the background.
//!
//! The kernel takes milliseconds for many of these requests, and does the work in the thread that
//! sends them. Each attachment and detachment therefore has a thread and sockets of its own, and
//! holds no lock that a plan needs.

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::Arc;

use shoal_routing::{Detachment, TaskLink, TaskPort};
use tokio::task::spawn_blocking;

use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::host::mtu::Mtus;
use crate::host::net::Net;
use crate::load::Dataplane;

impl Dataplane {
    pub(crate) fn attach_task(
        &self,
        link: &TaskLink,
        netns: BorrowedFd<'_>,
    ) -> impl Future<Output = Result<TaskPort, Error>> + use<> {
        let (mtus, changing_over) = (self.mtus(link), self.changing_over);
        let (link, netns) = (link.clone(), netns.try_clone_to_owned());
        self.in_background(async move |endpoints, net| {
            let netns = netns.map_err(Error::io("keep the task's namespace open"))?;
            endpoints.attach(net, (&link, mtus), netns.as_fd(), changing_over).await
        })
    }

    pub(crate) fn detach_tasks(
        &self,
        tasks: Vec<Detachment>,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        self.in_background(async move |endpoints, net| endpoints.detach(net, &tasks).await)
    }

    /// Starts `work` on another thread, where it runs to its end even if the future is dropped.
    fn in_background<T, W>(&self, work: W) -> impl Future<Output = Result<T, Error>> + use<T, W>
    where
        T: Send + 'static,
        W: AsyncFnOnce(&Endpoints, &Net) -> Result<T, Error> + Send + 'static,
    {
        let (endpoints, busy) = (Arc::clone(&self.endpoints), self.endpoints.threads.subscribe());
        let thread = spawn_blocking(move || {
            let _busy = busy;
            // On the daemon's runtime, the sockets would block threads that apply plans.
            let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
            runtime.map_err(Error::io("wait for netlink sockets"))?.block_on(async {
                let net = Net::open().map_err(Error::io("open a netlink socket"))?;
                work(&endpoints, &net).await
            })
        });
        async {
            let ended = thread.await.map_err(io::Error::from);
            ended.map_err(Error::io("change a task's interfaces"))?
        }
    }

    /// What a task answers to clients must also fit the uplink that leads to them.
    pub(crate) fn carried_mtu(&self, link: &TaskLink) -> u32 {
        if link.vni == 0 { self.uplinks.least_mtu() } else { self.uplinks.mtu() }
    }

    pub(crate) fn mtus(&self, link: &TaskLink) -> Mtus {
        let carried = self.carried_mtu(link);
        let paths = self.wanted.as_ref().and_then(|plan| plan.encryption.task_paths());
        Mtus::of(link, carried, self.options.data_path_addr.is_ipv4(), paths)
    }

    /// The largest packet that fits the ingress network.
    pub(crate) fn ingress_mtu(&self) -> u32 {
        let paths = self.wanted.as_ref().and_then(|plan| plan.encryption.task_paths());
        let underlay = (self.uplinks.least_mtu(), self.options.data_path_addr.is_ipv4());
        Mtus::on(Some(0), None, underlay, paths).least()
    }
}
