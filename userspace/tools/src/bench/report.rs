//! The results of `shoal bench` for people: figures, verdicts, CPU time, nodes and notes.

use shoal_api::escape;
use shoal_terminal::listing::{Format, Output, table};

use super::figures::{Figure, Verdict};
use super::listing::listing;
use super::load::Workload;
use super::run::{Host, Path, Run};

const UNKNOWN: &str = "unknown";

/// All sections, with an empty line between them.
pub fn text(run: &Run) -> String {
    let figures = listing(run).render(&Output { format: Format::Table, quiet: false });
    let nodes = run.hosts.iter().map(node).collect();
    let notes = run.notes.iter().map(|note| format!("{note}\n")).collect();
    let mut sections = vec![figures, verdicts(run), costs(run), nodes, notes];
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

/// A row for each figure, and a column for each path that is compared.
fn verdicts(run: &Run) -> String {
    let pairs = run.paths.iter().filter_map(|path| Some((path, run.baseline_of(path)?)));
    let pairs: Vec<_> = pairs.collect();
    let Some((_, baseline)) = pairs.first() else { return String::new() };
    if baseline.rounds.len() < 2 {
        return "Every difference is inconclusive, because one round has no spread.\n".to_owned();
    }
    let names = pairs.iter().map(|(path, _)| run.name(path));
    let header = [format!("Compared with {}", run.name(baseline))].into_iter().chain(names);
    let row = |figure: &Figure| {
        let cells = pairs.iter().map(|(path, base)| verdict(path, base, *figure));
        let cells = cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        [figure.column().0.to_owned()].into_iter().chain(cells).collect()
    };
    let rows = run.workload.figures().iter().map(row);
    table(&[header.collect()].into_iter().chain(rows).collect::<Vec<_>>())
}

fn verdict(path: &Path, base: &Path, figure: Figure) -> Option<String> {
    let (own, base) = (path.summary(figure)?, base.summary(figure)?);
    let percent = 100.0 * (own.median / base.median - 1.0).abs();
    let decimals = usize::from(percent < 1.0);
    Some(match own.compared_with(base) {
        verdict @ Verdict::Inconclusive => verdict.word().to_owned(),
        verdict => format!("{percent:.decimals$}% {}", verdict.word()),
    })
}

/// A row for each node of each path, if any node's CPU time is known.
fn costs(run: &Run) -> String {
    if run.paths.iter().all(|path| path.costs.is_empty()) {
        return String::new();
    }
    let per_request = match run.workload {
        Workload::Handshakes => "CPU/HANDSHAKE (US)",
        _ => "CPU/REQUEST (US)",
    };
    let mut rows =
        vec![["PATH", "NODE", "ROLE", "BUSY CORES", per_request].map(String::from).into()];
    for path in &run.paths {
        for at in run.hosts_of(path) {
            let cost = path.costs.get(&at);
            let cores = cost.map(|it| format!("{:.2}", it.busy_cores));
            let time = cost.and_then(|it| it.microseconds_per_request).map(|it| format!("{it:.1}"));
            let [cores, time] = [cores, time].map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
            let (name, roles) = (run.hosts[at].name.clone(), run.roles(path, at).join(", "));
            rows.push(vec![run.name(path), name, roles, cores, time]);
        }
    }
    table(&rows)
}

/// A line about the node, and an indented one for each NIC and each change of a hook.
fn node(host: &Host) -> String {
    let (kernel, about) = (&host.history.last, host.node.description.clone().unwrap_or_default());
    let [version, release, arch] = [&about.version, &kernel.kernel_release, &about.arch]
        .map(|text| if text.is_empty() { UNKNOWN } else { text });
    let cpus = match about.nano_cpus / 1_000_000_000 {
        0 => UNKNOWN.to_owned(),
        cpus => cpus.to_string(),
    };
    let share = kernel.xdp_percent.map_or_else(|| UNKNOWN.to_owned(), |it| format!("{it}%"));
    let mut lines = vec![format!(
        "{}: Shoal {version}, kernel {release}, architecture {arch}, CPUs {cpus}, XDP share {share}",
        host.name
    )];
    lines.extend(kernel.nics.iter().map(|nic| format!("  {nic}")));
    lines.extend(kernel.nics.is_empty().then(|| format!("  NIC, driver and hook {UNKNOWN}")));
    lines.extend(host.history.changes.iter().map(|change| format!("  {change}")));
    lines.iter().map(|line| format!("{}\n", escape::terminal(line))).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::{KernelReport, NicHook, NicReport};

    use super::super::hooks::Phase;
    use super::super::run::tests::run;
    use super::*;

    #[test]
    fn a_difference_is_claimed_only_beyond_the_spread() {
        let row = |mesh: &[f64]| {
            let text = verdicts(&run(&[99.0, 101.0], mesh));
            text.lines().nth(1).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(row(&[89.0, 91.0]), "REQUESTS/S 10% lower");
        assert_eq!(row(&[80.0, 100.0]), "REQUESTS/S inconclusive");
        assert!(verdicts(&run(&[100.0], &[10.0])).starts_with("Every difference is inconclusive"));
    }

    #[test]
    fn a_node_shows_its_last_hook_and_each_change() {
        let mut run = run(&[], &[]);
        let host = &mut run.hosts[1];
        assert!(node(host).ends_with("XDP share unknown\n  NIC, driver and hook unknown\n"));
        let seen = [(NicHook::Tc, 1), (NicHook::Tc, 1), (NicHook::Xdp, 2), (NicHook::Xdp, 3)];
        for (hook, round) in seen {
            let nic = NicReport {
                name: "eth0".into(),
                driver: "virtio_net".into(),
                hook: hook.into(),
                reason: "on demand".into(),
                ..NicReport::default()
            };
            let (nics, kernel_release) = (vec![nic], "6.18.1".into());
            let report =
                KernelReport { nics, kernel_release, xdp_percent: Some(40), ..<_>::default() };
            host.history.observe(&report, Phase::Round(round));
        }
        assert_eq!(
            node(host),
            "n2: Shoal unknown, kernel 6.18.1, architecture unknown, CPUs unknown, XDP share 40%\n  \
             eth0 (virtio_net) uses XDP: on demand\n  eth0 changed from TC to XDP during round 2\n"
        );
    }
}
