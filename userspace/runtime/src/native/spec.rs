//! Spec conversion: from a task to the shim's configuration, or to the reason why this executor
//! cannot run it.
//!
//! Whatever a spec asks for is done or refused with a sentence: nothing is left out silently.
//! Validation has looked at the spec before (`shoal_api::validate`), but placeholders were filled
//! in since, and a node may run another release than the managers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use shoal_api::linux::{self, Capability};
use shoal_api::{AppArmorMode, ContainerSpec, Privileges, SeccompMode, Task, template};
use shoal_images::Ready;
use shoal_shim::protocol::{self, Rlimit};

use super::options::Options;
use super::volumes::Mounted;
use super::{devices, log_config, mounts};
use crate::ExecutorError;
use crate::container::devices::available;
use crate::container::{etc, hostname, image_volumes, is_on_host, resource_variables};
use crate::file_limit;

/// Commands are looked for here, as in Docker.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// What Docker stops a container with.
const SIGTERM: i32 = 15;
/// Capabilities that a task has without `--cap-add`: Docker's.
const DEFAULT_CAPABILITIES: [u32; 14] = [
    0,  // chown
    1,  // dac_override
    3,  // fowner
    4,  // fsetid
    5,  // kill
    6,  // setgid
    7,  // setuid
    8,  // setpcap
    10, // net_bind_service
    13, // net_raw
    18, // sys_chroot
    27, // mknod
    29, // audit_write
    31, // setfcap
];
/// All that the kernel knows, and some that it may know one day.
const ALL_CAPABILITIES: u64 = u64::MAX;

/// What the shim is told; cgroups are the caller's to add.
///
/// * `container` - the task's, merged with its image's.
/// * `image` - what the task runs from, unless that is a directory of this host.
/// * `volumes` - by the index of their mount.
pub(super) fn config(
    task: &Task,
    container: &ContainerSpec,
    options: &Options,
    image: Option<&Ready>,
    volumes: &BTreeMap<usize, Mounted>,
) -> Result<protocol::Config, ExecutorError> {
    // Without `..`, so that a new field does not compile until it is handled.
    let ContainerSpec {
        command,
        args,
        user,
        groups,
        tty,
        read_only,
        init,
        oom_score_adj,
        privileges,
        open_stdin,
        // Converted below.
        image: _,
        env: _,
        dir: _,
        hostname: _,
        labels: _,
        mounts: _,
        stop_signal: _,
        ulimits: _,
        cap_add: _,
        cap_drop: _,
        sysctls: _,
        devices: _,
        api_read_only: _,
        // The agent applies these, whatever the runtime.
        stop_grace_period_ns: _,
        hosts: _,
        dns: _,
        secrets: _,
        configs: _,
        pull_options: _,
        healthcheck: _,
    } = container;
    let root = match image {
        Some(_) => PathBuf::new(),
        None => directory(&container.image, &options.state_dir)?,
    };
    let argv: Vec<String> = command.iter().chain(args).cloned().collect();
    if argv.is_empty() {
        return Err(refusal("no command specified"));
    }
    let stop_signal = stop_signal(container)
        .ok_or_else(|| ExecutorError(format!("invalid signal: {}", container.stop_signal)))?;
    let hostname = hostname(task, container, &options.node_name)?;
    let (capabilities, capabilities_needed) = capabilities(container)?;
    let privileges = privileges.clone().unwrap_or_default();
    check_privileges(&privileges)?;
    let mut labels = template::system_labels(task);
    labels.extend(container.labels.clone());
    let declared = image.and_then(|image| image.config.volumes.as_ref()).into_iter();
    let mut config = protocol::Config {
        env: environment(task, options, container, &hostname),
        hide: match image {
            Some(_) => Vec::new(),
            None => shoal_shim::inside(&root, &options.state_dir).into_iter().collect(),
        },
        // An overlay cannot hold its own changes: what is inside the image goes to memory.
        layer_on_disk: image.is_some() || !options.tasks_dir.starts_with(&root),
        layers: image.map(|image| image.layers.clone()).unwrap_or_default(),
        stop_signal,
        read_only: *read_only,
        root,
        argv,
        dir: container.dir.clone(),
        user: user.clone(),
        groups: groups.clone(),
        cgroups: Vec::new(),
        shim_cgroup: None,
        log: log_config::config(task, container, image, options)?,
        mounts: mounts::all(task, container, &options.state_dir, volumes)?,
        image_volumes: image_volumes::inside(&container.mounts, declared.flat_map(BTreeMap::keys)),
        devices: Vec::new(),
        files: Vec::new(),
        etc: etc::names(),
        tty: *tty,
        open_stdin: *open_stdin,
        init: init.unwrap_or_default(),
        rlimits: rlimits(container)?,
        capabilities,
        capabilities_needed,
        no_new_privileges: privileges.no_new_privileges,
        seccomp_unconfined: privileges.seccomp() == SeccompMode::Unconfined,
        apparmor: privileges.apparmor() == AppArmorMode::Default,
        sysctls: sysctls(container, is_on_host(task))?,
        host_network: is_on_host(task),
        oom_score_adj: *oom_score_adj,
        labels,
        hostname,
    };
    for device in available(&task.id, &container.devices, devices::resolve)? {
        device.add_to(&mut config);
    }
    // Outer ones first.
    config.mounts.sort_by_key(|mount| mount.target.components().count());
    Ok(config)
}

