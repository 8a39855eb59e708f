//! Limits the records of failed calls, which anybody can cause. Without a limit, the journal would
//! drop the records of other calls too.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_mins(1);
/// Records of one user in a period.
const RECORDS_MAX: u64 = 60;
/// Further users of a period count as one.
const USERS_MAX: usize = 100;
const OTHERS: &str = "others";

/// The failed calls of the present period, by user.
#[derive(Default)]
pub(crate) struct Refusals {
    began: Option<Instant>,
    counts: BTreeMap<String, u64>,
}

impl Refusals {
    /// Ends the period if it is over. Returns how many records of which users it has left out.
    pub(crate) fn roll_over(&mut self, now: Instant) -> Vec<(String, u64)> {
        if self.began.is_some_and(|began| now < began + PERIOD) {
            return Vec::new();
        }
        self.began = Some(now);
        let excess = std::mem::take(&mut self.counts).into_iter().filter(|it| it.1 > RECORDS_MAX);
        excess.map(|(user, count)| (user, count - RECORDS_MAX)).collect()
    }

    /// Counts a failed call, and returns whether it gets a record.
    pub(crate) fn admit(&mut self, user: &str) -> bool {
        let has_room = self.counts.len() < USERS_MAX || self.counts.contains_key(user);
        let count = self.counts.entry(if has_room { user } else { OTHERS }.to_owned()).or_default();
        *count += 1;
        *count <= RECORDS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_users_flood_is_counted_and_hides_no_other_user() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        refusals.roll_over(now);
        assert_eq!((0..1_000).filter(|_| refusals.admit("loud")).count(), 60);
        assert!(refusals.admit("quiet"));
        assert_eq!(refusals.roll_over(now + PERIOD / 2), []);
        assert_eq!(refusals.roll_over(now + PERIOD), [("loud".to_owned(), 940)]);
        assert!(refusals.admit("loud"));
    }

    #[test]
    fn many_users_share_one_limit() {
        let mut refusals = Refusals::default();
        assert_eq!((0..1_000).filter(|it| refusals.admit(&it.to_string())).count(), 160);
        assert_eq!(refusals.roll_over(Instant::now()), [(OTHERS.to_owned(), 840)]);
    }
}
