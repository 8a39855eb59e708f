//! The flags of `service update` for external backends.

use anyhow::ensure;
use shoal_api::external::{self, Location};
use shoal_api::{ExternalBackend, ServiceSpec};

/// `--backend-add` and `--backend-rm`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Add an external backend, or change its options: HOST[:PORT][,weight=N][,standby=N]. Weight 0
    /// drains it. Repeatable.
    #[arg(long, value_name = "BACKEND")]
    backend_add: Vec<ExternalBackend>,
    /// Remove an external backend. Its connections drain for --stop-grace-period, or 5m.
    /// Repeatable.
    #[arg(long, value_name = "ADDRESS")]
    backend_rm: Vec<Location>,
}

impl Flags {
    /// Writes what was given into a spec.
    ///
    /// # Errors
    /// A backend to remove is not the service's, and so may be misspelled, or is all that it has.
    pub fn apply(&self, spec: &mut ServiceSpec) -> anyhow::Result<()> {
        if *self == Self::default() {
            return Ok(());
        }
        let (mut backends, name) = (spec.backends().to_vec(), &spec.name);
        for address in self.backend_rm.iter().map(ToString::to_string) {
            ensure!(
                spec.backends().iter().any(|it| it.address == address),
                "service {name} has no backend {address}: see `shoal service ps {name}`"
            );
            backends.retain(|it| it.address != address);
        }
        for added in &self.backend_add {
            backends.retain(|it| it.address != added.address);
            backends.push(added.clone());
        }
        ensure!(
            !backends.is_empty() || !spec.image().is_empty(),
            "service {name} would have neither backends nor an image: use `shoal service rm {name}`"
        );
        external::sort(&mut backends);
        spec.edit_balancing(|it| it.backends = backends);
        Ok(())
    }
}
