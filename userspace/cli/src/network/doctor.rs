//! `shoal network doctor`: shows the findings about each node's network.

use std::collections::BTreeSet;

use anyhow::ensure;
use shoal_client::Client;
use shoal_doctor::{Area, Severity, examine, settled};
use shoal_terminal::listing::{Listing, Output, short};
use shoal_terminal::say;

const COLUMNS: &[(&str, &str)] = &[("NODE", "Node"), ("STATE", "State"), ("FINDING", "Finding")];

/// Prints the findings, at least one for each node.
///
/// # Errors
/// One of them is a fault, or the daemon's error.
pub async fn run(client: &Client, output: &Output) -> anyhow::Result<()> {
    let snapshot = settled(client).await?.with_tunnel_test(client).await;
    let findings = examine(&snapshot);
    let (mut listing, mut faulty) = (Listing::new(COLUMNS), BTreeSet::new());
    for finding in &findings {
        let Some((id, state)) = finding.node.as_deref() else { continue };
        let cells = [&finding.object, state.as_str(), &finding.message].map(str::to_owned);
        listing.push(&short(id), cells.into(), vec![("NodeID", id.as_str().into())]);
        faulty.extend((finding.severity == Severity::Error).then_some(id));
    }
    say(&listing.render(output));
    for note in findings.iter().filter(|it| matches!(it.area, Area::Firewall | Area::Address)) {
        eprintln!("{}", note.message);
    }
    let nodes = snapshot.node_count();
    ensure!(faulty.is_empty(), "problems found on {} of {nodes} nodes", faulty.len());
    ensure!(
        findings.iter().all(|it| it.area != Area::Address),
        "not all floating IPs are announced"
    );
    Ok(())
}
