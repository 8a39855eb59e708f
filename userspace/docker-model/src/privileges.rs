//! The security options of a container: `ContainerSpec.Privileges`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use shoal_api as cluster;
use shoal_api::{AppArmorMode, SeccompMode};

use crate::convert::{Adapter as _, Optional, mirror};
use crate::{Error, IsSet as _, Rest, object};

object! {
    /// What a task's processes may do.
    Privileges {
        credentials: Value = "CredentialSpec" always,
        selinux: Option<SeLinuxContext> = "SELinuxContext" always,
        seccomp: Option<Seccomp> = "Seccomp",
        apparmor: Option<AppArmor> = "AppArmor",
        no_new_privileges: bool = "NoNewPrivileges",
    }

    /// The filter of system calls.
    Seccomp {
        mode: String = "Mode",
        /// In base64.
        profile: String = "Profile",
    }

    /// The `AppArmor` profile.
    AppArmor { mode: String = "Mode", }
}

mirror! {
    /// The `SELinux` label.
    struct SeLinuxContext for SeLinuxContext {
        disable: bool = "Disable" always;
        user: String = "User" always;
        role: String = "Role" always;
        r#type: String = "Type" always;
        level: String = "Level" always;
    }
}

impl From<cluster::Privileges> for Privileges {
    fn from(stored: cluster::Privileges) -> Self {
        let cluster::Privileges { no_new_privileges, seccomp, seccomp_profile, apparmor, selinux } =
            stored;
        let (profile, rest) = (STANDARD.encode(seccomp_profile), Rest::new);
        Self {
            credentials: Value::Null,
            selinux: Optional::to_json(selinux),
            seccomp: seccomp.map(|mode| Seccomp {
                mode: SeccompMode::to_json(mode),
                profile,
                rest: rest(),
            }),
            apparmor: apparmor
                .map(|mode| AppArmor { mode: AppArmorMode::to_json(mode), rest: rest() }),
            no_new_privileges,
            rest: rest(),
        }
    }
}

impl TryFrom<Privileges> for cluster::Privileges {
    type Error = Error;

    fn try_from(json: Privileges) -> Result<Self, Error> {
        let Privileges { credentials, selinux, seccomp, apparmor, no_new_privileges, rest: _ } =
            json;
        if credentials.is_set() {
            let why = "ContainerSpec.Privileges.CredentialSpec is supported only on Windows nodes";
            return Err(Error::Unsupported(why.into()));
        }
        let profile = STANDARD.decode(seccomp.as_ref().map_or("", |it| &it.profile));
        let invalid = |error| Error::Invalid(format!("invalid JSON: Seccomp: Profile: {error}"));
        Ok(Self {
            no_new_privileges,
            seccomp: seccomp.map(|it| SeccompMode::to_stored(it.mode)).transpose()?,
            seccomp_profile: profile.map_err(invalid)?,
            apparmor: apparmor.map(|it| AppArmorMode::to_stored(it.mode)).transpose()?,
            selinux: Optional::to_stored(selinux)?,
        })
    }
}
