//! The flag `--security-opt`, as `docker run` has it.

use anyhow::{Context as _, anyhow};
use shoal_api::{ContainerSpec, Privileges, SeccompMode};

/// Flags for a container's privileges.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
#[group(skip)]
pub struct Flags {
    /// Set a security option: no-new-privileges, seccomp=unconfined, seccomp=FILE (needs a Docker
    /// Engine), apparmor=unconfined, label=disable or label=type:NAME; reset removes all.
    /// Repeatable.
    #[arg(long, value_name = "OPTION")]
    security_opt: Vec<String>,
}

impl Flags {
    /// Writes what was given into a spec.
    ///
    /// # Errors
    /// An option is unknown, or a profile cannot be read.
    pub fn apply(&self, spec: &mut ContainerSpec) -> anyhow::Result<()> {
        for option in &self.security_opt {
            if option == "reset" {
                spec.privileges = None;
            } else {
                set(spec.privileges.get_or_insert_default(), option)
                    .with_context(|| format!("invalid --security-opt {option:?}"))?;
            }
        }
        Ok(())
    }
}

fn set(privileges: &mut Privileges, option: &str) -> anyhow::Result<()> {
    let Err(why) = privileges.set(option) else { return Ok(()) };
    let Some(("seccomp", path)) = option.split_once(['=', ':']) else { return Err(anyhow!(why)) };
    let profile: serde_json::Value = serde_json::from_slice(&std::fs::read(path)?)?;
    // Without its indentation, since every task carries it.
    privileges.use_seccomp(SeccompMode::Custom, profile.to_string().into_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_add_to_those_of_the_spec_until_they_are_reset() {
        let mut spec = ContainerSpec::default();
        let mut apply = |option: &str| {
            Flags { security_opt: vec![option.to_owned()] }.apply(&mut spec)?;
            anyhow::Ok(spec.privileges.clone())
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "{\n  \"defaultAction\": \"SCMP_ACT_LOG\"\n}").unwrap();
        apply("no-new-privileges").unwrap();
        let both = apply(&format!("seccomp={}", file.path().display())).unwrap().unwrap();
        assert_eq!((both.no_new_privileges, both.seccomp()), (true, SeccompMode::Custom));
        assert_eq!(both.seccomp_profile, br#"{"defaultAction":"SCMP_ACT_LOG"}"#);
        assert_eq!(apply("reset").unwrap(), None);
        let error = format!("{:#}", apply("apparmor=own").unwrap_err());
        assert_eq!(
            error,
            "invalid --security-opt \"apparmor=own\": use apparmor=default or unconfined"
        );
    }
}
