//! A service's description as its spec: what runs, with which files, on which networks.
//!
//! Source: `docker/cli`, cli/compose/convert/service.go.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use shoal_api::{
    BRIDGE, EndpointSpec, FailureAction, FileReference, LogDriver, Mount, MountType,
    NetworkAttachmentConfig, PortConfig, Predefined, RestartCondition, RestartPolicy, ServiceSpec,
    TaskSpec, labels, validate,
};

use crate::at::{At, Error, Note};
use crate::budget::Budget;
use crate::fields::{Fields, ignored};
use crate::names::{IMAGE_LABEL, NAMESPACE_LABEL, scoped};
use crate::node::{Map, Node, Value};
use crate::{container, deploy, devices, ports, positions, units, volumes};

/// The network of services that name none.
pub(crate) const DEFAULT: &str = "default";
/// The key that keeps such a service off it, and so on no network. Compose has none for that.
const DEFAULT_KEY: &str = "x-default-network";

/// The directory of POSIX shared memory.
const SHM: &str = "/dev/shm";

/// Keys that mean nothing for tasks on many nodes, and what does it instead.
const IGNORED: &[(&str, &str)] = &[
    ("attach", "use `shoal service logs` for task output"),
    ("blkio_config", "block I/O limits are not supported"),
    ("build", "image builds are not supported"),
    ("cgroup", "each task has a dedicated cgroup"),
    ("cgroup_parent", "each task has a dedicated cgroup"),
    ("cgroupns_mode", "each task has a dedicated cgroup"),
    ("container_name", "tasks are named SERVICE.NUMBER and discovered by service name"),
    ("credential_spec", "it applies only to Windows"),
    ("develop", "it is for `docker compose`"),
    ("domainname", "use hostname"),
    ("expose", "all ports are open within a network"),
    ("external_links", "use an external network"),
    ("isolation", "it applies only to Windows"),
    ("ipc", "each task has a private IPC namespace"),
    ("links", "use DNS service discovery"),
    ("mac_address", "addresses are allocated automatically"),
    ("network_mode", "use networks"),
    ("pid", "each task has a private PID namespace"),
    ("platform", "tasks are placed by their image's platforms"),
    ("privileged", "privileged mode is not supported: use cap_add"),
    ("pull_policy", "nodes query the registry at each start: see --image-pull of the daemon"),
    ("runtime", "each node has one runtime"),
    ("storage_opt", "writable layer quotas are not supported"),
    ("userns_mode", "tasks use the host's user namespace"),
    ("uts", "each task has a private UTS namespace"),
    ("annotations", "use labels"),
];

/// Keys without which a service would not be what its author wants.
const REFUSED: &[(&str, &str)] = &[
    ("cpu_count", "set deploy.resources.limits.cpus instead"),
    ("cpu_quota", "set deploy.resources.limits.cpus instead"),
    ("cpu_shares", "set deploy.resources.limits.cpus instead"),
    ("cpus", "set deploy.resources.limits.cpus instead"),
    ("cpuset", "set deploy.resources.limits.cpus instead"),
    ("mem_limit", "set deploy.resources.limits.memory instead"),
    ("mem_reservation", "set deploy.resources.reservations.memory instead"),
    ("memswap_limit", "set deploy.resources.limits.memory instead"),
    ("pids_limit", "set deploy.resources.limits.pids instead"),
    ("scale", "set deploy.replicas instead"),
    ("volume_driver", "define the volume and its driver under `volumes`"),
    ("volumes_from", "mount the same named volume in both services"),
];

/// A service. Its spec names networks, secrets and configs: the ids are the cluster's to say.
#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    /// What the cluster is asked for.
    pub spec: ServiceSpec,
    /// The ports whose address is `0.0.0.0` or `::`, and not just left out.
    pub on_all_addresses: HashSet<PortConfig>,
    /// Names, in the cluster, of the services that this one waits for before it is started.
    pub after: BTreeMap<String, Condition>,
    /// Whether another one waits for its tasks to end.
    pub completes: bool,
    /// Where the file describes it.
    pub at: At,
}

/// What a service waits for of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Its tasks run and pass their checks.
    Healthy,
    /// Its tasks have ended without an error.
    Completed,
}

/// What services refer to, by the names in the files: the names in the cluster.
pub(crate) struct Scope<'a> {
    pub stack: &'a str,
    pub networks: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, String>,
    pub configs: BTreeMap<String, String>,
    pub volumes: &'a Map,
    /// Each reference copies what it refers to.
    pub budget: &'a Budget,
}

