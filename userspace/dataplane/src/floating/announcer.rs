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
use shoal_datapath::wire::protocol::frontend_index;
use shoal_loops::End;
use shoal_routing::driver::FloatingReport;
use shoal_routing::floating::frames::Message;
use shoal_routing::floating::{Action, Announce, Election, FloatingIp, FloatingState, Priority};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use super::conflicts::Conflicts;
use super::host::{self, HostView, Link};
use super::replies::Moves;
use super::shared::{STAGGER, Status, Wanted};
use super::socket::{Heard, Sockets};
use crate::bpf_maps::tables::Settings;
use crate::error::Error;
use crate::host::net::Net;
use crate::host::servers::servers;

/// Before what the kernel has refused is tried again, and between two looks at listening ports.
const RETRY: Duration = Duration::from_secs(1);
/// Between two repairs of the routes: network managers delete those that they do not know.
const REPAIR: Duration = Duration::from_secs(5);
/// For how long a node that has lost an IP does not bid for it. Its kernel may know that it is
/// stale before its daemon does.
const HOLD_DOWN: Duration = Duration::from_secs(5);
/// The elections' clock begins here, so that their "long ago" is.
const EPOCH: Duration = Duration::from_mins(1);

pub(super) struct Announcer {
    net: Net,
    start: Instant,
    wanted: Wanted,
    host: Arc<HostView>,
    seats: BTreeMap<IpAddr, Seat>,
    conflicts: Conflicts,
    sockets: Sockets,
    priority: Priority,
    settings: Settings,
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
    lost_at: Duration,
}

