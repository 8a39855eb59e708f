//! `shoal service create`.

use clap::ValueEnum;
use shoal_api::{
    CreateServiceRequest, ExternalBackend, Service, ServiceMode, ServiceSpec, external, labels,
    validate,
};
use shoal_client::Client;
use shoal_client::preflight;
use shoal_client::rollout::Operation;
use shoal_client::spec::{resolve_files, resolve_networks, set_platforms};
use shoal_terminal::say;
use tonic::Code;

use super::flags::{Flags, Wait, container, lists, task};
use super::rollout;
use super::{envfile, names, prepare, warnings};
use crate::login;

/// Flags and arguments of `shoal service create`.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the service [default: random].
    #[arg(long)]
    name: Option<String>,
    /// Service mode: replicated or global, long-running or as a job.
    #[arg(long, value_enum, default_value_t = Mode::Replicated)]
    mode: Mode,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    given: lists::Given,
    /// Add an external backend, a server outside the cluster:
    /// HOST[:PORT][,weight=N][,standby=N][,proxy=v2], where a task's weight is 100. The service
    /// then needs no image. Repeatable.
    #[arg(long, value_name = "BACKEND")]
    backend: Vec<ExternalBackend>,
    /// Read environment variables from a file, one NAME[=VALUE] per line.
    #[arg(long, value_name = "FILE")]
    env_file: Vec<std::path::PathBuf>,
    /// Image, or rootfs:/DIR, then the command to run in it. All arguments after the image belong
    /// to the command, including those that begin with a dash.
    #[arg(required_unless_present = "backend", trailing_var_arg = true, value_name = "IMAGE")]
    image_and_command: Vec<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Mode {
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

impl From<Mode> for ServiceMode {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Replicated => Self::Replicated,
            Mode::Global => Self::Global,
            Mode::ReplicatedJob => Self::ReplicatedJob,
            Mode::GlobalJob => Self::GlobalJob,
        }
    }
}

/// A random name that is taken is drawn again so many times.
const NAMES_MAX: usize = 10;

/// Creates the service, prints its id and waits until it has converged.
///
/// # Errors
/// What the spec breaks, what the daemon answered, or why no task could run at all.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let (wait, named) = (args.wait, args.name.is_some());
    let (sends_login, pins) = (args.flags.sends_login(), args.flags.pins_image());
    let mut spec = spec(args, |name| std::env::var(name).ok())?;
    // Said here too, so that a wrong spec is told even where no daemon runs.
    spec.join_ports();
    let mut labelled = spec.clone();
    labels::apply(&mut labelled, None)?;
    validate::service_spec(&labelled)?;
    validate::service_restrictions(None, &labelled)?;
    warnings::warn(None, &spec);
    prepare::check_addresses(client, labelled.ports()).await;
    let networks = task(&mut spec).networks.iter_mut();
    resolve_networks(client, networks.map(|network| &mut network.target).collect()).await?;
    let container = container(&mut spec);
    if sends_login {
        container.pull_options = login::of_image(&container.image)?;
    }
    if pins {
        let login = container.pull_options.clone();
        let platforms = prepare::pin(client, &mut container.image, login.as_ref()).await;
        set_platforms(&mut spec, &platforms);
    }
    let container = self::container(&mut spec);
    resolve_files(client, [&mut container.secrets, &mut container.configs]).await?;
    preflight::require_added(client, None, &spec).await?;
    crate::warn::print_each(preflight::check_write(client, None, &spec).await?);
    let service = create(client, spec, named).await?;
    say(&format!("{}\n", service.id));
    match wait.detach {
        true => Ok(()),
        false => rollout::wait(client, service, Operation::Change, wait.begin()).await,
    }
}

async fn create(client: &Client, mut spec: ServiceSpec, named: bool) -> anyhow::Result<Service> {
    let mut control = client.control().await?;
    for attempt in 1.. {
        let request = CreateServiceRequest { spec: Some(spec.clone()) };
        match control.create_service(request).await {
            Ok(answer) => {
                crate::warn::print(&answer.get_ref().warnings);
                return Ok(answer.into_inner().service.unwrap_or_default());
            }
            Err(status)
                if status.code() == Code::AlreadyExists && !named && attempt < NAMES_MAX =>
            {
                spec.name = names::random();
            }
            Err(status) => return Err(status.into()),
        }
    }
    unreachable!("the last attempt returns")
}

