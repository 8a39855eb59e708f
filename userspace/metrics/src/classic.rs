//! Prometheus' classic text format, for what does not read OpenMetrics: promtool, Telegraf, and the
//! textfile collector of the node exporter.

use crate::{FAMILIES, Kind};

/// Its media type.
pub const CLASSIC_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Converts a scrape. The series are the same; a counter's metadata has the suffix `_total` too.
#[must_use]
pub fn classic(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len());
    let is_counter = |name| FAMILIES.iter().any(|it| it.name == name && it.kind == Kind::Counter);
    for line in open_metrics.split_inclusive('\n').filter(|line| *line != "# EOF\n") {
        let metadata = ["# HELP ", "# TYPE "].into_iter().find_map(|it| line.strip_prefix(it));
        match metadata.and_then(|it| it.split_once(' ')) {
            Some((name, rest)) if is_counter(name) => {
                text.extend([&line[..line.len() - rest.len() - 1], "_total ", rest]);
            }
            _ => text.push_str(line),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_metadata_of_counters_changes() {
        let gauge = "# TYPE shoal_raft_term gauge\nshoal_raft_term 2\n";
        let counter = |suffix| {
            let name = format!("shoal_raft_commits{suffix}");
            format!("# HELP {name} Batches.\n# TYPE {name} counter\nshoal_raft_commits_total 1\n")
        };
        assert_eq!(classic(&format!("{}{gauge}# EOF\n", counter(""))), counter("_total") + gauge);
    }
}
