//! Finds out where a task's servers listen, and has the published ports translated to there.
//!
//! Published ports lead to the task's ingress address of the client's IP family. A task whose
//! servers listen on both gets no program, and neither does one on `0.0.0.0` in a cluster without
//! IPv6 addresses. Their packets cost nothing more.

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
use tokio::time::{sleep, timeout};

use super::{address, address6, other_addresses};
use crate::dataplane::Routes;
use crate::host::sock_diag::SockDiag;
use crate::network;

/// The first and the longest delay between two looks. No event tells of a new listener.
const INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
/// The delay once every port has a server, which may still move, as in a reload.
const SETTLED_INTERVAL: Duration = Duration::from_secs(30);
/// The delay after an error. Each attempt may cost a run of the verifier.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The ports of a range that are looked at.
const RANGE_MAX: u32 = 32;

/// Where the servers of a task listen, other than at both of its ingress addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Listening {
    /// A server listens only at this overlay address, of each family.
    hostname: (Option<Ipv4Addr>, Option<Ipv6Addr>),
    only_ipv4: bool,
    only_ipv6: bool,
    /// A published port has no server yet.
    is_incomplete: bool,
}

/// What is translated for a task now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Translated {
    pub(crate) nat64: bool,
    pub(crate) nat46: bool,
    /// Any program is attached, also one that hides no address.
    pub(crate) is_steered: bool,
}

/// A task that has published ports.
pub(crate) struct Steering {
    task_id: String,
    steer: Steer,
    routes: watch::Receiver<Arc<Routes>>,
    ports: Vec<PortConfig>,
    /// The number of its interface on the ingress network, and its addresses there.
    ingress: (u8, Ipv4Addr, Option<Ipv6Addr>),
    overlays: Vec<IpAddr>,
    attached: Vec<Translation>,
}

impl Steering {
    pub(crate) fn new(
        task: &Task,
        steer: Option<&Steer>,
        routes: watch::Receiver<Arc<Routes>>,
    ) -> Option<Self> {
        let ingress = (network::ingress_interface(task)?, address(task)?, address6(task));
        let steer = steer.filter(|_| !task.ports.is_empty())?.clone();
        let (task_id, ports, overlays) =
            (task.id.clone(), task.ports.clone(), other_addresses(task));
        Some(Self { task_id, steer, routes, ports, ingress, overlays, attached: Vec::new() })
    }

    /// Looks at once, and then again and again. Each look yields what is translated then.
    pub(crate) fn run(self, netns: OwnedFd) -> BoxStream<'static, Translated> {
        let begun = (self, Arc::new(netns), None, INTERVALS.0);
        let looks = stream::unfold(begun, |(mut this, netns, last, delay)| async move {
            match last {
                None => {}
                Some(Next::Look) => sleep(delay).await,
                Some(Next::Retry) => sleep(RETRY_INTERVAL).await,
                Some(Next::AwaitIpv6) => {
                    drop(
                        timeout(SETTLED_INTERVAL, this.routes.wait_for(|it| it.serves_ipv6)).await,
                    );
                    this.routes.has_changed().ok()?;
                }
                Some(Next::Settled) => sleep(SETTLED_INTERVAL).await,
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
        let (hostname, ipv6) =
            (found.hostname, ipv6.filter(|_| found.only_ipv6 || found.hostname.1.is_some()));
        let is_redirected = hostname.0.is_some() || ipv6.is_some();
        let wanted = [
            is_redirected.then_some(Translation::Redirect { own, ipv6, hostname }),
            nat64.then_some(Translation::Nat64 { hostname: hostname.0 }),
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
            () => Next::Settled,
        };
        let is_steered = !self.attached.is_empty();
        Ok((Translated { nat64, nat46: found.only_ipv6, is_steered }, next))
    }

    fn listening(&self, netns: &OwnedFd) -> io::Result<Listening> {
        let (sockets, (_, own, own6)) = (SockDiag::open(netns)?, self.ingress);
        let mut found = Listening::default();
        for published in &self.ports {
            // A server may open the ports of a range only for each call.
            let first = published.target_port;
            for port in (first..first + published.ports().min(RANGE_MAX)).flat_map(u16::try_from) {
                let listens = |address: IpAddr| match published.protocol() {
                    Protocol::Tcp => {
                        Ok(sockets.is_listener((address, port).into(), None)?.is_some())
                    }
                    Protocol::Udp => sockets.receives_datagrams((address, port).into()),
                };
                let is_open = found.add(&listens, (own, own6), &self.overlays)?;
                found.is_incomplete |= !is_open && published.ports() == 1;
            }
        }
        Ok(found)
    }
}

impl Listening {
    /// Adds where one port's server listens, and returns whether it has one.
    fn add(
        &mut self,
        listens: &dyn Fn(IpAddr) -> io::Result<bool>,
        (own, own6): (Ipv4Addr, Option<Ipv6Addr>),
        overlays: &[IpAddr],
    ) -> io::Result<bool> {
        // The overlays come first: a server that binds all addresses between two lookups must not
        // seem to have only an overlay address.
        let bound = Vec::from_iter(overlays.iter().filter(|it| listens(**it).unwrap_or(false)));
        let at_own6 = own6.map(|it| listens(it.into())).transpose()?.unwrap_or(false);
        let at_own = listens(own.into())?;
        let (mut has_ipv4, mut has_ipv6) = (at_own, at_own6);
        for address in bound {
            match *address {
                IpAddr::V4(it) if !has_ipv4 => {
                    self.hostname.0.get_or_insert(it);
                    has_ipv4 = true;
                }
                IpAddr::V6(it) if !has_ipv6 => {
                    self.hostname.1.get_or_insert(it);
                    has_ipv6 = true;
                }
                _ => {}
            }
        }
        self.only_ipv4 |= has_ipv4 && !has_ipv6 && own6.is_some();
        self.only_ipv6 |= has_ipv6 && !has_ipv4;
        Ok(has_ipv4 || has_ipv6)
    }
}

/// What follows a look.
#[derive(Clone, Copy)]
enum Next {
    Look,
    Retry,
    /// A server listens only on IPv4, but no node has an IPv6 address yet.
    AwaitIpv6,
    Settled,
}
