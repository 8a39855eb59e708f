//! Arithmetic on [`Usage`].

use std::ops::AddAssign;

use crate::{HistoryPoint, Usage};

/// Far above any real figure, and so low that no sum of them is infinite.
const FIGURE_MAX: f64 = 1e15;

impl Usage {
    /// A figure from a node, as a number that can be added and sorted.
    #[must_use]
    pub fn sane(figure: f64) -> f64 {
        if figure > 0.0 { figure.min(FIGURE_MAX) } else { 0.0 }
    }

    /// The same with [sane](Self::sane) figures.
    #[must_use]
    pub fn sanitized(mut self) -> Self {
        for figure in self.figures() {
            *figure = Self::sane(*figure);
        }
        self
    }

    /// Connections per second that tasks refused or reset. A client's reset is no failure: many
    /// clients close their connections that way.
    #[must_use]
    pub fn failures(&self) -> f64 {
        self.refused + self.task_resets
    }

    /// Bytes per second, in both directions.
    #[must_use]
    pub fn bytes(&self) -> f64 {
        self.received_bytes + self.sent_bytes
    }

    /// The mean handshake time in seconds, if any handshake was timed.
    #[must_use]
    pub fn mean_handshake(&self) -> Option<f64> {
        (self.handshakes > 0.0).then(|| Self::sane(self.handshake_seconds / self.handshakes))
    }

    /// The fraction of sent segments that were retransmissions, if any were sent.
    #[must_use]
    pub fn retransmit_ratio(&self) -> Option<f64> {
        // The kernel does not count a retransmission as a sent segment.
        let all = self.segments + self.retransmits;
        (all > 0.0).then(|| self.retransmits / all)
    }

    /// What a history keeps of it.
    #[must_use]
    pub fn point(&self, time_ns: u64) -> HistoryPoint {
        HistoryPoint {
            time_ns,
            accepted: self.accepted,
            failures: self.failures(),
            open: self.open,
            bytes: self.bytes(),
            cpu: self.cpu,
            handshake_seconds: self.mean_handshake().unwrap_or_default(),
        }
    }

    fn figures(&mut self) -> [&mut f64; 13] {
        let Self {
            accepted,
            refused,
            task_resets,
            client_resets,
            open,
            received_bytes,
            sent_bytes,
            segments,
            retransmits,
            handshakes,
            handshake_seconds,
            cpu,
            memory_bytes,
        } = self;
        [
            accepted,
            refused,
            task_resets,
            client_resets,
            open,
            received_bytes,
            sent_bytes,
            segments,
            retransmits,
            handshakes,
            handshake_seconds,
            cpu,
            memory_bytes,
        ]
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, mut other: Self) {
        for (sum, figure) in self.figures().into_iter().zip(other.figures()) {
            *sum += *figure;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_figure_of_a_node_spoils_a_sum() {
        let stated = Usage { accepted: f64::NAN, open: -3.0, cpu: f64::INFINITY, ..<_>::default() };
        let mut sum = Usage { accepted: 2.0, open: 1.0, ..Usage::default() };
        sum += stated.sanitized();
        assert_eq!((sum.accepted, sum.open, sum.cpu), (2.0, 1.0, FIGURE_MAX));
    }
}
