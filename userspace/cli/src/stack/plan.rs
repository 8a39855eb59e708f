//! The deployment plan, which gives the cluster a stack as its files describe it: a plain function
//! of both.
//!
//! What cannot be done is an error here, before anything is. Services are compared by the names of
//! what they refer to; ids are put in their place when all of it is there.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::{Result, bail};
use shoal_api::{
    BRIDGE, FileKind, FileSpec, NetworkSpec, PortConfig, Service, ServiceSpec, access, labels,
    validate,
};
use shoal_stack::{DATA_LABEL, FILE_LABEL, File, Origin, Stack};

use super::carry_over::{carry_over, keep_addresses};
use super::present::{Present, Stored, is_of};
use crate::human::natural;
use crate::listing::table;
use crate::service::differences;

/// What must be done, in this order.
#[derive(Debug, Default)]
pub struct Plan {
    /// To create.
    pub networks: Vec<NetworkSpec>,
    /// Secrets and configs to write.
    pub files: Vec<FileStep>,
    /// All services of the files, each behind those that it depends on.
    pub services: Vec<ServiceStep>,
    /// To remove: the files have them no more.
    pub gone: Vec<Service>,
    /// Names of secrets and configs, by those without the suffix.
    pub names: BTreeMap<FileKind, BTreeMap<String, String>>,
    /// What stays otherwise than the files want it, and why.
    pub stays: Vec<String>,
    /// How access to services widens, and which filters another one overrides.
    pub warnings: Vec<String>,
}

/// A secret or a config to write.
#[derive(Debug)]
pub struct FileStep {
    pub kind: FileKind,
    pub spec: FileSpec,
    /// Where only its labels change.
    pub stored: Option<Stored>,
}

/// A service to create, to update or to leave alone.
#[derive(Debug)]
pub struct ServiceStep {
    pub spec: ServiceSpec,
    /// The ports that the files explicitly publish on all addresses.
    pub on_all_addresses: HashSet<PortConfig>,
    /// As it is now.
    pub present: Option<Service>,
    /// What changes in it.
    pub changes: Vec<&'static str>,
    /// Names of services that must serve before it is written.
    pub after: Vec<String>,
    /// Whether another one waits for its tasks to end.
    pub completes: bool,
}

impl ServiceStep {
    /// Whether there is something to write.
    pub fn is_due(&self) -> bool {
        self.present.is_none() || !self.changes.is_empty()
    }
}

/// The protection that a file asks for, and that the existing network does not have.
fn lacking(existing: &NetworkSpec, wanted: &NetworkSpec) -> Option<&'static str> {
    let encrypted = (wanted.is_encrypted() && !existing.is_encrypted()).then_some("encrypted");
    encrypted.or_else(|| (wanted.internal && !existing.internal).then_some("internal"))
}

