//! Security options in the words of `docker run --security-opt`, which Compose files share.
//!
//! A custom seccomp profile is data, and has no such word here.
//!
//! Source: moby, daemon/daemon_unix.go, `parseSecurityOpt`.

use crate::{AppArmorMode, Privileges, SeLinuxContext, SeccompMode};

impl Privileges {
    /// Sets one option, such as `no-new-privileges` or `seccomp=unconfined`.
    ///
    /// # Errors
    /// One sentence about what to write instead.
    pub fn set(&mut self, option: &str) -> Result<(), &'static str> {
        match option.split_once(['=', ':']).unwrap_or((option, "")) {
            ("no-new-privileges", "" | "true" | "True" | "1") => self.no_new_privileges = true,
            ("no-new-privileges", "false" | "False" | "0") => self.no_new_privileges = false,
            ("no-new-privileges", _) => return Err("use no-new-privileges=true or false"),
            ("seccomp", "unconfined") => self.use_seccomp(SeccompMode::Unconfined, Vec::new()),
            ("seccomp", "builtin" | "default") => {
                self.use_seccomp(SeccompMode::Default, Vec::new());
            }
            ("seccomp", _) => {
                return Err(
                    "set a profile with `shoal service update --security-opt seccomp=FILE`",
                );
            }
            ("apparmor", "unconfined") => self.set_apparmor(AppArmorMode::Disabled),
            ("apparmor", "docker-default" | "default") => self.set_apparmor(AppArmorMode::Default),
            ("apparmor", _) => return Err("use apparmor=default or unconfined"),
            ("label", label) => {
                let mut context = self.selinux.clone().unwrap_or_default();
                context.set(label)?;
                self.selinux = Some(context);
            }
            _ => return Err("use no-new-privileges, seccomp, apparmor or label"),
        }
        Ok(())
    }

    /// Sets the seccomp mode, and the profile that goes with it.
    pub fn use_seccomp(&mut self, mode: SeccompMode, profile: Vec<u8>) {
        self.set_seccomp(mode);
        self.seccomp_profile = profile;
    }

    /// The options that differ from a task's defaults, but for a custom seccomp profile.
    #[must_use]
    pub fn options(&self) -> Vec<String> {
        let flags = [
            (self.no_new_privileges, "no-new-privileges=true"),
            (self.seccomp() == SeccompMode::Unconfined, "seccomp=unconfined"),
            (self.apparmor() == AppArmorMode::Disabled, "apparmor=unconfined"),
            (self.selinux.as_ref().is_some_and(|it| it.disable), "label=disable"),
        ];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, it)| it.to_owned());
        let parts = self.selinux.iter().flat_map(SeLinuxContext::parts);
        let parts = parts.filter(|(_, value)| !value.is_empty());
        flags.chain(parts.map(|(name, value)| format!("label={name}:{value}"))).collect()
    }

    /// Whether a task with these runs like one without any.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.seccomp() != SeccompMode::Custom && self.options().is_empty()
    }
}

impl SeLinuxContext {
    /// The names and values of the label's parts.
    pub(crate) fn parts(&self) -> [(&'static str, &str); 4] {
        [("user", &self.user), ("role", &self.role), ("type", &self.r#type), ("level", &self.level)]
    }

    fn set(&mut self, label: &str) -> Result<(), &'static str> {
        match label.split_once(':').unwrap_or((label, "")) {
            ("disable" | "disabled", "") => self.disable = true,
            ("user", user) => user.clone_into(&mut self.user),
            ("role", role) => role.clone_into(&mut self.role),
            ("type", kind) => kind.clone_into(&mut self.r#type),
            ("level", level) => level.clone_into(&mut self.level),
            _ => return Err("use label=disable, or label=user:NAME, role:, type: or level:"),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(given: &str) -> Result<String, &'static str> {
        let mut privileges = Privileges::default();
        given.split(' ').try_for_each(|option| privileges.set(option))?;
        Ok(privileges.options().join(" "))
    }

    #[test]
    fn options_are_read_with_either_separator_and_the_last_one_counts() {
        assert_eq!(
            options("no-new-privileges seccomp:unconfined apparmor=unconfined").unwrap(),
            "no-new-privileges=true seccomp=unconfined apparmor=unconfined"
        );
        assert_eq!(
            options("label:level:s0:c1,c2 label=disable").unwrap(),
            "label=disable label=level:s0:c1,c2"
        );
        let undone = "no-new-privileges:true no-new-privileges=false seccomp=unconfined \
                      seccomp=builtin apparmor=default";
        assert_eq!(options(undone).unwrap(), "");
        for wrong in ["", "no-new-privileges=maybe", "apparmor=own", "label=x", "seccomp=a.json"] {
            assert!(options(wrong).is_err(), "{wrong}");
        }
    }
}
