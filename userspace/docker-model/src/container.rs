//! The container of a task: `TaskTemplate.ContainerSpec`.

use shoal_api::FileReference;

use crate::convert::{List, NeverNull, Optional, mirror, unless};
use crate::device::{Device, Devices};
use crate::error::{Error, refuse};
use crate::mount::Mount;
use crate::privileges::Privileges;
use crate::{Rest, Texts, object};

/// The default permissions of a secret or config, which clients send explicitly.
const READ_ALL: u32 = 0o444;

mirror! {
    /// The process of a task, and its environment.
    struct ContainerSpec for ContainerSpec {
        image: String = "Image", compose "image";
        labels: Texts = "Labels";
        command: Vec<String> = "Command", compose "entrypoint";
        args: Vec<String> = "Args", compose "command";
        hostname: String = "Hostname", compose "hostname";
        env: Vec<String> = "Env", compose "environment";
        dir: String = "Dir", compose "working_dir";
        user: String = "User", compose "user";
        groups: Vec<String> = "Groups", compose "group_add";
        privileges: Option<Privileges> = "Privileges", via Optional;
        init: Option<bool> = "Init", compose "init";
        stop_signal: String = "StopSignal", compose "stop_signal";
        tty: bool = "TTY", compose "tty";
        open_stdin: bool = "OpenStdin", compose "stdin_open";
        read_only: bool = "ReadOnly", compose "read_only";
        mounts: Vec<Mount> = "Mounts", via List;
        stop_grace_period_ns: Option<u64> = "StopGracePeriod";
        healthcheck: Option<HealthConfig> = "Healthcheck", via Optional;
        hosts: Vec<String> = "Hosts";
        dns: Option<DnsConfig> = "DNSConfig", via NeverNull;
        secrets: Vec<SecretReference> = "Secrets", via List;
        configs: Vec<ConfigReference> = "Configs", via List;
        sysctls: Texts = "Sysctls", since 40, compose "sysctls";
        cap_add: Vec<String> = "CapabilityAdd", since 41, compose "cap_add";
        cap_drop: Vec<String> = "CapabilityDrop", since 41, compose "cap_drop";
        ulimits: Vec<Ulimit> = "Ulimits", via List, since 41;
        oom_score_adj: i32 = "OomScoreAdj", since 46, compose "oom_score_adj";
        devices: Option<Vec<Device>> = "Devices", via Devices;
    }
    docker_only { isolation: String = "Isolation" => "default".into(); }
    // The registry login comes in a header, and is never shown. A label sets the other.
    stored_only { pull_options, api_read_only }
    check check_container;

    /// A health check.
    struct HealthConfig for HealthConfig {
        test: Vec<String> = "Test", compose "test";
        interval_ns: u64 = "Interval";
        timeout_ns: u64 = "Timeout";
        start_period_ns: u64 = "StartPeriod";
        start_interval_ns: u64 = "StartInterval", since 44;
        retries: u64 = "Retries", compose "retries";
    }

    /// The settings of resolv.conf.
    struct DnsConfig for DnsConfig {
        nameservers: Vec<String> = "Nameservers";
        search: Vec<String> = "Search";
        options: Vec<String> = "Options";
    }

    /// A limit of setrlimit(2).
    struct Ulimit for Ulimit {
        name: String = "Name" always;
        hard: i64 = "Hard" always;
        soft: i64 = "Soft" always;
    }
}

object! {
    /// The path, owner and permissions of a secret or config in a task.
    File {
        name: String = "Name" always,
        uid: String = "UID" always,
        gid: String = "GID" always,
        mode: Option<u32> = "Mode",
    }
}

/// Secrets and configs differ only in the names of two fields.
macro_rules! file_reference {
    ($name:ident, $kind:literal, $id:literal, $title:literal) => {
        object! {
            #[doc = concat!("A ", $kind, " that a task reads as a file.")]
            $name {
                file: Option<File> = "File",
                id: String = $id always,
                name: String = $title always,
            }
        }

        impl From<FileReference> for $name {
            fn from(stored: FileReference) -> Self {
                let mode = Some(stored.mode_bits());
                let FileReference { id, name, target, uid, gid, mode: _ } = stored;
                let (uid, gid) = (uid.to_string(), gid.to_string());
                let file = File { name: target, uid, gid, mode, rest: Rest::new() };
                Self { file: Some(file), id, name, rest: Rest::new() }
            }
        }

        impl TryFrom<$name> for FileReference {
            type Error = Error;

            fn try_from($name { file, id, name, rest }: $name) -> Result<Self, Error> {
                refuse(&rest, "ContainerSpec.Configs", &["Runtime"])?;
                let malformed = || Error::Invalid(format!("malformed file {} reference", $kind));
                let File { name: target, uid, gid, mode, rest: _ } = file.ok_or_else(malformed)?;
                let (uid, gid) = (owner(&uid, &name)?, owner(&gid, &name)?);
                let mode = mode.and_then(|mode| unless(mode, READ_ALL));
                Ok(Self { id, name, target, uid, gid, mode })
            }
        }
    };
}
file_reference!(SecretReference, "secret", "SecretID", "SecretName");
file_reference!(ConfigReference, "config", "ConfigID", "ConfigName");

fn check_container(spec: &ContainerSpec) -> Result<(), Error> {
    match spec.isolation.as_str() {
        "" | "default" => Ok(()),
        _ => Err(Error::Unsupported(
            "ContainerSpec.Isolation is supported only on Windows nodes".into(),
        )),
    }
}

/// Docker sends user and group ids as strings.
fn owner(id: &str, file: &str) -> Result<u32, Error> {
    match id {
        "" => Ok(0),
        id => id.parse().map_err(|_| Error::Invalid(format!("invalid owner {id:?} of {file}"))),
    }
}
