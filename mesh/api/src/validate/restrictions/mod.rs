//! A restriction holds, or the write that asks for it is refused.
//!
//! A setting that is meant to keep somebody out must not be stored if it is not understood or
//! cannot apply, and only an explicit word opens a restricted port to everyone. Only the write that
//! introduces such a condition is refused, so a service that an older release stored can still be
//! updated. A rollback restores a spec that was accepted before, and is not checked.

use crate::access::{Access, Unfiltered};
use crate::api_access::ApiAccess;
use crate::encryption::OPTION;
use crate::{NetworkPolicy, NetworkSpec, ServiceSpec, escape, labels, policy, suggest};

/// No longer label is compared with the options.
const KEY_BYTES_MAX: usize = 40;

/// Why a write would protect less than it says.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum IneffectiveRestriction {
    /// The prefix `shoal.` is reserved, since a misspelled option would silently do nothing.
    #[error(
        "the label {} is not a known option{}. Correct or remove it. Valid labels: {}, {}PORT",
        escape::terminal(key),
        suggest::hint(key, labels::known()),
        Vec::from_iter(labels::known()).join(", "),
        labels::PUBLISH
    )]
    UnknownLabel { key: String },
    /// Only a service's labels set options.
    #[error(
        "{} has no effect as a container label: use --label, or deploy.labels in a Compose file",
        escape::terminal(key)
    )]
    ContainerLabel { key: String },
    /// An entry of a list, or a rate limit, that no packet would meet.
    #[error("{filter} can have no effect: {why}")]
    Filter { filter: String, why: Unfiltered },
    /// An entry of an allow list that admits every client anyway.
    #[error(
        "--allow-from {network} can have no effect: the list allows all clients. Remove that \
         entry with --allow-from-rm all, or from the label shoal.allow-from"
    )]
    AllowsAll { network: String },
    /// An empty allow list admits everyone.
    #[error(
        "without its allow list, the service is open to all clients. If that is intended, use \
         --allow-from-add all, or the label shoal.allow-from=all. Otherwise keep a CIDR, or \
         remove the ports"
    )]
    LastNetwork,
    /// An empty list of rules allows everything.
    #[error(
        "without its rules, {harm}. If that is intended, set the label shoal.{name}=all, or use \
         --{name} all if the service has no such label. To allow nothing, use none"
    )]
    LastRule { name: &'static str, harm: &'static str },
    /// The task would reach a socket that the label does not restrict.
    #[error(
        "shoal.api=read-only can have no effect: the mount of {} exposes a socket with full \
         access. Mount only /var/run/docker.sock and the directories that the task needs",
        escape::terminal(path)
    )]
    ApiMount { path: String },
    /// The network's packets would travel in the clear.
    #[error("the network option {name:?} does not encrypt the network: the option is {OPTION:?}")]
    Encryption { name: String },
    /// The network's tasks would reach external networks.
    #[error("the network option {name:?} does not make the network internal: use --internal")]
    Internal { name: String },
    /// No label sets an option of a network.
    #[error(
        "the label {} has no effect on a network: remove it, and use --opt {OPTION} or --internal",
        escape::terminal(key)
    )]
    NetworkLabel { key: String },
}

