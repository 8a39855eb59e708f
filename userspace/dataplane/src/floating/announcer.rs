//! The loop that makes the host do what plans and elections say of floating IPs.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use shoal_datapath::abi::Mac;
use shoal_loops::End;
use shoal_routing::floating::frames::{self, ETHERTYPE_ARP, ETHERTYPE_IPV6};
use shoal_routing::floating::{Action, Announce, Election, FloatingIp, FloatingState};
use shoal_routing::lower::FloatingReport;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use super::host::{self, HostView, LOOPBACK, Link};
use super::replies::Moves;
use super::socket::{Heard, LinkSocket};
use super::{Status, Wanted};
use crate::error::Error;
use crate::net::Net;

/// Before what the kernel has refused is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// Between two repairs of the routes: network managers delete those that they do not know.
const REPAIR: Duration = Duration::from_secs(5);
/// The elections' clock begins here, so that their "long ago" is.
const EPOCH: Duration = Duration::from_mins(1);

pub(super) struct Announcer {
    net: Net,
    start: Instant,
    wanted: Wanted,
    host: Arc<HostView>,
    seats: BTreeMap<IpAddr, Seat>,
    /// For ARP and for NDP, while an election needs it.
    sockets: [Option<LinkSocket>; 2],
    /// The IPs that have routes; `None` until the kernel's are known.
    routed: Option<BTreeSet<IpAddr>>,
    retry_at: Option<Instant>,
    /// Moves that wait for the one under way.
    moves: Moves,
    moving: JoinSet<()>,
    maps: PathBuf,
    status: Arc<Mutex<Status>>,
}

/// This node in the election for one IP.
struct Seat {
    election: Election,
    link: Link,
    /// Who has announced the IP last.
    announcer: Option<Mac>,
    /// After a takeover, the packets that the link had received. It may be this node's own link
    /// that has failed, so replies move here only once more have come.
    received: Option<u64>,
}

impl Announcer {
    pub(super) fn new(maps: PathBuf, status: Arc<Mutex<Status>>) -> std::io::Result<Self> {
        Ok(Self {
            net: Net::open()?,
            start: Instant::now(),
            wanted: Wanted::default(),
            host: Arc::default(),
            seats: BTreeMap::new(),
            sockets: [None, None],
            routed: None,
            retry_at: None,
            moves: Moves::default(),
            moving: JoinSet::new(),
            maps,
            status,
        })
    }

    pub(super) async fn run(
        mut self,
        mut plans: watch::Receiver<Option<Wanted>>,
        mut host: watch::Receiver<Arc<HostView>>,
    ) -> End {
        if plans.wait_for(Option::is_some).await.is_err() {
            return End::Told;
        }
        let mut has_changed = true;
        loop {
            if has_changed {
                self.host = Arc::clone(&host.borrow_and_update());
                let wanted = plans.borrow_and_update().clone().unwrap_or_default();
                self.follow(wanted).await;
            }
            self.elect().await;
            self.move_replies();
            self.report();
            let deadline = self.seats.values().map(|seat| seat.election.deadline()).min();
            let deadline = deadline.map(|it| self.start + it.saturating_sub(EPOCH));
            let [arp, ndp] = self
                .sockets
                .each_ref()
                .map(|it| OptionFuture::from(it.as_ref().map(LinkSocket::readable)));
            has_changed = tokio::select! {
                changed = plans.changed() => if changed.is_ok() { true } else { return End::Told },
                Ok(()) = host.changed() => true,
                Some(()) = OptionFuture::from(self.retry_at.map(sleep_until)) => true,
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => false,
                Some(_) = self.moving.join_next() => false,
                Some(()) = arp => false,
                Some(()) = ndp => false,
            };
        }
    }

    fn now(&self) -> Duration {
        EPOCH + self.start.elapsed()
    }

    /// Takes up a new plan, or the host's new state.
    async fn follow(&mut self, wanted: Wanted) {
        let before = std::mem::replace(&mut self.wanted, wanted);
        self.take_seats();
        if !before.floating.live.is_subset(&self.wanted.floating.live) {
            self.avoid_lost_nodes();
        }
        let trouble = self.reconcile().await.err().map(|error| format!("floating IPs: {error}"));
        let repair = self.routed.as_ref().filter(|it| !it.is_empty()).map(|_| REPAIR);
        self.retry_at = trouble.as_ref().map(|_| RETRY).or(repair).map(|it| Instant::now() + it);
        let mut status = self.status.lock();
        if let Some(trouble) = trouble.as_ref().filter(|_| status.trouble != trouble) {
            warn!("{trouble}");
        }
        status.trouble = trouble;
    }

