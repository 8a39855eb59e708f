//! The main table of `shoal bench`, which is also its JSON: a row for each path.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};
use shoal_terminal::listing::Listing;

use super::figures::Figure;
use super::run::{Path, Run};

static COLUMNS: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
    let last = [("UDP LOSS", "UDPLoss"), ("SPREAD", "Spread"), ("FORM", "Form"), ("XDP", "XDP")];
    [("PATH", "Path")].into_iter().chain(Figure::ALL.map(Figure::column)).chain(last).collect()
});

/// The table leaves out the figures that the workload does not have.
pub fn listing(run: &Run) -> Listing {
    let mut listing = Listing::new(&COLUMNS).optional_from(1);
    let figures = run.workload.figures();
    let missing = |is_expected: bool| if is_expected { "-" } else { "" }.to_owned();
    for path in &run.paths {
        let (mut cells, mut extra) = (vec![run.name(path)], Vec::new());
        let (mut ratios, mut spreads, mut verdicts) = (Map::new(), Map::new(), Map::new());
        let baseline = run.baseline_of(path);
        for figure in Figure::ALL {
            let (key, own) = (figure.key(), path.summary(figure));
            extra.push((key, json!(own.map(|it| it.median))));
            let Some(own) = own else {
                cells.push(missing(figures.contains(&figure)));
                continue;
            };
            spreads.extend(own.spread().map(|spread| (key.to_owned(), json!(spread))));
            let mut cell = format!("{:.0}", own.median);
            if let Some(base) = baseline.and_then(|it| it.summary(figure)) {
                let ratio = own.median / base.median;
                cell = format!("{cell} ({ratio:.2})");
                ratios.insert(key.to_owned(), json!(ratio));
                verdicts.insert(key.to_owned(), json!(own.compared_with(base).word()));
            }
            cells.push(cell);
        }
        let has_udp = figures.iter().any(|it| matches!(it, Figure::Packets | Figure::Responses));
        cells.push(path.loss().map_or_else(|| missing(has_udp), loss));
        // Tail latency varies so much that it would hide the rates' spread.
        let rates = figures.iter().filter(|figure| figure.is_rate());
        let widest = rates.filter_map(|it| path.summary(*it)?.spread()).reduce(f64::max);
        let widest = widest.map(|spread| format!("{:.0}%", 100.0 * spread));
        let datapath = run.datapath(path);
        let notes = [widest, datapath.form, datapath.xdp];
        cells.extend(notes.map(|note| note.unwrap_or_else(|| missing(true))));
        extra.extend([
            ("UDPLossRatio", json!(path.loss())),
            ("Spreads", spreads.into()),
            ("Baseline", json!(baseline.map(|it| run.name(it)))),
            ("Ratios", ratios.into()),
            ("Verdicts", verdicts.into()),
            ("Node", json!(run.hosts[path.entry].name)),
            ("Nodes", run.hosts_of(path).into_iter().map(|at| node(run, path, at)).collect()),
            ("Address", json!(path.target.address.to_string())),
            ("Failed", json!(path.failed())),
            ("Notes", json!(run.notes)),
        ]);
        listing.push(&run.name(path), cells, extra);
    }
    listing
}

/// A small loss is not rounded to none.
fn loss(fraction: f64) -> String {
    match 100.0 * fraction {
        0.0 => "0%".to_owned(),
        ..0.01 => "<0.01%".to_owned(),
        percent => format!("{percent:.2}%"),
    }
}

/// A node that has a part in a path. What is not known is `null`.
fn node(run: &Run, path: &Path, at: usize) -> Value {
    let (host, cost) = (&run.hosts[at], path.costs.get(&at));
    let kernel = &host.history.last;
    let known = |text: &str| json!((!text.is_empty()).then_some(text));
    let nics = kernel.nics.iter().map(|nic| {
        json!({
            "Name": nic.name,
            "Driver": known(&nic.driver),
            "Bond": known(&nic.bond),
            "Hook": nic.hook().title(),
            "Reason": nic.reason,
        })
    });
    let changes = host.history.changes.iter().map(|change| {
        json!({
            "NIC": change.nic,
            "From": change.from.title(),
            "To": change.to.title(),
            "During": change.seen_in.to_string(),
        })
    });
    json!({
        "Name": host.name,
        "Roles": run.roles(path, at),
        "BusyCores": cost.map(|it| it.busy_cores),
        "CPUMicrosecondsPerRequest": cost.and_then(|it| it.microseconds_per_request),
        "Version": known(host.node.description.as_ref().map_or("", |it| &it.version)),
        "Kernel": known(&kernel.kernel_release),
        "NICs": (!kernel.nics.is_empty()).then(|| nics.collect::<Value>()),
        "HookChanges": changes.collect::<Value>(),
        "XDPPercent": kernel.xdp_percent,
    })
}

#[cfg(test)]
mod tests {
    use super::super::run::tests::run;
    use super::*;
    use shoal_terminal::listing::{Format, Output};

    #[test]
    fn a_ratio_is_that_of_the_medians_and_a_failed_measurement_has_no_figure() {
        let run = run(&[100.0, 200.0, 50.0], &[90.0, 100.0, 40.0]);
        let format: Format = "{{.Path}}: {{.Requests}}, {{.Upload}}, {{.Spread}}".parse().unwrap();
        let text = listing(&run).render(&Output { format, quiet: false });
        assert_eq!(text, "direct to n2: 100, -, 150%\nmesh at n2: 90 (0.90), -, 67%\n");
    }

    #[test]
    fn a_small_loss_is_not_shown_as_none() {
        assert_eq!([0.0, 1e-6, 0.015].map(loss), ["0%", "<0.01%", "1.50%"]);
    }
}