/// Checks a new or changed service. Its labels must have been [applied](labels::apply).
///
/// * `stored` - the spec that it replaces.
///
/// # Errors
/// The first restriction that would not hold.
pub fn service_restrictions(
    stored: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Result<(), IneffectiveRestriction> {
    let unset = ServiceSpec::default();
    let stored = stored.unwrap_or(&unset);
    option_labels(stored, spec)?;
    filters(&stored.access(), &spec.access())?;
    rules(stored.policy(), spec.policy())?;
    let known = api_bypasses(stored);
    match api_bypasses(spec).into_iter().find(|path| !known.contains(path)) {
        Some(path) => Err(IneffectiveRestriction::ApiMount { path: path.to_owned() }),
        None => Ok(()),
    }
}

/// Checks a new network.
///
/// # Errors
/// An option or a label seems to restrict it, and does not.
pub fn network_restrictions(spec: &NetworkSpec) -> Result<(), IneffectiveRestriction> {
    for name in spec.options.keys() {
        if is_mistaken_for_encryption(spec, name) {
            return Err(IneffectiveRestriction::Encryption { name: name.clone() });
        }
        if !spec.internal && suggest::nearest(name, ["internal"]).is_some() {
            return Err(IneffectiveRestriction::Internal { name: name.clone() });
        }
    }
    match spec.labels.keys().find(|key| labels::is_reserved(key)) {
        Some(key) => Err(IneffectiveRestriction::NetworkLabel { key: key.clone() }),
        None => Ok(()),
    }
}

pub(super) fn is_mistaken_for_encryption(spec: &NetworkSpec, option: &str) -> bool {
    // `secure` is Docker's former name for it.
    let lowercase = option.to_lowercase();
    option != OPTION
        && !spec.is_encrypted()
        && (lowercase.contains("crypt") || suggest::nearest(option, [OPTION, "secure"]).is_some())
}

/// Whether a label has Shoal's prefix, or is an option with a misspelled prefix.
fn seems_an_option(key: &str) -> bool {
    let is_near = |option: String| strsim::osa_distance(key, &option) == 1;
    labels::is_reserved(key) || key.len() <= KEY_BYTES_MAX && labels::known().any(is_near)
}

/// A label with another value counts as a new one: its author expects it to do something.
fn option_labels(stored: &ServiceSpec, spec: &ServiceSpec) -> Result<(), IneffectiveRestriction> {
    for (key, value) in &spec.labels {
        let is_unknown = seems_an_option(key) && !labels::is_option(key);
        if is_unknown && stored.labels.get(key) != Some(value) {
            return Err(IneffectiveRestriction::UnknownLabel { key: key.clone() });
        }
    }
    let [old, new] = [stored, spec].map(|it| Some(&it.task.as_ref()?.container.as_ref()?.labels));
    for (key, value) in new.into_iter().flatten() {
        let is_misplaced = seems_an_option(key) && key != labels::API;
        if is_misplaced && old.and_then(|it| it.get(key)) != Some(value) {
            return Err(IneffectiveRestriction::ContainerLabel { key: key.clone() });
        }
    }
    Ok(())
}

fn filters(old: &Access, new: &Access) -> Result<(), IneffectiveRestriction> {
    let unfiltered = new.unfiltered();
    // A write that closes the last port keeps the filters for the next one. Only on the host
    // network does a port stay open when it is no longer published.
    let exposes = unfiltered == Some(Unfiltered::HostNetwork) && old.unfiltered() != unfiltered;
    if let Some(why) = unfiltered {
        let known = if exposes { Vec::new() } else { old.filters() };
        if let Some(filter) = new.filters().into_iter().find(|it| !known.contains(it)) {
            return Err(IneffectiveRestriction::Filter { filter, why });
        }
    }
    if (unfiltered.is_none() || exposes) && old.has_allow_list() && new.allowed().is_empty() {
        return Err(IneffectiveRestriction::LastNetwork);
    }
    let mut added = new.allowed().difference(old.allowed());
    match added.find(|it| it.prefix() != 0).filter(|_| !new.has_allow_list()) {
        Some(network) => Err(IneffectiveRestriction::AllowsAll { network: network.to_string() }),
        None => Ok(()),
    }
}

fn rules(old: &NetworkPolicy, new: &NetworkPolicy) -> Result<(), IneffectiveRestriction> {
    let (name, harm) = if old.is_closed() && new.allow.is_empty() {
        ("allow", "the service is open to every task on its networks")
    } else if policy::restricts(&old.egress) && new.egress.is_empty() {
        ("egress", "the service's tasks may call every address")
    } else {
        return Ok(());
    };
    Err(IneffectiveRestriction::LastRule { name, harm })
}

/// The sources of the mounts through which a task that is meant to read has full access.
fn api_bypasses(spec: &ServiceSpec) -> Vec<&str> {
    let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
    let reader = container.filter(|it| ApiAccess::of(&spec.labels, it) == ApiAccess::ReadOnly);
    let mounts = reader.into_iter().flat_map(|it| &it.mounts);
    mounts.filter(|it| it.bypasses_api_label()).map(|it| &*it.source).collect()
}

#[cfg(test)]
mod tests;
