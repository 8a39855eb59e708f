//! `shoal stack deploy`: shows what changes, does that and nothing else, and waits for it.
//!
//! Networks, secrets and configs come first, then services, each behind those that it depends on.
//! Secrets and configs whose data was exchanged go last, when no service and no rollback needs
//! them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use shoal_api::{
    CheckServiceRequest, CreateConfigRequest, CreateNetworkRequest, CreateSecretRequest,
    CreateServiceRequest, FileKind, FileSpec, MountType, Platform, RemoveConfigRequest,
    RemoveSecretRequest, RemoveServiceRequest, Service, ServiceSpec, UpdateConfigRequest,
    UpdateSecretRequest,
};
use shoal_client::Client;
use shoal_client::preflight::{self, Warning};
use shoal_client::propagation::confirm_rules;
use shoal_client::rollout::Awaited;
use shoal_client::spec::{resolve_files, resolve_networks, set_platforms};
use shoal_client::stack::carry_over::{carry_over, keep_addresses};
use shoal_client::stack::checks;
use shoal_client::stack::current::CurrentState;
use shoal_client::stack::plan::{FileStep, Plan, ServiceStep};
use shoal_stack::{IMAGE_LABEL, Stack};
use shoal_terminal::listing::table;
use shoal_terminal::{say, sentence};

use super::load::{self, Files};
use crate::service::{self, Change, Wait, prepare};
use crate::{login, parse, warn};

/// Flags and arguments of `shoal stack deploy`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    files: Files,
    /// Show the changes, and what the nodes would reject, without applying anything. Fails if
    /// every node would reject a service.
    #[arg(long)]
    dry_run: bool,
    /// Remove services, and the data of secrets and configs, that are no longer in the files.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    prune: bool,
    /// When to query registries for image digests.
    #[arg(long, value_enum, value_name = "WHEN", default_value_t = Resolve::Always)]
    resolve_image: Resolve,
    /// Send the Docker client's registry credentials to the nodes, so that they can pull the
    /// images.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    with_registry_auth: bool,
    #[command(flatten)]
    wait: Wait,
    /// Name of the stack; it prefixes the names of the stack's objects.
    #[arg(value_name = "STACK", value_parser = load::name)]
    stack: String,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Resolve {
    /// On every deployment: a tag may have moved to another image.
    Always,
    /// Only when the file names a different image.
    Changed,
    /// Never: each node resolves the name itself.
    Never,
}

/// Brings a stack to the cluster.
///
/// # Errors
/// What is wrong with a file, what the daemon answered, or which services do not come to be.
pub async fn run(client: &Client, args: Args) -> Result<()> {
    let mut stack = args.files.stack(&args.stack)?;
    for note in &stack.notes {
        eprintln!("{note}");
    }
    let mut present = CurrentState::read(client).await?;
    present.compare(client, &args.stack, &stack).await?;
    images(client, &mut stack, &present, &args).await?;
    checks::ports(&stack, &present, args.prune.then_some(&*args.stack))?;
    if !args.prune {
        checks::renamed(&args.stack, &stack, &present)?;
    }
    let templates = checks::templates(&stack);
    let mut warnings = templates.clone();
    // A deployment reports pending tasks itself.
    if args.dry_run {
        warnings.extend(checks::placements(&stack, &client.nodes().await?));
    }
    let positions = stack.positions.clone();
    let plan = Plan::new(&args.stack, stack, &present, args.prune, rand::random)?;
    for line in plan.stays.iter().chain(&warnings) {
        eprintln!("{line}");
    }
    warn::print(&plan.warnings);
    for step in &plan.services {
        let stored = step.present.as_ref().and_then(|it| it.spec.as_ref());
        preflight::require_added(client, stored, &step.spec).await?;
        check_volumes(client, &step.spec).await?;
        prepare::check_addresses(client, step.spec.ports()).await;
    }
    let checked = plan.services.iter().filter(|step| args.dry_run || step.is_due());
    let report = preflight::check(client, &checked.map(|it| &it.spec).collect::<Vec<_>>()).await?;
    for step in &plan.services {
        let stored = step.present.as_ref().and_then(|it| it.spec.as_ref());
        report.refuse_api_bypass(stored, &step.spec)?;
    }
    for Warning { service, path, text } in report.warnings() {
        eprintln!("{}: {text}", positions.position(service, &path).as_deref().unwrap_or("WARNING"));
    }
    if args.dry_run {
        for (node, why) in &report.unchecked {
            eprintln!("WARNING: node {node} was not checked: {why}");
        }
        say(&show(&plan));
        show_details(client, &plan, &present).await?;
        let hopeless = report.hopeless().join(", ");
        ensure!(hopeless.is_empty(), "every node would reject the tasks of {hopeless}");
        ensure!(templates.is_empty(), "a template cannot be expanded");
        return Ok(());
    }
    if !args.wait.quiet {
        eprint!("{}", show(&plan));
    }
    let names = plan.names.clone();
    act(client, plan, args.wait).await?;
    sweep(client, &args, &names).await
}