    /// Enters and leaves elections.
    fn take_seats(&mut self) {
        let (now, mut before) = (self.now(), take(&mut self.seats));
        for (ip, wanted) in &self.wanted.floating.ips {
            let is_elected = wanted.announce == Announce::Arp && !self.host.own.contains(ip);
            let link = self.host.link_of(*ip, &wanted.interface).filter(|_| is_elected);
            let Some((link, candidacy)) = link.zip(wanted.candidacy) else { continue };
            let is_same = |seat: &Seat| {
                (seat.link.index, seat.link.sender().mac) == (link.index, link.sender().mac)
            };
            let mut seat = before.remove(ip).filter(is_same).unwrap_or_else(|| {
                let is_held = self.host.floating.contains(&(link.index, *ip));
                let election = Election::new(link.sender().mac, candidacy, is_held, now);
                Seat { election, link: link.clone(), announcer: None, received: None }
            });
            seat.link.clone_from(link);
            if seat.election.set_candidacy(candidacy, now).is_some() {
                info!(%ip, "this node offers a floating IP to the others");
            }
            self.seats.insert(*ip, seat);
        }
    }

    fn is_routed(&self, ip: IpAddr, wanted: &FloatingIp) -> bool {
        wanted.announce == Announce::Route
            && wanted.candidacy.is_some_and(|it| it.is_fit)
            && !self.host.own.contains(&ip)
    }

    /// Gives the host the IPs, routes and sockets that it should have, and no others.
    async fn reconcile(&mut self) -> Result<(), Error> {
        let ips = self.wanted.floating.ips.iter();
        let routed: BTreeSet<IpAddr> =
            ips.filter(|(ip, it)| self.is_routed(**ip, it)).map(|(ip, _)| *ip).collect();
        let held = self.seats.iter().filter(|(_, seat)| seat.election.is_holder());
        let held = held.map(|(ip, seat)| (seat.link.index, *ip));
        let wanted: BTreeSet<_> = held.chain(routed.iter().map(|ip| (LOOPBACK, *ip))).collect();
        // One IP that the kernel refuses must not hold up the others.
        let mut outcome = Ok(());
        for gone in self.host.floating.difference(&wanted) {
            outcome = outcome.and(host::remove_ip(&self.net, *gone).await);
        }
        for new in wanted.difference(&self.host.floating) {
            outcome = outcome.and(host::add_ip(&self.net, *new).await);
        }
        for (at, ethertype) in [ETHERTYPE_ARP, ETHERTYPE_IPV6].into_iter().enumerate() {
            if !self.seats.keys().any(|ip| family(*ip) == at) {
                self.sockets[at] = None;
            } else if self.sockets[at].is_none() {
                match LinkSocket::open(ethertype) {
                    Ok(socket) => self.sockets[at] = Some(socket),
                    Err(error) => outcome = Err(Error::io("open a packet socket")(error)),
                }
            }
        }
        // A node that cannot probe would take every IP.
        self.seats.retain(|ip, _| self.sockets[family(*ip)].is_some());
        if self.routed.take().is_none_or(|before| !before.is_empty() || !routed.is_empty()) {
            host::put_routes(&routed).await?;
        }
        self.routed = Some(routed);
        outcome
    }

