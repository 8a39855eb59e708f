//! Preflight check: asks the nodes that may get a service's tasks what they would reject.
//!
//! Only a node knows its bind sources, devices, drivers, plugins and kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use futures::FutureExt as _;
use shoal_api::api_access::ApiAccess;
use shoal_api::constraint::{abridged, matching};
use shoal_api::features::Feature;
use shoal_api::{
    ContainerSpec, Finding, Mount, MountType, NodeAvailability, NodeState, Predefined, ServiceSpec,
    Subject, TaskSpec, Volume, escape, labels,
};
use tokio::time::{Instant, timeout_at};

use crate::client::Client;
use crate::error::describe;
use crate::node::{NodeRuntime, concurrently};

/// The time limit for all nodes together: a deployment must not wait long for advice.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Findings that count of one node, for each service. A node may be compromised.
const FINDINGS_MAX: usize = 64;
/// Prefixes of the log options whose values a node checks. Others may be tokens.
const CHECKED_LOG_OPTIONS: [&str; 8] =
    ["cache-", "compress", "env", "labels", "max-", "mode", "syslog-", "tag"];

/// The findings of all nodes.
#[derive(Debug, Default)]
pub struct Report {
    /// The nodes that have each finding, by service and finding.
    findings: BTreeMap<(String, Problem), BTreeSet<String>>,
    /// For each service: the nodes that were checked, and how many of them reject its tasks.
    checked: BTreeMap<String, (usize, usize)>,
    /// Nodes that did not respond, each with the cause.
    pub unchecked: Vec<(String, String)>,
}

/// One finding, with all nodes that have it.
#[derive(Debug)]
pub struct Warning<'a> {
    /// The service's name.
    pub service: &'a str,
    /// The path of the offending key in a Compose file, below the service.
    pub path: Vec<&'a str>,
    /// The message, escaped for a terminal.
    pub text: String,
}

/// A write would give a task that may only read the Engine API full access to it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ApiBypass(String);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Problem {
    subject: Subject,
    key: String,
    message: String,
    rejects: bool,
}

/// Asks every available node about the services whose placement it meets.
///
/// # Errors
/// The cluster's nodes cannot be listed.
pub async fn check(client: &Client, services: &[&ServiceSpec]) -> Result<Report> {
    let visible =
        Vec::from_iter(services.iter().filter_map(|spec| Some((*spec, node_dependent(spec)?))));
    let mut report = Report::default();
    if visible.is_empty() {
        return Ok(report);
    }
    let nodes = client.nodes().await?;
    let deadline = Instant::now() + TIMEOUT;
    // A daemon whose data plane is busy responds late. All nodes are then reported as unchecked.
    let info = timeout_at(deadline, client.info()).await.ok().transpose()?;
    let own_id = info.unwrap_or_default().node_id;
    let mut calls = Vec::new();
    for node in &nodes {
        if node.state() != NodeState::Ready || node.availability() != NodeAvailability::Active {
            continue;
        }
        let fits = |spec: &ServiceSpec| spec.placement().is_none_or(|it| matching(it)(node));
        let (services, specs): (Vec<_>, Vec<_>) =
            visible.iter().filter(|(spec, _)| fits(spec)).cloned().unzip();
        let names = Vec::from_iter(services.iter().map(|service| service.name.clone()));
        let runtime = NodeRuntime::of(client, node, &own_id);
        calls.push(
            async move {
                let findings = timeout_at(deadline, findings_of(&runtime, &services, specs)).await;
                let late = |_| Err(anyhow!("it did not respond within {} s", TIMEOUT.as_secs()));
                (runtime.name, names, findings.unwrap_or_else(late))
            }
            .boxed(),
        );
    }
    for (node, services, findings) in concurrently(calls).await {
        match findings {
            Ok(findings) => report.add(&node, &services, findings),
            Err(error) => report.unchecked.push((node, describe(&error))),
        }
    }
    Ok(report)
}