/// Fails as the managers would, before anything of the stack is changed.
async fn check_volumes(client: &Client, spec: &ServiceSpec) -> Result<()> {
    let container = spec.task.iter().flat_map(|task| &task.container);
    if container.flat_map(|it| &it.mounts).all(|it| it.r#type() != MountType::Volume) {
        return Ok(());
    }
    let request = CheckServiceRequest { spec: Some(spec.clone()) };
    match client.control().await?.check_service(request).await {
        // The daemon has not been restarted since the upgrade.
        Err(status) if status.code() == tonic::Code::Unimplemented => Ok(()),
        checked => Ok(checked.map(drop)?),
    }
}

/// A table of the changes, and how many services stay as they are.
fn show(plan: &Plan) -> String {
    let mut rows = plan.changes();
    rows.insert(0, ["KIND", "NAME", "CHANGE"].map(str::to_owned).to_vec());
    let text = if rows.len() > 1 { table(&rows) } else { String::new() };
    match plan.unchanged() {
        0 => text,
        count => format!("{text}unchanged services: {count}\n"),
    }
}

/// On stderr, since scripts read the table.
async fn show_details(client: &Client, plan: &Plan, present: &CurrentState) -> Result<()> {
    let (_, statuses) = client.services_with_status().await?;
    for step in plan.services.iter().filter(|step| step.is_due()) {
        let Some(Service { id, spec: Some(old), .. }) = &step.present else { continue };
        let running =
            statuses.iter().find(|it| it.service_id == *id).map_or(0, |it| it.running_tasks);
        eprint!("{}", super::diff::show(&present.by_name(old), &step.spec, running));
    }
    Ok(())
}

/// Gives images their digests, and those that need not be asked for the ones that they have.
async fn images(
    client: &Client,
    stack: &mut Stack,
    present: &CurrentState,
    args: &Args,
) -> Result<()> {
    let mut known: BTreeMap<String, (String, Vec<Platform>)> = BTreeMap::new();
    for service in &mut stack.services {
        let spec = &mut service.spec;
        let written = spec.labels.get(IMAGE_LABEL).cloned().unwrap_or_default();
        let login = if args.with_registry_auth { login::of_image(&written)? } else { None };
        let before = present.service(&spec.name).and_then(|service| service.spec.as_ref());
        let before = before.filter(|old| old.labels.get(IMAGE_LABEL) == Some(&written));
        let asks = match args.resolve_image {
            Resolve::Always => true,
            Resolve::Changed => before.is_none(),
            Resolve::Never => false,
        };
        if asks && !known.contains_key(&written) {
            let mut image = written.clone();
            let platforms = prepare::pin(client, &mut image, login.as_ref()).await;
            known.insert(written.clone(), (image, platforms));
        }
        // A registry that does not answer is no reason to replace tasks.
        let found = known
            .get(&written)
            .filter(|(image, _)| asks && (*image != written || before.is_none()));
        let (image, platforms) = match (found, before.and_then(image_of)) {
            (Some(found), _) => found.clone(),
            (None, Some(before)) => before,
            (None, None) => (written, Vec::new()),
        };
        set_platforms(spec, &platforms);
        let container = spec.task.get_or_insert_default().container.get_or_insert_default();
        (container.image, container.pull_options) = (image, login);
    }
    Ok(())
}

/// What a service runs, and the machines that it is for.
fn image_of(spec: &ServiceSpec) -> Option<(String, Vec<Platform>)> {
    let image = spec.task.as_ref()?.container.as_ref()?.image.clone();
    Some((image, spec.placement().map(|it| it.platforms.clone()).unwrap_or_default()))
}

