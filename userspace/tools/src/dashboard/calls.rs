//! Who calls whom, as JSON: the leader's records that a page wants, up to a limit.

use std::cmp::Reverse;

use serde_json::{Value, json};
use shoal_api::{CallRecord, CallsResponse, PeerKind};
use shoal_docker_model::human::rfc3339;

/// The records that a page gets.
const RECORDS_MAX: usize = 1_000;

/// Which records a page wants.
#[derive(Default)]
pub struct Filter {
    /// A part of the name of either end.
    pub name: String,
    /// Only those with packets that the rules do not allow.
    pub only_denied: bool,
}

/// If there are too many records, those with denials are kept, and then the busiest.
pub fn document(calls: &CallsResponse, filter: &Filter) -> Value {
    let name = filter.name.to_lowercase();
    let is_wanted = |record: &&CallRecord| {
        (!filter.only_denied || record.violations() > 0)
            && record.ends().iter().any(|end| end.to_lowercase().contains(&name))
    };
    let mut records = Vec::from_iter(calls.records.iter().filter(is_wanted));
    records.sort_by_key(|it| Reverse((it.violations(), it.accepted)));
    json!({
        "Records": Value::from_iter(records.iter().copied().take(RECORDS_MAX).map(record)),
        "Matching": records.len(),
        "Unread": (calls.matching as usize).saturating_sub(calls.records.len()),
        "Since": calls.since_ns.values().min().map(|ns| rfc3339(*ns)),
        "LateNodes": calls.late_nodes,
    })
}

fn record(record: &CallRecord) -> Value {
    let own = if record.service.is_empty() { "container" } else { "service" };
    let kinds = match record.kind() {
        PeerKind::External => [own, "external"],
        PeerKind::Service if !record.peer.is_empty() => ["service", own],
        PeerKind::Container => ["container", own],
        PeerKind::Service | PeerKind::Unknown => ["unknown", own],
    };
    let [from, to] = record.ends();
    json!({
        "From": { "Name": from, "Kind": kinds[0] },
        "To": { "Name": to, "Kind": kinds[1] },
        "Port": record.port_name(),
        "Accepted": record.accepted,
        "Denied": record.denied,
        "Logged": record.logged,
        "Rate": record.rate,
        "DenialRate": record.denial_rate,
        "LastTime": rfc3339(record.last_ns),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_denial_outlasts_many_busy_calls_and_a_filter_finds_what_was_left_out() {
        let call = |index: u64| CallRecord {
            service: "db".into(),
            peer: format!("Api-{index}"),
            accepted: index,
            ..CallRecord::default()
        };
        let egress = CallRecord {
            kind: PeerKind::External.into(),
            peer: "192.0.2.1".into(),
            denied: 1,
            ..call(0)
        };
        let records = (1..=2_000).map(call).chain([egress]).collect();
        let calls = CallsResponse { records, matching: 2_005, ..CallsResponse::default() };

        let all = document(&calls, &Filter::default());
        assert_eq!(all["Records"].as_array().unwrap().len(), RECORDS_MAX);
        assert_eq!([&all["Matching"], &all["Unread"]], [2_001, 4]);
        assert_eq!(all["Records"][0]["To"], json!({ "Name": "192.0.2.1", "Kind": "external" }));
        assert_eq!(all["Records"][1]["From"], json!({ "Name": "Api-2000", "Kind": "service" }));

        let named = document(&calls, &Filter { name: "aPI-999".into(), only_denied: false });
        let denied = document(&calls, &Filter { only_denied: true, ..Filter::default() });
        assert_eq!([&named["Matching"], &denied["Matching"]], [1, 1]);
    }
}
