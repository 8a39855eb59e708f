//! Whether one WireGuard peer responds, found by a short and a long echo request in turn.

use std::time::Duration;

use shoal_api::PeerState;

/// Between two requests to a peer that has responded to both, and to one that has not.
const INTERVAL: Duration = Duration::from_secs(5);
const DOUBT_INTERVAL: Duration = Duration::from_secs(1);
/// Requests in a row that may be without a response.
const MISSED: u8 = 3;
/// First wait for a handshake, of the node with the lower number and of the other. Two initiations
/// that cross both fail, and WireGuard itself tries again only after five seconds.
const FIRST_RETRY: [Duration; 2] = [Duration::from_millis(500), Duration::from_millis(800)];
/// How often that wait is doubled.
const DOUBLINGS: u32 = 4;

/// What is known of one peer. Times are from any beginning.
#[derive(Clone, Debug)]
pub struct Echo {
    /// Short and long requests since the last response of each kind.
    missed: [u8; 2],
    /// Whether a long request has ever had a response.
    has_responded: bool,
    ask_at: Duration,
    first_retry: Duration,
    retry_at: Duration,
    retries: u32,
}

impl Echo {
    /// * `goes_first` - this node has the lower number.
    #[must_use]
    pub fn new(goes_first: bool, now: Duration) -> Self {
        let first_retry = FIRST_RETRY[usize::from(!goes_first)];
        let retry_at = now + first_retry;
        Self {
            missed: [0; 2],
            has_responded: false,
            ask_at: now,
            first_retry,
            retry_at,
            retries: 0,
        }
    }

    /// Whether both requests are to be sent now.
    pub fn asks(&mut self, now: Duration) -> bool {
        let is_due = now >= self.ask_at;
        if is_due {
            self.missed = self.missed.map(|missed| missed.saturating_add(1));
            self.ask_at = now + DOUBT_INTERVAL;
        }
        is_due
    }

    /// Takes a response.
    pub fn heard(&mut self, is_long: bool, now: Duration) {
        self.missed[0] = 0;
        if is_long {
            self.has_responded = true;
            self.missed[1] = 0;
            self.ask_at = now + INTERVAL;
        }
    }

    /// The number of the attempt, from 1 on, if the peer is to be tried anew at its next endpoint.
    ///
    /// * `has_session` - WireGuard has had a handshake with it. Its endpoint may be one that only
    ///   WireGuard knows then, so that is kept until the peer is silent.
    pub fn retries(&mut self, has_session: bool, now: Duration) -> Option<u32> {
        let state = self.state();
        if state.responds() || now < self.retry_at || has_session && state != PeerState::Silent {
            return None;
        }
        self.retries = self.retries.wrapping_add(1);
        self.retry_at = now + self.first_retry * (1 << self.retries.min(DOUBLINGS));
        self.ask_at = now;
        Some(self.retries)
    }

    /// How the peer is.
    #[must_use]
    pub fn state(&self) -> PeerState {
        match self.missed {
            [short, _] if short > MISSED => PeerState::Silent,
            [_, long] if long > MISSED => PeerState::Narrow,
            _ if !self.has_responded => PeerState::Connecting,
            _ => PeerState::Connected,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The states after each of so many seconds, in which the peer responds to these lengths.
    fn states(echo: &mut Echo, seconds: std::ops::Range<u64>, lengths: &[bool]) -> Vec<PeerState> {
        let second = |now| {
            if echo.asks(now) {
                lengths.iter().for_each(|is_long| echo.heard(*is_long, now));
            }
            echo.state()
        };
        let mut states: Vec<_> = seconds.map(Duration::from_secs).map(second).collect();
        states.dedup();
        states
    }

    #[test]
    fn a_peer_is_silent_or_narrow_after_four_lost_requests_and_connected_after_one_response() {
        use PeerState::{Connected, Connecting, Narrow, Silent};
        let mut echo = Echo::new(true, Duration::ZERO);
        assert_eq!(states(&mut echo, 0..3, &[]), [Connecting]);
        assert_eq!(states(&mut echo, 3..4, &[]), [Silent]);
        assert_eq!(states(&mut echo, 4..5, &[false, true]), [Connected]);
        assert_eq!(states(&mut echo, 5..12, &[]), [Connected]);
        assert_eq!(states(&mut echo, 12..400, &[]), [Silent]);
        assert_eq!(states(&mut echo, 400..410, &[false]), [Narrow]);
        assert_eq!(states(&mut echo, 410..411, &[true]), [Connected]);
        assert_eq!(
            states(&mut Echo::new(true, Duration::ZERO), 0..9, &[false]),
            [Connecting, Narrow]
        );
    }

    #[test]
    fn two_nodes_do_not_retry_together_and_a_session_is_left_alone_until_it_is_silent() {
        let retries = |goes_first, has_session| {
            let mut echo = Echo::new(goes_first, Duration::ZERO);
            let retries = |ms: &u64| {
                let now = Duration::from_millis(*ms);
                let retries = echo.retries(has_session, now).is_some();
                echo.asks(now);
                retries
            };
            (0..200).map(|tenth| tenth * 100).filter(retries).collect::<Vec<_>>()
        };
        assert_eq!(retries(true, false), [500, 1_500, 3_500, 7_500, 15_500]);
        assert_eq!(retries(false, false), [800, 2_400, 5_600, 12_000]);
        assert_eq!(retries(true, true)[0], 3_100);
    }
}
