//! `shoal flows --summary`: who has called which service on which port, and what was refused.

use serde_json::json;
use shoal_api::{CallRecord, PeerKind, rfc3339};
use shoal_client::{Client, calls};
use shoal_docker_model::human::ago;
use shoal_docker_model::resolve::resolve;
use shoal_terminal::listing::{Format, Listing, Output};
use shoal_terminal::say;

use crate::warn;

const COLUMNS: &[(&str, &str)] = &[
    ("CALLER", "Caller"),
    ("DESTINATION", "Destination"),
    ("PORT", "Port"),
    ("ACCEPTED", "Accepted"),
    ("DENIED", "Denied"),
    ("WOULD DENY", "WouldDeny"),
    ("LAST SEEN", "LastSeen"),
];

/// Prints the calls to and from these services.
///
/// * `only_denied` - leaves out the records in which the rules have allowed everything.
pub(super) async fn run(
    client: &Client,
    words: &[String],
    only_denied: bool,
    format: &Format,
) -> anyhow::Result<()> {
    let services: Vec<shoal_api::Service> = client.candidates(words).await?;
    let names = words.iter().map(|word| Ok(resolve(word, &services)?.name().to_owned()));
    let (mut found, now_ns) =
        calls::current(client, &names.collect::<anyhow::Result<Vec<_>>>()?).await?;
    let left_out = (found.matching as usize).saturating_sub(found.records.len());
    found.records.retain(|it| !only_denied || it.violations() != 0);
    found.records.sort_by_cached_key(|it| (it.ends(), it.protocol == 0, it.protocol, it.port));
    say(&listing(&found.records, now_ns).render(&Output { format: format.clone(), quiet: false }));
    let late = (!found.late_nodes.is_empty()).then(|| {
        format!("the latest calls are missing of these nodes: {}", found.late_nodes.join(", "))
    });
    let cut = (left_out != 0).then(|| format!("{left_out} rows are left out: use --service"));
    warn::print(late.into_iter().chain(cut));
    Ok(())
}

fn listing(records: &[CallRecord], now_ns: u64) -> Listing {
    let mut listing = Listing::new(COLUMNS);
    for record in records {
        let counts = [record.accepted, record.denied, record.logged].map(|it| it.to_string());
        let cells = record.ends().into_iter().chain([record.port_name()]).chain(counts);
        let cells = cells.chain([ago(record.last_ns, now_ns)]).collect();
        let typed = vec![
            ("Accepted", json!(record.accepted)),
            ("Denied", json!(record.denied)),
            ("WouldDeny", json!(record.logged)),
            ("LastSeen", json!(rfc3339::format(record.last_ns))),
            ("Egress", json!(record.kind() == PeerKind::External)),
        ];
        listing.push(&record.service, cells, typed);
    }
    listing
}