/// Returns the warnings about a new service, or about an update that changes what the nodes run.
///
/// # Errors
/// The write is an [`ApiBypass`].
pub async fn check_write(
    client: &Client,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Result<Vec<String>> {
    // Docker's clients never send the stored registry login back.
    let task = |spec: &ServiceSpec| {
        let mut task = spec.task.clone()?.into_inner();
        task.container.as_mut()?.pull_options = None;
        Some(task)
    };
    if old.is_some_and(|old| task(old) == task(new) && node_dependent(old) == node_dependent(new)) {
        return Ok(Vec::new());
    }
    let report = check(client, &[new]).await?;
    report.refuse_api_bypass(old, new)?;
    Ok(report.warnings().into_iter().map(|warning| warning.text).collect())
}

/// Refuses a feature that a node's release does not know. The managers check this too, but one that
/// is older than this client would drop the option silently.
///
/// # Errors
/// A node is too old, or the nodes cannot be listed.
pub async fn require(client: &Client, feature: Feature) -> Result<()> {
    if let Some(node) = client.nodes().await?.iter().find(|node| feature.is_blocked_by(node)) {
        let (feature, node) = (feature.name, escape::terminal(node.hostname()));
        bail!("{feature} needs a newer release on node {node}: upgrade or remove that node first");
    }
    Ok(())
}

/// Calls [`require`] for each feature that a spec begins to use, by a field or by a label.
///
/// # Errors
/// As there.
pub async fn require_added(
    client: &Client,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Result<()> {
    let mut new = new.clone();
    // The managers report a wrong label.
    let _ = labels::apply(&mut new, old);
    for feature in Vec::from_iter(Feature::added_by(old, &new)) {
        require(client, feature).await?;
    }
    Ok(())
}

/// * `specs` - what the node may see of each service.
async fn findings_of(
    node: &NodeRuntime<'_>,
    services: &[&ServiceSpec],
    specs: Vec<TaskSpec>,
) -> Result<Vec<Finding>> {
    if specs.is_empty() {
        return Ok(Vec::new());
    }
    let mut findings = node.check(specs).await?;
    findings.sort_by_key(|finding| finding.subject() != Subject::ApiAccess);
    findings.truncate(FINDINGS_MAX * services.len());
    // Compared here, because options may hold a password. An engine that is down lists nothing.
    if volumes_with_options(services).next().is_some() {
        let existing = node.volumes(false).await.unwrap_or_default();
        findings.extend(ignored_options(services, &existing));
    }
    Ok(findings)
}

/// Lists the volume mounts with driver options, each with the index of its service.
fn volumes_with_options<'a>(
    services: &'a [&'a ServiceSpec],
) -> impl Iterator<Item = (u32, &'a Mount)> {
    let mounts = (0..).zip(services).flat_map(|(index, service)| {
        let container = service.task.iter().flat_map(|task| &task.container);
        container.flat_map(|it| &it.mounts).map(move |mount| (index, mount))
    });
    mounts.filter(|(_, it)| it.r#type() == MountType::Volume && !it.driver_options.is_empty())
}

/// As in Docker, a volume that exists keeps its options.
fn ignored_options(services: &[&ServiceSpec], existing: &[Volume]) -> Vec<Finding> {
    let differs = |mount: &Mount| {
        existing.iter().any(|it| it.name == mount.source && it.options != mount.driver_options)
    };
    let finding = |(spec, mount): (u32, &Mount)| Finding {
        spec,
        subject: Subject::Mount.into(),
        key: mount.target.clone(),
        message: format!(
            "the volume {} exists with other options; remove it to change them",
            mount.source
        ),
        rejects: false,
    };
    volumes_with_options(services).filter(|(_, mount)| differs(mount)).map(finding).collect()
}

/// The part of a task's spec that a node may reject, if any. Nodes that never get a task see it,
/// so it has no command, variable or credential.
fn node_dependent(service: &ServiceSpec) -> Option<TaskSpec> {
    let task = service.task.as_ref()?;
    let whole = task.container.clone()?;
    let mut container = ContainerSpec {
        mounts: whole.mounts,
        devices: whole.devices,
        privileges: whole.privileges,
        init: whole.init.filter(|_| !whole.cap_add.is_empty()),
        cap_add: whole.cap_add,
        sysctls: whole.sysctls,
        ulimits: whole.ulimits,
        ..ContainerSpec::default()
    };
    container.mounts.retain(|mount| match mount.r#type() {
        MountType::Bind => true,
        MountType::Volume => {
            !mount.driver.is_empty()
                || !mount.driver_options.is_empty()
                || !mount.subpath.is_empty()
        }
        MountType::Tmpfs => false,
    });
    container.mounts.iter_mut().for_each(redact_mount);
    let mut log_driver = task.log_driver.clone();
    for (name, value) in log_driver.iter_mut().flat_map(|driver| &mut driver.options) {
        if !CHECKED_LOG_OPTIONS.iter().any(|prefix| name.starts_with(prefix)) {
            value.clear();
        }
    }
    let is_plain = container == ContainerSpec::default() && log_driver.is_none();
    let may_lack_root = whole.image.strip_prefix("rootfs:").is_some_and(|dir| dir != "/");
    if is_plain && !may_lack_root {
        return None;
    }
    (container.image, container.cap_drop) = (whole.image, whole.cap_drop);
    // The managers derive the field from the label, but have not seen this spec yet.
    let labelled = ContainerSpec { labels: whole.labels, ..ContainerSpec::default() };
    container.api_read_only = ApiAccess::of(&service.labels, &labelled) == ApiAccess::ReadOnly;
    let mut networks = task.networks.clone();
    networks.retain(|network| Predefined::of(&network.target).is_some());
    Some(TaskSpec { container: Some(container), log_driver, networks, ..TaskSpec::default() })
}

