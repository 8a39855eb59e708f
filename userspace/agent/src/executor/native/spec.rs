//! Spec conversion: from a task to the shim's configuration, or to the reason why this executor
//! cannot run it.
//!
//! Whatever a spec asks for is done or refused with a sentence: nothing is left out silently.
//! Validation has looked at the spec before (`shoal_api::validate`), but placeholders were filled
//! in since, and a node may run another release than the managers.

use std::path::{Path, PathBuf};

use shoal_api::linux::{self, Capability};
use shoal_api::{BindPropagation, ContainerSpec, LogDriver, Mount, MountType, Task, template};
use shoal_images::Ready;
use shoal_shim::logs::files::{FILES_MAX, Limits as LogLimits};
use shoal_shim::protocol::{self, Propagation, Rlimit, Source};

use super::{Options, volumes};
use crate::executor::ExecutorError;
use crate::executor::container::image::merge;
use crate::executor::container::{etc, hostname, is_on_host};
use crate::files;

/// Commands are looked for here, as in Docker.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// What Docker stops a container with.
const SIGTERM: i32 = 15;
/// The capability to look into and change other processes.
const SYS_PTRACE: u32 = 19;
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

/// What the shim is told; cgroups are the caller's to add. Makes volumes that are missing.
///
/// * `image` - what the task runs from, unless that is a directory of this host.
pub(super) fn config(
    task: &Task,
    options: &Options,
    dir: &Path,
    image: Option<&Ready>,
) -> Result<protocol::Config, ExecutorError> {
    let spec = task.spec.as_ref();
    let container = spec.and_then(|spec| spec.container.as_ref());
    let container = container.ok_or_else(|| refusal("no container spec"))?;
    let merged = image.map(|image| merge(container, image.config.clone()));
    let container = merged.as_ref().unwrap_or(container);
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
    let init = init.unwrap_or_default();
    if init && capabilities & 1 << SYS_PTRACE != 0 {
        // It could take the daemon's executable from the init, and write to it.
        return Err(unsupported("an init beside the capability SYS_PTRACE"));
    }
    let mut labels = template::system_labels(task);
    labels.extend(container.labels.clone());
    Ok(protocol::Config {
        env: environment(task, options, container, &hostname),
        hide: match image {
            Some(_) => Vec::new(),
            None => shoal_shim::inside(&root, &options.state_dir).into_iter().collect(),
        },
        // An overlay cannot hold its own changes: what is inside the image goes to memory.
        layer_on_disk: image.is_some() || !dir.starts_with(&root),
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
        log: spec
            .and_then(|spec| spec.log_driver.as_ref())
            .map_or_else(|| Ok(LogLimits::default()), log)?,
        mounts: mounts(task, container, options, dir)?,
        files: Vec::new(),
        etc: etc::names(),
        tty: *tty,
        init,
        rlimits: rlimits(container)?,
        capabilities,
        capabilities_needed,
        sysctls: sysctls(container, is_on_host(task))?,
        host_network: is_on_host(task),
        oom_score_adj: *oom_score_adj,
        labels,
        hostname,
    })
}

/// The number of the signal that asks the task to stop; `None` when there is no such signal.
pub(super) fn stop_signal(container: &ContainerSpec) -> Option<i32> {
    match container.stop_signal.as_str() {
        "" => Some(SIGTERM),
        name => linux::signal(name).and_then(|number| number.try_into().ok()),
    }
}

