//! Notifications from the agent, on which the daemon acts.

use std::time::{Duration, SystemTime};

use shoal_api::Standing;
use tokio::sync::watch;

/// Refusals in a row before one is believed: a manager that has just joined, or lags, may not know
/// a node that has just joined.
const BELIEVED: u32 = 3;

/// How long a node is without a manager before that is worth a warning: longer than an election.
const NO_MANAGER_WARNING_DELAY: Duration = Duration::from_secs(3);

/// Where it is published.
#[derive(Debug)]
pub(crate) struct Notifications {
    /// What the cluster wants of this node's certificate.
    pub(crate) standing: watch::Sender<Option<Standing>>,
    /// Why no manager has this node.
    pub(crate) refused: watch::Sender<Option<String>>,
    /// Addresses of managers.
    pub(crate) managers: watch::Sender<Vec<String>>,
    /// Since when the node has had no session.
    pub(crate) alone_since: watch::Sender<Option<SystemTime>>,
    /// Whether the log says so.
    told_alone: bool,
    refusals: u32,
}

impl Notifications {
    pub(crate) fn new() -> Self {
        Self {
            standing: watch::Sender::new(None),
            refused: watch::Sender::new(None),
            managers: watch::Sender::new(Vec::new()),
            alone_since: watch::Sender::new(Some(SystemTime::now())),
            told_alone: false,
            refusals: 0,
        }
    }

    /// A manager does not want this node.
    pub(crate) fn refuse(&mut self, why: &str) {
        self.refusals += 1;
        if self.refusals >= BELIEVED {
            let why = Some(why.to_owned());
            if self.refused.send_if_modified(|now| (*now != why).then(|| *now = why).is_some()) {
                tracing::error!(reason = %self.refused.borrow().as_deref().unwrap_or_default(),
                    "the managers rejected this node");
            }
        }
    }

    /// A session has ended, or did not begin.
    pub(crate) fn alone(&mut self, why: &str) {
        let since = self.alone_since.borrow().unwrap_or_else(SystemTime::now);
        self.alone_since.send_replace(Some(since));
        if since.elapsed().is_ok_and(|alone| alone >= NO_MANAGER_WARNING_DELAY) && !self.told_alone
        {
            self.told_alone = true;
            tracing::warn!(
                "this node is disconnected from the managers; its tasks and published ports keep \
                 running: {why}"
            );
        }
    }

    /// A manager has opened a session.
    pub(crate) fn welcome(&mut self) {
        let alone = self.alone_since.send_replace(None).and_then(|since| since.elapsed().ok());
        if std::mem::take(&mut self.told_alone) {
            let seconds = alone.unwrap_or_default().as_secs();
            tracing::info!("this node reconnected to a manager after {seconds} s");
        }
        self.refusals = 0;
        self.refused.send_if_modified(|now| now.take().is_some());
    }

    /// The managers say what they want of this node's certificate.
    pub(crate) fn stand(&self, standing: Standing) {
        let standing = Some(standing);
        self.standing.send_if_modified(|now| {
            let changed = *now != standing;
            *now = standing;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_believed_when_it_is_repeated_and_over_with_a_welcome() {
        let mut notifications = Notifications::new();
        let refused = notifications.refused.subscribe();
        for _ in 1..BELIEVED {
            notifications.refuse("node n1 was removed");
        }
        notifications.welcome();
        for _ in 1..BELIEVED {
            notifications.refuse("node n1 was removed");
            assert_eq!(*refused.borrow(), None);
        }
        notifications.refuse("node n1 was removed");
        assert_eq!(refused.borrow().as_deref(), Some("node n1 was removed"));
        notifications.welcome();
        assert_eq!(*refused.borrow(), None);
    }

    #[test]
    fn a_standing_that_is_repeated_is_no_news() {
        let notifications = Notifications::new();
        let mut standing = notifications.standing.subscribe();
        notifications.stand(Standing { issuer_digest: "d".into(), ..Standing::default() });
        assert!(standing.has_changed().unwrap());
        standing.mark_unchanged();
        notifications.stand(Standing { issuer_digest: "d".into(), ..Standing::default() });
        assert!(!standing.has_changed().unwrap());
        notifications.stand(Standing { issuer_digest: "e".into(), ..Standing::default() });
        assert!(standing.has_changed().unwrap());
    }
}
