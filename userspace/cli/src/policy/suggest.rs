//! `shoal policy suggest`: turns the calls that a stack's services have accepted into their rules.
//!
//! A service gets no label if that would refuse a call that was seen.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use shoal_api::escape::{terminal, yaml_scalar};
use shoal_api::policy::{ALLOW_MAX, AllowRule, Callers, NONE, Ports};
use shoal_api::{CallRecord, CallsResponse, PeerKind, ServiceSpec, rfc3339};
use shoal_client::{Client, calls};
use shoal_docker_model::human;
use shoal_terminal::listing::Format;
use shoal_terminal::say;

use crate::inspect;

/// Flags and arguments of `shoal policy suggest`.
#[derive(clap::Args)]
pub struct Args {
    /// Output format: json, or a Go template such as '{{.Service}} {{.Allow}}' [default: a Compose
    /// file].
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
    /// Print a label even if it would refuse calls that no rule can name, such as those of a
    /// container or of a task that is unknown. Comments list those calls.
    #[arg(long)]
    force: bool,
    /// The stack, or a service that belongs to none.
    #[arg(value_name = "STACK")]
    stack: String,
}

/// What is suggested for one service.
#[derive(Debug)]
struct Suggestion<'s> {
    spec: &'s ServiceSpec,
    /// Since when its calls have been counted.
    since_ns: Option<u64>,
    /// Its rules, or why it gets none.
    rules: Result<Vec<String>, String>,
    /// What was seen, and is left out on purpose.
    notes: BTreeSet<String>,
}

pub(super) async fn run(client: &Client, args: &Args) -> Result<()> {
    let (services, name) = (client.services().await?, terminal(&args.stack));
    let all = services.iter().filter(|it| !it.pending_delete).filter_map(|it| it.spec.as_ref());
    let mut specs =
        Vec::from_iter(all.clone().filter(|it| !name.is_empty() && it.stack() == args.stack));
    if specs.is_empty() {
        specs.extend(all.filter(|it| it.name == args.stack));
    }
    ensure!(!specs.is_empty(), "there is no stack or service {name}: see `shoal stack ls`");
    specs.retain(|spec| spec.has_overlay());
    ensure!(!specs.is_empty(), "no service of {name} is on an overlay network");
    specs.sort_by_key(|spec| &spec.name);
    let names = Vec::from_iter(specs.iter().map(|it| it.name.clone()));
    let (found, now_ns) = calls::current(client, &names).await?;
    ensure!(
        found.late_nodes.is_empty(),
        "a suggestion could refuse real calls, because the records of these nodes are incomplete: \
         {}. See `shoal doctor`",
        terminal(&found.late_nodes.join(", "))
    );
    ensure!(
        found.matching as usize == found.records.len(),
        "{name} has too many different calls: name its services one by one"
    );
    let callers = Callers::of(&services);
    let suggestions = Vec::from_iter(
        specs.into_iter().map(|it| Suggestion::of(it, &found, &callers, args.force)),
    );
    say(&match args.format.as_ref() {
        None | Some(Format::Table) => compose_file(&suggestions, now_ns),
        format => {
            let documents = suggestions.iter().map(|it| it.document(now_ns));
            inspect::formatted(&Vec::from_iter(documents), format)?
        }
    });
    let open = suggestions.iter().filter(|it| it.rules.is_err()).map(|it| &*it.spec.name);
    let open = Vec::from_iter(open).join(", ");
    ensure!(
        open.is_empty(),
        "these services get no label, for the reasons given above: {open}. If those \
          calls may be refused, use --force"
    );
    Ok(())
}

impl<'s> Suggestion<'s> {
    fn of(spec: &'s ServiceSpec, found: &CallsResponse, callers: &Callers, force: bool) -> Self {
        let since_ns = found.since_ns.get(&spec.name).copied();
        let own = found.records.iter().filter(|it| it.service == spec.name);
        let (mut rules, mut notes) = (BTreeSet::new(), BTreeSet::new());
        let mut obstacle =
            since_ns.is_none().then(|| "it has not run, so no call was seen".to_owned());
        for record in own.filter(|it| it.kind() != PeerKind::External) {
            let ([caller, _], port) = (record.ends(), record.port_name());
            if record.accepted == 0 {
                let tried = format!("{caller} has tried {port}, and was never accepted");
                notes.extend((record.logged != 0 && record.ports().is_none()).then_some(tried));
            } else if record.kind() == PeerKind::Service && callers.stack_of(&record.peer).is_none()
            {
                notes.insert(format!("{caller} made calls, but that service has been removed"));
            } else {
                match rule_for(record, spec, callers) {
                    Ok(rule) => drop(rules.insert(rule)),
                    Err(why) if force => drop(notes.insert(why)),
                    Err(why) => obstacle = Some(why),
                }
            }
        }
        let mut rules = merged(rules);
        if rules.len() > ALLOW_MAX {
            obstacle = Some(format!("it would need more than {ALLOW_MAX} rules"));
        }
        if rules.is_empty() {
            rules.push(NONE.to_owned());
        }
        Self { spec, since_ns, rules: obstacle.map_or(Ok(rules), Err), notes }
    }

    fn document(&self, now_ns: u64) -> Value {
        json!({
            "Service": self.spec.name,
            "Allow": self.rules.as_ref().ok().map(|rules| rules.join(", ")),
            "Error": self.rules.as_ref().err(),
            "Notes": self.notes,
            "Since": self.since_ns.map(rfc3339::format),
            "Until": rfc3339::format(now_ns),
        })
    }
}

