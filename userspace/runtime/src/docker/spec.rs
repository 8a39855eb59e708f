//! Spec conversion: from a task to the engine's container configuration.
//!
//! The engine checks what it is told, and its words reach the user. Refused here is only what it
//! would leave out silently, or could not know to be wrong.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use bollard::models::{
    ContainerCreateBody, HostConfig, HostConfigLogConfig, Mount, MountBindOptions,
    MountBindOptionsPropagationEnum as Propagation, MountTmpfsOptions, MountType,
    MountVolumeOptions, MountVolumeOptionsDriverConfig, ResourcesUlimits,
};
use shoal_api::{
    BindPropagation, ContainerSpec, MountType as Kind, ResourceRequirements, Task, template,
};

use super::node::Options;
use super::{devices, starter};
use crate::api_socket::{self, Socket};
use crate::container::{etc, hostname, is_on_host, resource_variables};
use crate::{ExecutorError, MemoryFile};

/// First version of the API that mounts a directory of a volume; earlier ones would mount all of
/// it.
const SUBPATH_SINCE: (u32, u32) = (1, 45);

/// An empty file in a task's directory, which a container has wherever a secret or a config will
/// cover it.
pub(super) const COVERED: &str = "covered";

/// The task's container, but for its command. Its network comes later, and not from the engine.
///
/// * `files` - which come later, too, and are mounted on what the engine makes for them.
/// * `api` - the version that the engine speaks.
pub(super) fn body(
    task: &Task,
    options: &Options,
    files: &[MemoryFile],
    api: (u32, u32),
) -> Result<ContainerCreateBody, ExecutorError> {
    let spec = task.spec.clone().unwrap_or_default();
    let container = spec.container.clone().unwrap_or_default();
    // Without `..`, so that a new field does not compile until it is handled.
    let ContainerSpec {
        image,
        dir,
        user,
        groups,
        mounts,
        stop_signal,
        tty,
        read_only,
        init,
        ulimits,
        cap_add,
        cap_drop,
        oom_score_adj,
        devices,
        privileges,
        open_stdin,
        // Merged with defaults below; the command goes to the starter.
        command: _,
        args: _,
        env: _,
        hostname: _,
        labels: _,
        sysctls: _,
        api_read_only: _,
        // The agent applies these, whatever the runtime.
        stop_grace_period_ns: _,
        hosts: _,
        dns: _,
        secrets: _,
        configs: _,
        pull_options: _,
        healthcheck: _,
    } = &container;
    let (mut implied, implied_socket) = api_socket::implied(task, &container);
    // An engine cannot create a mount point in a read-only directory.
    implied.retain(|it| it.r#type() != Kind::Bind || Path::new(&it.source).exists());
    let (mounts, tmpfs): (Vec<_>, Vec<_>) =
        mounts.iter().partition(|it| it.tmpfs_options().is_empty());
    let named = mounts.into_iter().map(|it| (it, Socket::named(&container)));
    let mounts = named.chain(implied.iter().map(|it| (it, implied_socket)));
    let mounts = mounts.map(|(it, socket)| mount(it, socket, &options.state_dir, api));
    let mut mounts = mounts.collect::<Result<Vec<_>, _>>()?;
    // The spec's come in place of ours.
    let is_taken = |mount: &Mount| mounts.iter().any(|told| told.target == mount.target);
    let own: Vec<_> = own(options, &task.id, files).filter(|mount| !is_taken(mount)).collect();
    mounts.extend(own);
    let on_host = is_on_host(task);
    let mut sysctls = sysctls(!on_host && Path::new("/proc/sys/net/ipv6").exists());
    sysctls.extend(container.sysctls.clone());
    let (devices, requests) = devices::convert(&task.id, devices, api)?;
    let host = HostConfig {
        network_mode: Some(if on_host { "host" } else { "none" }.into()),
        mounts: Some(mounts),
        tmpfs: (!tmpfs.is_empty()).then(|| tmpfs.into_iter().map(tmpfs_entry).collect()),
        readonly_rootfs: Some(*read_only),
        init: *init,
        group_add: some(groups),
        cap_add: some(cap_add),
        cap_drop: some(cap_drop),
        devices: some(&devices),
        device_requests: some(&requests),
        security_opt: privileges.as_ref().map(devices::security_options),
        sysctls: Some(sysctls),
        oom_score_adj: Some(i64::from(*oom_score_adj)),
        ulimits: Some(ulimits.iter().map(ulimit).collect()),
        log_config: spec.log_driver.as_ref().map(|driver| HostConfigLogConfig {
            typ: Some(driver.name.clone()),
            config: Some(driver.options.clone().into_iter().collect()),
        }),
        ..resources(spec.resources.as_ref())
    };
    let mut labels = template::system_labels(task);
    labels.extend(container.labels.clone());
    labels.extend(options.owner().labels(&task.id));
    Ok(ContainerCreateBody {
        hostname: Some(hostname(task, &container, &options.node_name)?),
        env: Some(environment(task, options, &container)),
        working_dir: text(dir),
        user: text(user),
        stop_signal: text(stop_signal),
        tty: Some(*tty),
        open_stdin: Some(*open_stdin),
        labels: Some(labels.into_iter().collect()),
        // Also for a container of no network, the engine would make a sandbox, and start itself
        // once more to do so: half of what a container's start costs.
        network_disabled: Some(!on_host),
        host_config: Some(host),
        image: Some(image.clone()),
        ..ContainerCreateBody::default()
    })
}

/// Files of this host that the task sees as its own. Only those in `/etc` are.
fn own(options: &Options, task_id: &str, files: &[MemoryFile]) -> impl Iterator<Item = Mount> {
    let dir = options.tasks_dir.join(task_id);
    let bind = |source: PathBuf, target: String, read_only| Mount {
        typ: Some(MountType::BIND),
        source: Some(source.to_string_lossy().into_owned()),
        target: Some(target),
        read_only: Some(read_only),
        ..Mount::default()
    };
    // All containers of this node begin with one program.
    let starter = starter::mounts(&options.state_dir, &dir);
    let starter = starter.map(|(source, target)| bind(source, target.to_owned(), true));
    let etc = [etc::HOSTS, etc::HOSTNAME, etc::RESOLV_CONF];
    let etc = etc.map(|file| bind(dir.join(file), format!("/etc/{file}"), false));
    let covered = files.iter().map(|file| bind(dir.join(COVERED), file.path.clone(), true));
    // The task's files of `/etc` can be covered, too.
    let covered = covered.filter(|mount| etc.iter().all(|made| made.target != mount.target));
    let covered: Vec<_> = covered.collect();
    etc.into_iter().chain(starter).chain(covered)
}

/// Docker turns IPv6 off in a namespace that it gives no IPv6 address; ours come later.
pub(super) fn sysctls(has_ipv6: bool) -> HashMap<String, String> {
    let names = ["net.ipv6.conf.all.disable_ipv6", "net.ipv6.conf.default.disable_ipv6"];
    let names = names.into_iter().filter(|_| has_ipv6);
    names.map(|name| (name.to_owned(), "0".to_owned())).collect()
}

/// Nothing said is the image's or the engine's own.
fn some<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

fn text(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// What every task is told about itself, then the spec's, which win. `NAME` alone takes the image's
/// away.
fn environment(task: &Task, options: &Options, container: &ContainerSpec) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let mut env: BTreeMap<String, String> = [
        format!("SHOAL_TASK_ID={}", task.id),
        format!("SHOAL_TASK_NAME={}", task.name()),
        format!("SHOAL_NODE_ID={}", options.node_id),
        format!("SHOAL_NODE_NAME={}", options.node_name),
    ]
    .into_iter()
    .chain(resource_variables(task))
    .map(|entry| (name(&entry), entry))
    .collect();
    env.extend(container.env.iter().map(|entry| (name(entry), entry.clone())));
    env.into_values().collect()
}

fn ulimit(limit: &shoal_api::Ulimit) -> ResourcesUlimits {
    ResourcesUlimits {
        name: Some(limit.name.clone()),
        soft: Some(limit.soft),
        hard: Some(limit.hard),
    }
}

fn resources(resources: Option<&ResourceRequirements>) -> HostConfig {
    let signed = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let limit = |value: u64| (value > 0).then(|| signed(value));
    let resources = resources.cloned().unwrap_or_default();
    let limits = resources.limits.unwrap_or_default();
    HostConfig {
        nano_cpus: limit(limits.nano_cpus),
        memory: limit(limits.memory_bytes),
        // Docker counts memory and swap together.
        memory_swap: resources.swap_bytes.map(|swap| match swap {
            ..0 => -1,
            swap => signed(limits.memory_bytes).saturating_add(swap),
        }),
        memory_swappiness: resources.memory_swappiness,
        pids_limit: limit(limits.pids),
        ..HostConfig::default()
    }
}

/// * `socket` - what it gets if it means the Engine API.
pub(super) fn mount(
    mount: &shoal_api::Mount,
    socket: Socket,
    state_dir: &Path,
    api: (u32, u32),
) -> Result<Mount, ExecutorError> {
    let mut told = Mount {
        target: Some(mount.target.clone()),
        source: text(&mount.source),
        read_only: Some(mount.read_only),
        ..Mount::default()
    };
    match mount.r#type() {
        Kind::Bind => {
            let source = Path::new(&mount.source).canonicalize();
            if source.is_ok_and(|source| source.starts_with(state_dir)) {
                return Err(ExecutorError(format!(
                    "invalid mount config for type \"bind\": bind source path is in the daemon's \
                     state directory: {}",
                    mount.source
                )));
            }
            if let Some(socket) = socket.substitute(mount.source.as_ref(), state_dir) {
                told.source = Some(socket.to_string_lossy().into_owned());
            }
            told.typ = Some(MountType::BIND);
            told.bind_options = Some(MountBindOptions {
                // Unless one is asked for, the engine chooses: `rslave` for `/` and other
                // directories that hold its own, where it refuses `rprivate`.
                propagation: mount.propagation.map(|_| propagation(mount.propagation())),
                non_recursive: Some(mount.non_recursive),
                ..MountBindOptions::default()
            });
        }
        Kind::Volume => {
            if !mount.subpath.is_empty() && api < SUBPATH_SINCE {
                return Err(ExecutorError(
                    "docker executor: this node's Docker Engine cannot mount a subpath of a volume: \
                     release 26 and later can"
                        .into(),
                ));
            }
            let driver = MountVolumeOptionsDriverConfig {
                name: text(&mount.driver),
                options: Some(mount.driver_options.clone().into_iter().collect()),
            };
            told.typ = Some(MountType::VOLUME);
            told.volume_options = Some(MountVolumeOptions {
                no_copy: Some(mount.no_copy),
                labels: Some(mount.labels.clone().into_iter().collect()),
                driver_config: Some(driver),
                subpath: text(&mount.subpath),
            });
        }
        Kind::Tmpfs => {
            told.typ = Some(MountType::TMPFS);
            told.tmpfs_options = Some(MountTmpfsOptions {
                size_bytes: i64::try_from(mount.tmpfs_size_bytes).ok().filter(|size| *size > 0),
                mode: Some(mount.tmpfs_bits().into()),
                options: None,
            });
        }
    }
    Ok(told)
}