impl Plan {
    /// Compares a stack with what there is.
    ///
    /// * `random` - a new number for each secret and config.
    ///
    /// # Errors
    /// Something external is not there, or something of the stack is somebody else's.
    pub fn new(
        name: &str,
        stack: Stack,
        present: &Present,
        prune: bool,
        random: impl Fn() -> u64,
    ) -> Result<Self> {
        let mut plan = Self::default();
        for network in stack.networks {
            let known = present.networks.iter().find(|it| it.name() == network.spec.name);
            let spec = known.and_then(|known| known.spec.as_ref());
            let called = &network.spec.name;
            match spec {
                None if network.external && called == BRIDGE => {}
                None if network.external => {
                    let help = format!("create it with `shoal network create {called}`");
                    bail!(
                        network.at.error(format!(
                            "network {called} is external but does not exist: {help}"
                        ))
                    );
                }
                None => {
                    validate::network_restrictions(&network.spec)
                        .map_err(|why| network.at.error(format!("network {called}: {why}")))?;
                    plan.networks.push(network.spec);
                }
                Some(_) if network.external => {}
                Some(spec) if !is_of(name, &spec.labels) => bail!(network.at.error(format!(
                    "network {called} exists and does not belong to this stack: declare it \
                     `external`, or use another name"
                ))),
                Some(spec) if let Some(protection) = lacking(spec, &network.spec) => {
                    bail!(network.at.error(format!(
                        "network {called} exists and is not {protection}, and networks are \
                         immutable: remove the stack first, or give this network another name"
                    )))
                }
                Some(spec) if *spec != network.spec => plan.stays.push(format!(
                    "network {called} keeps its settings: networks are immutable, so remove the \
                     stack first, or give this one another name"
                )),
                Some(_) => {}
            }
        }
        for (kind, files) in [(FileKind::Secret, stack.secrets), (FileKind::Config, stack.configs)]
        {
            // As in Docker, an external one that no service uses need not exist.
            let specs = stack.services.iter().filter_map(|it| it.spec.task.as_ref());
            let references = specs
                .filter_map(|it| it.container.as_ref())
                .flat_map(shoal_api::ContainerSpec::files);
            let used: BTreeSet<&str> =
                references.filter(|(of, _)| *of == kind).map(|(_, it)| &*it.name).collect();
            let counts = |it: &File| it.origin != Origin::External || used.contains(&*it.spec.name);
            for file in files.into_iter().filter(counts) {
                plan.file(name, kind, &file, present, &random)?;
            }
            plan.remove_digests(name, kind, present);
        }
        for service in stack.services {
            let (mut spec, on_all_addresses) = (service.spec, service.on_all_addresses);
            plan.rename(&mut spec);
            let known = present.service(&spec.name).cloned();
            let changes = match known.as_ref().and_then(|known| known.spec.as_ref()) {
                None => Vec::new(),
                Some(old) if !is_of(name, &old.labels) => bail!(service.at.error(format!(
                    "service {} exists and does not belong to this stack: remove it first with \
                     `shoal service rm`",
                    spec.name
                ))),
                Some(old) if old.mode() != spec.mode() => bail!(service.at.error(format!(
                    "service {0} is {1} and its mode is immutable: remove it first with `shoal \
                     service rm {0}`",
                    spec.name,
                    old.mode().word()
                ))),
                Some(old) => {
                    if let Some(kept) = keep_addresses(old, &mut spec, &on_all_addresses) {
                        plan.stays.push(format!(
                            "service {} keeps {kept}: to open a port, give it the address [::]",
                            spec.name
                        ));
                    }
                    carry_over(old, &mut spec);
                    let changes = differences(&present.by_name(old), &spec);
                    // As in Docker, each deployment is another run, unless a schedule decides.
                    let runs = spec.mode().is_job() && spec.starts_run(Some(old), false);
                    if runs && changes.is_empty() { vec!["new run"] } else { changes }
                }
            };
            // The managers read the labels `shoal.NAME` in the same way.
            let mut labelled = spec.clone();
            let stored = known.as_ref().and_then(|known| known.spec.as_ref());
            labels::apply(&mut labelled, stored)
                .map_err(validate::Invalid::from)
                .and_then(|()| validate::service_spec(&labelled))
                .and_then(|()| Ok(validate::service_restrictions(stored, &labelled)?))
                .map_err(|why| service.at.error(format!("service {}: {why}", spec.name)))?;
            plan.warnings.extend(access::warnings(stored, &labelled));
            let (after, completes) = (service.after.into_keys().collect(), service.completes);
            plan.services.push(ServiceStep {
                spec,
                on_all_addresses,
                present: known,
                changes,
                after,
                completes,
            });
        }
        if prune {
            let wanted = |name: &str| plan.services.iter().any(|step| step.spec.name == name);
            let gone = present.services_of(name).filter(|service| !wanted(service.name()));
            plan.gone = gone.cloned().collect();
        }
        Ok(plan)
    }

