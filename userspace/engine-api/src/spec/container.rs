//! What runs in a task: `TaskTemplate.ContainerSpec`.

use shoal_api as cluster;

use super::mount::Mount;
use super::{Texts, non_default, refuse, unless};
use crate::error::Error;
use crate::object::{Rest, object};

/// Permissions that hold where nothing is said: clients say them all the same.
const READ_ALL: u32 = 0o444;

object! {
    /// What runs.
    ContainerSpec {
        image: String = "Image",
        labels: Texts = "Labels",
        command: Vec<String> = "Command",
        args: Vec<String> = "Args",
        hostname: String = "Hostname",
        env: Vec<String> = "Env",
        dir: String = "Dir",
        user: String = "User",
        groups: Vec<String> = "Groups",
        init: Option<bool> = "Init",
        stop_signal: String = "StopSignal",
        tty: bool = "TTY",
        /// Which Shoal's tasks do not have.
        open_stdin: bool = "OpenStdin",
        read_only: bool = "ReadOnly",
        mounts: Vec<Mount> = "Mounts",
        stop_grace_period: Option<u64> = "StopGracePeriod",
        healthcheck: Option<HealthConfig> = "Healthcheck",
        hosts: Vec<String> = "Hosts",
        dns: Option<DnsConfig> = "DNSConfig",
        secrets: Vec<SecretReference> = "Secrets",
        configs: Vec<ConfigReference> = "Configs",
        isolation: String = "Isolation",
        sysctls: Texts = "Sysctls",
        cap_add: Vec<String> = "CapabilityAdd",
        cap_drop: Vec<String> = "CapabilityDrop",
        ulimits: Vec<Ulimit> = "Ulimits",
        oom_score_adj: i32 = "OomScoreAdj",
    }

    /// How a task's node finds out whether it can serve.
    HealthConfig {
        test: Vec<String> = "Test",
        interval: u64 = "Interval",
        timeout: u64 = "Timeout",
        start_period: u64 = "StartPeriod",
        start_interval: u64 = "StartInterval",
        retries: u64 = "Retries",
    }

    /// Name servers of the outside.
    DnsConfig {
        nameservers: Vec<String> = "Nameservers",
        search: Vec<String> = "Search",
        options: Vec<String> = "Options",
    }

    /// A limit of setrlimit(2).
    Ulimit {
        name: String = "Name" always,
        hard: i64 = "Hard" always,
        soft: i64 = "Soft" always,
    }

    /// A file of a task and whose it is.
    File {
        name: String = "Name" always,
        uid: String = "UID" always,
        gid: String = "GID" always,
        mode: Option<u32> = "Mode",
    }

    /// A secret as a file.
    SecretReference {
        file: Option<File> = "File",
        id: String = "SecretID" always,
        name: String = "SecretName" always,
    }

    /// A config as a file.
    ConfigReference {
        file: Option<File> = "File",
        id: String = "ConfigID" always,
        name: String = "ConfigName" always,
    }
}

impl ContainerSpec {
    /// As Docker shows it.
    pub fn of(spec: &cluster::ContainerSpec) -> Self {
        let spec = spec.clone();
        let secret = |it: &cluster::FileReference| SecretReference {
            file: Some(File::of(it)),
            id: it.id.clone(),
            name: it.name.clone(),
            ..SecretReference::default()
        };
        let config = |it: &cluster::FileReference| ConfigReference {
            file: Some(File::of(it)),
            id: it.id.clone(),
            name: it.name.clone(),
            ..ConfigReference::default()
        };
        let dns = |dns: cluster::DnsConfig| DnsConfig {
            nameservers: dns.nameservers,
            search: dns.search,
            options: dns.options,
            ..DnsConfig::default()
        };
        let ulimit = |limit: cluster::Ulimit| Ulimit {
            name: limit.name,
            hard: limit.hard,
            soft: limit.soft,
            ..Ulimit::default()
        };
        Self {
            image: spec.image,
            labels: spec.labels,
            command: spec.command,
            args: spec.args,
            hostname: spec.hostname,
            env: spec.env,
            dir: spec.dir,
            user: spec.user,
            groups: spec.groups,
            init: spec.init,
            stop_signal: spec.stop_signal,
            tty: spec.tty,
            read_only: spec.read_only,
            mounts: spec.mounts.iter().map(Mount::of).collect(),
            stop_grace_period: spec.stop_grace_period_ns,
            healthcheck: spec.healthcheck.map(HealthConfig::of),
            hosts: spec.hosts,
            // Users' templates look into it, whether there is something or not.
            dns: Some(dns(spec.dns.unwrap_or_default())),
            secrets: spec.secrets.iter().map(secret).collect(),
            configs: spec.configs.iter().map(config).collect(),
            isolation: "default".into(),
            sysctls: spec.sysctls,
            cap_add: spec.cap_add,
            cap_drop: spec.cap_drop,
            ulimits: spec.ulimits.into_iter().map(ulimit).collect(),
            oom_score_adj: spec.oom_score_adj,
            ..Self::default()
        }
    }

