//! Labels `shoal.NAME`, which set Shoal's own service options where there is no flag for them: in
//! Compose files, and with Docker's client.
//!
//! The option is a field of the spec, and only the field counts. A label is read when it is added
//! or changed, so one that an older release stored changes nothing. Removing it resets the option.
//! Only [`API`] is read on every write, so that no client's update can widen a task's rights.

mod publish;

pub use self::publish::{PUBLISH, bind_ports};
use crate::spec::options::OPTIONS;
pub use crate::spec::options::{InvalidLabel, affinity};
use crate::{Autoscale, ServiceSpec};

/// Names the stack of a service, container, network, secret, config or volume.
pub const STACK: &str = "com.docker.stack.namespace";

/// The image of a stack's service, as its file names it.
pub const STACK_IMAGE: &str = "com.docker.stack.image";

/// Limits the Engine API of a task that mounts Docker's socket. It may be a container's label, too.
pub const API: &str = "shoal.api";

/// Lists a service's external backends. Such a service needs no image.
pub const BACKENDS: &str = "shoal.backend";

impl ServiceSpec {
    /// The stack that the service belongs to, or an empty text.
    #[must_use]
    pub fn stack(&self) -> &str {
        self.labels.get(STACK).map_or("", String::as_str)
    }
}

/// Whether a service's label describes its tasks, and so is rolled back with them.
#[must_use]
pub fn is_of_tasks(key: &str) -> bool {
    [STACK_IMAGE, API].contains(&key) || key.starts_with("shoal.ready")
}

/// Sets the options of a new or changed spec from its labels.
///
/// * `stored` - the spec that it replaces.
///
/// # Errors
/// A label cannot be read, or contradicts its option.
pub fn apply(spec: &mut ServiceSpec, stored: Option<&ServiceSpec>) -> Result<(), InvalidLabel> {
    OPTIONS.iter().try_for_each(|it| it.field.apply(it.name(), spec, stored))?;
    bind_ports(spec, stored)?;
    end_schedule(spec, stored);
    spec.autoscale.take_if(|autoscale| *autoscale == Autoscale::default());
    api(spec)
}

/// Whether a label's key has Shoal's prefix, in any case.
pub(crate) fn is_reserved(key: &str) -> bool {
    key.get(.."shoal.".len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case("shoal."))
}

/// Whether a service's label sets an option.
pub(crate) fn is_option(key: &str) -> bool {
    key.starts_with(PUBLISH) || known().any(|it| it == key)
}

/// The keys of all options, apart from those that begin with [`PUBLISH`].
pub(crate) fn known() -> impl Iterator<Item = String> {
    OPTIONS.iter().map(|it| format!("shoal.{}", it.name())).chain([API.into()])
}

/// Either label suffices to make the API read-only.
fn api(spec: &mut ServiceSpec) -> Result<(), InvalidLabel> {
    let Some(container) = spec.task.as_deref().and_then(|task| task.container.as_ref()) else {
        return Ok(());
    };
    let mut read_only = false;
    for value in [&spec.labels, &container.labels].into_iter().filter_map(|it| it.get(API)) {
        match value.trim() {
            "read-only" => read_only = true,
            "full" => {}
            _ => {
                return Err(InvalidLabel::Value {
                    name: "api",
                    why: "use read-only or full".into(),
                });
            }
        }
    }
    if container.api_read_only != read_only {
        let task = spec.task.get_or_insert_default();
        task.container.get_or_insert_default().api_read_only = read_only;
    }
    Ok(())
}