    /// Finds out what to do for a secret or a config, and what it is called.
    fn file(
        &mut self,
        stack: &str,
        kind: FileKind,
        file: &File,
        present: &Present,
        random: impl Fn() -> u64,
    ) -> Result<()> {
        let (what, called) = (kind.word(), &file.spec.name);
        let named = present.files(kind).iter().find(|stored| stored.spec.name == *called);
        if file.origin == Origin::External {
            if named.is_none() {
                let help = format!("create it with `shoal {what} create {called} FILE`");
                bail!(
                    file.at
                        .error(format!("{what} {called} is external but does not exist: {help}"))
                );
            }
            return Ok(());
        }
        let mut versions = present.versions(stack, kind, file);
        let spec = match versions.find(|(stored, _)| stored.has_same_data) {
            Some((stored, spec)) => {
                if stored.spec.labels != spec.labels {
                    let (stored, spec) = (Some(stored.clone()), spec.clone());
                    self.files.push(FileStep { kind, spec, stored });
                }
                spec
            }
            None if file.origin == Origin::Named && named.is_some() => {
                bail!(file.at.error(format!(
                    "{what} {called} exists with other data, or was not created by this stack, and \
                 its data is immutable: give it another `name`, or none, and the stack chooses \
                 one for each version"
                )))
            }
            None => {
                let spec = file.new_version(random());
                self.files.push(FileStep { kind, spec: spec.clone(), stored: None });
                spec
            }
        };
        self.names.entry(kind).or_default().insert(called.clone(), spec.name);
        Ok(())
    }

    /// Takes the digest off versions that only a rollback still needs, too.
    fn remove_digests(&mut self, stack: &str, kind: FileKind, present: &Present) {
        let others = present.files(kind).iter().filter(|stored| !stored.has_same_data);
        for stored in others.filter(|stored| is_of(stack, &stored.spec.labels)) {
            let mut spec = stored.spec.clone();
            if spec.labels.remove(DATA_LABEL).is_some() {
                self.files.push(FileStep { kind, spec, stored: Some(stored.clone()) });
            }
        }
    }

    /// Refers to secrets and configs by the names that their data gives them.
    fn rename(&self, spec: &mut ServiceSpec) {
        let Some(container) = spec.task.as_mut().and_then(|task| task.container.as_mut()) else {
            return;
        };
        let both = [
            (FileKind::Secret, &mut container.secrets),
            (FileKind::Config, &mut container.configs),
        ];
        for (kind, references) in both {
            for reference in references {
                let name = self.names.get(&kind).and_then(|names| names.get(&reference.name));
                if let Some(name) = name {
                    reference.name.clone_from(name);
                }
                reference.id.clone_from(&reference.name);
            }
        }
    }

    /// A table of what is done, and how many services stay as they are.
    pub fn show(&self) -> String {
        let mut rows = vec![["KIND", "NAME", "CHANGE"].map(str::to_owned).to_vec()];
        let mut row = |kind: &str, name: &str, change: String| {
            rows.push(vec![kind.to_owned(), name.to_owned(), change]);
        };
        for network in &self.networks {
            row("network", &network.name, "create".to_owned());
        }
        for step in &self.files {
            let change = if step.stored.is_some() { "update: labels" } else { "create" };
            // The end of a name is chosen anew each time.
            let name = step.spec.labels.get(FILE_LABEL).unwrap_or(&step.spec.name);
            row(step.kind.word(), name, change.to_owned());
        }
        let mut services: Vec<&ServiceStep> = self.services.iter().collect();
        services.sort_by(|one, other| natural(&one.spec.name, &other.spec.name));
        for step in services {
            if step.is_due() {
                let update = || format!("update: {}", step.changes.join(", "));
                let change =
                    step.present.as_ref().map_or_else(|| "create".to_owned(), |_| update());
                row("service", &step.spec.name, change);
            }
        }
        for service in &self.gone {
            row("service", service.name(), "remove".to_owned());
        }
        let mut text = if rows.len() > 1 { table(&rows) } else { String::new() };
        match self.services.iter().filter(|step| !step.is_due()).count() {
            0 => {}
            count => text += &format!("unchanged services: {count}\n"),
        }
        text
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
pub(super) mod tests;
