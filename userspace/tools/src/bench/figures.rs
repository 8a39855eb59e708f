//! What a round measures, and what several rounds allow to be said about it.

use std::collections::BTreeMap;

/// A quantity that is compared between paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    /// HTTP requests a second, on open connections.
    Requests,
    /// Connections a second, with one HTTP request each.
    Connections,
    /// The median time of a request on an otherwise idle path, in microseconds.
    P50,
    /// The 99th percentile of that time.
    P99,
    /// Megabits a second.
    Download,
    /// Megabits a second.
    Upload,
    /// Small UDP packets a second: the responses, and the requests that got one.
    Packets,
    /// Responses a second from a user's UDP service, whose datagrams may be of any size.
    Responses,
    /// Connections a second, without any data.
    Handshakes,
    /// The median time of a handshake on an otherwise idle path, in microseconds.
    HandshakeP50,
}

impl Figure {
    /// In the order of the table's columns.
    pub const ALL: [Self; 10] = [
        Self::Requests,
        Self::Connections,
        Self::P50,
        Self::P99,
        Self::Download,
        Self::Upload,
        Self::Packets,
        Self::Responses,
        Self::Handshakes,
        Self::HandshakeP50,
    ];

    /// The header of its column, and the JSON key of the column's text.
    pub const fn column(self) -> (&'static str, &'static str) {
        match self {
            Self::Requests => ("REQUESTS/S", "Requests"),
            Self::Connections => ("CONNECTIONS/S", "Connections"),
            Self::P50 => ("P50 (US)", "P50"),
            Self::P99 => ("P99 (US)", "P99"),
            Self::Download => ("DOWN (MBIT/S)", "Download"),
            Self::Upload => ("UP (MBIT/S)", "Upload"),
            Self::Packets => ("UDP PACKETS/S", "UDPPackets"),
            Self::Responses => ("UDP RESPONSES/S", "UDPResponses"),
            Self::Handshakes => ("HANDSHAKES/S", "Handshakes"),
            Self::HandshakeP50 => ("HANDSHAKE P50 (US)", "HandshakeP50"),
        }
    }

    /// The JSON key of its number.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Requests => "RequestsPerSecond",
            Self::Connections => "ConnectionsPerSecond",
            Self::P50 => "P50Microseconds",
            Self::P99 => "P99Microseconds",
            Self::Download => "DownloadMbitPerSecond",
            Self::Upload => "UploadMbitPerSecond",
            Self::Packets => "UDPPacketsPerSecond",
            Self::Responses => "UDPResponsesPerSecond",
            Self::Handshakes => "HandshakesPerSecond",
            Self::HandshakeP50 => "HandshakeP50Microseconds",
        }
    }

    pub const fn is_rate(self) -> bool {
        !matches!(self, Self::P50 | Self::P99 | Self::HandshakeP50)
    }
}

/// One round on one path.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    pub figures: BTreeMap<Figure, f64>,
    /// Requests and transfers that failed. Lost datagrams are not among them.
    pub failed: u64,
    /// UDP requests that were sent.
    pub datagrams: u64,
    /// Those of them that got no response.
    pub lost: u64,
}

impl Sample {
    /// A measurement in which nothing succeeded has no figure.
    pub fn set(&mut self, figure: Figure, value: f64) {
        if value > 0.0 {
            self.figures.insert(figure, value);
        }
    }
}

/// One figure of one path, over all rounds.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    pub median: f64,
    /// The distance between the lowest and the highest value. One round has none.
    range: Option<f64>,
}

/// How a figure compares with the same figure of another path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Higher,
    Lower,
    /// The spread exceeds the difference, or is not known.
    Inconclusive,
}

impl Verdict {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Higher => "higher",
            Self::Lower => "lower",
            Self::Inconclusive => "inconclusive",
        }
    }
}

impl Summary {
    /// `None` if no round has the figure.
    pub fn of(rounds: &[Sample], figure: Figure) -> Option<Self> {
        let mut values: Vec<f64> =
            rounds.iter().filter_map(|it| it.figures.get(&figure).copied()).collect();
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        let median = values[last / 2].midpoint(values[values.len() / 2]);
        Some(Self { median, range: (last > 0).then(|| values[last] - values[0]) })
    }

    /// The range as a fraction of the median.
    pub fn spread(self) -> Option<f64> {
        Some(self.range? / self.median)
    }

    /// A difference counts only if it exceeds the ranges of both paths.
    pub fn compared_with(self, base: Self) -> Verdict {
        let difference = self.median - base.median;
        match self.range.zip(base.range).map(|(own, other)| own.max(other)) {
            Some(noise) if difference > noise => Verdict::Higher,
            Some(noise) if -difference > noise => Verdict::Lower,
            _ => Verdict::Inconclusive,
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "a measurement has fewer digits")]
pub fn float(count: u64) -> f64 {
    count as f64
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A round for each rate of requests.
    pub fn rounds(requests: &[f64]) -> Vec<Sample> {
        let round = |requests: &f64| {
            let mut sample = Sample::default();
            sample.set(Figure::Requests, *requests);
            sample
        };
        requests.iter().map(round).collect()
    }

    #[test]
    fn a_difference_counts_only_beyond_the_spread_of_both_paths() {
        let summary = |values: &[f64]| Summary::of(&rounds(values), Figure::Requests).unwrap();
        let verdict = |own: &[f64], base: &[f64]| summary(own).compared_with(summary(base));
        let steady = [99.0, 100.0, 101.0];
        assert_eq!(verdict(&[89.0, 90.0, 91.0], &steady), Verdict::Lower);
        assert_eq!(verdict(&[109.0, 111.0], &steady), Verdict::Higher);
        assert_eq!(verdict(&[80.0, 90.0, 91.0], &steady), Verdict::Inconclusive);
        assert_eq!(verdict(&steady, &[80.0, 90.0, 91.0]), Verdict::Inconclusive);
        // One value has no spread, also if it is left over from several rounds.
        assert_eq!(verdict(&[10.0], &steady), Verdict::Inconclusive);
        assert_eq!(verdict(&steady, &[10.0, 0.0]), Verdict::Inconclusive);
    }
}