fn end_schedule(spec: &mut ServiceSpec, stored: Option<&ServiceSpec>) {
    // The other two options go with the expression. If their labels stay, the spec is refused
    // instead: unchanged labels would not be read again when the job gets its next schedule.
    let is_removed = stored.is_some_and(|it| it.schedule.is_some())
        && spec.schedule.as_ref().is_none_or(|it| it.cron.is_empty());
    let others = ["shoal.schedule-timezone", "shoal.schedule-overlap"];
    if is_removed && !others.iter().any(|key| spec.labels.contains_key(*key)) {
        spec.schedule = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::duration::NEVER_NS;
    use crate::{Affinity, Schedule, ScheduleOverlap, schedule};

    fn labelled(mut spec: ServiceSpec, name: &str, value: &str) -> ServiceSpec {
        spec.labels.insert(format!("shoal.{name}"), value.into());
        spec
    }

    fn applied(mut spec: ServiceSpec, stored: Option<&ServiceSpec>) -> Result<ServiceSpec, String> {
        apply(&mut spec, stored).map(|()| spec).map_err(|error| error.to_string())
    }

    #[test]
    fn a_label_sets_changes_and_resets_its_option() {
        let first = applied(labelled(ServiceSpec::default(), "reschedule-after", "1m"), None);
        let first = first.unwrap();
        assert_eq!(first.reschedule_after_ns(), Some(60_000_000_000));
        assert_eq!(applied(first.clone(), Some(&first)).unwrap(), first);
        let second = applied(labelled(first.clone(), "reschedule-after", " Never"), Some(&first));
        let second = second.unwrap();
        assert_eq!(second.reschedule_after_ns(), Some(NEVER_NS));
        let bare = ServiceSpec { labels: Default::default(), ..second.clone() };
        assert_eq!(applied(bare, Some(&second)).unwrap().reschedule_after_ns(), None);

        let spec = labelled(ServiceSpec::default(), "allow-from", "10.0.0.0/8, fd00::/8");
        let endpoint = applied(labelled(spec, "affinity", "client-ip"), None).unwrap().endpoint;
        let endpoint = endpoint.unwrap();
        assert_eq!(endpoint.affinity(), Affinity::ClientIp);
        assert_eq!(endpoint.allow_from, ["10.0.0.0/8", "fd00::/8"]);
    }

    #[test]
    fn a_schedule_comes_and_goes_with_its_labels() {
        let spec = labelled(ServiceSpec::default(), "schedule", "0 3 * * *");
        let spec = labelled(spec, "schedule-timezone", "Asia/Tokyo");
        let stored = applied(labelled(spec, "schedule-overlap", "queue"), None).unwrap();
        let (cron, time_zone) = ("0 3 * * *".into(), "Asia/Tokyo".into());
        let overlap = ScheduleOverlap::Queue.into();
        assert_eq!(stored.schedule, Some(Schedule { cron, time_zone, overlap }));
        let mut spec = stored.clone();
        spec.labels.remove("shoal.schedule");
        let half = applied(spec.clone(), Some(&stored)).unwrap();
        assert_eq!(schedule::check(&half), Err(schedule::InvalidSchedule::NoCron));
        spec.labels.clear();
        assert_eq!(applied(spec, Some(&stored)).unwrap().schedule, None);
        let unset = applied(labelled(ServiceSpec::default(), "schedule", ""), None);
        assert!(unset.unwrap_err().contains("it needs 5 fields, not 0"));
    }

    #[test]
    fn a_label_that_an_older_release_stored_changes_nothing() {
        for value in ["client-ip", "our own meaning"] {
            let stored = labelled(ServiceSpec::default(), "affinity", value);
            assert_eq!(applied(stored.clone(), Some(&stored)).unwrap(), stored);
        }
    }

    #[test]
    fn an_empty_value_does_not_lift_a_deny_list() {
        let with = |spec: &ServiceSpec, value| labelled(spec.clone(), "deny-from", value);
        let unset = ServiceSpec::default();
        let stored = applied(with(&unset, "192.0.2.0/24"), None).unwrap();
        for value in ["", " , "] {
            assert!(applied(with(&unset, value), None).unwrap_err().contains("it is empty"));
            assert!(applied(with(&stored, value), Some(&stored)).is_err());
            let old = with(&unset, value);
            assert_eq!(applied(old.clone(), Some(&old)).unwrap(), old, "0.3.0 has stored it");
        }
        let lifted = applied(with(&stored, "none"), Some(&stored)).unwrap();
        assert_eq!((stored.access().denied().len(), lifted.access().denied().len()), (1, 0));
    }

    #[test]
    fn the_api_is_read_only_while_either_label_says_so() {
        let read_only = |of_service: &str, of_container: &str, was: bool| {
            let mut spec = labelled(ServiceSpec::default(), "api", of_service);
            let container = spec.task.get_or_insert_default().container.get_or_insert_default();
            container.labels.insert(API.into(), of_container.into());
            container.api_read_only = was;
            let task = applied(spec.clone(), Some(&spec))?.task.unwrap().into_inner();
            Ok::<_, String>(task.container.unwrap().api_read_only)
        };
        assert_eq!(read_only("read-only", "full", false), Ok(true));
        assert_eq!(read_only("full", "read-only", false), Ok(true));
        assert_eq!(read_only("full", "full", true), Ok(false));
        let text = "invalid label shoal.api: use read-only or full";
        assert_eq!(read_only("readonly", "full", false).unwrap_err(), text);
    }

    #[test]
    fn a_wrong_value_and_a_contradicting_flag_are_refused() {
        let refusal = |name, value| applied(labelled(ServiceSpec::default(), name, value), None);
        let text =
            "invalid label shoal.reschedule-after: '5' has no unit: use 5s for seconds, or never";
        assert_eq!(refusal("reschedule-after", "5").unwrap_err(), text);
        assert!(refusal("allow-from", " ").unwrap_err().contains("use networks such as"));
        assert!(refusal("allow-from", "10.0.0.0/8,office").unwrap_err().contains("office"));
        let stored = refusal("affinity", "client-ip").unwrap();
        let flagged = ServiceSpec { endpoint: None, ..stored.clone() };
        let text = "--affinity contradicts the label shoal.affinity: change or remove the label";
        assert_eq!(applied(flagged, Some(&stored)).unwrap_err(), text);
    }
}