/// Whether an image reference names a directory of this host.
pub(crate) fn is_directory(reference: &str) -> bool {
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
    Ok(match (add, drop) {
        // Of all, what the daemon has itself; what is dropped counts.
        (ALL_CAPABILITIES, ALL_CAPABILITIES) => (ALL_CAPABILITIES, 0),
        (ALL_CAPABILITIES, drop) => (ALL_CAPABILITIES & !drop, 0),
        // What is added counts, also beside the same that is dropped.
        (add, drop) => (default & !drop | add, add),
    })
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
    if let (Some(resource), Some((soft, hard))) = (linux::rlimit("nofile"), files::of_tasks())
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

/// How much of the output is kept. Docker's drivers for files mean our own file.
fn log(driver: &LogDriver) -> Result<LogLimits, ExecutorError> {
    let mut limits = LogLimits::default();
    match driver.name.as_str() {
        "" | "json-file" | "local" => {}
        "none" => limits.max_files = 0,
        other => return Err(unsupported(&format!("log driver {other:?}"))),
    }
    for (name, value) in &driver.options {
        let invalid = || ExecutorError(format!("invalid value for log option {name}: {value:?}"));
        match name.as_str() {
            "max-size" => {
                let bytes = shoal_api::size::parse(value).ok().filter(|bytes| *bytes > 0);
                limits.max_bytes = bytes.ok_or_else(invalid)?;
            }
            "max-file" if driver.name == "none" => {}
            "max-file" => {
                let files = value.parse().ok().filter(|files| *files > 0);
                limits.max_files = files.ok_or_else(invalid)?;
                if limits.max_files > FILES_MAX {
                    return Err(unsupported(&format!("log option max-file above {FILES_MAX}")));
                }
            }
            other => return Err(unsupported(&format!("log option {other:?}"))),
        }
    }
    Ok(limits)
}

/// The mounts, outer ones first.
fn mounts(
    task: &Task,
    container: &ContainerSpec,
    options: &Options,
    dir: &Path,
) -> Result<Vec<protocol::Mount>, ExecutorError> {
    let mut mounts = Vec::new();
    for (number, mount) in container.mounts.iter().enumerate() {
        let target = PathBuf::from(&mount.target);
        if !target.is_absolute() || target == Path::new("/") {
            let text = format!("invalid mount target, must be an absolute path: {}", mount.target);
            return Err(ExecutorError(text));
        }
        let source = match mount.r#type() {
            MountType::Bind => bind(mount, &options.state_dir)?,
            MountType::Volume => Source::Volume {
                path: volumes::provide(&options.state_dir, dir, number, mount)?,
                subpath: mount.subpath.clone().into(),
                copy: !mount.no_copy && mount.subpath.is_empty(),
            },
            MountType::Tmpfs => {
                Source::Tmpfs { size_bytes: mount.tmpfs_size_bytes, mode: mount.tmpfs_bits() }
            }
        };
        mounts.push(protocol::Mount { target, read_only: mount.read_only, source });
    }
    mounts.sort_by_key(|mount| mount.target.components().count());
    tracing::trace!(task.id = %task.id, mounts = mounts.len(), "mounts");
    Ok(mounts)
}

fn bind(mount: &Mount, state_dir: &Path) -> Result<Source, ExecutorError> {
    let invalid = |what: &str| {
        ExecutorError(format!("invalid mount config for type \"bind\": {what}: {}", mount.source))
    };
    let path = Path::new(&mount.source);
    if !path.is_absolute() {
        return Err(invalid("invalid mount path, must be absolute"));
    }
    let path = path.canonicalize().map_err(|_| invalid("bind source path does not exist"))?;
    if path.starts_with(state_dir) {
        return Err(invalid("bind source path is in the daemon's own directory"));
    }
    let propagation = match mount.propagation() {
        BindPropagation::Rprivate | BindPropagation::Private => Propagation::Private,
        BindPropagation::Rslave | BindPropagation::Slave => Propagation::Slave,
        BindPropagation::Rshared | BindPropagation::Shared => Propagation::Shared,
    };
    if propagation != Propagation::Private {
        let table = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        propagates(&table, &path, propagation).map_err(ExecutorError)?;
    }
    Ok(Source::Bind { path, recursive: !mount.non_recursive, propagation })
}

/// Whether later mounts can be passed on at all, in Docker's words.
fn propagates(table: &str, path: &Path, propagation: Propagation) -> Result<(), String> {
    let (mut mount, mut kinds) = ("/", "");
    for line in table.lines() {
        let mut fields = line.splitn(7, ' ').skip(4);
        let (Some(point), Some(rest)) = (fields.next(), fields.nth(1)) else { continue };
        // A later mount on the same directory covers the earlier one.
        if path.starts_with(point) && point.len() >= mount.len() {
            (mount, kinds) = (point, rest.split(" - ").next().unwrap_or_default());
        }
    }
    let shared = kinds.contains("shared:");
    match propagation {
        Propagation::Shared if !shared => Err(format!(
            "path {} is mounted on {mount} but it is not a shared mount",
            path.display()
        )),
        Propagation::Slave if !shared && !kinds.contains("master:") => Err(format!(
            "path {} is mounted on {mount} but it is not a shared or slave mount",
            path.display()
        )),
        _ => Ok(()),
    }
}