/// The spec that the flags describe, before names are resolved.
pub fn spec(args: Args, variable: impl Fn(&str) -> Option<String>) -> anyhow::Result<ServiceSpec> {
    let mode = ServiceMode::from(args.mode);
    anyhow::ensure!(
        !mode.is_job() || !args.flags.has_update_config(),
        "update and rollback configuration is not supported for jobs"
    );
    let mut spec = ServiceSpec {
        name: args.name.unwrap_or_else(names::random),
        mode: mode.into(),
        replicas: u64::from(!mode.is_global() && !args.image_and_command.is_empty()),
        ..ServiceSpec::default()
    };
    spec.edit_balancing(|it| {
        it.backends = args.backend;
        external::sort(&mut it.backends);
    });
    let mut words = args.image_and_command.into_iter();
    let container = container(&mut spec);
    container.image = words.next().unwrap_or_default();
    container.args = words.collect();
    args.flags.apply(&mut spec)?;
    let mut added = lists::Added::from(args.given);
    crate::warn::print(added.warnings());
    // What the command line says counts more than a file.
    for file in args.env_file.iter().rev() {
        added.precede_env(envfile::read(file)?);
    }
    added.apply(&lists::Removed::default(), &mut spec, variable)?;
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shoal_api::{Affinity, RestartCondition};

    use super::*;

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    fn try_parsed(line: &str) -> anyhow::Result<ServiceSpec> {
        let command = Command::try_parse_from(std::iter::once("create").chain(line.split(' ')));
        let command = command.unwrap_or_else(|error| panic!("{line}: {error}"));
        spec(command.args, |name| (name == "HOME").then(|| "/root".to_owned()))
    }

    fn parsed(line: &str) -> ServiceSpec {
        try_parsed(line).unwrap_or_else(|error| panic!("{line}: {error}"))
    }

    #[test]
    fn affinity_is_a_wish_of_the_endpoint() {
        let affinity = |line: &str| parsed(line).endpoint.unwrap_or_default().affinity();
        assert_eq!(affinity("--name web --affinity client-ip rootfs:/ x"), Affinity::ClientIp);
        assert_eq!(affinity("--name web rootfs:/ x"), Affinity::None);
    }

    #[test]
    fn all_after_the_image_is_the_commands() {
        let spec = parsed("--name web rootfs:/ /bin/x --port 80 -d --name y -- -e");
        let container = spec.task.unwrap().into_inner().container.unwrap();
        assert_eq!(spec.name, "web");
        assert_eq!(container.image, "rootfs:/");
        assert_eq!(container.args, ["/bin/x", "--port", "80", "-d", "--name", "y", "--", "-e"]);
    }

    #[test]
    fn flags_become_the_spec() {
        let spec = parsed(
            "--name=web --replicas 3 -p 8080:80 -p 53-54:53-54/udp -e A=b=c -e HOME -e GONE -l k=v \
             --restart-condition on-failure --restart-delay 1m30s --stop-grace-period=500ms -d \
             --replicas-max-per-node 2 --limit-cpu 0.5 --constraint node.role==worker -t -u 1:2 \
             --cap-add net_admin --update-order start-first rootfs:/srv",
        );
        let task = spec.task.clone().unwrap().into_inner();
        let container = task.container.clone().unwrap();
        assert_eq!(container.env, ["A=b=c", "HOME=/root"]);
        assert_eq!(container.stop_grace_period_ns, Some(500_000_000));
        assert_eq!((container.tty, container.user.as_str()), (true, "1:2"));
        assert_eq!(container.cap_add, ["CAP_NET_ADMIN"]);
        assert_eq!(task.restart.unwrap().delay_ns, Some(90_000_000_000));
        assert_eq!(task.restart.unwrap().condition(), RestartCondition::OnFailure);
        assert_eq!(task.resources.unwrap().limits.unwrap().nano_cpus, 500_000_000);
        let placement = task.placement.unwrap();
        assert_eq!((placement.max_replicas, placement.constraints.len()), (2, 1));
        assert_eq!(spec.update.unwrap().order(), shoal_api::UpdateOrder::StartFirst);
        assert_eq!(
            shoal_terminal::ports::show(&spec.endpoint.unwrap().ports),
            "*:8080->80/tcp, *:53-54->53-54/udp"
        );
        assert_eq!((spec.replicas, spec.labels["k"].as_str()), (3, "v"));
    }

    #[test]
    fn what_is_not_said_is_not_in_the_spec() {
        let spec = parsed("rootfs:/");
        let task = spec.task.clone().unwrap().into_inner();
        let container = task.container.clone().unwrap();
        assert_eq!((spec.replicas, spec.endpoint.is_none()), (1, true));
        assert_eq!((task.restart, task.resources, task.placement), (None, None, None));
        assert_eq!((container.stop_grace_period_ns, container.dns), (None, None));
        assert_eq!((spec.update, spec.rollback, spec.max_concurrent), (None, None, None));
        assert_eq!(validate::service_spec(&spec), Ok(()), "{}: a random name is valid", spec.name);
    }

    #[test]
    fn the_last_of_two_values_counts() {
        assert_eq!(parsed("--replicas 2 --replicas 3 rootfs:/").replicas, 3);
    }

    #[test]
    fn a_mode_refuses_what_means_nothing_in_it() {
        let refused = |line: &str| try_parsed(&format!("{line} rootfs:/")).unwrap_err().to_string();
        let only = "can only be used with replicated or replicated-job mode";
        assert_eq!(refused("--mode global --replicas 2"), format!("replicas {only}"));
        assert_eq!(
            refused("--mode global-job --replicas-max-per-node 2"),
            format!("replicas-max-per-node {only}")
        );
        assert_eq!(
            refused("--max-concurrent 2"),
            "max-concurrent can only be used with replicated-job mode"
        );
        assert_eq!(
            refused("--mode replicated-job --update-delay 1s"),
            "update and rollback configuration is not supported for jobs"
        );
        assert_eq!(
            parsed("--log-opt a=b rootfs:/").task.unwrap().log_driver.as_ref().unwrap().name,
            ""
        );
        let job = parsed("--mode replicated-job --replicas 5 --max-concurrent 2 rootfs:/");
        assert_eq!((job.replicas, job.tasks_at_once()), (5, 2));
        let global = parsed("--mode global rootfs:/");
        assert_eq!((global.replicas, global.mode()), (0, ServiceMode::Global));
    }

    #[test]
    fn detach_takes_a_value_as_dockers_does() {
        for (line, expected) in [
            ("-d rootfs:/", true),
            ("--detach=false rootfs:/", false),
            ("-d=0 rootfs:/", false),
            ("rootfs:/", false),
        ] {
            let command = Command::try_parse_from(std::iter::once("c").chain(line.split(' ')));
            let args = command.map_err(|error| error.to_string()).unwrap().args;
            assert_eq!(args.wait.detach, expected, "{line}");
        }
    }

    #[test]
    fn the_command_line_counts_more_than_a_file_of_variables() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        std::fs::write(&one, "# a comment\nA=1\nB=1\nHOME\nGONE\n\n").unwrap();
        std::fs::write(&two, "B=2\nC=2\n").unwrap();
        let (one, two) = (one.display(), two.display());
        let spec = parsed(&format!("--env-file {one} -e C=3 --env-file {two} rootfs:/"));
        let env = spec.task.unwrap().into_inner().container.unwrap().env;
        assert_eq!(env, ["A=1", "B=2", "HOME=/root", "C=3"]);
        let missing = try_parsed("--env-file /nonexistent rootfs:/").unwrap_err().to_string();
        assert!(missing.contains("/nonexistent"), "{missing}");
    }
}
