//! A service's mode, policies, placement and resources as the part `deploy` of a Compose file.

use serde_json::{Value, json};
use shoal_api::{EndpointMode, ServiceMode};
use shoal_docker_model::{Limits, Placement, RestartPolicy};

use super::fields::{Fields, compact, duration};
use super::sections::labels;

/// * `spec` - the service's `Spec`.
pub fn deploy(spec: &mut Fields<'_>) -> Value {
    let (mode, replicas, at_once) = mode(spec.part("Mode"));
    compact(json!({
        "mode": mode.word(),
        "replicas": replicas,
        "x-max-concurrent": at_once,
        "labels": spec.convert("Labels", labels),
        "endpoint_mode": spec.unless("EndpointSpec.Mode", EndpointMode::Vip.word()),
        "update_config": update(spec.part("UpdateConfig")),
        "rollback_config": update(spec.part("RollbackConfig")),
        "restart_policy": restart(spec.part("TaskTemplate.RestartPolicy")),
        "placement": placement(spec.part("TaskTemplate.Placement")),
        "resources": resources(spec.part("TaskTemplate.Resources")),
    }))
}

/// The mode, the number of tasks, and how many of a job run at a time.
fn mode(mut it: Fields<'_>) -> (ServiceMode, Value, Value) {
    for (field, mode) in [("Global", ServiceMode::Global), ("GlobalJob", ServiceMode::GlobalJob)] {
        if it.peek(field).is_object() {
            it.part(field);
            return (mode, Value::Null, Value::Null);
        }
    }
    if !it.peek("ReplicatedJob").is_object() {
        return (ServiceMode::Replicated, it.take("Replicated.Replicas"), Value::Null);
    }
    let at_once = it.take("ReplicatedJob.MaxConcurrent");
    match it.take("ReplicatedJob.TotalCompletions") {
        total if total.is_null() || total == at_once => {
            (ServiceMode::ReplicatedJob, at_once, Value::Null)
        }
        total => (ServiceMode::ReplicatedJob, total, at_once),
    }
}

fn update(mut it: Fields<'_>) -> Value {
    compact(json!({
        "parallelism": it.unless("Parallelism", 1),
        "delay": it.convert("Delay", duration),
        "failure_action": it.take("FailureAction"),
        "monitor": it.convert("Monitor", duration),
        "max_failure_ratio": it.unless("MaxFailureRatio", 0),
        "order": it.take("Order"),
    }))
}

fn restart(mut it: Fields<'_>) -> Value {
    let (delay, window) = (it.convert("Delay", duration), it.convert("Window", duration));
    it.compose::<RestartPolicy>(json!({ "delay": delay, "window": window }))
}

fn placement(mut it: Fields<'_>) -> Value {
    let preferences = it.each("Preferences", |mut it| {
        it.peek("Spread").as_object()?;
        Some(json!({ "spread": it.take("Spread.SpreadDescriptor") }))
    });
    it.compose::<Placement>(json!({ "preferences": preferences }))
}

fn resources(mut it: Fields<'_>) -> Value {
    let generic = it.each("Reservations.GenericResources", |mut it| {
        it.peek("DiscreteResourceSpec").as_object()?;
        let mut it = it.part("DiscreteResourceSpec");
        let discrete = compact(json!({ "kind": it.take("Kind"), "value": it.take("Value") }));
        Some(json!({ "discrete_resource_spec": discrete }))
    });
    let limit = it.convert("Limits.NanoCPUs", cpus);
    compact(json!({
        "limits": it.part("Limits").compose::<Limits>(json!({ "cpus": limit })),
        "reservations": compact(json!({
            "cpus": it.convert("Reservations.NanoCPUs", cpus),
            "memory": it.take("Reservations.MemoryBytes"),
            "generic_resources": generic,
        })),
    }))
}

/// Billionths as the number that people write.
fn cpus(nanos: &Value) -> Option<String> {
    let nanos = nanos.as_u64()?;
    let text = format!("{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000);
    Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}
