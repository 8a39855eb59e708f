//! The series of one scrape, and their text.

use std::collections::HashMap;
use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::families::{FAMILIES, Family, Kind};

/// The media type of [`Scrape::text`].
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The series of one scrape.
#[derive(Debug, Default)]
pub struct Scrape(HashMap<&'static str, Vec<Series>>);

#[derive(Debug)]
struct Series {
    labels: Vec<(&'static str, String)>,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Count(u64),
    Seconds(f64),
    /// The sum, and each bucket's upper bound with its own count.
    Histogram(f64, Vec<(f64, u64)>),
}

impl Scrape {
    /// Adds a series of a counter or a gauge.
    ///
    /// * `labels` - the values of the family's labels.
    pub fn add(&mut self, family: &Family, labels: &[&str], value: impl Into<u64>) {
        self.push(family, labels, Value::Count(value.into()));
    }

    /// Adds a series that counts seconds.
    pub fn add_micros(&mut self, family: &Family, labels: &[&str], micros: u64) {
        self.push(family, labels, Value::Seconds(seconds(micros)));
    }

    /// Adds a histogram of times.
    ///
    /// * `counts` - one for each bound, and one for what is above the last.
    pub fn add_histogram(
        &mut self,
        family: &Family,
        labels: &[&str],
        (bounds_micros, counts): (&[u32], &[u64]),
        sum_micros: u64,
    ) {
        let bounds = bounds_micros.iter().map(|bound| seconds((*bound).into()));
        let buckets = bounds.chain([f64::INFINITY]).zip(counts.iter().copied());
        self.push(family, labels, Value::Histogram(seconds(sum_micros), buckets.collect()));
    }

    fn push(&mut self, family: &Family, labels: &[&str], value: Value) {
        debug_assert_eq!(labels.len(), family.labels.len(), "{}", family.name);
        let labels = family.labels.iter().zip(labels).map(|(name, it)| (*name, (*it).to_owned()));
        self.0.entry(family.name).or_default().push(Series { labels: labels.collect(), value });
    }

    /// All series, in the OpenMetrics text format.
    #[must_use]
    pub fn text(self) -> String {
        let (mut registry, mut out) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        text::encode(&mut out, &registry).expect("a string takes all");
        out
    }
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for family in FAMILIES {
            let Some(all) = self.0.get(family.name) else { continue };
            let kind = match family.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Histogram => MetricType::Histogram,
            };
            let mut encoder = encoder.encode_descriptor(family.name, family.help, None, kind)?;
            for Series { labels, value } in all {
                match labels.is_empty() {
                    true => value.encode(family.kind, &mut encoder)?,
                    false => value.encode(family.kind, &mut encoder.encode_family(labels)?)?,
                }
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, kind: Kind, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Count(count) if kind == Kind::Gauge => encoder.encode_gauge(&count.cast_signed()),
            Self::Count(count) => encoder.encode_counter::<NoLabelSet, _, u64>(count, None),
            Self::Seconds(seconds) => encoder.encode_counter::<NoLabelSet, _, u64>(seconds, None),
            Self::Histogram(sum, buckets) => {
                let count = buckets.iter().map(|(_, count)| count).sum();
                encoder.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CONNECTIONS, CPU, HANDSHAKE, LEADER};

    #[test]
    fn each_kind_has_its_lines_and_a_label_stays_text() {
        let mut scrape = Scrape::default();
        scrape.add(LEADER, &[], true);
        scrape.add(CONNECTIONS, &["a\"}\n", "accepted"], 7_u64);
        scrape.add_micros(CPU, &["web"], 1_500_000);
        scrape.add_histogram(HANDSHAKE, &["web"], (&[250], &[2, 1]), 900);
        let text = scrape.text();
        let series: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        let expected = [
            r#"shoal_service_connections_total{service="a\"}\n",result="accepted"} 7"#,
            r#"shoal_service_handshake_seconds_sum{service="web"} 0.0009"#,
            r#"shoal_service_handshake_seconds_count{service="web"} 3"#,
            r#"shoal_service_handshake_seconds_bucket{le="0.00025",service="web"} 2"#,
            r#"shoal_service_handshake_seconds_bucket{le="+Inf",service="web"} 3"#,
            r#"shoal_service_cpu_seconds_total{service="web"} 1.5"#,
            "shoal_raft_leader 1",
        ];
        assert_eq!(series, expected);
        assert!(text.ends_with("# EOF\n"));
    }
}