/// The rule that allows the calls of a record, or why there is none.
fn rule_for(
    record: &CallRecord,
    spec: &ServiceSpec,
    callers: &Callers,
) -> Result<AllowRule, String> {
    let ([caller, _], port) = (record.ends(), record.port_name());
    let Some(ports) = record.ports() else {
        return Err(format!("{caller} has called more ports than were recorded; use a port range"));
    };
    let named = callers.shortest(&record.peer, spec.stack());
    match named.filter(|_| record.kind() == PeerKind::Service) {
        Some(caller) => Ok(AllowRule { caller, ports }),
        None => Err(format!(
            "{caller} has called {port}, and no rule can name that caller; only all:{ports} allows it"
        )),
    }
}

/// The rules as text, with each caller's consecutive ports as one range.
fn merged(rules: BTreeSet<AllowRule>) -> Vec<String> {
    let mut merged: Vec<AllowRule> = Vec::new();
    for rule in rules {
        if let Some(AllowRule { caller, ports: Ports::Range(protocol, _, last) }) =
            merged.last_mut()
            && *caller == rule.caller
            && last.checked_add(1).is_some_and(|next| rule.ports == Ports::single(*protocol, next))
        {
            *last += 1;
        } else {
            merged.push(rule);
        }
    }
    merged.iter().map(AllowRule::to_string).collect()
}

fn compose_file(suggestions: &[Suggestion<'_>], now_ns: u64) -> String {
    let mut file = String::new();
    // Writing to a string cannot fail.
    for Suggestion { spec, since_ns, rules, notes } in suggestions {
        let key = spec.name.strip_prefix(&format!("{}_", spec.stack())).unwrap_or(&spec.name);
        for note in notes {
            let _ = writeln!(file, "  # Not allowed below: {}.", terminal(note));
        }
        let _ = match rules {
            Err(why) => writeln!(file, "  # {key} gets no label: {}.", terminal(why)),
            Ok(rules) => {
                let time = Duration::from_nanos(now_ns.saturating_sub(since_ns.unwrap_or(now_ns)));
                let (time, rules) = (human::duration(time).to_lowercase(), rules.join(", "));
                let (key, rules) = (yaml_scalar(key), yaml_scalar(&rules));
                writeln!(
                    file,
                    "  {key}:  # observed for {time}\n    deploy:\n      labels:\n        shoal.allow: {rules}"
                )
            }
        };
    }
    let since = suggestions.iter().filter_map(|it| it.since_ns).min().unwrap_or(now_ns);
    let [since, until] = [since, now_ns].map(|ns| rfc3339::format(ns - ns % 1_000_000_000));
    format!(
        "# These labels allow the calls that were seen from {since} to {until}.\nservices:\n{file}"
    )
}

#[cfg(test)]
mod tests {
    use shoal_api::{Service, labels};

    use super::*;

    fn suggested(records: &[(PeerKind, &str, u32, u64)]) -> (Result<Vec<String>, String>, String) {
        let services = ["shop_db", "shop_api", "proxy"].map(|name| {
            let stack = name.starts_with("shop").then(|| (labels::STACK.into(), "shop".into()));
            let spec = ServiceSpec {
                name: name.into(),
                labels: stack.into_iter().collect(),
                ..<_>::default()
            };
            Service { spec: Some(spec), ..Service::default() }
        });
        let record = |(kind, peer, port, accepted): &(PeerKind, &str, u32, u64)| {
            let protocol = if *port == 0 { 0 } else { 6 };
            let key = ("shop_db".into(), (*kind).into(), (*peer).into(), protocol, *port);
            CallRecord { accepted: *accepted, denied: 1, ..CallRecord::of_key(key) }
        };
        let (records, since_ns) =
            (records.iter().map(record).collect(), [("shop_db".into(), 0)].into());
        let found = CallsResponse { records, since_ns, ..<_>::default() };
        let spec = services[0].spec.as_ref().unwrap();
        let suggestion = Suggestion::of(spec, &found, &Callers::of(&services), false);
        (suggestion.rules.clone(), compose_file(&[suggestion], 7_200_000_000_000))
    }

    #[test]
    fn the_label_has_what_was_accepted_and_nothing_that_was_only_tried() {
        let from = |peer, port, accepted| (PeerKind::Service, peer, port, accepted);
        let calls = [
            ("shop_api", 5432, 3),
            ("shop_api", 5433, 1),
            ("proxy", 80, 1),
            ("proxy", 22, 0),
            ("gone", 80, 1),
        ];
        let expected = "# These labels allow the calls that were seen from 1970-01-01T00:00:00Z to \
                        1970-01-01T02:00:00Z.\nservices:\n  \
                        # Not allowed below: gone made calls, but that service has been removed.\n  \
                        db:  # observed for 2 hours\n    deploy:\n      labels:\n        \
                        shoal.allow: \"api:5432-5433, proxy:80\"\n";
        assert_eq!(
            suggested(&calls.map(|(peer, port, count)| from(peer, port, count))).1,
            expected
        );
        assert_eq!(suggested(&[]).0.unwrap(), ["none"]);
    }

    #[test]
    fn no_label_is_suggested_that_would_refuse_a_call_that_was_seen() {
        let why = |record| suggested(&[(PeerKind::Service, "proxy", 80, 1), record]).0.unwrap_err();
        assert!(
            why((PeerKind::Container, "shop_api", 5432, 1)).contains("only all:5432 allows it")
        );
        assert!(why((PeerKind::Service, "shop_api", 0, 1)).contains("use a port range"));
    }
}