fn refusal(text: &str) -> ExecutorError {
    ExecutorError(text.to_owned())
}

/// What a later release may do.
pub(super) fn unsupported(what: &str) -> ExecutorError {
    ExecutorError(format!("native executor: {what} is not supported yet"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_spec(change: impl FnOnce(&mut ContainerSpec), expected: &str) {
        let mut container = ContainerSpec {
            image: "rootfs:/".into(),
            command: vec!["x".into()],
            ..ContainerSpec::default()
        };
        change(&mut container);
        let task = Task {
            id: "t1".into(),
            spec: Some(
                shoal_api::TaskSpec { container: Some(container), ..Default::default() }.into(),
            ),
            ..Task::default()
        };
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
        let got = config(&task, &options, Path::new("/nowhere/tasks/t1"), None);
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
            let error = bind(&mount, &state).unwrap_err().0;
            assert!(error.contains("is in the daemon's own directory"), "{error}");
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
            |it| (it.init, it.cap_add) = (Some(true), vec!["ALL".into()]),
            "native executor: an init beside the capability SYS_PTRACE is not supported yet",
        );
        check_spec(
            |it| it.sysctls = [("kernel.panic".into(), "1".into())].into(),
            "sysctl 'kernel.panic=1' is not allowed",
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

    #[test]
    fn the_log_is_kept_as_the_driver_says() {
        let check = |name: &str, options: &[(&str, &str)], expected: Result<(u64, u32), &str>| {
            let options = options.iter().map(|&(name, value)| (name.into(), value.into()));
            let driver = LogDriver { name: name.into(), options: options.collect() };
            let got = log(&driver).map(|limits| (limits.max_bytes, limits.max_files));
            assert_eq!(got, expected.map_err(|text| ExecutorError(text.into())), "{driver:?}");
        };
        let default = LogLimits::default();
        check("json-file", &[], Ok((default.max_bytes, default.max_files)));
        check("local", &[("max-size", "3m"), ("max-file", "7")], Ok((3 << 20, 7)));
        check("none", &[], Ok((default.max_bytes, 0)));
        let text = "native executor: log driver \"syslog\" is not supported yet";
        check("syslog", &[], Err(text));
        let text = "native executor: log option \"tag\" is not supported yet";
        check("json-file", &[("tag", "x")], Err(text));
        check("", &[("max-size", "0")], Err("invalid value for log option max-size: \"0\""));
        let text = "native executor: log option max-file above 1000 is not supported yet";
        check("", &[("max-file", "1001")], Err(text));
        check("", &[("max-file", "0")], Err("invalid value for log option max-file: \"0\""));
    }

    #[test]
    fn mounts_are_passed_on_only_where_they_can_be() {
        let table = "22 1 8:1 / / rw shared:1 - ext4 /dev/vda rw\n\
                     23 22 8:2 / /srv rw - ext4 /dev/vdb rw\n\
                     24 22 8:3 / /mnt rw master:7 - ext4 /dev/vdc rw\n";
        let check = |path: &str, propagation, expected: Result<(), &str>| {
            let got = propagates(table, Path::new(path), propagation);
            assert_eq!(got, expected.map_err(str::to_owned));
        };
        check("/etc", Propagation::Shared, Ok(()));
        check("/mnt/x", Propagation::Slave, Ok(()));
        check(
            "/srv/x",
            Propagation::Slave,
            Err("path /srv/x is mounted on /srv but it is not a shared or slave mount"),
        );
        check(
            "/mnt/x",
            Propagation::Shared,
            Err("path /mnt/x is mounted on /mnt but it is not a shared mount"),
        );
    }
}