impl Announcer {
    pub(super) fn new(
        settings: Settings,
        maps: PathBuf,
        status: Arc<Mutex<Status>>,
    ) -> std::io::Result<Self> {
        Ok(Self {
            net: Net::open()?,
            start: Instant::now(),
            wanted: Wanted::default(),
            host: Arc::default(),
            seats: BTreeMap::new(),
            conflicts: Conflicts::default(),
            sockets: Sockets::default(),
            priority: Priority::default(),
            settings,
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
            if self.conflicts.tick(&self.sockets, self.now()) {
                self.follow(self.wanted.clone()).await;
            }
            self.move_replies();
            self.report();
            let deadlines = self.seats.values().map(|seat| seat.election.deadline());
            let deadline = deadlines.chain(self.conflicts.deadline()).min();
            let deadline = deadline.map(|it| self.start + it.saturating_sub(EPOCH));
            has_changed = tokio::select! {
                changed = plans.changed() => if changed.is_ok() { true } else { return End::Told },
                Ok(()) = host.changed() => true,
                Some(()) = OptionFuture::from(self.retry_at.map(sleep_until)) => true,
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => false,
                Some(_) = self.moving.join_next() => false,
                () = self.sockets.readable() => false,
            };
        }
    }

    fn now(&self) -> Duration {
        EPOCH + self.start.elapsed()
    }

    /// Takes up a new plan, or the host's new state.
    async fn follow(&mut self, wanted: Wanted) {
        let before = std::mem::replace(&mut self.wanted, wanted);
        let now = self.now();
        self.take_seats();
        self.conflicts.follow(&self.wanted.floating, &self.host, now);
        if before.floating != self.wanted.floating {
            self.seats.values_mut().for_each(|seat| seat.election.doubt(now));
        }
        if !before.floating.live.is_subset(&self.wanted.floating.live) {
            self.avoid_lost_nodes();
        }
        let trouble = self.reconcile().await.err().map(|error| format!("floating IPs: {error}"));
        let repair = self.routed.as_ref().filter(|it| !it.is_empty()).map(|_| REPAIR);
        let polls = trouble.is_some() || !self.wanted.floating.host_network_ports.is_empty();
        self.retry_at = polls.then_some(RETRY).or(repair).map(|it| Instant::now() + it);
        let mut status = self.status.lock();
        if let Some(trouble) = trouble.as_ref().filter(|_| status.trouble != trouble) {
            warn!("{trouble}");
        }
        status.trouble = trouble;
    }

    /// Enters and leaves elections.
    fn take_seats(&mut self) {
        let (now, mut before) = (self.now(), take(&mut self.seats));
        let mut starts = [now; 2];
        for (ip, wanted) in &self.wanted.floating.ips {
            let is_elected = wanted.announce == Announce::Arp && !self.host.own.contains(ip);
            let link = self.host.link_of(*ip, &wanted.interface).filter(|_| is_elected);
            let Some((link, candidacy)) = link.zip(wanted.candidacy) else { continue };
            let is_same = |seat: &Seat| {
                (seat.link.index, seat.link.sender().mac) == (link.index, link.sender().mac)
            };
            let mut seat = before.remove(ip).filter(is_same).unwrap_or_else(|| {
                let is_held = self.host.floating.contains(&(link.index, *ip));
                let start = &mut starts[usize::from(ip.is_ipv6())];
                let election = Election::new(link.sender().mac, candidacy, is_held, *start);
                *start += STAGGER;
                Seat {
                    election,
                    link: link.clone(),
                    announcer: None,
                    received: None,
                    lost_at: Duration::ZERO,
                }
            });
            seat.link.clone_from(link);
            if seat.election.set_candidacy(candidacy, now).is_some() {
                info!(%ip, "handing over a floating IP");
            }
            self.seats.insert(*ip, seat);
        }
    }

    fn is_routed(&self, ip: IpAddr, wanted: &FloatingIp) -> bool {
        wanted.announce == Announce::Route
            && wanted.candidacy.is_some_and(|it| it.is_fit)
            && !self.host.own.contains(&ip)
            && self.conflicts.obstacle(ip).is_none()
    }

    /// Follows the ports on which tasks on the host network would accept a floating IP's clients.
    fn update_priority(&mut self) -> Result<(), Error> {
        let published = &self.wanted.floating.host_network_ports;
        let servers = if published.is_empty() { Vec::new() } else { servers() };
        let servers = servers.into_iter().filter(|(_, address, _)| address.is_unspecified());
        let listening = servers.map(|(protocol, _, port)| frontend_index(protocol, port));
        self.priority.observe(&listening.filter(|it| published.contains(it)).collect(), self.now());
        self.settings.change(|config| config.floating_priority = self.priority.as_holder().into())
    }

    /// Gives the host the IPs, routes and sockets that it should have, and no others.
    async fn reconcile(&mut self) -> Result<(), Error> {
        let ips = self.wanted.floating.ips.iter();
        let routed: BTreeSet<IpAddr> =
            ips.filter(|(ip, it)| self.is_routed(**ip, it)).map(|(ip, _)| *ip).collect();
        let held = self.seats.iter().filter(|(_, seat)| seat.election.is_holder());
        let held = held.map(|(ip, seat)| (seat.link.index, *ip));
        let wanted: BTreeSet<_> =
            held.chain(routed.iter().map(|ip| (self.host.home_of(*ip), *ip))).collect();
        // One IP that the kernel refuses must not hold up the others.
        let mut outcome = self.update_priority();
        let before = self.routed.take();
        let put = match before.is_none_or(|before| !before.is_empty() || !routed.is_empty()) {
            true => host::put_routes(&routed).await,
            false => Ok(()),
        };
        self.routed = put.is_ok().then_some(routed);
        outcome = outcome.and(put);
        for gone in self.host.floating.difference(&wanted) {
            outcome = outcome.and(host::remove_ip(&self.net, *gone).await);
        }
        for new in wanted.difference(&self.host.floating) {
            outcome = outcome.and(host::add_ip(&self.net, *new).await);
        }
        let opened = self.sockets.provide(self.seats.keys().chain(self.conflicts.ips()));
        // A node that cannot probe would take every IP.
        self.seats.retain(|ip, _| self.sockets.can_probe(*ip));
        outcome.and_then(|()| opened.map_err(Error::io("open a packet socket")))
    }

    /// Tells the elections what has arrived, then the time.
    async fn elect(&mut self) {
        let (now, mut actions) = (self.now(), Vec::new());
        for heard in self.sockets.read().into_iter().filter(|it| !self.host.macs.contains(&it.from))
        {
            self.conflicts.hear(&heard, now);
            let Heard { claim, from, interface } = heard;
            let seat = self.seats.get_mut(&claim.ip).filter(|seat| seat.link.index == interface);
            let Some(seat) = seat else { continue };
            let is_announcement = match claim.message {
                Message::Neighbour { is_announcement } => is_announcement,
                Message::Heartbeat(kind) => {
                    actions
                        .extend(seat.election.responded(from, kind, now).map(|it| (claim.ip, it)));
                    continue;
                }
            };
            let known = *seat.announcer.get_or_insert(from);
            if is_announcement && known != from {
                // This node has just heard the link, so it can send there itself.
                self.moves.add(claim.ip, self.wanted.node, &BTreeSet::new());
                seat.announcer = Some(from);
            }
            if let Some(release) = seat.election.claimed(from, is_announcement, now) {
                info!(ip = %claim.ip, by = mac_text(from), "another host claims a floating IP");
                seat.lost_at = now;
                actions.push((claim.ip, release));
            }
        }
        for (ip, seat) in &mut self.seats {
            actions.extend(seat.election.tick(now).into_iter().map(|action| (*ip, action)));
        }
        // Clients follow an announcement at once, so the host must be ready for them.
        actions.sort_by_key(|(_, action)| *action == Action::Announce);
        let mut taken = Vec::new();
        for (ip, action) in actions {
            if action == Action::Announce {
                host::await_local(&self.net, &take(&mut taken)).await;
            }
            match self.act(ip, action).await {
                Ok(()) => taken.extend((action == Action::Take).then_some(ip)),
                Err(error) => {
                    debug!(%ip, ?action, %error, "retrying");
                    let at = Instant::now() + RETRY;
                    self.retry_at = Some(self.retry_at.map_or(at, |before| before.min(at)));
                }
            }
        }
    }

    async fn act(&mut self, ip: IpAddr, action: Action) -> Result<(), Error> {
        let candidacy = self.wanted.floating.ips.get(&ip).and_then(|it| it.candidacy);
        let now = self.now();
        let Some(seat) = self.seats.get_mut(&ip) else { return Ok(()) };
        let bids = candidacy.is_some_and(|it| it.is_fit) && now >= seat.lost_at + HOLD_DOWN;
        let priority = if bids { self.priority.as_standby(now) } else { 0 };
        let (index, sender) = (seat.link.index, seat.link.sender());
        self.sockets
            .send(&seat.link, ip, action, priority)
            .map_err(Error::io("send an ARP or NDP packet"))?;
        let received =
            async || Ok::<_, Error>(self.net.by_index(index).await?.map_or(0, |it| it.received.0));
        match action {
            Action::Probe(_) | Action::Heartbeat(_) => Ok(()),
            Action::Release => host::remove_ip(&self.net, (index, ip)).await,
            Action::Take => {
                info!(%ip, interface = seat.link.name, "taking over a floating IP");
                host::add_ip(&self.net, (index, ip)).await?;
                if seat.announcer.replace(sender.mac).is_some() {
                    seat.received = Some(received().await?);
                }
                Ok(())
            }
            Action::Announce => {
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
                _ if let Some(obstacle) = self.conflicts.obstacle(*ip) => obstacle,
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

fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