/// Why a task would be rejected for its root directory or the settings of its process.
pub(super) fn check(container: &ContainerSpec, state_dir: &Path) -> Result<(), ExecutorError> {
    if is_directory(&container.image) {
        directory(&container.image, state_dir)?;
    }
    capabilities(container)?;
    rlimits(container)?;
    sysctls(container, false).map(drop)
}

/// This runtime applies no SELinux labels, and ignores their options.
pub(super) fn check_privileges(privileges: &Privileges) -> Result<(), ExecutorError> {
    match privileges.seccomp() {
        SeccompMode::Default | SeccompMode::Unconfined => Ok(()),
        SeccompMode::Custom => {
            Err(refusal("a custom seccomp profile needs a node with a Docker Engine"))
        }
    }
}

/// The number of the signal that asks the task to stop; `None` when there is no such signal.
pub(super) fn stop_signal(container: &ContainerSpec) -> Option<i32> {
    match container.stop_signal.as_str() {
        "" => Some(SIGTERM),
        name => linux::signal(name).and_then(|number| number.try_into().ok()),
    }
}

/// Whether an image reference names a directory of this host.
pub fn is_directory(reference: &str) -> bool {
    reference.strip_prefix("rootfs:").is_some_and(|dir| dir.starts_with('/'))
}

/// The directory that an image reference names; what is in the daemon's own is no image.
fn directory(reference: &str, state_dir: &Path) -> Result<PathBuf, ExecutorError> {
    let missing = || ExecutorError(format!("No such image: {reference}"));
    let dir = reference.strip_prefix("rootfs:").filter(|dir| dir.starts_with('/'));
    let dir = Path::new(dir.ok_or_else(missing)?);
    // Resolved here, so that the daemon's directory is found inside it.
    let dir = dir.canonicalize().map_err(|_| missing())?;
    if dir.is_dir() && !dir.starts_with(state_dir) { Ok(dir) } else { Err(missing()) }
}

/// Defaults, then what every task is told about itself, then the spec's, which win.
fn environment(
    task: &Task,
    options: &Options,
    container: &ContainerSpec,
    hostname: &str,
) -> Vec<String> {
    let mut env = vec![
        PATH.to_owned(),
        format!("HOSTNAME={hostname}"),
        format!("SHOAL_TASK_ID={}", task.id),
        format!("SHOAL_TASK_NAME={}", task.name()),
        format!("SHOAL_NODE_ID={}", options.node_id),
        format!("SHOAL_NODE_NAME={}", options.node_name),
    ];
    env.extend(resource_variables(task));
    if container.tty {
        env.push("TERM=xterm".to_owned());
    }
    for entry in &container.env {
        // `NAME` alone takes the variable away, as in Docker.
        let name = entry.split('=').next().unwrap_or_default();
        env.retain(|old| old.split('=').next() != Some(name));
        if entry.contains('=') {
            env.push(entry.clone());
        }
    }
    env
}