/// Returns the path and the options of a tmpfs. An engine accepts an owner only in this form.
fn tmpfs_entry(mount: &shoal_api::Mount) -> (String, String) {
    let mut options = mount.tmpfs_options();
    options.push(format!("mode={:o}", mount.tmpfs_bits()));
    options
        .extend((mount.tmpfs_size_bytes > 0).then(|| format!("size={}", mount.tmpfs_size_bytes)));
    options.extend(mount.read_only.then(|| "ro".to_owned()));
    (mount.target.clone(), options.join(","))
}

fn propagation(propagation: BindPropagation) -> Propagation {
    match propagation {
        BindPropagation::Rprivate => Propagation::RPRIVATE,
        BindPropagation::Private => Propagation::PRIVATE,
        BindPropagation::Rshared => Propagation::RSHARED,
        BindPropagation::Shared => Propagation::SHARED,
        BindPropagation::Rslave => Propagation::RSLAVE,
        BindPropagation::Slave => Propagation::SLAVE,
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::{ResourceLimits, TaskSpec};

    use super::*;

    #[test]
    fn each_secret_and_config_has_one_file_to_cover() {
        let file = |path: &str| MemoryFile {
            path: path.into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
            data: Default::default(),
        };
        let files = ["/run/secrets/key", "/etc/resolv.conf"].map(file);
        let own: Vec<_> = own(&options(), "t1", &files).filter_map(|mount| mount.target).collect();
        let count = |path: &str| own.iter().filter(|target| *target == path).count();
        assert_eq!(files.each_ref().map(|file| count(&file.path)), [1, 1], "{own:?}");
    }

    fn options() -> Options {
        Options {
            socket: "/d.sock".into(),
            tasks_dir: "/nowhere/tasks".into(),
            state_dir: "/nowhere".into(),
            shim_exe: PathBuf::new(),
            cluster_id: "c".into(),
            node_id: "n".into(),
            node_name: "n1".into(),
            prefer_local: false,
        }
    }

    fn told(
        container: ContainerSpec,
        resources: ResourceRequirements,
        api: (u32, u32),
    ) -> Result<ContainerCreateBody, String> {
        let spec = TaskSpec {
            container: Some(container),
            resources: Some(resources),
            ..TaskSpec::default()
        };
        let task = Task { id: "t1".into(), spec: Some(spec.into()), ..Task::default() };
        body(&task, &options(), &[], api).map_err(|error| error.0)
    }

    #[test]
    fn swap_beside_the_memory_is_told_as_docker_counts_it() {
        let check = |memory_bytes, swap_bytes, expected| {
            let limits = Some(ResourceLimits { memory_bytes, ..ResourceLimits::default() });
            let resources = ResourceRequirements { limits, swap_bytes, ..Default::default() };
            let host = told(ContainerSpec::default(), resources, (1, 41)).unwrap().host_config;
            assert_eq!(host.unwrap().memory_swap, expected);
        };
        check(64, None, None);
        check(64, Some(0), Some(64));
        check(64, Some(36), Some(100));
        check(64, Some(-1), Some(-1));
    }

    #[test]
    fn the_specs_variables_win_and_a_bare_name_takes_one_away() {
        let env = ["SHOAL_NODE_ID=mine", "A=1", "A=2", "SHOAL_NODE_NAME"].map(str::to_owned);
        let container = ContainerSpec { env: env.into(), ..ContainerSpec::default() };
        let body = told(container, ResourceRequirements::default(), (1, 41)).unwrap();
        let expected = [
            "A=2",
            "SHOAL_NODE_ID=mine",
            "SHOAL_NODE_NAME",
            "SHOAL_TASK_ID=t1",
            "SHOAL_TASK_NAME=.",
        ];
        assert_eq!(body.env.unwrap(), expected);
    }

    #[test]
    fn a_volumes_directory_is_refused_where_the_engine_would_mount_all_of_it() {
        let mount = shoal_api::Mount {
            r#type: Kind::Volume.into(),
            source: "data".into(),
            target: "/x".into(),
            subpath: "a".into(),
            ..shoal_api::Mount::default()
        };
        let container = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
        let told = |api| told(container.clone(), ResourceRequirements::default(), api);
        assert!(told((1, 44)).unwrap_err().contains("cannot mount a subpath of a volume"));
        assert!(told((1, 45)).is_ok());
    }
}
