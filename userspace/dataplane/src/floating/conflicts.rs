//! The conflict checks of floating IPs that are in a link's subnet, and have no election.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use shoal_datapath::abi::Mac;
use shoal_routing::floating::frames::Message;
use shoal_routing::floating::{Announce, ConflictCheck, Floating, FloatingState};
use tracing::debug;

use super::STAGGER;
use super::host::{HostView, Link};
use super::socket::{Heard, Sockets};

#[derive(Default)]
pub(super) struct Conflicts(BTreeMap<IpAddr, (Link, ConflictCheck)>);

impl Conflicts {
    pub(super) fn follow(&mut self, floating: &Floating, host: &HostView, now: Duration) {
        let mut before = std::mem::take(&mut self.0);
        let mut start = now;
        for (ip, wanted) in &floating.ips {
            let is_checked = wanted.announce != Announce::Arp && !host.own.contains(ip);
            let link = host.link_of(*ip, "").filter(|_| is_checked);
            let Some((link, candidacy)) = link.zip(wanted.candidacy) else { continue };
            let is_held = host.floating.iter().any(|(_, held)| held == ip);
            let mut check = match before.remove(ip) {
                Some((known, check)) if known.index == link.index => check,
                _ => {
                    start += STAGGER;
                    ConflictCheck::new(link.sender().mac, candidacy.pace, is_held, start)
                }
            };
            check.pace = candidacy.pace;
            self.0.insert(*ip, (link.clone(), check));
        }
    }

    pub(super) fn ips(&self) -> impl Iterator<Item = &IpAddr> {
        self.0.keys()
    }

    pub(super) fn obstacle(&self, ip: IpAddr) -> Option<(FloatingState, Option<Mac>)> {
        self.0.get(&ip)?.1.obstacle()
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.0.values().filter_map(|(_, check)| check.deadline()).min()
    }

    pub(super) fn hear(&mut self, Heard { claim, from, interface }: &Heard, now: Duration) {
        let check = self.0.get_mut(&claim.ip).filter(|(link, _)| link.index == *interface);
        match (check, claim.message) {
            (Some((_, check)), Message::Neighbour { .. }) => check.claimed(*from, now),
            (Some((_, check)), Message::Heartbeat(_)) => check.responded(*from, now),
            (None, _) => {}
        }
    }

    /// Sends what is due. Returns whether a verdict has changed.
    pub(super) fn tick(&mut self, sockets: &Sockets, now: Duration) -> bool {
        let mut has_changed = false;
        for (ip, (link, check)) in &mut self.0 {
            let before = check.obstacle();
            for action in check.tick(now) {
                if let Err(error) = sockets.send(link, *ip, action, 0) {
                    debug!(%ip, %error, "cannot probe for a conflict");
                }
            }
            has_changed |= check.obstacle() != before;
        }
        has_changed
    }
}