/// What the task may have, and what of it the daemon must be able to give.
fn capabilities(container: &ContainerSpec) -> Result<(u64, u64), ExecutorError> {
    let mask = |names: &[String], what: &str| {
        names.iter().try_fold(0, |mask, name| match linux::capability(name) {
            Some(Capability::All) => Ok(ALL_CAPABILITIES),
            Some(Capability::One(number)) => Ok(mask | 1_u64 << number),
            None => Err(ExecutorError(format!("invalid {what}: unknown capability: {name:?}"))),
        })
    };
    let (add, drop) = (mask(&container.cap_add, "CapAdd")?, mask(&container.cap_drop, "CapDrop")?);
    let default = DEFAULT_CAPABILITIES.iter().fold(0, |mask, number| mask | 1_u64 << number);
    let (wanted, needed) = match (add, drop) {
        // Of all, what the daemon has itself; what is dropped counts.
        (ALL_CAPABILITIES, ALL_CAPABILITIES) => (ALL_CAPABILITIES, 0),
        (ALL_CAPABILITIES, drop) => (ALL_CAPABILITIES & !drop, 0),
        // What is added counts, also beside the same that is dropped.
        (add, drop) => (default & !drop | add, add),
    };
    Ok((wanted, needed))
}

fn rlimits(container: &ContainerSpec) -> Result<Vec<Rlimit>, ExecutorError> {
    let value = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    let wishes = container.ulimits.iter().map(|limit| {
        let unknown = || ExecutorError(format!("invalid ulimit type: {}", limit.name));
        let resource = linux::rlimit(&limit.name).ok_or_else(unknown)?;
        Ok(Rlimit { resource, soft: value(limit.soft), hard: value(limit.hard) })
    });
    let mut limits = wishes.collect::<Result<Vec<_>, ExecutorError>>()?;
    // The daemon's own is not meant for tasks.
    if let (Some(resource), Some((soft, hard))) = (linux::rlimit("nofile"), file_limit::of_tasks())
        && limits.iter().all(|limit| limit.resource != resource)
    {
        limits.push(Rlimit { resource, soft, hard });
    }
    Ok(limits)
}

/// * `on_host` - the task has no network of its own to set parameters of.
fn sysctls(
    container: &ContainerSpec,
    on_host: bool,
) -> Result<Vec<(String, String)>, ExecutorError> {
    let is_foreign =
        |name: &str| !linux::is_namespaced_sysctl(name) || (on_host && name.starts_with("net."));
    let foreign = container.sysctls.iter().find(|(name, _)| is_foreign(name));
    match foreign {
        Some((name, value)) => {
            Err(ExecutorError(format!("sysctl '{name}={value}' is not allowed")))
        }
        None => Ok(container.sysctls.clone().into_iter().collect()),
    }
}

fn refusal(text: &str) -> ExecutorError {
    ExecutorError(text.to_owned())
}

#[cfg(test)]
mod tests {
    use shoal_api::Mount;

    use super::*;
    use crate::api_socket::Socket;

    fn check_spec(change: impl FnOnce(&mut ContainerSpec), expected: &str) {
        let mut container = ContainerSpec {
            image: "rootfs:/".into(),
            command: vec!["x".into()],
            ..ContainerSpec::default()
        };
        change(&mut container);
        let task = Task { id: "t1".into(), ..Task::default() };
        let dir = tempfile::tempdir().unwrap();
        let images = shoal_images::Options {
            dir: dir.path().join("images"),
            insecure_registries: Vec::new(),
            registry_mirrors: Vec::new(),
            registry_certificates: "/nonexistent".into(),
            size_max: 0,
            prefer_local: true,
        };
        let images = shoal_images::Images::open(images).unwrap();
        let options = Options {
            tasks_dir: "/nowhere/tasks".into(),
            state_dir: "/nowhere".into(),
            shim_exe: PathBuf::new(),
            cgroup_root: None,
            images: images.clone(),
            node_id: String::new(),
            node_name: String::new(),
        };
        let got = config(&task, &container, &options, None, &BTreeMap::new());
        assert_eq!(got.map_err(|error| error.0), Err(expected.to_owned()));
    }

