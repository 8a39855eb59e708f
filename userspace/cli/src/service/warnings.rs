//! Warnings about a spec that is valid, but probably not what its author means.

use shoal_api::{ServiceSpec, escape, labels, validate};

use super::shared_volumes;

/// Prints those that a change brings about.
///
/// * `before` - the spec until then, if there was one.
pub fn warn(before: Option<&ServiceSpec>, now: &ServiceSpec) {
    let known = before.map(validate::service_warnings).unwrap_or_default();
    for warning in validate::service_warnings(now).iter().filter(|it| !known.contains(it)) {
        eprintln!("WARNING: {warning}.");
    }
    warn_beside_notes(before, now);
}

/// The same without those that a stack's notes have, with file and line.
pub fn warn_beside_notes(before: Option<&ServiceSpec>, now: &ServiceSpec) {
    let known = before.map(idle_labels).unwrap_or_default();
    let labels = idle_labels(now).into_iter().filter(|warning| !known.contains(warning));
    for warning in shared_volumes::warning(before, now).into_iter().chain(labels) {
        eprintln!("{warning}");
    }
}

/// One warning for each label `shoal.NAME` that sets no option.
fn idle_labels(spec: &ServiceSpec) -> Vec<String> {
    let keys =
        spec.labels.keys().filter(|key| *key != labels::API && !key.starts_with(labels::PUBLISH));
    let unknown = keys.filter_map(|key| key.strip_prefix("shoal."));
    let unknown = unknown.filter(|name| !labels::NAMES.contains(name)).map(|name| {
        let (name, known) = (escape::terminal(name), labels::NAMES.join(", shoal."));
        format!(
            "WARNING: the label shoal.{name} sets no option. These do: shoal.{known}, shoal.api."
        )
    });
    let container = spec.task.as_ref().and_then(|task| task.container.as_ref());
    let is_misplaced =
        |name: &&str| container.is_some_and(|it| it.labels.contains_key(&format!("shoal.{name}")));
    let misplaced = labels::NAMES.into_iter().filter(is_misplaced).map(|name| {
        format!(
            "WARNING: shoal.{name} sets no option as a container label. Use --label, or \
             deploy.labels in a Compose file."
        )
    });
    unknown.chain(misplaced).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_label_and_one_on_the_container_are_warned_of() {
        let labels = |keys: &[&str]| keys.iter().map(|key| ((*key).into(), "x".into())).collect();
        let mut spec = ServiceSpec {
            labels: labels(&["shoal.affinity", "shoal.afinity", "shoal.api", "other"]),
            ..ServiceSpec::default()
        };
        spec.task.get_or_insert_default().container.get_or_insert_default().labels =
            labels(&["shoal.allow-from", "shoal.own"]);
        let [misspelt, misplaced] = &idle_labels(&spec)[..] else { panic!("two warnings") };
        assert!(misspelt.contains("shoal.afinity sets no option"), "{misspelt}");
        assert!(misplaced.contains("shoal.allow-from sets no option as a"), "{misplaced}");
    }
}
