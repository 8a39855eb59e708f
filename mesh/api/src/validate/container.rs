//! Checks a container's spec.
//!
//! The task's node fills in placeholders. So if a text begins with one, only that node can tell
//! whether it is a path.
//!
//! Source: `SwarmKit`, manager/controlapi/service.go; moby, opts and
//! daemon/cluster/executor/container/validate.go, for the texts.

use std::net::IpAddr;

use super::devices::{self, InvalidDevice, InvalidPrivileges};
use super::mounts::{self, InvalidMount};
use crate::{ContainerSpec, DnsConfig, HealthConfig, Reference, Ulimit, linux};

/// Longest host name that sethostname(2) accepts, in bytes.
const HOSTNAME_MAX: usize = 64;

/// Why a container's spec is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the fields are")]
pub enum InvalidContainer {
    /// The spec names no image.
    #[error("image reference must be provided")]
    NoImage,
    /// Not a possible image name.
    #[error("{image:?} is not a valid repository/tag")]
    Image { image: String },
    /// An environment variable without a name.
    #[error("invalid environment variable {entry:?}: use NAME=value")]
    Env { entry: String },
    /// Texts that a process is started with end at the first zero byte.
    #[error("{field} must not contain a NUL byte")]
    Zero {
        /// The field with the zero byte.
        field: &'static str,
    },
    /// Not an absolute path.
    #[error("the working directory '{dir}' is invalid, it needs to be an absolute path")]
    Dir { dir: String },
    /// Not `USER[:GROUP]`.
    #[error("invalid user {user:?}: use NAME|UID[:GROUP|GID]")]
    User { user: String },
    /// A group without a name.
    #[error("invalid group {group:?}")]
    Group { group: String },
    /// Too long, or not one word of /etc/hosts.
    #[error("invalid hostname format: {hostname}")]
    Hostname { hostname: String },
    /// A mount is refused.
    #[error(transparent)]
    Mount(#[from] InvalidMount),
    /// A device is refused.
    #[error(transparent)]
    Device(#[from] InvalidDevice),
    /// A security option is refused.
    #[error(transparent)]
    Privileges(#[from] InvalidPrivileges),
    /// Linux has no such signal.
    #[error("invalid signal: {signal}")]
    Signal { signal: String },
    /// Not `ADDRESS NAME...`.
    #[error("bad format for add-host: {line:?}")]
    Host { line: String },
    /// The line does not begin with an address.
    #[error("invalid IP address in add-host: {addr:?}")]
    HostAddress { addr: String },
    /// The name server is not an address.
    #[error("IP address is not correctly formatted: {addr}")]
    Nameserver { addr: String },
    /// A search domain or option with a blank or line break would be read as two.
    #[error("{word:?} is not a valid DNS {what}")]
    Dns {
        /// `search domain`, `option`.
        what: &'static str,
        word: String,
    },
    /// Linux has no such limit, or Docker does not set it.
    #[error("invalid ulimit type: {name}")]
    UlimitName { name: String },
    /// The limit is set twice.
    #[error("duplicate ulimit: {name}")]
    UlimitTwice { name: String },
    /// A negative limit other than -1, which means no limit.
    #[error("invalid ulimit {name}={soft}:{hard}: use -1 for no limit")]
    UlimitNegative { name: String, soft: i64, hard: i64 },
    /// The soft limit is above the hard one, which the kernel refuses.
    #[error(
        "ulimit soft limit must be less than or equal to hard limit: soft: -1 (unlimited), hard: \
         {hard}"
    )]
    UlimitEndless { hard: i64 },
    /// The soft limit is above the hard one, which the kernel refuses.
    #[error("ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}")]
    UlimitOrder { soft: i64, hard: i64 },
    /// Linux has no such capability.
    #[error("unknown capability: {name:?}")]
    Capability { name: String },
    /// The parameter is not the task's own: it would change the host.
    #[error("sysctl '{name}={value}' is not allowed")]
    Sysctl { name: String, value: String },
    /// The kernel does not accept this value.
    #[error("Invalid value {value}, range for oom score adj is [-1000, 1000]")]
    OomScore { value: i32 },
    /// A label without a name.
    #[error("labels must have a name")]
    Label,
    /// `CMD` or `CMD-SHELL` without a command.
    #[error("invalid health check {test:?}: the command is missing")]
    HealthTest { test: Vec<String> },
    /// Shorter than Docker allows.
    #[error("{field} in Healthcheck cannot be less than 1ms")]
    HealthTime {
        /// `Interval`, `Timeout`, `StartPeriod` or `StartInterval`.
        field: &'static str,
    },
}

/// Checks the whole spec of a container.
pub(super) fn check(container: &ContainerSpec) -> Result<(), InvalidContainer> {
    // Without `..`, so that a new field does not compile until it is handled.
    let ContainerSpec {
        env,
        dir,
        labels,
        mounts,
        stop_signal,
        hosts,
        cap_add,
        cap_drop,
        sysctls,
        oom_score_adj,
        healthcheck,
        devices,
        privileges,
        // Checked by a function of their own, or with the rest of the service.
        image: _,
        command: _,
        args: _,
        user: _,
        groups: _,
        hostname: _,
        dns: _,
        ulimits: _,
        secrets: _,
        configs: _,
        pull_options: _,
        // Any value is valid.
        stop_grace_period_ns: _,
        tty: _,
        read_only: _,
        init: _,
        open_stdin: _,
        api_read_only: _,
    } = container;
    image(&container.image)?;
    no_zero(container)?;
    if let Some(entry) = env.iter().find(|it| it.is_empty() || it.starts_with('=')) {
        return Err(InvalidContainer::Env { entry: entry.clone() });
    }
    if !dir.is_empty() && !dir.starts_with('/') {
        return Err(InvalidContainer::Dir { dir: dir.clone() });
    }
    user(container)?;
    hostname(&container.hostname)?;
    mounts::check(mounts)?;
    devices::check(devices)?;
    privileges.as_ref().map_or(Ok(()), devices::privileges)?;
    if !stop_signal.is_empty() && linux::signal(stop_signal).is_none() {
        return Err(InvalidContainer::Signal { signal: stop_signal.clone() });
    }
    hosts.iter().try_for_each(|line| host(line))?;
    container.dns.as_ref().map_or(Ok(()), dns)?;
    ulimits(&container.ulimits)?;
    let mut capabilities = cap_add.iter().chain(cap_drop);
    if let Some(name) = capabilities.find(|name| linux::capability(name).is_none()) {
        return Err(InvalidContainer::Capability { name: name.clone() });
    }
    let sysctl = sysctls.iter().find(|(name, _)| !linux::is_namespaced_sysctl(name));
    if let Some((name, value)) = sysctl {
        return Err(InvalidContainer::Sysctl { name: name.clone(), value: value.clone() });
    }
    if !(-1_000..=1_000).contains(oom_score_adj) {
        return Err(InvalidContainer::OomScore { value: *oom_score_adj });
    }
    if labels.keys().any(String::is_empty) {
        return Err(InvalidContainer::Label);
    }
    healthcheck.as_ref().map_or(Ok(()), health)
}

fn health(config: &HealthConfig) -> Result<(), InvalidContainer> {
    let words: Vec<&str> = config.test.iter().map(String::as_str).collect();
    if matches!(words[..], ["CMD" | "CMD-SHELL"]) {
        return Err(InvalidContainer::HealthTest { test: config.test.clone() });
    }
    let times = [
        ("Interval", config.interval_ns),
        ("Timeout", config.timeout_ns),
        ("StartPeriod", config.start_period_ns),
        ("StartInterval", config.start_interval_ns),
    ];
    match times.into_iter().find(|(_, ns)| (1..1_000_000).contains(ns)) {
        Some((field, _)) => Err(InvalidContainer::HealthTime { field }),
        None => Ok(()),
    }
}

fn image(image: &str) -> Result<(), InvalidContainer> {
    if image.is_empty() {
        return Err(InvalidContainer::NoImage);
    }
    // Either a directory of the node, or a name that a registry can have.
    let is_directory = image.strip_prefix("rootfs:").is_some_and(|dir| dir.starts_with('/'));
    if is_directory || Reference::parse(image).is_ok() {
        return Ok(());
    }
    Err(InvalidContainer::Image { image: image.to_owned() })
}

fn no_zero(container: &ContainerSpec) -> Result<(), InvalidContainer> {
    let one = |field, text: &String| (field, text.contains('\0'));
    let many = |field, texts: &[String]| (field, texts.iter().any(|text| text.contains('\0')));
    let map = |field, texts: &std::collections::BTreeMap<String, String>| {
        (field, texts.iter().any(|(key, value)| key.contains('\0') || value.contains('\0')))
    };
    let fields = [
        one("image", &container.image),
        many("command", &container.command),
        many("args", &container.args),
        many("env", &container.env),
        one("dir", &container.dir),
        one("hostname", &container.hostname),
        map("sysctls", &container.sysctls),
        map("labels", &container.labels),
        many("health check", container.healthcheck.as_ref().map_or(&[], |check| &check.test)),
    ];
    match fields.into_iter().find(|(_, has_zero)| *has_zero) {
        Some((field, _)) => Err(InvalidContainer::Zero { field }),
        None => Ok(()),
    }
}

fn user(container: &ContainerSpec) -> Result<(), InvalidContainer> {
    let word = |name: &str| !name.is_empty() && !name.contains([':', '\n', '\0']);
    let user = &container.user;
    if !user.is_empty() && !user.splitn(2, ':').all(word) {
        return Err(InvalidContainer::User { user: user.clone() });
    }
    match container.groups.iter().find(|group| !word(group)) {
        Some(group) => Err(InvalidContainer::Group { group: group.clone() }),
        None => Ok(()),
    }
}

fn hostname(hostname: &str) -> Result<(), InvalidContainer> {
    // Docker takes more than DNS names, such as `app.` from `app.$DOMAIN` without the variable.
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.:@".contains(c);
    // The length of a name with placeholders is checked when they are filled in.
    if hostname.is_empty() || hostname.contains("{{") {
        return Ok(());
    }
    if hostname.len() <= HOSTNAME_MAX && hostname.chars().all(plain) {
        return Ok(());
    }
    Err(InvalidContainer::Hostname { hostname: hostname.to_owned() })
}

/// Checks a line for /etc/hosts.
fn host(line: &str) -> Result<(), InvalidContainer> {
    let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
    let (addr, names) = (words.next(), words.collect::<Vec<_>>());
    let plain = |name: &&str| !name.contains(|c: char| c.is_control() || c == '#' || c == ':');
    let Some(addr) = addr.filter(|_| !names.is_empty() && names.iter().all(plain)) else {
        return Err(InvalidContainer::Host { line: line.to_owned() });
    };
    match addr.parse::<IpAddr>() {
        Ok(_) => Ok(()),
        Err(_) if addr == crate::HOST_GATEWAY => Ok(()),
        Err(_) => Err(InvalidContainer::HostAddress { addr: addr.to_owned() }),
    }
}

fn dns(dns: &DnsConfig) -> Result<(), InvalidContainer> {
    if let Some(addr) = dns.nameservers.iter().find(|addr| addr.parse::<IpAddr>().is_err()) {
        return Err(InvalidContainer::Nameserver { addr: addr.clone() });
    }
    let bad = |word: &&String| {
        word.is_empty() || word.contains(|c: char| c.is_whitespace() || c.is_control())
    };
    let search = dns.search.iter().find(bad).map(|word| ("search domain", word));
    match search.or_else(|| dns.options.iter().find(bad).map(|word| ("option", word))) {
        Some((what, word)) => Err(InvalidContainer::Dns { what, word: word.clone() }),
        None => Ok(()),
    }
}

fn ulimits(ulimits: &[Ulimit]) -> Result<(), InvalidContainer> {
    for (index, Ulimit { name, soft, hard }) in ulimits.iter().enumerate() {
        let (name, soft, hard) = (name.clone(), *soft, *hard);
        if linux::rlimit(&name).is_none() {
            return Err(InvalidContainer::UlimitName { name });
        }
        if ulimits[..index].iter().any(|before| before.name == name) {
            return Err(InvalidContainer::UlimitTwice { name });
        }
        if soft < -1 || hard < -1 {
            return Err(InvalidContainer::UlimitNegative { name, soft, hard });
        }
        if hard != -1 && soft == -1 {
            return Err(InvalidContainer::UlimitEndless { hard });
        }
        if hard != -1 && soft > hard {
            return Err(InvalidContainer::UlimitOrder { soft, hard });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_edit(edit: impl FnOnce(&mut ContainerSpec), expected: &str) {
        let mut spec = ContainerSpec { image: "rootfs:/".into(), ..ContainerSpec::default() };
        edit(&mut spec);
        let got = check(&spec).err().map(|invalid| invalid.to_string());
        assert_eq!(got.unwrap_or_default(), expected, "{spec:?}");
    }

    fn ulimit(name: &str, soft: i64, hard: i64) -> Ulimit {
        Ulimit { name: name.into(), soft, hard }
    }

    #[test]
    fn a_full_container_is_accepted() {
        check_edit(
            |spec| {
                spec.command = vec!["/bin/sh".into()];
                spec.env = vec!["A=b=c".into(), "EMPTY=".into()];
                spec.dir = "/srv".into();
                spec.user = "www-data:33".into();
                spec.groups = vec!["adm".into(), "1000".into()];
                spec.hostname = "{{.Node.Hostname}}-{{.Task.Slot}}".into();
                spec.stop_signal = "SIGQUIT".into();
                spec.hosts = vec![
                    "10.0.0.1 db db.local".into(),
                    "::1\tme".into(),
                    "host-gateway host".into(),
                ];
                spec.dns = Some(DnsConfig {
                    nameservers: vec!["9.9.9.9".into(), "2620:fe::fe".into()],
                    search: vec!["example.com".into()],
                    options: vec!["ndots:2".into()],
                });
                spec.ulimits = vec![ulimit("nofile", 10, 20), ulimit("core", -1, -1)];
                spec.cap_add = vec!["NET_ADMIN".into(), "cap_sys_time".into()];
                spec.cap_drop = vec!["ALL".into()];
                spec.sysctls.insert("net.core.somaxconn".into(), "1024".into());
                spec.oom_score_adj = -1_000;
            },
            "",
        );
    }

    #[test]
    fn an_image_must_be_one_that_can_be() {
        check_edit(|spec| spec.image.clear(), "image reference must be provided");
        for image in ["nginx", "host:5000/team/app:1.2", "rootfs:/srv/Root"] {
            check_edit(|spec| spec.image = image.into(), "");
        }
        for image in ["Nginx", "rootfs:", "a b"] {
            let text = format!("{image:?} is not a valid repository/tag");
            check_edit(|spec| spec.image = image.into(), &text);
        }
    }

    #[test]
    fn texts_of_a_process_hold_no_zero() {
        check_edit(|spec| spec.args = vec!["a\0b".into()], "args must not contain a NUL byte");
        check_edit(|spec| spec.env = vec!["A=\0".into()], "env must not contain a NUL byte");
    }

    #[test]
    fn who_and_where_it_runs_is_well_formed() {
        let env = "invalid environment variable \"=x\": use NAME=value";
        check_edit(|spec| spec.env = vec!["=x".into()], env);
        let dir = "the working directory 'srv' is invalid, it needs to be an absolute path";
        check_edit(|spec| spec.dir = "srv".into(), dir);
        for user in [":1", "a:", "a:b:c", "a\nb"] {
            let text = format!("invalid user {user:?}: use NAME|UID[:GROUP|GID]");
            check_edit(|spec| spec.user = user.into(), &text);
        }
        check_edit(|spec| spec.groups = vec![String::new()], "invalid group \"\"");
        check_edit(|spec| spec.hostname = "app.".into(), "");
        for hostname in ["a#b", "a\nb", "a b", "a/b"] {
            let text = format!("invalid hostname format: {hostname}");
            check_edit(|spec| spec.hostname = hostname.into(), &text);
        }
        check_edit(|spec| spec.stop_signal = "SIGFOO".into(), "invalid signal: SIGFOO");
        check_edit(
            |spec| drop(spec.labels.insert(String::new(), String::new())),
            "labels must have a name",
        );
    }

    #[test]
    fn lines_of_system_files_are_one_line_of_that_file() {
        check_edit(
            |spec| spec.hosts = vec!["10.0.0.1".into()],
            "bad format for add-host: \"10.0.0.1\"",
        );
        let line = "10.0.0.1 a\n10.0.0.2 b";
        let text = format!("bad format for add-host: {line:?}");
        check_edit(|spec| spec.hosts = vec![line.into()], &text);
        let text = "invalid IP address in add-host: \"db\"";
        check_edit(|spec| spec.hosts = vec!["db 10.0.0.1".into()], text);
        let with = |dns: DnsConfig| move |spec: &mut ContainerSpec| spec.dns = Some(dns);
        let dns = DnsConfig { nameservers: vec!["dns".into()], ..DnsConfig::default() };
        check_edit(with(dns), "IP address is not correctly formatted: dns");
        let dns = DnsConfig { search: vec!["a b".into()], ..DnsConfig::default() };
        check_edit(with(dns), "\"a b\" is not a valid DNS search domain");
        let dns = DnsConfig { options: vec![String::new()], ..DnsConfig::default() };
        check_edit(with(dns), "\"\" is not a valid DNS option");
    }

    #[test]
    fn ulimits_are_known_ordered_and_set_once() {
        let check = |limits: &[Ulimit], text: &str| {
            check_edit(|spec| spec.ulimits = limits.to_vec(), text);
        };
        check(&[ulimit("as", 1, 1)], "invalid ulimit type: as");
        check(&[ulimit("cpu", 1, 1), ulimit("cpu", 1, 1)], "duplicate ulimit: cpu");
        check(&[ulimit("cpu", -2, 1)], "invalid ulimit cpu=-2:1: use -1 for no limit");
        let text = "ulimit soft limit must be less than or equal to hard limit: 2 > 1";
        check(&[ulimit("cpu", 2, 1)], text);
        let text = "ulimit soft limit must be less than or equal to hard limit: soft: -1 (unlimited), hard: 1";
        check(&[ulimit("cpu", -1, 1)], text);
    }

    #[test]
    fn a_health_check_has_a_command_and_times_that_can_be_kept() {
        let check = |test: &[&str], ns, expected: &str| {
            let test = test.iter().map(|&word| word.to_owned()).collect();
            let config = HealthConfig { test, start_period_ns: ns, ..HealthConfig::default() };
            check_edit(|it| it.healthcheck = Some(config), expected);
        };
        check(&["CMD-SHELL", "pg_isready", "-U", "postgres"], 0, "");
        check(&["CMD"], 0, "invalid health check [\"CMD\"]: the command is missing");
        check(&["CMD", "true"], 999, "StartPeriod in Healthcheck cannot be less than 1ms");
    }

    #[test]
    fn what_the_kernel_does_not_know_or_share_is_refused() {
        check_edit(|spec| spec.cap_drop = vec!["ROOT".into()], "unknown capability: \"ROOT\"");
        check_edit(
            |spec| drop(spec.sysctls.insert("kernel.panic".into(), "1".into())),
            "sysctl 'kernel.panic=1' is not allowed",
        );
        let text = "Invalid value 1001, range for oom score adj is [-1000, 1000]";
        check_edit(|spec| spec.oom_score_adj = 1_001, text);
    }
}