    /// Tells the elections what has arrived, then the time.
    async fn elect(&mut self) {
        let (now, mut actions) = (self.now(), Vec::new());
        for Heard { claim, from, interface } in
            self.sockets.iter().flatten().flat_map(LinkSocket::read)
        {
            let seat = self.seats.get_mut(&claim.ip).filter(|seat| seat.link.index == interface);
            let Some(seat) = seat.filter(|_| !self.host.macs.contains(&from)) else { continue };
            let known = *seat.announcer.get_or_insert(from);
            if claim.is_announcement && known != from {
                // This node has just heard the link, so it can send there itself.
                self.moves.add(claim.ip, self.wanted.node, &BTreeSet::new());
                seat.announcer = Some(from);
            }
            if let Some(release) = seat.election.claimed(from, now) {
                info!(ip = %claim.ip, by = mac_text(from), "another host claims a floating IP");
                actions.push((claim.ip, release));
            }
        }
        for (ip, seat) in &mut self.seats {
            actions.extend(seat.election.tick(now).into_iter().map(|action| (*ip, action)));
        }
        for (ip, action) in actions {
            if let Err(error) = self.act(ip, action).await {
                debug!(%ip, ?action, %error, "tried again");
                let at = Instant::now() + RETRY;
                self.retry_at = Some(self.retry_at.map_or(at, |before| before.min(at)));
            }
        }
    }

    async fn act(&mut self, ip: IpAddr, action: Action) -> Result<(), Error> {
        let (Some(seat), Some(socket)) = (self.seats.get_mut(&ip), &self.sockets[family(ip)])
        else {
            return Ok(());
        };
        let (index, sender) = (seat.link.index, seat.link.sender());
        let send = |frame| socket.send(index, &frame).map_err(Error::io("send to the link"));
        let received =
            async || Ok::<_, Error>(self.net.by_index(index).await?.map_or(0, |it| it.received.0));
        match action {
            Action::Probe(to) => send(frames::probe(ip, sender, to)),
            Action::Release => host::remove_ip(&self.net, (index, ip)).await,
            Action::Take => {
                info!(%ip, interface = seat.link.name, "this node takes a floating IP");
                host::add_ip(&self.net, (index, ip)).await?;
                if seat.announcer.replace(sender.mac).is_some() {
                    seat.received = Some(received().await?);
                }
                Ok(())
            }
            Action::Announce => {
                frames::announcements(ip, sender.mac).into_iter().try_for_each(send)?;
                seat.announcer = Some(sender.mac);
                if let Some(before) = seat.received
                    && received().await? > before
                {
                    seat.received = None;
                    self.moves.add(ip, self.wanted.node, &BTreeSet::new());
                }
                Ok(())
            }
        }
    }

    /// Replies that would go to a suspected or removed node leave here, or by a node that may
    /// announce their IP. Of an IP that something else routes, nobody knows where they may leave.
    fn avoid_lost_nodes(&mut self) {
        for (ip, wanted) in &self.wanted.floating.ips {
            let is_here = self.seats.contains_key(ip) || self.is_routed(*ip, wanted);
            let exit = if is_here { Some(self.wanted.node) } else { wanted.first };
            if let Some(exit) = exit.filter(|_| wanted.announce != Announce::None) {
                self.moves.add(*ip, exit, &self.wanted.floating.live);
            }
        }
    }

    /// One walk at a time, on another thread.
    fn move_replies(&mut self) {
        if self.moving.is_empty() && !self.moves.is_empty() {
            let (moves, maps) = (take(&mut self.moves), self.maps.clone());
            self.moving.spawn_blocking(move || moves.apply(&maps));
        }
    }

    fn report(&self) {
        let report = |(ip, wanted): (&IpAddr, &FloatingIp)| {
            let seat = self.seats.get(ip);
            let (state, mac) = match (seat, wanted.announce) {
                (_, Announce::None) => return None,
                (Some(seat), _) => seat.election.state(),
                _ if self.host.own.contains(ip) => (FloatingState::HostAddress, None),
                _ if wanted.candidacy.is_none() => return None,
                (_, Announce::Arp) => (FloatingState::NoLink, None),
                _ if self.routed.as_ref().is_some_and(|it| it.contains(ip)) => {
                    (FloatingState::Announcing, None)
                }
                _ => (FloatingState::Withdrawn, None),
            };
            Some(FloatingReport {
                ip: ip.to_string(),
                state: state.into(),
                mac: mac.map(mac_text).unwrap_or_default(),
                interface: seat.map(|seat| seat.link.name.clone()).unwrap_or_default(),
            })
        };
        self.status.lock().reports = self.wanted.floating.ips.iter().filter_map(report).collect();
    }
}

/// Index of an IP's socket.
fn family(ip: IpAddr) -> usize {
    ip.is_ipv6().into()
}

fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
