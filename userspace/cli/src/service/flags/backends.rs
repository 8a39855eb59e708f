//! The flags of `service update` for external backends.

use anyhow::ensure;
use shoal_api::external::{self, Location};
use shoal_api::{ExternalBackend, ServiceSpec};

/// `--backend-add` and `--backend-rm`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Add an external backend, or change its options:
    /// HOST[:PORT][,weight=N][,standby=N][,proxy=v2]. Weight 0 drains it. It keeps its standby and
    /// proxy options unless you name them, as with standby=0 or proxy=none. Repeatable.
    #[arg(long, value_name = "BACKEND")]
    backend_add: Vec<Added>,
    /// Remove an external backend. Its connections drain for --stop-grace-period, or 5m.
    /// Repeatable.
    #[arg(long, value_name = "ADDRESS")]
    backend_rm: Vec<Location>,
}

/// A value of `--backend-add`, and which options it names.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Added {
    backend: ExternalBackend,
    names_standby: bool,
    names_proxy: bool,
}

impl std::str::FromStr for Added {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = |option| text.split([',', ' ']).skip(1).any(|it| it.starts_with(option));
        let (names_standby, names_proxy) = (names("standby"), names("proxy"));
        Ok(Self { backend: text.parse()?, names_standby, names_proxy })
    }
}

impl Added {
    /// A change of weight must not promote a standby, or cost a server its PROXY header.
    fn in_place_of(&self, old: &ExternalBackend) -> ExternalBackend {
        let new = &self.backend;
        ExternalBackend {
            standby: if self.names_standby { new.standby } else { old.standby },
            proxy_protocol: if self.names_proxy { new.proxy_protocol } else { old.proxy_protocol },
            ..new.clone()
        }
    }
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
            let old = backends.extract_if(.., |it| it.address == added.backend.address).last();
            backends.push(added.in_place_of(&old.unwrap_or_default()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_keeps_the_standby_and_proxy_options_that_a_change_does_not_name() {
        let old = "10.1.0.5,weight=7,standby=2,proxy=v2".parse().unwrap();
        let after = |text: &str| text.parse::<Added>().unwrap().in_place_of(&old).to_string();
        assert_eq!(after("10.1.0.5,weight=0"), "10.1.0.5,weight=0,standby=2,proxy=v2");
        assert_eq!(after("10.1.0.5,standby=0"), "10.1.0.5,proxy=v2");
        assert_eq!(after("10.1.0.5,proxy=none"), "10.1.0.5,standby=2");
        assert!("10.1.0.5,proxy".parse::<Added>().unwrap_err().contains(",proxy=v2"));
    }
}
