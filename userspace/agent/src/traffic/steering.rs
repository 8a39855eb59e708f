//! Finds out where a task's servers listen, and has the published ports translated to there.
//!
//! Published ports lead to the task's ingress address of the client's IP family. A task whose
//! servers listen on both gets no program, and neither does one on `0.0.0.0` in a cluster without
//! IPv6 addresses. Their packets cost nothing more.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use shoal_api::{PortConfig, Protocol, Task};
use shoal_routing::driver::{Steer, Translation};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{address, address6, overlay_addresses};
use crate::dataplane::Routes;
use crate::host::sock_diag::SockDiag;
use crate::{network, readiness};

/// The first and the longest delay between two looks. No event tells of a new listener.
const INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
/// The delay after an error. Each attempt may cost a run of the verifier.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Where the servers of a task listen, other than at both of its ingress addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Listening {
    /// A server listens only at this overlay address.
    hostname: Option<Ipv4Addr>,
    only_ipv4: bool,
    only_ipv6: bool,
    /// A published port has no server yet.
    is_incomplete: bool,
}

/// What a task's status says of its translations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Translated {
    pub(crate) nat64: bool,
    pub(crate) nat46: bool,
}

/// A task that has published ports.
pub(crate) struct Steering {
    task_id: String,
    steer: Steer,
    routes: watch::Receiver<Arc<Routes>>,
    pid: u32,
    ports: Vec<PortConfig>,
    /// The number of its interface on the ingress network, and its addresses there.
    ingress: (u8, Ipv4Addr, Option<Ipv6Addr>),
    overlays: Vec<Ipv4Addr>,
    attached: Vec<Translation>,
}

impl Steering {
    pub(crate) fn new(
        task: &Task,
        pid: u32,
        steer: Option<&Steer>,
        routes: watch::Receiver<Arc<Routes>>,
    ) -> Option<Self> {
        let ingress = (network::ingress_interface(task)?, address(task)?, address6(task));
        let steer = steer.filter(|_| !task.ports.is_empty())?.clone();
        let (task_id, ports, overlays) =
            (task.id.clone(), task.ports.clone(), overlay_addresses(task));
        Some(Self { task_id, steer, routes, pid, ports, ingress, overlays, attached: Vec::new() })
    }

    /// Looks at once, and again until all is settled. Each look yields what is translated then.
    pub(crate) fn run(self, netns: OwnedFd) -> BoxStream<'static, Translated> {
        let begun = (self, Arc::new(netns), None, INTERVALS.0);
        let looks = stream::unfold(begun, |(mut this, netns, last, delay)| async move {
            match last {
                None => {}
                Some(Next::Look) => sleep(delay).await,
                Some(Next::Retry) => sleep(RETRY_INTERVAL).await,
                Some(Next::AwaitIpv6) => {
                    drop(this.routes.wait_for(|it| it.serves_ipv6).await.ok()?);
                }
                Some(Next::End) => return None,
            }
            let (translated, next) = match this.look(&netns, last.is_none()).await {
                Ok(done) => done,
                Err(error) => {
                    tracing::warn!(task.id = %this.task_id, %error, "cannot lead published ports to where the task listens; trying again");
                    (Translated::default(), Next::Retry)
                }
            };
            let delay = if last.is_some() { INTERVALS.1.min(delay * 2) } else { delay };
            Some((translated, (this, netns, Some(next), delay)))
        });
        looks.boxed()
    }

    async fn look(
        &mut self,
        netns: &Arc<OwnedFd>,
        is_first: bool,
    ) -> io::Result<(Translated, Next)> {
        let (found, (interface, own, ipv6)) = (self.listening(netns)?, self.ingress);
        let nat64 = found.only_ipv4 && self.routes.borrow().serves_ipv6;
        let (hostname, ipv6) = (found.hostname, ipv6.filter(|_| found.only_ipv6));
        let of_ipv4 = hostname.is_some() || ipv6.is_some();
        let wanted = [
            of_ipv4.then_some(Translation::Ipv4Clients { own, hostname, ipv6 }),
            nat64.then_some(Translation::Nat64),
        ];
        for translation in wanted.into_iter().flatten() {
            if !self.attached.contains(&translation) {
                let (steer, netns) = (self.steer.clone(), Arc::clone(netns));
                let attach = move || steer(netns.as_fd(), interface, translation);
                spawn_blocking(attach).await?.map_err(io::Error::other)?;
                self.attached.push(translation);
            }
        }
        // A server that has opened one family may be about to open the other.
        let is_early = is_first && (found.only_ipv4 || found.only_ipv6);
        let next = match () {
            () if found.is_incomplete || is_early => Next::Look,
            () if found.only_ipv4 && !nat64 => Next::AwaitIpv6,
            () => Next::End,
        };
        Ok((Translated { nat64, nat46: found.only_ipv6 }, next))
    }

    fn listening(&self, netns: &OwnedFd) -> io::Result<Listening> {
        let (tcp, (_, own, own6)) = (SockDiag::open(netns)?, self.ingress);
        let has_udp = self.ports.iter().any(|it| it.protocol() == Protocol::Udp);
        let udp =
            if has_udp { readiness::listeners(self.pid, Protocol::Udp) } else { BTreeSet::new() };
        let mut found = Listening::default();
        for published in &self.ports {
            let port = u16::try_from(published.target_port).map_err(io::Error::other)?;
            let listens = |address: IpAddr| match (published.protocol(), address) {
                (Protocol::Tcp, IpAddr::V4(it)) => Ok(tcp.listener(it, port)?.is_some()),
                (Protocol::Tcp, IpAddr::V6(it)) => tcp.listens_at(it, port),
                // The table does not say whether a socket on `::` refuses IPv4, and few do.
                (Protocol::Udp, _) => Ok(udp.iter().any(|&(it, other)| {
                    let is_wildcard = it.is_unspecified() && (it.is_ipv6() || address.is_ipv4());
                    other == u32::from(port) && (is_wildcard || it.to_canonical() == address)
                })),
            };
            // The overlays come first: a server that binds all addresses between two lookups must
            // not seem to have only an overlay address.
            let overlay = self.overlays.iter().find(|it| listens((**it).into()).unwrap_or(false));
            let ipv6 = own6.map(|it| listens(it.into())).transpose()?;
            let (at_own, at_overlay) = (listens(own.into())?, overlay.is_some());
            found.hostname = found.hostname.or_else(|| overlay.copied().filter(|_| !at_own));
            found.only_ipv4 |= (at_own || at_overlay) && ipv6 == Some(false);
            found.only_ipv6 |= !(at_own || at_overlay) && ipv6 == Some(true);
            // A server may open the ports of a range only for each call.
            found.is_incomplete |=
                !(at_own || at_overlay || ipv6 == Some(true)) && published.ports() == 1;
        }
        Ok(found)
    }
}

/// What follows a look.
#[derive(Clone, Copy)]
enum Next {
    Look,
    Retry,
    /// A server listens only on IPv4, but no node has an IPv6 address yet.
    AwaitIpv6,
    End,
}
