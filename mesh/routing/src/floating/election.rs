//! One node's part in choosing who answers ARP or NDP for a floating IP.
//!
//! * A *standby* probes for the IP on the clients' link, and takes it when nobody answers. The
//!   holder's kernel answers, so a daemon that restarts loses nothing.
//! * The *holder* probes too, and releases the IP as soon as anybody else claims it. So it never
//!   fights over one, with a node or with a stranger.
//!
//! Silence is counted in probes, not in time: a daemon that was stalled has missed nothing.

use std::time::Duration;

use shoal_api::FloatingState;
use shoal_datapath::abi::Mac;

use super::Candidacy;

/// Between two probes of the first [`EAGER`] standbys.
const PERIOD: Duration = Duration::from_millis(100);
const EAGER: usize = 8;
/// Between two probes of the others, and of the holder.
const SLOW_PERIOD: Duration = Duration::from_secs(1);
/// After this time, a probe is unanswered and repeated.
const TIMEOUT: Duration = Duration::from_millis(50);
/// Unanswered probes before an IP is taken that nobody has ever claimed, and by an unfit node.
const EXTRA_PROBES: u32 = 20;
/// After the start of holding, when announcements are sent, in milliseconds.
const ANNOUNCEMENTS: [u64; 6] = [0, 50, 200, 1_000, 2_000, 3_000];
/// Between later ones: a holder that was cut off does not know that another had the IP meanwhile.
const REFRESH: Duration = Duration::from_secs(10);
/// Of two that take the IP within this time, the lower MAC address keeps it.
const COLLISION: Duration = Duration::from_millis(150);

/// What the node must do, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask who has the IP: this MAC address, or everybody.
    Probe(Option<Mac>),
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
    /// When the next probe is due.
    probe_at: Duration,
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
        Self { own, candidacy, role, probe_at: now }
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

    /// Another host has claimed the IP, in an answer or an announcement.
    pub fn claimed(&mut self, by: Mac, now: Duration) -> Option<Action> {
        let was_holder = match self.role {
            Role::Holder { since, .. } if now < since + COLLISION && self.own < by => return None,
            role => matches!(role, Role::Holder { .. }),
        };
        self.role = Role::Standby { holder: Some(by), unanswered: 0 };
        let is_eager = self.candidacy.rank < EAGER;
        self.probe_at = now + if is_eager { PERIOD } else { SLOW_PERIOD };
        was_holder.then_some(Action::Release)
    }

    /// Does what is due. Claims that have arrived must be told first.
    pub fn tick(&mut self, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Role::Standby { holder, unanswered } = self.role
            && now >= self.probe_at
        {
            if unanswered < self.probe_limit(holder.is_some()) {
                self.role = Role::Standby { holder, unanswered: unanswered + 1 };
                self.probe_at = now + TIMEOUT;
                return vec![Action::Probe(holder.filter(|_| unanswered == 0))];
            }
            self.role = Role::Holder { since: now, announce_at: now };
            self.probe_at = now + SLOW_PERIOD / 2;
            actions.push(Action::Take);
        }
        if let Role::Holder { since, announce_at } = &mut self.role {
            if now >= self.probe_at {
                self.probe_at = now + SLOW_PERIOD;
                actions.push(Action::Probe(None));
            }
            if now >= *announce_at {
                let mut times = ANNOUNCEMENTS.iter().map(|it| *since + Duration::from_millis(*it));
                *announce_at = times.find(|at| *at > now).unwrap_or(now + REFRESH);
                actions.push(Action::Announce);
            }
        }
        actions
    }

    /// Unanswered probes before this node takes the IP: the first three ranks after 200, 300 and
    /// 400 ms. The others share the third's time, since those before them may be on no such link.
    fn probe_limit(&self, was_claimed: bool) -> u32 {
        let Candidacy { rank, is_fit } = self.candidacy;
        let by_rank = [4, 6, 8][rank.min(2)];
        by_rank
            + if was_claimed && is_fit { 0 } else { EXTRA_PROBES }
            + if is_fit { 0 } else { EXTRA_PROBES }
    }
}

#[cfg(test)]
mod tests;
