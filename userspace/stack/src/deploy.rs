//! The part `deploy` of a service: how many tasks, where, with what, and how they are replaced.
//!
//! Source: compose-spec, deploy.md.

use shoal_api::{
    Device, EndpointMode, EndpointSpec, FailureAction, GenericResource, Placement,
    PlacementPreference, ResourceLimits, ResourceRequirements, ResourceReservations,
    RestartCondition, RestartPolicy, ServiceMode, ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder,
    Words as _, generic_resource,
};

use crate::at::Error;
use crate::fields::Fields;
use crate::node::Node;
use crate::{devices, units};

/// Reads `deploy`, and `restart` where that says nothing of it.
pub(crate) fn read(
    mut deploy: Option<Fields<'_>>,
    restart: Option<(&str, &Node)>,
    spec: &mut ServiceSpec,
    task: &mut TaskSpec,
    endpoint: &mut EndpointSpec,
) -> Result<(), Error> {
    spec.replicas = task.container.as_ref().is_none_or(|it| !it.image.is_empty()).into();
    let policy = deploy.as_mut().map(|deploy| deploy.part("restart_policy")).transpose()?.flatten();
    task.restart = match (policy, restart) {
        (Some(policy), _) => Some(restarts(policy)?),
        (None, Some((what, node))) => legacy(what, node)?,
        (None, None) => None,
    };
    let Some(mut deploy) = deploy else { return Ok(()) };
    let mode = deploy.word("mode", ServiceMode::WORDS)?.unwrap_or_default();
    spec.mode = mode.into();
    let replicas = deploy.number("replicas")?;
    if mode.is_global() && replicas.is_some() {
        let why = "'replicas' does not apply to a global service: remove it";
        return Err(deploy.at.error(format!("{}: {why}", deploy.what())));
    }
    spec.replicas = if mode.is_global() { 0 } else { replicas.unwrap_or(spec.replicas) };
    spec.max_concurrent = deploy.number("x-max-concurrent")?;
    spec.labels = deploy.pairs("labels")?;
    spec.update = deploy.part("update_config")?.map(update).transpose()?;
    spec.rollback = deploy.part("rollback_config")?.map(update).transpose()?;
    endpoint.mode = deploy.word("endpoint_mode", EndpointMode::WORDS)?.unwrap_or_default().into();
    task.placement = deploy.part("placement")?.map(placement).transpose()?;
    let devices = &mut task.container.get_or_insert_default().devices;
    task.resources = deploy.part("resources")?.map(|it| resources(it, devices)).transpose()?;
    deploy.end()
}

/// `restart: on-failure:3`, as for one container.
fn legacy(what: &str, node: &Node) -> Result<Option<RestartPolicy>, Error> {
    let text = node.as_text().unwrap_or_default();
    let (word, attempts) = text.split_once(':').unwrap_or((text, ""));
    let attempts = if attempts.is_empty() { "0" } else { attempts };
    let condition = match word {
        "" => return Ok(None),
        "no" => Some(RestartCondition::None),
        "always" | "unless-stopped" => Some(RestartCondition::Any),
        "on-failure" => Some(RestartCondition::OnFailure),
        _ => None,
    };
    let (Some(condition), Ok(max_attempts)) = (condition, attempts.parse()) else {
        return Err(node.at.error(format!(
            "{what}: restart: '{text}' is not one of no, always, on-failure, unless-stopped"
        )));
    };
    Ok(Some(RestartPolicy {
        condition: condition.into(),
        max_attempts,
        ..RestartPolicy::default()
    }))
}

fn restarts(mut fields: Fields<'_>) -> Result<RestartPolicy, Error> {
    let policy = RestartPolicy {
        condition: fields.word("condition", RestartCondition::WORDS)?.unwrap_or_default().into(),
        delay_ns: fields.nanos("delay")?,
        max_attempts: fields.number("max_attempts")?.unwrap_or_default(),
        window_ns: fields.nanos("window")?,
    };
    fields.end()?;
    Ok(policy)
}

fn update(mut fields: Fields<'_>) -> Result<UpdateConfig, Error> {
    let config = UpdateConfig {
        parallelism: fields.number("parallelism")?,
        delay_ns: fields.nanos("delay")?.unwrap_or_default(),
        failure_action: fields
            .word("failure_action", FailureAction::WORDS)?
            .unwrap_or_default()
            .into(),
        monitor_ns: fields.nanos("monitor")?,
        max_failure_ratio: fields.number("max_failure_ratio")?.unwrap_or_default(),
        order: fields.word("order", UpdateOrder::WORDS)?.unwrap_or_default().into(),
    };
    fields.end()?;
    Ok(config)
}

fn placement(mut fields: Fields<'_>) -> Result<Placement, Error> {
    let constraints = fields.texts("constraints")?;
    let mut preferences = Vec::new();
    for node in fields.list("preferences")? {
        let mut preference = Fields::of(node, "placement: preferences")?;
        let spread = preference.text("spread")?.unwrap_or_default().to_owned();
        preference.end()?;
        preferences.push(PlacementPreference { spread });
    }
    let max_replicas = fields.number("max_replicas_per_node")?.unwrap_or_default();
    fields.end()?;
    // The image determines the platforms, and a label sets the delay.
    Ok(Placement {
        constraints,
        preferences,
        max_replicas,
        platforms: Vec::new(),
        reschedule_after_ns: None,
    })
}

/// * `devices` - gets those that are reserved.
fn resources(
    mut fields: Fields<'_>,
    devices: &mut Vec<Device>,
) -> Result<ResourceRequirements, Error> {
    let mut resources = ResourceRequirements::default();
    if let Some(mut limits) = fields.part("limits")? {
        resources.limits = Some(ResourceLimits {
            nano_cpus: limits.read_unless_empty("cpus", units::cpus)?.unwrap_or_default(),
            memory_bytes: limits.bytes("memory")?.unwrap_or_default(),
            // Docker takes -1 for no limit, too.
            pids: limits.number::<i64>("pids")?.unwrap_or_default().try_into().unwrap_or_default(),
        });
        limits.end()?;
    }
    if let Some(mut reserved) = fields.part("reservations")? {
        devices.extend(devices::requested(&mut reserved, "devices")?);
        resources.reservations = Some(ResourceReservations {
            nano_cpus: reserved.read_unless_empty("cpus", units::cpus)?.unwrap_or_default(),
            memory_bytes: reserved.bytes("memory")?.unwrap_or_default(),
            generic: reserved
                .list("generic_resources")?
                .iter()
                .map(generic)
                .collect::<Result<_, Error>>()?,
        });
        reserved.end()?;
    }
    fields.end()?;
    Ok(resources)
}

fn generic(node: &Node) -> Result<GenericResource, Error> {
    let what = "generic_resources";
    let mut fields = Fields::of(node, what)?;
    let Some(mut discrete) = fields.part("discrete_resource_spec")? else {
        return Err(node.at.error(format!("{what}: 'discrete_resource_spec' is missing")));
    };
    let kind = discrete.text("kind")?.unwrap_or_default().to_owned();
    let count = discrete.number("value")?.unwrap_or_default();
    discrete.end()?;
    fields.end()?;
    Ok(GenericResource { kind, value: Some(generic_resource::Value::Discrete(count)) })
}
