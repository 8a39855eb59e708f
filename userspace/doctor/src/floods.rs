//! Findings about SYN floods: one that goes on, and nodes whose tasks can get no cookies.

use shoal_api::syn_flood::{OLDEST_KERNEL, is_supported_by};
use shoal_api::{NodeProgress, Protocol, Service};
use shoal_docker_model::human::ago;

use crate::finding::{Area, Finding};
use crate::snapshot::Snapshot;

pub(crate) fn ongoing(state: &Snapshot, service: &Service) -> Option<Finding> {
    let began = ago(service.ongoing_flood()?.started_at_ns, state.now_ns);
    let remedy =
        "The nodes answer it with SYN cookies. A node logs each task that cannot accept them.";
    Some(Area::Traffic.warning(service.name(), format!("a SYN flood began {began}")).fix(remedy))
}

/// It is a warning only during a flood: such tasks still have their own kernel's cookies.
pub(crate) fn old_kernel(state: &Snapshot, progress: &NodeProgress) -> Option<Finding> {
    let release = &progress.kernel.as_ref()?.kernel_release;
    let node = state
        .node(&progress.node_id)
        .filter(|_| !release.is_empty() && !is_supported_by(release))?;
    let is_exposed = |service: &&Service| {
        service.ports.iter().any(|it| it.protocol() == Protocol::Tcp && !it.is_host())
            && state
                .tasks(service)
                .any(|it| it.node_id == node.id && !it.is_forwarder() && state.runs(it))
    };
    let is_flooded =
        state.services.iter().filter(is_exposed).map(|it| it.ongoing_flood().is_some()).max()?;
    let report = if is_flooded { Area::warning } else { Area::ok };
    let message =
        format!("a SYN flood reaches its tasks, which accept no cookies on Linux {release}");
    let [major, minor] = OLDEST_KERNEL;
    Some(
        report(Area::Traffic, node.hostname(), message)
            .fix(format!("Install Linux {major}.{minor} or later.")),
    )
}
