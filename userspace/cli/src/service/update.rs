//! `shoal service update` and `shoal service rollback`.

use shoal_api::{Platform, Service, ServiceSpec};
use shoal_client::Client;
use shoal_client::propagation::confirm_rules;
use shoal_client::rollout::Operation;
use shoal_client::spec::{resolve_files, resolve_networks, set_platforms};
use shoal_client::stack::differences;
use shoal_terminal::say;

use super::change::{self, Change};
use super::flags::network_policy::{self, Rules};
use super::flags::{Flags, Wait, container, lists, task};
use super::rollout;
use super::{prepare, warnings};
use crate::parse::{self, Words};
use crate::{login, warn};

/// Flags and arguments of `shoal service update`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    edit: Edit,
    /// Roll back to the service's previous spec.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    rollback: bool,
    #[command(flatten)]
    wait: Wait,
    /// ID or name.
    service: String,
}

/// What changes in the spec.
#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
struct Edit {
    /// Image that the tasks run, or rootfs:/DIR.
    #[arg(long, value_name = "IMAGE")]
    image: Option<String>,
    /// Platforms that the image supports, according to its registry.
    #[arg(skip)]
    platforms: Vec<Platform>,
    /// Command arguments, split as by a shell.
    #[arg(long, value_name = "COMMAND", value_parser = parse::words, allow_hyphen_values = true)]
    args: Option<Words>,
    /// Replace all tasks even if nothing has changed, without waiting for unavailable members of a
    /// clustered service; run a scheduled job now.
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", value_parser = parse::truth)]
    force: Option<bool>,
    /// Replace all rules about who may call the service. See --allow-add for their form.
    #[arg(long, value_name = "RULES", value_parser = network_policy::allow,
        conflicts_with_all = ["allow-add", "allow-rm"])]
    allow: Vec<Rules>,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    backends: super::flags::backends::Flags,
    #[command(flatten)]
    added: lists::Added,
    #[command(flatten)]
    removed: lists::Removed,
}

/// Flags and arguments of `shoal service rollback`.
#[derive(clap::Args)]
pub struct Rollback {
    /// Do not wait for unavailable members of a clustered service.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: OneService,
}

/// Arguments of `shoal service rollback` and `promote`.
#[derive(clap::Args)]
pub struct OneService {
    #[command(flatten)]
    wait: Wait,
    /// ID or name.
    service: String,
}

/// Changes a service and waits until its tasks are as the new spec wants them.
///
/// # Errors
/// A flag that does not fit the service, what the daemon answered, or why the update stopped.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let Args { mut edit, rollback, wait, service } = args;
    if rollback {
        anyhow::ensure!(edit == Edit::default(), "other flags may not be combined with --rollback");
        let target = OneService { wait, service };
        return self::rollback(client, Rollback { force: false, target }).await;
    }
    if edit == Edit::default() {
        let changed = change::change(client, &service, |_| Ok(Change::Resume)).await?;
        return finish(client, changed.spec.clone(), changed, &service, Operation::Change, wait)
            .await;
    }
    let named = edit.added.network_names().chain(edit.removed.network_names());
    resolve_networks(client, named.collect()).await?;
    if let Some(image) = edit.image.as_mut().filter(|_| edit.flags.pins_image()) {
        let login = if edit.flags.sends_login() { login::of_image(image)? } else { None };
        edit.platforms = prepare::pin(client, image, login.as_ref()).await;
    }
    resolve_files(client, edit.added.files()).await?;
    let variable = |name: &str| std::env::var(name).ok();
    let mut before = None;
    let edited = |service: &Service| {
        before.clone_from(&service.spec);
        let mut spec = service.spec.clone().unwrap_or_default();
        warn::print(edit.added.warnings().chain(edit.removed.warnings(&spec)));
        edit.apply(&mut spec, variable)?;
        if let Some(stored) = &service.spec {
            edit.added.check_revocations(&edit.removed, stored, &spec)?;
        }
        if edit.flags.sends_login() {
            let container = container(&mut spec);
            container.pull_options = login::of_image(&container.image)?;
        }
        Ok(Change::Spec(Box::new(spec)))
    };
    let changed = change::change(client, &service, edited).await?;
    finish(client, before, changed, &service, Operation::Change, wait).await
}