/// The networks that a service is on, and where it says so.
pub(crate) fn networks(service: &Node) -> Vec<(&str, &At)> {
    match service.get("networks").map(|node| &node.value) {
        Some(Value::Map(map)) if !map.is_empty() => {
            map.iter().map(|(key, node)| (key.as_str(), &node.at)).collect()
        }
        _ if service.text_of(DEFAULT_KEY).map(units::truth) == Some(Ok(false)) => Vec::new(),
        _ => vec![(DEFAULT, &service.at)],
    }
}

/// Reads a service.
pub(crate) fn read(
    key: &str,
    node: &Node,
    scope: &Scope<'_>,
    notes: &mut Vec<Note>,
) -> Result<Service, Error> {
    let what = format!("service {key}");
    let mut fields = Fields::of(node, &what)?;
    let no_image = |help| node.at.error(format!("{what}: there is no image: {help}"));
    let image = fields.text("image")?.unwrap_or_default();
    if image.is_empty() && fields.take("build").is_some() {
        return Err(no_image(
            "image builds are not supported: push the image to a registry, and set `image`",
        ));
    }
    fields.refuse(REFUSED)?;
    refuse_confinement(&mut fields)?;
    refuse_sandbox(&mut fields)?;
    node.require_variables(&format!("{what}: user"), &["user"])?;
    let labels = node.get("deploy").and_then(|deploy| deploy.get("labels"));
    if let Some(denied) = labels.and_then(|labels| labels.get("shoal.deny-from")) {
        denied.require_variable(&format!("{what}: shoal.deny-from"))?;
    }
    let mut container = container::read(&mut fields, image, notes)?;
    container.devices.extend(devices::gpus(&mut fields)?);
    container.labels.insert(NAMESPACE_LABEL.to_owned(), scope.stack.to_owned());
    container.mounts = mounts(&mut fields, &what, scope, notes)?;
    container.secrets = files(&mut fields, "secrets", &scope.secrets, scope.budget, notes)?;
    container.configs = files(&mut fields, "configs", &scope.configs, scope.budget, notes)?;
    let mut task = TaskSpec {
        container: Some(container),
        log_driver: logging(&mut fields)?,
        networks: attachments(key, node, &mut fields, scope, notes)?,
        ..TaskSpec::default()
    };
    let mut endpoint = EndpointSpec::default();
    let mut on_all_addresses = HashSet::new();
    for node in fields.list("ports")? {
        let port = ports::port(node, &what, notes)?;
        if port.host_ip.is_none() && node.text_of("host_ip").is_some() {
            on_all_addresses.insert(port);
        }
        if is_discarded(&task, port) {
            let why = "on the host network, the task listens on its node's own ports";
            notes
                .push(node.at.note(format!("{what}: port {} is ignored: {why}", port.target_port)));
        } else {
            endpoint.push_port(port, node.text_of("name").unwrap_or_default());
        }
    }
    // In one order, so that moving a line changes no service.
    endpoint.ports.sort_by_key(|it| (it.published_port, it.target_port, it.protocol, it.ip()));
    let restart = fields.take("restart").map(|node| (what.as_str(), node));
    let mut spec = ServiceSpec { name: scoped(scope.stack, key), ..ServiceSpec::default() };
    deploy::read(fields.part("deploy")?, restart, &mut spec, &mut task, &mut endpoint)?;
    if image.is_empty() && !spec.labels.contains_key(labels::BACKENDS) {
        return Err(no_image("set `image`"));
    }
    spec.labels.insert(NAMESPACE_LABEL.to_owned(), scope.stack.to_owned());
    spec.labels.insert(IMAGE_LABEL.to_owned(), image.to_owned());
    spec.endpoint = (endpoint != EndpointSpec::default()).then_some(endpoint);
    spec.task = Some(task.into());
    let after = awaited(&mut fields)?;
    let after = after.iter().map(|(key, until)| (scoped(scope.stack, key), *until)).collect();
    fields.texts("profiles")?;
    fields.ignore(IGNORED, notes);
    fields.end()?;
    spec.join_ports();
    check(&spec).map_err(|why| node.at.error(format!("{what}: {why}")))?;
    for warning in validate::service_warnings(&spec) {
        notes.push(positions::nearest(node, warning.keys).note(format!("{what}: {warning}")));
    }
    Ok(Service { spec, on_all_addresses, after, completes: false, at: node.at.clone() })
}