    #[test]
    fn an_image_is_a_directory_of_this_host() {
        let check = |reference: &str, expected: Result<&str, &str>| {
            let got =
                directory(reference, Path::new("/nowhere")).map_err(|error| error.to_string());
            assert_eq!(got, expected.map(PathBuf::from).map_err(str::to_owned));
        };
        check("rootfs:/", Ok("/"));
        check("rootfs:/nowhere/at/all", Err("No such image: rootfs:/nowhere/at/all"));
        check("rootfs:/proc/version", Err("No such image: rootfs:/proc/version"));
        check("nginx:latest", Err("No such image: nginx:latest"));
    }

    #[test]
    fn the_daemons_own_directory_is_no_image_and_not_bound() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().canonicalize().unwrap();
        let inside = state.join("certificates");
        std::fs::create_dir(&inside).unwrap();
        let link = state.with_extension("link");
        std::os::unix::fs::symlink(&inside, &link).unwrap();
        for path in [&state, &inside, &link] {
            let reference = format!("rootfs:{}", path.display());
            let missing = format!("No such image: {reference}");
            assert_eq!(directory(&reference, &state), Err(ExecutorError(missing)));
            let mount = Mount { source: path.display().to_string(), ..Mount::default() };
            let error = mounts::bind(&mount, Socket::Full, &state).unwrap_err().0;
            assert!(error.contains("is in the daemon's state directory"), "{error}");
        }
        std::fs::remove_file(link).unwrap();
    }

    #[test]
    fn what_cannot_be_done_is_refused_with_a_sentence() {
        check_spec(|it| it.stop_signal = "SIGNO".into(), "invalid signal: SIGNO");
        check_spec(|it| it.hostname = "a b".into(), "invalid hostname format: a b");
        check_spec(
            |it| it.cap_add = vec!["CAP_FLY".into()],
            "invalid CapAdd: unknown capability: \"CAP_FLY\"",
        );
        check_spec(
            |it| it.sysctls = [("kernel.panic".into(), "1".into())].into(),
            "sysctl 'kernel.panic=1' is not allowed",
        );
        let custom =
            Privileges { seccomp: Some(SeccompMode::Custom.into()), ..Privileges::default() };
        check_spec(
            |it| it.privileges = Some(custom),
            "a custom seccomp profile needs a node with a Docker Engine",
        );
        let ulimit = shoal_api::Ulimit { name: "as".into(), soft: 1, hard: 1 };
        check_spec(|it| it.ulimits = vec![ulimit], "invalid ulimit type: as");
        let mount = |source: &str, target: &str| Mount {
            source: source.into(),
            target: target.into(),
            ..Mount::default()
        };
        check_spec(
            |it| it.mounts = vec![mount("/no/such", "/x")],
            "invalid mount config for type \"bind\": bind source path does not exist: /no/such",
        );
        check_spec(
            |it| it.mounts = vec![mount("/", "x")],
            "invalid mount target, must be an absolute path: x",
        );
    }

    #[test]
    fn capabilities_are_dockers_with_what_is_added_and_without_what_is_dropped() {
        let check = |add: &[&str], drop: &[&str], expected: (u64, u64)| {
            let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
            let container = ContainerSpec {
                cap_add: names(add),
                cap_drop: names(drop),
                ..ContainerSpec::default()
            };
            assert_eq!(capabilities(&container).unwrap(), expected, "{add:?} {drop:?}");
        };
        let default = 0xa804_25fb;
        check(&[], &[], (default, 0));
        check(&["NET_ADMIN"], &["CAP_CHOWN"], (default & !1 | 1 << 12, 1 << 12));
        check(&["CHOWN"], &["ALL"], (1, 1));
        check(&["ALL"], &["CHOWN"], (!1, 0));
    }
}