/// Puts the spec back that the service had before and waits for its tasks.
///
/// # Errors
/// There is none, what the daemon answered, or why the rollback stopped.
pub async fn rollback(client: &Client, args: Rollback) -> anyhow::Result<()> {
    let Rollback { force, target: OneService { wait, service } } = args;
    let mut before = None;
    let rollback = |service: &Service| {
        before.clone_from(&service.spec);
        Ok(Change::Rollback { force })
    };
    let changed = change::change(client, &service, rollback).await?;
    if let Some((before, now)) = before.as_ref().zip(changed.spec.as_ref()) {
        eprintln!("The rollback changes: {}", differences::summary(before, now));
        warnings::of_lost_rules(before, now);
    }
    finish(client, before, changed, &service, Operation::Rollback, wait).await
}

/// Lets a canary update replace all tasks.
///
/// # Errors
/// The service has no canary, or as [`run`].
pub async fn promote(client: &Client, args: OneService) -> anyhow::Result<()> {
    let OneService { wait, service } = args;
    // The canary that the user has seen, and no later one.
    let mut seen = None;
    let promotion = |service: &Service| {
        let is_same = *seen.get_or_insert(service.spec_version) == service.spec_version;
        anyhow::ensure!(is_same, "service {} was updated concurrently", service.name());
        Ok(Change::Promote)
    };
    let changed = change::change(client, &service, promotion).await?;
    finish(client, changed.spec.clone(), changed, &service, Operation::Change, wait).await
}

async fn finish(
    client: &Client,
    before: Option<ServiceSpec>,
    changed: Service,
    word: &str,
    operation: Operation,
    wait: Wait,
) -> anyhow::Result<()> {
    if let Some(spec) = &changed.spec {
        warnings::warn(before.as_ref(), spec);
        prepare::check_addresses(client, spec.ports()).await;
    }
    say(&format!("{word}\n"));
    if wait.detach {
        return Ok(());
    }
    let outcome = rollout::wait(client, changed.clone(), operation, wait.begin()).await;
    if outcome.is_err() {
        warnings::of_automatic_rollbacks(client, &[changed]).await;
        return outcome;
    }
    let policy = |spec: Option<&ServiceSpec>| spec.and_then(|it| it.policy.clone());
    if policy(before.as_ref()) == policy(changed.spec.as_ref()) {
        return Ok(());
    }
    confirm_rules(client, &[&changed.id]).await
}