/// Swarm ignores `network_mode`. Where it confines the task's traffic, that would give it egress.
fn refuse_confinement(fields: &mut Fields<'_>) -> Result<(), Error> {
    let Some(node) = fields.take("network_mode") else { return Ok(()) };
    let mode = node.as_text().unwrap_or_default();
    let cause = match mode.split_once(':') {
        None if mode == "none" => "the task would have network access",
        Some(("service" | "container", _)) => "the task's traffic would bypass that container",
        _ => return Ok(()),
    };
    let why = format!(
        "{mode:?} is not supported, and {cause}: remove the key, and to block egress, attach the \
         service only to networks with `internal: true`"
    );
    Err(fields.fault("network_mode", node, why))
}

/// Swarm ignores `runtime`. Where it names gVisor or Kata, the task would lose that sandbox.
fn refuse_sandbox(fields: &mut Fields<'_>) -> Result<(), Error> {
    let Some(node) = fields.take("runtime") else { return Ok(()) };
    let runtime = node.as_text().unwrap_or_default();
    if !["runsc", "gvisor", "kata"].iter().any(|sandbox| runtime.contains(sandbox)) {
        return Ok(());
    }
    let why = format!(
        "{runtime:?} is not supported, and the task would run without that sandbox: remove the \
         key, or run the service outside the cluster"
    );
    Err(fields.fault("runtime", node, why))
}

/// A service without an image is valid only with the backends of its label.
fn check(spec: &ServiceSpec) -> Result<(), validate::Invalid> {
    let mut spec = spec.clone();
    if spec.image().is_empty() {
        labels::apply(&mut spec, None)?;
    }
    validate::service_spec(&spec)
}

/// Docker discards the host-mode ports of a task on the network `host`. One that reserves the
/// task's own port still has an effect.
fn is_discarded(task: &TaskSpec, port: PortConfig) -> bool {
    task.predefined_network() == Some(Predefined::Host)
        && port.is_host()
        && port.published_port != port.target_port
}

/// A service whose end others wait for is meant to end: that pauses no update of it, and as with
/// Compose it is not started again unless its file says so.
pub(crate) fn let_complete(services: &mut [Service]) {
    let conditions = services.iter().flat_map(|service| &service.after);
    let ends = conditions.filter(|(_, condition)| **condition == Condition::Completed);
    let names: BTreeSet<String> = ends.map(|(name, _)| name.clone()).collect();
    for Service { spec, completes, .. } in services {
        *completes = names.contains(&spec.name);
        if *completes && !spec.mode().is_job() {
            let never =
                RestartPolicy { condition: RestartCondition::None.into(), ..<_>::default() };
            spec.task.get_or_insert_default().restart.get_or_insert(never);
            let mut update = spec.update_config();
            update.set_failure_action(FailureAction::Continue);
            spec.update = Some(update);
        }
    }
}

/// Those of its dependencies that it waits for before it is started, by the names in the files.
fn awaited(fields: &mut Fields<'_>) -> Result<Vec<(String, Condition)>, Error> {
    let Some(Node { value: Value::Map(map), .. }) = fields.take("depends_on") else {
        return Ok(Vec::new());
    };
    let mut awaited = Vec::new();
    for (key, node) in map {
        let mut fields = Fields::of(node, format!("depends_on: {key}"))?;
        let conditions = [
            ("service_started", None),
            ("service_healthy", Some(Condition::Healthy)),
            ("service_completed_successfully", Some(Condition::Completed)),
        ];
        if let Some(condition) = fields.word("condition", &conditions)?.flatten() {
            awaited.push((key.clone(), condition));
        }
        fields.truth("required")?;
        fields.truth("restart")?;
        fields.end()?;
    }
    Ok(awaited)
}

fn logging(fields: &mut Fields<'_>) -> Result<Option<LogDriver>, Error> {
    let Some(mut logging) = fields.part("logging")? else { return Ok(None) };
    let (name, options) = (logging.text("driver")?, logging.pairs("options")?);
    logging.end()?;
    let driver = LogDriver { name: name.unwrap_or_default().to_owned(), options };
    Ok((driver != LogDriver::default()).then_some(driver))
}

