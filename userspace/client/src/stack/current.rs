//! Current state: the cluster's objects that a stack may refer to.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use shoal_api::{
    FileKind, FileSpec, Network, Service, ServiceSpec, UpdateConfigRequest, UpdateSecretRequest,
};
use shoal_stack::{FILE_LABEL, File, NAMESPACE_LABEL, Origin, Stack};
use tonic::Code;

use crate::client::Client;

/// A secret or a config, without its data.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The object's ID.
    pub id: String,
    /// The version that an update must name.
    pub version: u64,
    /// The spec, without its data.
    pub spec: FileSpec,
    /// It is a version of one in the stack's files, with the same data: see
    /// [`CurrentState::compare`].
    pub has_same_data: bool,
}

/// All services, networks, secrets and configs.
#[derive(Clone, Debug, Default)]
pub struct CurrentState {
    /// The services.
    pub services: Vec<Service>,
    /// The networks.
    pub networks: Vec<Network>,
    /// The secrets.
    pub secrets: Vec<Stored>,
    /// The configs.
    pub configs: Vec<Stored>,
}

/// Whether an object belongs to a stack.
pub fn is_of(stack: &str, labels: &BTreeMap<String, String>) -> bool {
    labels.get(NAMESPACE_LABEL).is_some_and(|name| name == stack)
}

impl CurrentState {
    /// Asks the managers.
    ///
    /// # Errors
    /// What the daemon answered.
    pub async fn read(client: &Client) -> Result<Self> {
        let secrets = client.secrets().await?.into_iter().map(|it| {
            let version = it.version();
            Stored { id: it.id, version, spec: it.spec.unwrap_or_default(), has_same_data: false }
        });
        let configs = client.configs().await?.into_iter().map(|it| {
            let version = it.version();
            Stored { id: it.id, version, spec: it.spec.unwrap_or_default(), has_same_data: false }
        });
        Ok(Self {
            secrets: secrets.collect(),
            configs: configs.collect(),
            networks: client.networks().await?,
            services: client.services().await?,
        })
    }

    /// Asks the managers which secrets and configs have the data that the stack's files have.
    ///
    /// # Errors
    /// What the daemon answered.
    pub async fn compare(&mut self, client: &Client, name: &str, stack: &Stack) -> Result<()> {
        let mut same = BTreeSet::new();
        for (kind, files) in
            [(FileKind::Secret, &stack.secrets), (FileKind::Config, &stack.configs)]
        {
            for file in files.iter().filter(|file| file.origin != Origin::External) {
                for (stored, spec) in self.versions(name, kind, file) {
                    if has_data(client, kind, &stored.id, spec).await? {
                        same.insert(stored.id.clone());
                        break;
                    }
                }
            }
        }
        for stored in self.secrets.iter_mut().chain(&mut self.configs) {
            stored.has_same_data = same.contains(&stored.id);
        }
        Ok(())
    }

    /// The stored versions of a stack's secret or config, each with its spec by the file.
    pub fn versions(
        &self,
        stack: &str,
        kind: FileKind,
        file: &File,
    ) -> impl Iterator<Item = (&Stored, FileSpec)> {
        let own = self.files(kind).iter().filter(move |stored| is_of(stack, &stored.spec.labels));
        own.filter_map(|stored| Some((stored, file.as_stored(&stored.spec)?)))
    }

    /// Secrets or configs.
    pub fn files(&self, kind: FileKind) -> &[Stored] {
        match kind {
            FileKind::Secret => &self.secrets,
            FileKind::Config => &self.configs,
        }
    }

    /// The service of that name.
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.name() == name)
    }

    /// The stack's services.
    pub fn services_of(&self, stack: &str) -> impl Iterator<Item = &Service> {
        let is_of = move |service: &&Service| {
            service.spec.as_ref().is_some_and(|spec| is_of(stack, &spec.labels))
        };
        self.services.iter().filter(is_of)
    }

    /// Secrets or configs of a stack that nobody needs any more: other data has taken their place,
    /// and neither a service nor the rollback of one would read them.
    ///
    /// * `names` - those that the stack has now, by their names without the suffix.
    /// * `prune` - also takes those that the files have no more.
    pub fn stale<'p>(
        &'p self,
        stack: &str,
        kind: FileKind,
        names: &BTreeMap<String, String>,
        prune: bool,
    ) -> Vec<&'p Stored> {
        let specs = self.services.iter().flat_map(|it| [&it.spec, &it.previous_spec]).flatten();
        let containers = specs.filter_map(|spec| spec.task.as_ref()?.container.as_ref());
        let used: BTreeSet<&str> = containers
            .flat_map(shoal_api::ContainerSpec::files)
            .filter(|(of, _)| *of == kind)
            .map(|(_, reference)| reference.id.as_str())
            .collect();
        let is_stale = |stored: &&Stored| {
            let Some(base) = stored.spec.labels.get(FILE_LABEL) else { return false };
            let replaced = names.get(base).map_or(prune, |name| *name != stored.spec.name);
            replaced && is_of(stack, &stored.spec.labels) && !used.contains(stored.id.as_str())
        };
        self.files(kind).iter().filter(is_stale).collect()
    }

    /// A service's spec with names in the place of ids, as files have them.
    pub fn by_name(&self, spec: &ServiceSpec) -> ServiceSpec {
        let mut spec = spec.clone();
        let Some(task) = &mut spec.task else { return spec };
        for network in &mut task.networks {
            if let Some(known) = self.networks.iter().find(|it| it.id == network.target) {
                known.name().clone_into(&mut network.target);
            }
        }
        if let Some(container) = &mut task.container {
            for reference in container.secrets.iter_mut().chain(&mut container.configs) {
                reference.id.clone_from(&reference.name);
            }
        }
        spec
    }
}

/// Whether a secret or config has the data of a spec. Managers of every release refuse an update
/// with other data before they look at its version, and no object has version 0.
async fn has_data(client: &Client, kind: FileKind, id: &str, spec: FileSpec) -> Result<bool> {
    let (mut control, id, spec) = (client.control().await?, id.to_owned(), Some(spec));
    let refusal = match kind {
        FileKind::Secret => control
            .update_secret(UpdateSecretRequest { secret_id: id, version: 0, spec })
            .await
            .err(),
        FileKind::Config => control
            .update_config(UpdateConfigRequest { config_id: id, version: 0, spec })
            .await
            .err(),
    };
    match refusal {
        None => Ok(true),
        Some(status) => match status.code() {
            Code::Aborted => Ok(true),
            Code::InvalidArgument | Code::NotFound => Ok(false),
            _ => Err(status.into()),
        },
    }
}