impl Edit {
    fn apply(
        &self,
        spec: &mut ServiceSpec,
        variable: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<()> {
        if let Some(image) = &self.image {
            container(spec).image.clone_from(image);
            set_platforms(spec, &self.platforms);
        }
        if let Some(Words(words)) = &self.args {
            container(spec).args.clone_from(words);
        }
        if self.force == Some(true) {
            task(spec).force_update += 1;
        }
        if !self.allow.is_empty() {
            spec.edit_policy(|policy| policy.allow.clear());
            network_policy::edit_allowed(spec, &[], &self.allow);
        }
        self.flags.apply(spec)?;
        self.backends.apply(spec)?;
        let was_closed = spec.policy().is_closed();
        self.added.apply(&self.removed, spec, variable)?;
        anyhow::ensure!(
            was_closed || !spec.policy().is_closed(),
            "the service is open to all callers, so --allow-add would refuse all others. If that \
             is intended, use --allow"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shoal_api::{ContainerSpec, ServiceMode, TaskSpec};

    use super::*;

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    fn edit(words: &[&str]) -> Args {
        let words = ["update"].iter().chain(words).chain(&["web"]);
        Command::try_parse_from(words).unwrap_or_else(|error| panic!("{error}")).args
    }

    fn spec() -> ServiceSpec {
        let container = ContainerSpec {
            image: "rootfs:/a".into(),
            args: vec!["x".into()],
            env: vec!["A=1".into()],
            ..ContainerSpec::default()
        };
        ServiceSpec {
            name: "web".into(),
            replicas: 3,
            task: Some(TaskSpec { container: Some(container), ..TaskSpec::default() }.into()),
            ..ServiceSpec::default()
        }
    }

    fn updated(mut spec: ServiceSpec, words: &[&str]) -> anyhow::Result<ServiceSpec> {
        edit(words).edit.apply(&mut spec, |_| None)?;
        Ok(spec)
    }

    #[test]
    fn adding_a_rule_never_refuses_a_caller() {
        let refusal = updated(spec(), &["--allow-add", "api:80"]).unwrap_err();
        assert!(refusal.to_string().contains("use --allow"), "{refusal}");
        let closed = updated(spec(), &["--allow", "api:80"]).unwrap();
        let wider = updated(closed, &["--allow-add", "web:80"]).unwrap();
        assert_eq!(wider.policy().allow, ["api:80", "web:80"]);
        assert_eq!(updated(wider, &["--allow", "job"]).unwrap().policy().allow, ["job"]);
    }

    #[test]
    fn tasks_run_where_their_new_image_can() {
        let platform = |arch: &str| Platform { architecture: arch.into(), os: "linux".into() };
        let mut changed = spec();
        for platforms in
            [vec![platform("arm64")], vec![platform("amd64"), platform("arm64")], vec![]]
        {
            let mut edit = edit(&["--image", "app:2"]).edit;
            edit.platforms = platforms.clone();
            edit.apply(&mut changed, |_| None).unwrap();
            assert_eq!(changed.placement().unwrap().platforms, platforms);
        }
        assert_eq!(updated(spec(), &["--image", "app:2"]).unwrap().placement(), None);
    }

    #[test]
    fn nothing_given_changes_nothing() {
        assert_eq!(updated(spec(), &[]).unwrap(), spec());
        assert_eq!(updated(spec(), &["--force=false", "--detach"]).unwrap(), spec());
    }

    #[test]
    fn what_is_given_changes_and_the_rest_stays() {
        let words = ["--image", "rootfs:/b", "--args", "-c 'a b'", "--env-add", "B=2", "--force"];
        let spec = updated(spec(), &words).unwrap();
        let task = spec.task.unwrap().into_inner();
        let container = task.container.unwrap();
        assert_eq!(container.image, "rootfs:/b");
        assert_eq!(container.args, ["-c", "a b"]);
        assert_eq!(container.env, ["A=1", "B=2"]);
        assert_eq!((task.force_update, spec.replicas, spec.name.as_str()), (1, 3, "web"));
    }

    #[test]
    fn a_mode_refuses_what_means_nothing_in_it() {
        let global = ServiceSpec { mode: ServiceMode::Global.into(), ..spec() };
        let error = updated(global.clone(), &["--replicas", "2"]).unwrap_err().to_string();
        let text = "replicas can only be used with replicated or replicated-job mode";
        assert_eq!(error, text);
        let error = updated(global, &["--max-concurrent", "2"]).unwrap_err().to_string();
        assert_eq!(error, "max-concurrent can only be used with replicated-job mode");
    }

    #[test]
    fn a_schedule_is_set_changed_and_removed() {
        let words = ["--schedule", "0 3 * * *", "--schedule-timezone", "Asia/Tokyo"];
        let job = updated(spec(), &words).unwrap();
        let job = updated(job, &["--schedule-overlap", "queue"]).unwrap();
        let schedule = job.schedule.clone().unwrap();
        let set = (&*schedule.cron, schedule.zone_name(), schedule.overlap().word());
        assert_eq!(set, ("0 3 * * *", "Asia/Tokyo", "queue"));
        assert_eq!(updated(job, &["--schedule", "none"]).unwrap(), spec());
    }

    #[test]
    fn a_removal_that_matches_nothing_is_warned_of() {
        let words = ["--publish-add", "8080:80", "--allow-from-add", "10.9.0.0/16"];
        let spec = updated(spec(), &words).unwrap();
        for (flag, hit, miss) in [
            ("--publish-rm", "80", "8080"),
            ("--allow-from-rm", "10.9.0.0/16", "10.9.1.0/24"),
            ("--env-rm", "A", "B"),
        ] {
            let said = edit(&[flag, hit, flag, miss]).edit.removed.warnings(&spec);
            let text = format!("{flag} {miss} has no effect");
            assert!(said.len() == 1 && said[0].starts_with(&text), "{said:?}");
        }
    }

    #[test]
    fn an_address_that_restricts_less_than_it_seems_to_is_warned_of() {
        let count = |port| edit(&["--publish-add", port]).edit.added.warnings().count();
        assert_eq!(["0.0.0.0:81:80", "target=80,host_ip=0.0.0.0"].map(count), [1; 2]);
        assert_eq!(["81:80", "[::]:81:80", "::1:81:80", "host_ip=::,target=80"].map(count), [0; 4]);
    }

    #[test]
    fn a_rollback_stands_alone() {
        let alone = edit(&["--rollback", "-q", "-d"]);
        assert!(alone.rollback && alone.edit == Edit::default());
        for words in [
            &["--rollback", "--replicas", "3"][..],
            &["--rollback", "--env-rm", "A"],
            &["--rollback", "--force"],
            &["--rollback", "--update-parallelism", "1"],
            &["--rollback", "--limit-cpu", "0"],
        ] {
            assert_ne!(edit(words).edit, Edit::default(), "{words:?}");
        }
    }
}