/// Does what the plan says, in Docker's words, and waits for it.
async fn act(client: &Client, plan: Plan, wait: Wait) -> Result<()> {
    let mut control = client.control().await?;
    for service in plan.gone {
        say(&format!("Removing service {}\n", service.name()));
        control.remove_service(RemoveServiceRequest { service_id: service.id }).await?;
    }
    for spec in plan.networks {
        say(&format!("Creating network {}\n", spec.name));
        let created = control.create_network(CreateNetworkRequest { spec: Some(spec) }).await?;
        warn::print(created.into_inner().warnings);
    }
    for step in plan.files {
        write(client, step).await?;
    }
    let policy = wait.begin();
    let mut awaited: Vec<Awaited> = Vec::new();
    let mut with_rules = Vec::new();
    for mut step in plan.services {
        // What it depends on is written already, for it comes before.
        let (before, others): (Vec<_>, Vec<_>) = awaited
            .into_iter()
            .partition(|it| step.after.iter().any(|name| name == it.service.name()));
        awaited = others;
        let name = step.spec.name.clone();
        if !wait.detach && !before.is_empty() {
            let waited = service::wait_all(client, before, policy).await;
            let waited = waited.with_context(|| format!("stopped before service {name}"))?;
            ensure!(waited, "interrupted before service {name}: deploy again to continue");
        }
        let (changed, until_complete) = (step.is_due(), step.completes);
        if changed {
            identify(client, &mut step.spec).await?;
        }
        let service = deploy(client, step).await.with_context(|| format!("service {name}"))?;
        if changed && service.spec.iter().any(|it| it.policy.is_some()) {
            with_rules.push(service.id.clone());
        }
        awaited.push(Awaited { service, changed, until_complete });
    }
    if !wait.detach && !service::wait_all(client, awaited, policy).await? {
        eprintln!(
            "Operation continuing in background.\nUse `shoal stack services` to check progress."
        );
    } else if !wait.detach && !with_rules.is_empty() {
        confirm_rules(client, &Vec::from_iter(with_rules.iter().map(String::as_str))).await?;
    }
    Ok(())
}

/// Puts ids in the place of the names of networks, secrets and configs, which are there by now.
async fn identify(client: &Client, spec: &mut ServiceSpec) -> Result<()> {
    let task = spec.task.get_or_insert_default();
    resolve_networks(client, task.networks.iter_mut().map(|it| &mut it.target).collect()).await?;
    let container = task.container.get_or_insert_default();
    resolve_files(client, [&mut container.secrets, &mut container.configs]).await
}

/// Creates or updates one service, or leaves it alone.
async fn deploy(client: &Client, step: ServiceStep) -> Result<Service> {
    let name = step.spec.name.clone();
    let Some(present) = step.present else {
        say(&format!("Creating service {name}\n"));
        let request = CreateServiceRequest { spec: Some(step.spec) };
        let answer = client.control().await?.create_service(request).await?.into_inner();
        warn::print(answer.warnings);
        return Ok(answer.service.unwrap_or_default());
    };
    if step.changes.is_empty() {
        return Ok(present);
    }
    say(&format!("Updating service {name} (id: {})\n", present.id));
    let spec = |current: &Service| {
        let mut spec = step.spec.clone();
        // The plan may be minutes old, and somebody may have restricted a port since.
        if let Some(current) = &current.spec {
            keep_addresses(current, &mut spec, &step.on_all_addresses);
            carry_over(current, &mut spec);
        }
        Ok(Change::Spec(Box::new(spec)))
    };
    service::change(client, &present.id, spec).await
}

async fn write(client: &Client, FileStep { kind, spec, stored }: FileStep) -> Result<()> {
    let mut control = client.control().await?;
    if let Some(stored) = stored {
        let (id, version) = (stored.id, stored.version);
        let spec = Some(FileSpec { data: stored.spec.data, ..spec });
        match kind {
            FileKind::Secret => {
                let request = UpdateSecretRequest { secret_id: id, version, spec };
                control.update_secret(request).await?;
            }
            FileKind::Config => {
                let request = UpdateConfigRequest { config_id: id, version, spec };
                control.update_config(request).await?;
            }
        }
        return Ok(());
    }
    say(&format!("Creating {} {}\n", kind.word(), spec.name));
    let spec = Some(spec);
    match kind {
        FileKind::Secret => drop(control.create_secret(CreateSecretRequest { spec }).await?),
        FileKind::Config => drop(control.create_config(CreateConfigRequest { spec }).await?),
    }
    Ok(())
}

/// Removes secrets and configs whose place others have taken.
async fn sweep(
    client: &Client,
    args: &Args,
    names: &BTreeMap<FileKind, BTreeMap<String, String>>,
) -> Result<()> {
    let present = CurrentState::read(client).await?;
    let mut control = client.control().await?;
    let none = BTreeMap::new();
    for kind in [FileKind::Secret, FileKind::Config] {
        let names = names.get(&kind).unwrap_or(&none);
        for stored in present.stale(&args.stack, kind, names, args.prune) {
            let (what, id) = (kind.word(), stored.id.clone());
            let removed = match kind {
                FileKind::Secret => {
                    control.remove_secret(RemoveSecretRequest { secret_id: id }).await.map(drop)
                }
                FileKind::Config => {
                    control.remove_config(RemoveConfigRequest { config_id: id }).await.map(drop)
                }
            };
            match removed {
                Ok(()) => say(&format!("Removing {what} {}\n", stored.spec.name)),
                // Somebody began to use it: the next deployment looks again.
                Err(status) => {
                    eprintln!("{what} {} stays: {}", stored.spec.name, sentence(&status.into()));
                }
            }
        }
    }
    Ok(())
}
