//! The page of metrics.

use shoal_metrics::{FAMILIES, Family, Kind, Scope};

use super::markdown::{sentence, table};

const BEGIN: &str = "# Metrics

What `/metrics` and `shoal metrics` report. [Monitoring](../monitoring.md) explains how to scrape them, and what the connection figures cover.
";

const SECTIONS: [(Scope, &str); 4] = [
    (Scope::Service, "Services, on the nodes that run their tasks"),
    (Scope::Node, "Every node"),
    (Scope::Manager, "Managers"),
    (Scope::Leader, "The leader"),
];

/// The page.
pub(super) fn page() -> String {
    let row = |family: &&Family| {
        let (suffix, kind) = match family.kind {
            Kind::Counter => ("_total", "counter"),
            Kind::Gauge => ("", "gauge"),
            Kind::Histogram => ("", "histogram"),
        };
        let labels: Vec<String> = family.labels.iter().map(|label| format!("`{label}`")).collect();
        [
            format!("`{}{suffix}`", family.name),
            kind.to_owned(),
            labels.join(", "),
            sentence(family.help),
        ]
    };
    SECTIONS.iter().fold(BEGIN.to_owned(), |page, (scope, title)| {
        let rows: Vec<_> =
            FAMILIES.iter().filter(|family| family.scope == *scope).map(row).collect();
        format!("{page}\n## {title}\n\n{}", table(["Metric", "Type", "Labels", "Meaning"], &rows))
    })
}