    /// As the cluster keeps it, without a login for the image's registry.
    ///
    /// # Errors
    /// It asks for what Shoal has not.
    pub fn into_cluster(self) -> Result<cluster::ContainerSpec, Error> {
        refuse(&self.rest, "ContainerSpec", &["Privileges", "CredentialSpec"])?;
        if !matches!(self.isolation.as_str(), "" | "default") {
            return Err(Error::missing("ContainerSpec.Isolation is for Windows nodes"));
        }
        let dns = self.dns.unwrap_or_default();
        let dns = cluster::DnsConfig {
            nameservers: dns.nameservers,
            search: dns.search,
            options: dns.options,
        };
        let ulimit = |it: Ulimit| cluster::Ulimit { name: it.name, soft: it.soft, hard: it.hard };
        let secrets = self.secrets.into_iter().map(|it| (it.file, it.id, it.name, it.rest));
        let configs = self.configs.into_iter().map(|it| (it.file, it.id, it.name, it.rest));
        let files = |what: &'static str| {
            move |(file, id, name, rest): (Option<File>, String, String, Rest)| {
                refuse(&rest, "ContainerSpec.Configs", &["Runtime"])?;
                let malformed = || Error::bad(format!("malformed file {what} reference"));
                file.ok_or_else(malformed)?.into_cluster(id, name)
            }
        };
        Ok(cluster::ContainerSpec {
            image: self.image,
            command: self.command,
            args: self.args,
            env: self.env,
            dir: self.dir,
            stop_grace_period_ns: self.stop_grace_period,
            user: self.user,
            groups: self.groups,
            hostname: self.hostname,
            labels: self.labels,
            mounts: self.mounts.into_iter().map(Mount::into_cluster).collect::<Result<_, _>>()?,
            stop_signal: self.stop_signal,
            hosts: self.hosts,
            dns: non_default(dns),
            tty: self.tty,
            read_only: self.read_only,
            init: self.init,
            ulimits: self.ulimits.into_iter().map(ulimit).collect(),
            cap_add: self.cap_add,
            cap_drop: self.cap_drop,
            sysctls: self.sysctls,
            oom_score_adj: self.oom_score_adj,
            secrets: secrets.map(files("secret")).collect::<Result<_, _>>()?,
            configs: configs.map(files("config")).collect::<Result<_, _>>()?,
            pull_options: None,
            healthcheck: self.healthcheck.map(HealthConfig::into_cluster).and_then(non_default),
        })
    }
}

impl HealthConfig {
    fn of(health: cluster::HealthConfig) -> Self {
        Self {
            test: health.test,
            interval: health.interval_ns,
            timeout: health.timeout_ns,
            start_period: health.start_period_ns,
            start_interval: health.start_interval_ns,
            retries: health.retries,
            ..Self::default()
        }
    }

    fn into_cluster(self) -> cluster::HealthConfig {
        cluster::HealthConfig {
            test: self.test,
            interval_ns: self.interval,
            timeout_ns: self.timeout,
            retries: self.retries,
            start_period_ns: self.start_period,
            start_interval_ns: self.start_interval,
        }
    }
}

impl File {
    fn of(reference: &cluster::FileReference) -> Self {
        Self {
            name: reference.target.clone(),
            uid: reference.uid.to_string(),
            gid: reference.gid.to_string(),
            mode: Some(reference.mode_bits()),
            ..Self::default()
        }
    }

    /// Docker's owners are texts.
    fn into_cluster(self, id: String, name: String) -> Result<cluster::FileReference, Error> {
        let number = |text: &str| match text {
            "" => Ok(0),
            text => {
                text.parse().map_err(|_| Error::bad(format!("invalid owner {text:?} of {name}")))
            }
        };
        let (uid, gid) = (number(&self.uid)?, number(&self.gid)?);
        let mode = self.mode.and_then(|mode| unless(mode, READ_ALL));
        Ok(cluster::FileReference { id, name, target: self.name, uid, gid, mode })
    }
}
