//! What network policies say about one connection, and the rules that can have no effect.

use std::net::IpAddr;

use shoal_api::policy::{AllowRule, Caller, Callers, EgressRule, Ports, egress_in_force};
use shoal_api::{NetworkAttachmentConfig, Service, ServiceSpec};

use crate::finding::{Area, Finding};
use crate::snapshot::Snapshot;

/// The rules with unknown callers that one finding names.
const SHOWN_MAX: usize = 5;

/// What the policy of `server` says about a call from `client`. The error is a refusal.
pub(crate) fn incoming(
    services: &[Service],
    [client, server]: [&Service; 2],
    ports: Ports,
) -> Result<Finding, Finding> {
    let (caller, name) = (client.name(), server.name());
    let spec = server.spec.as_ref();
    let Some((spec, rules)) = spec.and_then(|it| Some((it, it.policy().allow_rules()?))) else {
        return Ok(Area::Filter.ok(name, "it has no network policy"));
    };
    let callers = Callers::of(services);
    let names_client = |rule: &&AllowRule| {
        callers.named(&rule.caller, spec.stack()).is_none_or(|names| names.contains(&caller))
    };
    let of_client = Vec::from_iter(rules.iter().filter(names_client));
    if let Some(rule) = of_client.iter().find(|rule| rule.ports.covers(ports)) {
        return Ok(Area::Filter.ok(name, format!("its rule {rule} allows {caller}")));
    }
    let others =
        Vec::from_iter(of_client.iter().take(SHOWN_MAX).map(ToString::to_string)).join(", ");
    let others = if others.is_empty() { others } else { format!(", which has only {others}") };
    let message = format!("no rule of its policy allows port {ports} for {caller}{others}");
    let rule =
        AllowRule { caller: callers.shortest(caller, spec.stack()).unwrap_or(Caller::All), ports };
    let fix = if spec.labels.contains_key("shoal.allow") {
        format!("To allow it, add {rule} to the label shoal.allow of {name}.")
    } else {
        format!("To allow it: `shoal service update --allow-add {rule} {name}`.")
    };
    ruled(spec.policy().logs_only, name, message, fix)
}

/// What the egress rules of the cluster, and then those of `client`, say about a call.
pub(crate) fn outgoing(
    state: &Snapshot,
    client: &Service,
    (address, ports): (IpAddr, Ports),
) -> Result<Vec<Finding>, Finding> {
    let Some(spec) = client.spec.as_ref().filter(|it| it.predefined_network().is_none()) else {
        return Ok(Vec::new());
    };
    let of_cluster = state.cluster.spec.as_ref().map_or(&[][..], |it| it.egress());
    let lists = [
        ("cluster", of_cluster, false, "`shoal update --egress`"),
        (
            client.name(),
            &spec.policy().egress,
            spec.policy().logs_only,
            "--egress or the label shoal.egress",
        ),
    ];
    let wanted = EgressRule { denies: false, network: Some(address.into()), ports };
    let judged = lists.into_iter().filter_map(|(whose, stored, logs_only, place)| {
        let message = match EgressRule::deciding(&egress_in_force(stored)?, address, ports) {
            Some(rule) if !rule.denies => {
                return Some(Ok(
                    Area::Filter.ok(whose, format!("its egress rule {rule} allows it"))
                ));
            }
            Some(rule) => format!("its egress rule \"{rule}\" refuses {wanted}"),
            None => format!("none of its egress rules allows {wanted}"),
        };
        let fix = format!("To allow it, put the rule {wanted} first in {place}.");
        Some(ruled(logs_only, whose, message, fix))
    });
    judged.collect()
}

fn ruled(logs_only: bool, whose: &str, message: String, fix: String) -> Result<Finding, Finding> {
    if logs_only {
        let message = format!("{message}; the call passes, because the policy is only logged");
        Ok(Area::Filter.warning(whose, message).fix(fix))
    } else {
        Err(Area::Filter.error(whose, message).fix(fix))
    }
}

/// A finding if rules of the service name callers that do not exist, or share no network with it.
pub(crate) fn idle_rules(state: &Snapshot, service: &Service) -> Option<Finding> {
    let spec = service.spec.as_ref()?;
    let (rules, callers) = (spec.policy().allow_rules()?, Callers::of(&state.services));
    let is_shared = |on: &NetworkAttachmentConfig| {
        !on.is_bridge() && spec.networks().iter().any(|own| own.target == on.target)
    };
    let specs = state.services.iter().filter_map(|it| it.spec.as_ref());
    let neighbours: Vec<&ServiceSpec> =
        specs.filter(|it| it.networks().iter().any(is_shared)).collect();
    let is_idle = |rule: &&AllowRule| {
        let named = callers.named(&rule.caller, spec.stack());
        named.is_some_and(|names| !neighbours.iter().any(|it| names.contains(&&*it.name)))
    };
    let idle =
        Vec::from_iter(rules.iter().filter(is_idle).take(SHOWN_MAX).map(ToString::to_string));
    let message = format!("these rules name no service on its networks: {}", idle.join(", "));
    let finding = Area::Filter.warning(service.name(), message);
    (!idle.is_empty()).then(|| finding.fix("Compare the names with `shoal service ls`."))
}
