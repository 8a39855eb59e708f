//! Names of stacks and services in the new cluster: as before, wherever that is possible.

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_stack::check_name;

use super::notes::Notes;
use super::swarm::{Swarm, attachments, is_predefined, name_of, stack_of};

/// The stack for services that belonged to none.
const OTHERS: &str = "others";
/// Bytes of a service's name, less room for the number that [`free`] may add.
const SERVICE_NAME_MAX: usize = 63 - "_999".len();
/// Bytes of a new name for a stack, which leaves room for those of its services.
const STACK_NAME_MAX: usize = 24;

/// A stack of the new cluster.
pub struct Stack<'s> {
    /// Its label in the Swarm, which is free text. Empty for the services without one.
    pub label: &'s str,
    /// A valid name that no other stack has.
    pub name: String,
    /// With their keys in the stack file.
    pub services: Vec<(String, &'s Value)>,
}

/// Sorts the services into stacks.
pub fn stacks<'s>(swarm: &'s Swarm, notes: &mut Notes) -> Vec<Stack<'s>> {
    let objects = [&swarm.services, &swarm.networks, &swarm.secrets, &swarm.configs];
    let mut stack_names: BTreeSet<String> =
        objects.into_iter().flatten().map(|it| stack_of(it).to_owned()).collect();
    let mut service_names: BTreeSet<String> =
        swarm.services.iter().map(|it| name_of(it).to_owned()).collect();
    let mut stacks = Vec::new();
    for label in swarm.services.iter().map(stack_of).collect::<BTreeSet<_>>() {
        let mut name = label.to_owned();
        if check_name(label).is_err() {
            name = free(&plain(label, STACK_NAME_MAX), |it| stack_names.insert(it.to_owned()));
            if !label.is_empty() {
                notes.add(
                    format!("stack {label}"),
                    format!("its name is invalid; renamed to {name}"),
                );
            }
        }
        let mut services = Vec::new();
        for service in swarm.services.iter().filter(|it| stack_of(it) == label) {
            let old = name_of(service);
            let mut key = short(label, old).to_owned();
            if format!("{name}_{key}") != old {
                let room = SERVICE_NAME_MAX.saturating_sub(name.len() + 1);
                key = free(&plain(&key, room), |it| service_names.insert(format!("{name}_{it}")));
                let mut note = format!("renamed to {name}_{key}");
                if has_aliases(swarm, service) {
                    note += "; its networks still resolve the old name";
                }
                notes.add(format!("service {old}"), note);
            }
            services.push((key, service));
        }
        stacks.push(Stack { label, name, services });
    }
    stacks
}

/// Whether the service is on a network that resolves names.
fn has_aliases(swarm: &Swarm, service: &Value) -> bool {
    let mut networks = swarm.networks.iter().filter(|it| !is_predefined(it));
    networks.any(|network| attachments(service).iter().any(|to| to["Target"] == network["Id"]))
}

/// What an object of a stack is called in the stack's own file.
pub fn short<'n>(stack: &str, name: &'n str) -> &'n str {
    name.strip_prefix(stack).and_then(|name| name.strip_prefix('_')).unwrap_or(name)
}

/// The first of `NAME`, `NAME_2`, `NAME_3` and so on that `claim` accepts.
pub fn free(name: &str, mut claim: impl FnMut(&str) -> bool) -> String {
    let numbered = (2..).map(|number| format!("{name}_{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    names.find(|name| claim(name)).expect("there is always another number")
}

/// What a DNS label can keep of a text.
fn plain(text: &str, most: usize) -> String {
    let inner = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let name: String = text.chars().filter(inner).take(most).collect();
    match name.trim_matches(['-', '_']) {
        "" => OTHERS.to_owned(),
        name => name.to_owned(),
    }
}
