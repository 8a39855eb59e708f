//! Assignment messages: splits what a session is sent into messages of bounded size.

use prost::Message as _;
use shoal_api::{AssignmentChange, Assignments, AssignmentsType};

/// Bytes of changes in one message. gRPC accepts 4 MiB, and a single change may be a task with a
/// large spec.
pub(super) const MOST_BYTES: usize = 1 << 20;

/// Changes, and their size.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    changes: Vec<AssignmentChange>,
    bytes: usize,
}

impl Changes {
    pub(super) fn push(&mut self, change: AssignmentChange) {
        self.bytes += change.encoded_len();
        self.changes.push(change);
    }

    pub(super) fn append(&mut self, mut other: Self) {
        self.bytes += other.bytes;
        self.changes.append(&mut other.changes);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The messages. All have the same type and indexes. All but the last have `more` set, since
    /// the changes are valid only together.
    pub(super) fn messages(
        self,
        kind: AssignmentsType,
        applies_to: u64,
        results_in: u64,
    ) -> Vec<Assignments> {
        let message = |changes, more| Assignments {
            r#type: kind.into(),
            applies_to,
            results_in,
            changes,
            more,
        };
        if self.bytes <= MOST_BYTES {
            return vec![message(self.changes, false)];
        }
        let mut messages = Vec::new();
        let (mut piece, mut bytes) = (Vec::new(), 0);
        for change in self.changes {
            let more = change.encoded_len();
            if bytes + more > MOST_BYTES && !piece.is_empty() {
                messages.push(message(std::mem::take(&mut piece), true));
                bytes = 0;
            }
            bytes += more;
            piece.push(change);
        }
        messages.push(message(piece, false));
        messages
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::RouteService;
    use shoal_api::assignment_change::Item;

    use super::*;

    fn check(sizes: &[usize], expected: &[usize]) {
        let mut changes = Changes::default();
        for (number, size) in (0..).zip(sizes) {
            let service = RouteService { number, name: "x".repeat(*size), ..Default::default() };
            changes.push(AssignmentChange { remove: false, item: Some(Item::Service(service)) });
        }
        let messages = changes.clone().messages(AssignmentsType::Complete, 3, 4);
        let counts: Vec<_> = messages.iter().map(|message| message.changes.len()).collect();
        assert_eq!(counts, expected);
        let (last, others) = messages.split_last().unwrap();
        assert!(!last.more && others.iter().all(|message| message.more));
        assert!(messages.iter().all(|message| (message.applies_to, message.results_in) == (3, 4)));
        let all: Vec<_> = messages.into_iter().flat_map(|message| message.changes).collect();
        assert_eq!(all, changes.changes);
    }

    #[test]
    fn a_message_is_cut_where_it_would_be_too_large() {
        check(&[], &[0]);
        check(&[10, 20], &[2]);
        check(&[MOST_BYTES / 2 - 100, MOST_BYTES / 2 - 100, 300], &[2, 1]);
        check(&[400_000; 5], &[2, 2, 1]);
        check(&[10, 2 * MOST_BYTES, 10], &[1, 1, 1]);
    }
}
