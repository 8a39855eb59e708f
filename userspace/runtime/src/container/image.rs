//! Image defaults, merged with the service's spec into a container's settings.
//!
//! The service's words come first; the image's fill the gaps, by Docker's rules.
//!
//! Source: moby, `daemon/internal/runconfig/merge.go` and `daemon/cluster/executor/container`.

use std::collections::BTreeSet;

use shoal_api::{ContainerSpec, HealthConfig, Mount, MountType};
use shoal_images::{HealthCheck, RunConfig};

use super::image_volumes::{Place, clean, place};

/// Fills in what a service leaves to its image.
///
/// A command stands in the place of the image's whole one; arguments alone stand in the place of
/// the image's arguments.
pub(crate) fn merge(container: &ContainerSpec, image: RunConfig) -> ContainerSpec {
    let mut merged = container.clone();
    if merged.command.is_empty() {
        merged.command = image.entrypoint.unwrap_or_default();
        if merged.args.is_empty() {
            merged.args = image.cmd.unwrap_or_default();
        }
    }
    // The service's come later, and count.
    merged.env.splice(0..0, image.env.unwrap_or_default());
    let or = |own: &mut String, image: Option<String>| {
        if own.is_empty() {
            *own = image.unwrap_or_default();
        }
    };
    or(&mut merged.user, image.user);
    or(&mut merged.dir, image.working_dir);
    or(&mut merged.stop_signal, image.stop_signal);
    for (name, value) in image.labels.unwrap_or_default() {
        merged.labels.entry(name).or_insert(value);
    }
    let volumes = image.volumes.unwrap_or_default().into_keys();
    for target in volumes.map(|target| clean(target.as_ref())).collect::<BTreeSet<_>>() {
        if place(&container.mounts, &target) == Place::Anonymous {
            let (kind, target) = (MountType::Volume.into(), target.display().to_string());
            merged.mounts.push(Mount { r#type: kind, target, ..Mount::default() });
        }
    }
    merged
}

/// The check that tells whether a container can serve: the image's, where the service leaves gaps,
/// and run by the image's shell if it is a text.
pub(crate) fn health(
    own: Option<&HealthConfig>,
    image: Option<&RunConfig>,
) -> Option<HealthConfig> {
    let mut check = filled(own, image.and_then(|image| image.healthcheck.as_ref()))?;
    let shell = image.and_then(|image| image.shell.as_ref()).filter(|shell| !shell.is_empty());
    if let (Some(shell), Some((kind, text))) = (shell, check.test.split_first())
        && kind == "CMD-SHELL"
    {
        check.test = [&["CMD".to_owned()], shell.as_slice(), text].concat();
    }
    Some(check)
}

fn filled(own: Option<&HealthConfig>, image: Option<&HealthCheck>) -> Option<HealthConfig> {
    let Some(image) = image else { return own.cloned() };
    let mut merged = own.cloned().unwrap_or_default();
    if merged.test.is_empty() {
        merged.test.clone_from(&image.test);
    }
    let or = |own: &mut u64, image: u64| *own = if *own == 0 { image } else { *own };
    or(&mut merged.interval_ns, image.interval);
    or(&mut merged.timeout_ns, image.timeout);
    or(&mut merged.start_period_ns, image.start_period);
    or(&mut merged.start_interval_ns, image.start_interval);
    or(&mut merged.retries, image.retries.into());
    Some(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_is_the_images_where_the_service_says_nothing() {
        let image = HealthCheck { test: words(&["CMD", "a"]), interval: 5, ..Default::default() };
        let image = RunConfig { healthcheck: Some(image), ..RunConfig::default() };
        let own = |test: &[&str]| HealthConfig { test: words(test), retries: 2, ..<_>::default() };
        let check = |own: Option<HealthConfig>, expected: &[&str]| {
            let merged = health(own.as_ref(), Some(&image)).unwrap();
            assert_eq!((merged.test, merged.interval_ns), (words(expected), 5));
        };
        check(None, &["CMD", "a"]);
        check(Some(own(&[])), &["CMD", "a"]);
        check(Some(own(&["NONE"])), &["NONE"]);
        assert_eq!(health(Some(&own(&["CMD", "b"])), None), Some(own(&["CMD", "b"])));
        assert_eq!(health(None, None), None);
    }

    #[test]
    fn a_check_that_is_a_text_is_run_by_the_images_shell() {
        let text = HealthConfig { test: words(&["CMD-SHELL", "[[ -e /up ]]"]), ..<_>::default() };
        let shell =
            |shell: &[&str]| RunConfig { shell: Some(words(shell)), ..RunConfig::default() };
        let check = |shell: RunConfig| health(Some(&text), Some(&shell)).unwrap().test;
        let bash = ["CMD", "/bin/bash", "-c", "[[ -e /up ]]"];
        assert_eq!(check(shell(&["/bin/bash", "-c"])), words(&bash));
        assert_eq!(check(shell(&[])), text.test);
    }

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|&word| word.to_owned()).collect()
    }

    fn image() -> RunConfig {
        RunConfig {
            user: Some("web".into()),
            env: Some(words(&["PATH=/bin", "A=image"])),
            entrypoint: Some(words(&["/entry"])),
            cmd: Some(words(&["serve"])),
            working_dir: Some("/srv".into()),
            volumes: Some([("/data".into(), serde_json::Value::Null)].into()),
            labels: Some([("a".into(), "image".into()), ("b".into(), "image".into())].into()),
            stop_signal: Some("SIGQUIT".into()),
            ..RunConfig::default()
        }
    }

    #[test]
    fn the_command_is_put_together_as_docker_does() {
        let check = |command: &[&str], args: &[&str], expected: &[&str]| {
            let container = ContainerSpec {
                command: words(command),
                args: words(args),
                ..ContainerSpec::default()
            };
            let merged = merge(&container, image());
            assert_eq!([merged.command, merged.args].concat(), words(expected));
        };
        check(&[], &[], &["/entry", "serve"]);
        check(&[], &["check"], &["/entry", "check"]);
        check(&["/sh"], &[], &["/sh"]);
        check(&["/sh"], &["-c", "x"], &["/sh", "-c", "x"]);
    }

    #[test]
    fn the_services_words_count_and_the_images_fill_the_gaps() {
        let merged = merge(&ContainerSpec::default(), image());
        assert_eq!((&*merged.user, &*merged.dir, &*merged.stop_signal), ("web", "/srv", "SIGQUIT"));
        assert_eq!((merged.mounts.len(), merged.mounts[0].r#type()), (1, MountType::Volume));
        let own = ContainerSpec {
            user: "root".into(),
            dir: "/".into(),
            stop_signal: "9".into(),
            env: words(&["A=own"]),
            labels: [("a".into(), "own".into())].into(),
            mounts: vec![Mount { target: "/data/".into(), ..Mount::default() }],
            ..ContainerSpec::default()
        };
        let merged = merge(&own, image());
        assert_eq!((&*merged.user, &*merged.dir, &*merged.stop_signal), ("root", "/", "9"));
        assert_eq!(merged.env, words(&["PATH=/bin", "A=image", "A=own"]));
        assert_eq!((&*merged.labels["a"], &*merged.labels["b"]), ("own", "image"));
        assert_eq!(merged.mounts, own.mounts);
    }
}
