//! One node's part in choosing who answers ARP or NDP for a floating IP.
//!
//! * A *standby* sends the holder heartbeats on the clients' link. When one is missed, it probes
//!   for the IP, and takes it if nobody answers. The holder's kernel responds to both, so a daemon
//!   that restarts loses nothing.
//! * The *holder* probes too, and releases the IP as soon as anybody else claims it. So it never
//!   fights over one, with a node or with a stranger.
//!
//! Silence is counted in probes, not in time: a daemon that was stalled has missed nothing.

use std::time::Duration;

use shoal_api::FloatingState;
use shoal_datapath::abi::Mac;

use super::frames::Kind;
use super::{Candidacy, Pace};

/// Between two heartbeats of the first [`EAGER`] standbys.
const PERIOD: Duration = Duration::from_millis(100);
const EAGER: usize = 8;
/// Between those of the others.
const SLOW_PERIOD: Duration = Duration::from_secs(1);
/// After this time, a probe is unanswered and repeated.
const TIMEOUT: Duration = Duration::from_millis(50);
/// Unanswered probes before an IP is taken that nobody has ever claimed, and by an unfit node.
const EXTRA_PROBES: u32 = 4;
const EXTRA_TIMEOUT: Duration = Duration::from_millis(250);
/// After the start of holding, when announcements are sent, in milliseconds.
const ANNOUNCEMENTS: [u64; 6] = [0, 50, 200, 1_000, 2_000, 3_000];
/// Of two that take the IP within this time, the lower MAC address keeps it.
const COLLISION: Duration = Duration::from_millis(150);

/// What the node must do, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask who has the IP: this MAC address, or everybody.
    Probe(Option<Mac>),
    /// Ask this MAC address the same, without ARP or NDP.
    Heartbeat(Mac),
    /// Give the IP to the interface.
    Take,
    /// Tell the link that this node has it.
    Announce,
    /// Take it from the interface.
    Release,
}

/// The election for one IP on one link. Times are from any beginning.
#[derive(Clone, Debug)]
pub struct Election {
    own: Mac,
    candidacy: Candidacy,
    role: Role,
    /// When the next probe or heartbeat is due.
    probe_at: Duration,
    /// When a standby probes although it has no doubt.
    verify_at: Duration,
    /// Whether a missed heartbeat counts. Strangers and older releases respond to none.
    expects_heartbeats: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Standby {
        /// Who has claimed the IP last.
        holder: Option<Mac>,
        /// Probes since then.
        unanswered: u32,
    },
    Holder {
        since: Duration,
        announce_at: Duration,
    },
}

impl Election {
    /// * `own` - the interface's MAC address.
    /// * `is_held` - whether an earlier daemon has left the IP on it. An unfit node offers it.
    #[must_use]
    pub fn new(own: Mac, candidacy: Candidacy, is_held: bool, now: Duration) -> Self {
        let role = match is_held && candidacy.is_fit {
            // Long ago, and announced only after a probe that nobody answers.
            true => Role::Holder { since: Duration::ZERO, announce_at: now + SLOW_PERIOD / 2 },
            false => Role::Standby { holder: None, unanswered: 0 },
        };
        let verify_at = candidacy.pace.standby_probe(own, now);
        Self { own, candidacy, role, probe_at: now, verify_at, expects_heartbeats: false }
    }

    /// Whether this node has the IP.
    #[must_use]
    pub fn is_holder(&self) -> bool {
        matches!(self.role, Role::Holder { .. })
    }

    /// Where the node stands, and who has the IP as far as it knows.
    #[must_use]
    pub fn state(&self) -> (FloatingState, Option<Mac>) {
        match self.role {
            Role::Holder { .. } => (FloatingState::Announcing, Some(self.own)),
            Role::Standby { holder: None, .. } => (FloatingState::Probing, None),
            Role::Standby { holder, .. } => (FloatingState::Standby, holder),
        }
    }