fn mounts(
    fields: &mut Fields<'_>,
    what: &str,
    scope: &Scope<'_>,
    notes: &mut Vec<Note>,
) -> Result<Vec<Mount>, Error> {
    let mut mounts = Vec::new();
    for node in fields.list("volumes")? {
        let volume = node.text_of("source").and_then(|source| scope.volumes.get(source));
        scope.budget.take(volume.map_or(0, Node::bytes), &node.at)?;
        mounts.push(volumes::mount(node, what, scope.stack, scope.volumes, notes)?);
    }
    // Swarm ignores this key, and so writes to the disk what was meant for memory.
    let what = format!("{what}: tmpfs");
    for node in fields.items("tmpfs").iter().filter(|node| node.as_text() != Some("")) {
        let read = volumes::tmpfs(node.as_text().unwrap_or_default());
        let (mount, options) = read.map_err(|why| fields.fault("tmpfs", node, why))?;
        if mounts.iter().any(|other| other.target == mount.target) {
            notes.push(ignored(&what, node, "another mount has that target"));
            continue;
        }
        if !options.is_empty() {
            let (target, options) = (&mount.target, options.join(","));
            notes.push(node.at.note(format!("{what}: {target:?} is mounted without {options:?}")));
        }
        mounts.push(mount);
    }
    // As in Docker, a mount at that path takes precedence, and 0 means the default size.
    let shm_size = fields.read_unless_empty("shm_size", units::bytes)?.filter(|size| *size > 0);
    if let Some(size) = shm_size.filter(|_| mounts.iter().all(|it| it.target != SHM)) {
        let (kind, target) = (MountType::Tmpfs.into(), SHM.to_owned());
        mounts.push(Mount { r#type: kind, target, tmpfs_size_bytes: size, ..Mount::default() });
    }
    mounts.sort_by(|one, other| one.target.cmp(&other.target));
    Ok(mounts)
}

fn files(
    fields: &mut Fields<'_>,
    key: &'static str,
    names: &BTreeMap<String, String>,
    budget: &Budget,
    notes: &mut Vec<Note>,
) -> Result<Vec<FileReference>, Error> {
    let mut references = Vec::new();
    for node in fields.list(key)? {
        let mut file = Fields::of(node, key)?;
        let source = file.text("source")?.unwrap_or_default();
        let Some(name) = names.get(source) else {
            let why = format!("'{source}' is undefined: add it to the top-level `{key}`");
            return Err(fields.fault(key, node, why));
        };
        budget.take(2 * name.len(), &node.at)?;
        references.push(FileReference {
            // Until it is known.
            id: name.clone(),
            name: name.clone(),
            target: file.text("target")?.filter(|it| !it.is_empty()).unwrap_or(source).to_owned(),
            uid: file.read_unless_empty("uid", units::number)?.unwrap_or_default(),
            gid: file.read_unless_empty("gid", units::number)?.unwrap_or_default(),
            mode: file.read("mode", units::mode)?,
        });
        file.end_with_notes(notes)?;
    }
    references.sort_by(|one, other| (&one.name, &one.target).cmp(&(&other.name, &other.target)));
    Ok(references)
}

fn attachments(
    key: &str,
    node: &Node,
    fields: &mut Fields<'_>,
    scope: &Scope<'_>,
    notes: &mut Vec<Note>,
) -> Result<Vec<NetworkAttachmentConfig>, Error> {
    let described = fields.take("networks");
    fields.truth(DEFAULT_KEY)?;
    let mut attachments = Vec::new();
    for (network, _) in networks(node) {
        let none = Node::null(&node.at);
        let own = described.and_then(|map| map.get(network)).unwrap_or(&none);
        let mut own = Fields::of(own, format!("service {key}: network {network}"))?;
        let mut aliases = own.texts("aliases")?;
        aliases.retain(|alias| {
            // Docker takes it as it stands, and nobody can look it up.
            let is_template = alias.contains("{{");
            if is_template {
                let why = "placeholders are not expanded in aliases: use hostname";
                notes.push(own.at.note(format!("{}: {alias:?} is ignored: {why}", own.what())));
            }
            !is_template && !alias.is_empty()
        });
        let driver_options = own.pairs("driver_opts")?;
        // All that services name was looked up before.
        let target = scope.networks.get(network).cloned().unwrap_or_default();
        // Nobody looks up names on a network of the node's own.
        let is_nodes_own = Predefined::of(&target).is_some() || target == BRIDGE;
        if !is_nodes_own && !aliases.iter().any(|alias| alias == key) {
            aliases.push(key.to_owned());
        }
        let chosen = "addresses and interface names are assigned automatically";
        let ignored = [
            "gw_priority",
            "interface_name",
            "ipv4_address",
            "ipv6_address",
            "link_local_ips",
            "mac_address",
            "priority",
        ];
        own.ignore(&ignored.map(|key| (key, chosen)), notes);
        own.end()?;
        attachments.push(NetworkAttachmentConfig { target, aliases, driver_options });
    }
    attachments.sort_by(|one, other| one.target.cmp(&other.target));
    Ok(attachments)
}