/// Keeps the names of a volume's options, and the values that tell a bind mount's source.
fn redact_mount(mount: &mut Mount) {
    let is_local = matches!(&*mount.driver, "" | "local");
    mount.labels.clear();
    for (name, value) in &mut mount.driver_options {
        match name.as_str() {
            "type" | "device" if is_local => {}
            "o" if is_local => {
                let binds = value.split(',').filter(|word| matches!(*word, "bind" | "rbind"));
                *value = binds.collect::<Vec<_>>().join(",");
            }
            _ => value.clear(),
        }
    }
}

/// Docker's clients may leave the choice of a name to the managers.
fn display_name(service: &str) -> &str {
    if service.is_empty() { "the service" } else { service }
}

impl Report {
    /// * `services` - those that the node was asked about, in that order.
    fn add(&mut self, node: &str, services: &[String], findings: Vec<Finding>) {
        let mut rejected = BTreeSet::new();
        for finding in findings {
            let Some(service) = services.get(finding.spec as usize) else { continue };
            let (subject, Finding { key, message, rejects, .. }) = (finding.subject(), finding);
            rejected.extend(rejects.then_some(service));
            let problem = Problem { subject, key, message, rejects };
            self.findings.entry((service.clone(), problem)).or_default().insert(node.to_owned());
        }
        for service in services {
            let (checked, rejecting) = self.checked.entry(service.clone()).or_default();
            *checked += 1;
            *rejecting += usize::from(rejected.contains(service));
        }
    }

