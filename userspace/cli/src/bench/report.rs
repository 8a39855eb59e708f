//! The table of `shoal bench`: medians of the rounds, their spread, and ratios to the direct path.

use serde_json::json;

use super::load::Sample;
use super::{Kind, Path};
use crate::listing::Listing;

const COLUMNS: &[(&str, &str)] = &[
    ("PATH", "Path"),
    ("REQUESTS/S", "Requests"),
    ("CONNECTIONS/S", "Connections"),
    ("P50 (US)", "P50"),
    ("P99 (US)", "P99"),
    ("DOWN (MBIT/S)", "Download"),
    ("UP (MBIT/S)", "Upload"),
    ("SPREAD", "Spread"),
    ("FORM", "Form"),
    ("XDP", "XDP"),
];

/// The keys of the figures as numbers, in the order of the columns.
const KEYS: [&str; 6] = [
    "RequestsPerSecond",
    "ConnectionsPerSecond",
    "P50Microseconds",
    "P99Microseconds",
    "DownloadMbitPerSecond",
    "UploadMbitPerSecond",
];

fn figures(sample: &Sample) -> [f64; 6] {
    let Sample { requests, connections, latency: [p50, p99], download, upload, .. } = *sample;
    [requests, connections, p50, p99, download / 1e6, upload / 1e6]
}

/// What people call a path.
pub fn name(path: &Path) -> String {
    match path.kind {
        Kind::Direct => format!("direct to {}", path.node),
        Kind::Local => format!("mesh at {}", path.node),
        Kind::Forwarded => format!("mesh via {}", path.node),
    }
}

/// A row for each path.
pub fn listing(paths: &[Path]) -> Listing {
    let direct = paths.iter().find(|path| path.kind == Kind::Direct);
    let mut listing = Listing::new(COLUMNS);
    for path in paths {
        let (mut cells, mut extra) = (vec![name(path)], Vec::new());
        let mut ratios = serde_json::Map::new();
        let mut spreads = serde_json::Map::new();
        for (at, key) in KEYS.into_iter().enumerate() {
            // A measurement in which nothing succeeded has no figure.
            let rounds = |path: &Path| -> Vec<f64> {
                path.rounds.iter().map(|it| figures(it)[at]).filter(|it| *it > 0.0).collect()
            };
            let of = |path: &Path| median(rounds(path));
            spreads.extend(spread(rounds(path)).map(|spread| (key.to_owned(), json!(spread))));
            let value = of(path);
            let base = direct.filter(|_| path.kind != Kind::Direct).and_then(of);
            let ratio = value.zip(base).map(|(value, base)| value / base);
            cells.push(match (value, ratio) {
                (Some(value), Some(ratio)) => format!("{value:.0} ({ratio:.2})"),
                (Some(value), None) => format!("{value:.0}"),
                (None, _) => "-".to_owned(),
            });
            extra.push((key, json!(value)));
            ratios.extend(ratio.map(|ratio| (key.to_owned(), json!(ratio))));
        }
        // Tail latency varies so much that it would hide the rates' spread.
        let rates = spreads.iter().filter(|(key, _)| key.ends_with("PerSecond"));
        let widest = rates.filter_map(|(_, spread)| spread.as_f64()).reduce(f64::max);
        let widest = widest.map(|spread| format!("{:.0}%", 100.0 * spread));
        let notes = [widest, path.datapath.form.clone(), path.datapath.xdp.clone()];
        cells.extend(notes.map(|note| note.unwrap_or_else(|| "-".to_owned())));
        extra.extend([
            ("Spreads", spreads.into()),
            ("Ratios", ratios.into()),
            ("Node", json!(path.node)),
            ("Address", json!(path.address.to_string())),
            ("Failed", json!(path.failed())),
        ]);
        listing.push(&name(path), cells, extra);
    }
    listing
}

/// The range of two or more values, as a fraction of their median.
fn spread(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let [lowest, .., highest] = values[..] else { return None };
    Some((highest - lowest) / median(values)?)
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let (low, high) = (values.len().checked_sub(1)? / 2, values.len() / 2);
    Some(values[low].midpoint(values[high]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::{Format, Output};

    #[test]
    fn a_ratio_is_that_of_the_medians_and_a_failed_measurement_has_no_figure() {
        let path = |kind, requests: [f64; 3]| Path {
            kind,
            node: "n2".into(),
            datapath: <_>::default(),
            address: ([10, 0, 0, 2], 80).into(),
            rounds: requests.map(|requests| Sample { requests, ..Sample::default() }).into(),
        };
        let paths =
            [path(Kind::Direct, [100.0, 200.0, 50.0]), path(Kind::Local, [90.0, 100.0, 40.0])];
        let format: Format = "{{.Path}}: {{.Requests}}, {{.Upload}}, {{.Spread}}".parse().unwrap();
        let text = listing(&paths).render(&Output { format, quiet: false });
        assert_eq!(text, "direct to n2: 100, -, 150%\nmesh at n2: 90 (0.90), -, 67%\n");
    }
}