    /// When [`tick`](Self::tick) has something to do.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        match self.role {
            Role::Holder { announce_at, .. } => announce_at.min(self.probe_at),
            Role::Standby { .. } => self.probe_at,
        }
    }

    /// A holder that ceases to be fit offers the IP to the others.
    pub fn set_candidacy(&mut self, candidacy: Candidacy, now: Duration) -> Option<Action> {
        let was = std::mem::replace(&mut self.candidacy, candidacy);
        (self.is_holder() && was.is_fit && !candidacy.is_fit).then(|| {
            (self.role, self.probe_at) = (Role::Standby { holder: None, unanswered: 0 }, now);
            Action::Release
        })
    }

    /// The cluster has changed in a way that may have cost the IP its holder.
    pub fn doubt(&mut self, now: Duration) {
        if !self.expects_heartbeats {
            self.verify_at = now;
        }
    }

    /// Another host has claimed the IP by ARP or NDP.
    pub fn claimed(&mut self, by: Mac, is_announcement: bool, now: Duration) -> Option<Action> {
        self.expects_heartbeats = match self.role {
            // It has missed a heartbeat, and answered the probe after that.
            Role::Standby { holder: Some(_), unanswered: 2.. } if !is_announcement => false,
            Role::Standby { holder: Some(holder), .. } if holder == by || !is_announcement => {
                self.expects_heartbeats
            }
            _ => true,
        };
        self.stand_by(by, now)
    }

    /// A node has responded to a heartbeat.
    pub fn responded(&mut self, node: Mac, kind: Kind, now: Duration) -> Option<Action> {
        if !matches!(self.role, Role::Standby { holder, .. } if holder == Some(node)) {
            return None;
        }
        match kind {
            Kind::Held => {
                self.expects_heartbeats = true;
                self.stand_by(node, now)
            }
            Kind::Ceded => Some(self.take(now)),
            Kind::Request | Kind::Absent => None,
        }
    }

    fn stand_by(&mut self, by: Mac, now: Duration) -> Option<Action> {
        let was_holder = match self.role {
            Role::Holder { since, .. } if now < since + COLLISION && self.own < by => return None,
            role => matches!(role, Role::Holder { .. }),
        };
        self.role = Role::Standby { holder: Some(by), unanswered: 0 };
        self.probe_at = self.next_heartbeat(now);
        was_holder.then_some(Action::Release)
    }

    /// The same for all IPs, so that those of one address fail over to one node.
    fn next_heartbeat(&self, now: Duration) -> Duration {
        let period = if self.candidacy.rank < EAGER { PERIOD } else { SLOW_PERIOD };
        Pace::ALONE.next(period, self.own, now)
    }

    fn take(&mut self, now: Duration) -> Action {
        self.role = Role::Holder { since: now, announce_at: now };
        self.probe_at = now + SLOW_PERIOD / 2;
        Action::Take
    }

    /// Does what is due. What has arrived must be told first.
    pub fn tick(&mut self, now: Duration) -> Vec<Action> {
        let (mut actions, pace) = (Vec::new(), self.candidacy.pace);
        if let Role::Standby { holder, unanswered } = self.role
            && now >= self.probe_at
        {
            actions.push(self.watch(holder, unanswered, now));
        }
        if let Role::Holder { since, announce_at } = &mut self.role {
            if now >= self.probe_at {
                self.probe_at = pace.holder_probe(self.own, now);
                actions.push(Action::Probe(None));
            }
            if now >= *announce_at {
                let mut times = ANNOUNCEMENTS.iter().map(|it| *since + Duration::from_millis(*it));
                let next = times.find(|at| *at > now);
                *announce_at = next.unwrap_or_else(|| pace.announcement(self.own, now));
                actions.push(Action::Announce);
            }
        }
        actions
    }

    /// A standby's step. The first three ranks take the IP after 200, 300 and 400 ms of silence.
    /// The others share the third's time, since those before them may be on no such link.
    fn watch(&mut self, holder: Option<Mac>, unanswered: u32, now: Duration) -> Action {
        let Candidacy { rank, is_fit, pace } = self.candidacy;
        let by_rank = [4, 6, 8][rank.min(2)];
        let extra = EXTRA_PROBES * if is_fit { u32::from(holder.is_none()) } else { 2 };
        if unanswered >= by_rank + extra {
            return self.take(now);
        }
        let action = match holder.filter(|_| unanswered == 0) {
            None => Action::Probe(None),
            Some(holder) if now >= self.verify_at => {
                self.verify_at = pace.standby_probe(self.own, now);
                Action::Probe(Some(holder))
            }
            Some(holder) if self.expects_heartbeats => Action::Heartbeat(holder),
            Some(holder) => {
                self.probe_at = self.next_heartbeat(now);
                return Action::Heartbeat(holder);
            }
        };
        self.role = Role::Standby { holder, unanswered: unanswered + 1 };
        self.probe_at = now + if unanswered < by_rank { TIMEOUT } else { EXTRA_TIMEOUT };
        action
    }
}

#[cfg(test)]
mod tests;