    /// Returns a warning for each finding.
    pub fn warnings<'a>(&'a self) -> Vec<Warning<'a>> {
        let warning = |((service, problem), nodes): (&'a (String, Problem), &BTreeSet<String>)| {
            let path: &[&str] = match problem.subject {
                Subject::Container => &[&problem.key],
                Subject::Mount | Subject::ApiAccess => &["volumes", &problem.key],
                Subject::Device => &["devices", &problem.key],
                Subject::Logging => &["logging"],
                Subject::Privileges => &["security_opt"],
            };
            let nodes = abridged(nodes.iter().cloned());
            let effect = match (problem.rejects, problem.subject) {
                (true, _) => format!("would be rejected on {nodes}"),
                (false, Subject::Mount) => format!("would ignore volume options on {nodes}"),
                (false, Subject::ApiAccess) => {
                    format!("would have full access to the API on {nodes}")
                }
                (false, _) => format!("would run without a device on {nodes}"),
            };
            let text = format!(
                "tasks of {} {effect}: {}",
                display_name(service),
                escape::terminal(&problem.message)
            );
            Warning { service, path: path.to_vec(), text }
        };
        self.findings.iter().map(warning).collect()
    }

    /// Refuses a write that introduces a mount which bypasses `shoal.api=read-only`. The managers
    /// do so for the default paths of the sockets; only the nodes know other paths.
    ///
    /// # Errors
    /// A node has found such a mount, and the stored service is not a reader that has it already.
    pub fn refuse_api_bypass(&self, stored: Option<&ServiceSpec>, new: &ServiceSpec) -> Result<()> {
        let source_at = |spec: &ServiceSpec, target: &str| {
            let container = node_dependent(spec)?.container.filter(|it| it.api_read_only)?;
            container.mounts.into_iter().find(|it| it.target == target).map(|it| it.source)
        };
        for ((service, Problem { subject, key, message, .. }), nodes) in &self.findings {
            let before = stored.and_then(|it| source_at(it, key));
            let is_new = || source_at(new, key).is_some_and(|source| Some(source) != before);
            if *service == new.name && *subject == Subject::ApiAccess && is_new() {
                let (nodes, message) = (abridged(nodes.iter().cloned()), escape::terminal(message));
                let service = display_name(service);
                bail!(ApiBypass(format!(
                    "tasks of {service} would have full access to the API on {nodes}: {message}"
                )));
            }
        }
        Ok(())
    }

    /// The services whose tasks every node would reject. None if a node is unchecked.
    pub fn hopeless(&self) -> Vec<&str> {
        let all = self.checked.iter().filter(|_| self.unchecked.is_empty());
        all.filter(|(_, (checked, rejecting))| checked == rejecting).map(|(it, _)| &**it).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_get_no_credentials_with_the_check() {
        let volume = |driver: &str, name: &str, value: &str| Mount {
            r#type: MountType::Volume.into(),
            driver: driver.into(),
            driver_options: [(name.to_owned(), value.to_owned())].into(),
            ..Mount::default()
        };
        let mounts = vec![
            volume("", "o", "username=a,password=hidden"),
            volume("rclone", "device", "hidden"),
            volume("local", "o", "ro,bind"),
            volume("", "device", "/srv"),
        ];
        let options = [("splunk-token", "hidden"), ("max-size", "1m")];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let task = TaskSpec {
            container: Some(ContainerSpec { mounts, ..ContainerSpec::default() }),
            log_driver: Some(shoal_api::LogDriver { name: String::new(), options }),
            ..TaskSpec::default()
        };
        let service = ServiceSpec { task: Some(task.into()), ..ServiceSpec::default() };
        let sent = format!("{:?}", node_dependent(&service).unwrap());
        assert!(!sent.contains("hidden"), "{sent}");
        for kept in [r#""o": "bind""#, r#""/srv""#, r#""max-size": "1m""#, "splunk-token"] {
            assert!(sent.contains(kept), "{kept}: {sent}");
        }
    }

    #[test]
    fn only_the_write_that_introduces_a_bypass_of_the_read_only_api_is_refused() {
        let spec = |label: &str, source: &str| {
            let (r#type, source, target) = (MountType::Bind.into(), source.into(), "/x".into());
            let mounts = vec![Mount { r#type, source, target, ..Mount::default() }];
            let container = Some(ContainerSpec { mounts, ..ContainerSpec::default() });
            let task = Some(TaskSpec { container, ..TaskSpec::default() }.into());
            let labels = [("shoal.api".into(), label.into())].into();
            ServiceSpec { name: "web".into(), labels, task, ..ServiceSpec::default() }
        };
        let (subject, mut report) = (Subject::ApiAccess.into(), Report::default());
        let finding = Finding { subject, key: "/x".into(), ..Finding::default() };
        report.add("n1", &["web".to_owned()], vec![finding]);
        let new = spec("read-only", "/srv");
        for stored in [None, Some(spec("full", "/srv")), Some(spec("read-only", "/opt"))] {
            assert!(report.refuse_api_bypass(stored.as_ref(), &new).is_err(), "{stored:?}");
        }
        report.refuse_api_bypass(Some(&new), &new).unwrap();
    }

    #[test]
    fn equal_findings_share_a_line_and_a_service_without_any_node_is_hopeless() {
        let finding = |spec, subject: Subject, rejects| Finding {
            spec,
            subject: subject.into(),
            key: "/x".into(),
            message: "missing\u{1b}".into(),
            rejects,
        };
        let (services, mut report) = (["db".to_owned(), "web".to_owned()], Report::default());
        let (mount, device) =
            (finding(0, Subject::Mount, true), finding(1, Subject::Device, false));
        report.add("n1", &services, vec![mount.clone(), device, finding(9, Subject::Mount, true)]);
        report.add("n2", &services, vec![mount]);
        let [db, web] = &report.warnings()[..] else { panic!("{report:?}") };
        assert_eq!((db.service, &db.path[..]), ("db", &["volumes", "/x"][..]));
        assert!(db.text.starts_with("tasks of db would be rejected on n1, n2: missing"), "{db:?}");
        assert!(web.text.starts_with("tasks of web would run without a device on n1:"), "{web:?}");
        assert!(!db.text.contains('\u{1b}'));
        assert_eq!(report.hopeless(), ["db"]);
        report.unchecked.push(("n3".into(), "late".into()));
        assert!(report.hopeless().is_empty());
    }
}
