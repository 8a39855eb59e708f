//! The command line of `shoal`: what can be typed, and how it ends.
//!
//! One file per verb. This one holds the tree of verbs and turns every error into one clear
//! sentence on stderr and an exit code: 1 when something failed, 125 when the command itself was
//! wrong, as `docker` does.
//!
//! Verbs ask a daemon over its socket and know nothing of how it works. Whoever embeds this brings
//! the one that `shoal daemon` runs.

#[macro_use]
extern crate shoal_terminal;

mod address;
mod cluster;
mod completion;
mod deny;
mod dial_stdio;
mod doctor;
mod each;
mod events;
mod exec;
mod flows;
mod image;
mod info;
mod inspect;
mod login;
mod logs;
mod manual;
mod metrics;
mod network;
mod node;
mod parse;
mod partial_file;
mod policy;
mod publish;
mod reference;
mod secret;
mod service;
mod stack;
mod task;
mod trace;
mod usage;
mod volume;
mod warn;
mod xdp;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use shoal_client::{Client, Host};
use shoal_config::{self as config, Config, Environment};
use shoal_terminal::{Usage, say, sentence};
use shoal_tools::{bench, dashboard, migrate, responder, top};

use cluster::{backup, ca, init, join, join_token, leave, restore, unlock, unlock_key, update};

/// Runs services on a cluster of Linux hosts and balances their traffic in the kernel.
#[derive(Parser)]
#[command(
    name = "shoal",
    version,
    disable_help_subcommand = true,
    max_term_width = 100,
    args_override_self = true
)]
struct Cli {
    /// Unix socket of the daemon [default: /run/shoal/shoal.sock]. Environment variable:
    /// SHOAL_SOCKET.
    #[arg(long, global = true, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Daemon to connect to, such as `ssh://USER@HOST:PORT`. Environment variable: SHOAL_HOST. Must
    /// precede the command.
    #[arg(short = 'H', long, value_name = "URL")]
    host: Option<Host>,
    /// Configuration file [default: /etc/shoal/shoal.toml if it exists]. Environment variable:
    /// SHOAL_CONFIG. Must precede the command, since `service create` has its own `--config`.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Run this host's daemon in the foreground.
    Daemon {
        #[command(flatten)]
        flags: Box<config::Flags>,
        /// Configuration file [default: /etc/shoal/shoal.toml if it exists]. Environment variable:
        /// SHOAL_CONFIG.
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    #[command(flatten)]
    Cluster(ClusterVerb),
    /// Manage the cluster with Docker's spelling: `shoal swarm init` is `shoal init`.
    #[command(subcommand, hide = true)]
    Swarm(ClusterVerb),
    /// Back up this manager's state to an encrypted file, while it runs.
    Backup(backup::Args),
    /// Restore a backup to this node, which must not be part of a cluster.
    Restore(restore::Args),
    /// Show information about this host's daemon, node and cluster.
    Info(info::Args),
    /// Diagnose the cluster, a service, or one connection.
    ///
    /// Prints one finding per line, the likeliest cause first, and exits with 1 if any is an error.
    /// On a worker, or without a quorum, it checks only this node's local state.
    Doctor(doctor::Args),
    /// Manage the cluster's nodes.
    #[command(subcommand)]
    Node(node::Verb),
    /// Manage services.
    #[command(subcommand)]
    Service(service::Verb),
    /// Manage stacks: groups of services defined in Compose files.
    #[command(subcommand)]
    Stack(stack::Verb),
    /// Export a Docker Swarm's workloads as stack files and a script that recreates them.
    Migrate(migrate::Args),
    /// List and inspect tasks, show their logs, and run commands in them.
    #[command(subcommand)]
    Task(task::Verb),
    /// Manage networks.
    #[command(subcommand)]
    Network(network::Verb),
    /// Manage floating IPs: stable addresses that every node serves.
    #[command(subcommand)]
    Address(address::Verb),
    /// Manage the cluster's deny list: clients blocked from all published ports.
    #[command(subcommand)]
    Deny(deny::Verb),
    /// List network policies, or suggest them from the calls that were seen.
    #[command(subcommand)]
    Policy(policy::Verb),
    /// Manage the volumes of all nodes.
    #[command(subcommand)]
    Volume(volume::Verb),
    /// Manage this host's images.
    #[command(subcommand)]
    Image(image::Verb),
    /// Log in to a registry, for `--with-registry-auth` and `image pull`.
    Login(login::LoginArgs),
    /// Remove the stored credentials of a registry.
    Logout(login::Registry),
    /// Manage secrets: files that only tasks can read.
    #[command(subcommand)]
    Secret(secret::Secret),
    /// Manage configs: configuration files for tasks.
    #[command(subcommand)]
    Config(secret::Config),
    /// Stream events of services, tasks, nodes, networks, secrets and configs.
    Events(events::Args),
    /// Show the load of the cluster's services, tasks or nodes, live.
    Top(top::Args),
    /// Serve a read-only web dashboard of the cluster on this host's loopback.
    Dashboard(dashboard::Args),
    /// Stream TCP connections to services as they begin and end, across the cluster.
    ///
    /// Connections are recorded only while this command runs. On a worker, it shows those to the
    /// node's own tasks.
    Flows(flows::Args),
    /// Print this node's metrics in the Prometheus text format, as `metrics_addr` serves them.
    Metrics,
    /// Trace packets through this node's data plane, or explain the path of a client's packet.
    Trace(trace::Args),
    /// Benchmark this cluster's routing mesh against direct access to the same server.
    ///
    /// Starts two temporary services on one node, generates load from this host, and removes them.
    /// With --service, it measures an existing service instead, and creates nothing.
    /// Run it on a manager. The load competes with the nodes' own traffic.
    Bench(bench::Args),
    /// Manage XDP on this host's NICs.
    #[command(subcommand)]
    Xdp(xdp::Verb),
    /// Print a shell's completion script.
    Completion(completion::Args),
    /// Attach XDP to the NICs that the daemon has listed; run by shoal-xdp.service before the
    /// network is up.
    #[command(hide = true)]
    AttachXdp,
    /// Stop this host's tasks if it is shutting down; run by shoal-tasks.service.
    #[command(hide = true)]
    StopTasks,
    /// Relay standard input and output to the daemon; run by `-H ssh://`.
    #[command(hide = true)]
    DialStdio,
    /// Write the man pages to a directory.
    #[command(hide = true)]
    Manual(manual::Args),
    /// Write the reference pages to a directory.
    #[command(hide = true)]
    Reference(reference::Args),
    /// Run an HTTP server that responds with the task's and the client's name, for demos and
    /// benchmarks.
    #[command(hide = true)]
    Responder(responder::Args),
}

/// The verbs that Docker has below `docker swarm`.
#[derive(Subcommand)]
enum ClusterVerb {
    /// Initialize a cluster with this node as its first manager.
    Init(Box<init::Args>),
    /// Join a cluster.
    Join(join::Args),
    /// Show or rotate the join token for new nodes.
    JoinToken(join_token::Args),
    /// Leave the cluster: stop this node's tasks and delete its cluster state.
    Leave(leave::Args),
    /// Unlock this manager; the key is read from the terminal or standard input.
    Unlock,
    /// Show or rotate the unlock key.
    UnlockKey(unlock_key::Args),
    /// Show or rotate the cluster's root CA certificate.
    Ca(ca::Args),
    /// Update the cluster's settings.
    ///
    /// Omitted options keep their values; the defaults shown are those of a new cluster.
    #[command(arg_required_else_help = true)]
    Update(update::Args),
}

/// The verbs that act on the host itself, which whoever embeds this brings.
#[derive(Clone, Copy, Debug)]
pub struct HostVerbs {
    /// `shoal daemon`.
    pub daemon: fn(Config) -> anyhow::Result<()>,
    /// `shoal attach-xdp`.
    pub attach_xdp: fn(&Config) -> anyhow::Result<()>,
    /// `shoal stop-tasks`.
    pub stop_tasks: fn(&Config) -> anyhow::Result<()>,
}

/// Parses the command line, does what it says and tells how it went.
pub fn main(host: HostVerbs) -> ExitCode {
    let cli = match tree().try_get_matches().and_then(|mut it| Cli::from_arg_matches_mut(&mut it)) {
        Ok(cli) => cli,
        Err(error) => return usage::report(&error, &Cli::command()),
    };
    match run(cli, host) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}", sentence(&error));
            ExitCode::from(if error.is::<Usage>() { usage::EXIT_CODE } else { 1 })
        }
    }
}

fn run(cli: Cli, host: HostVerbs) -> anyhow::Result<()> {
    let env = Environment::process();
    if cli.host.is_some() {
        anyhow::ensure!(cli.socket.is_none(), "--host and --socket conflict: use only one");
        let is_local = matches!(cli.verb, Verb::Daemon { .. });
        anyhow::ensure!(!is_local, "this command does not support --host: run it on that host");
    }
    match cli.verb {
        Verb::Daemon { flags, config } => {
            let file = config.or(cli.config);
            let config = config::load(*flags, cli.socket, file.as_deref(), &env)?;
            return (host.daemon)(config);
        }
        Verb::AttachXdp => {
            let flags = config::Flags::default();
            return (host.attach_xdp)(&config::load(
                flags,
                cli.socket,
                cli.config.as_deref(),
                &env,
            )?);
        }
        Verb::StopTasks => {
            let load = |file| config::load(config::Flags::default(), None, file, &env);
            // An error in the settings may be why no daemon runs.
            let config = load(cli.config.as_deref()).or_else(|error| {
                eprintln!("using the default settings: {}", sentence(&error));
                load(Some("/dev/null".as_ref()))
            });
            return (host.stop_tasks)(&config?);
        }
        Verb::Completion(args) => {
            completion::run(&args, &mut Cli::command());
            return Ok(());
        }
        Verb::Manual(args) => return manual::run(&args, &commands()),
        Verb::Reference(args) => return reference::run(&args, &commands()),
        Verb::Responder(args) => return responder::main(&args),
        _ => {}
    }
    let socket = || config::socket(cli.socket.clone(), cli.config.as_deref(), &env);
    let uses_variable = cli.host.is_none() && cli.socket.is_none();
    let daemon = if uses_variable { env.read_with("SHOAL_HOST", str::parse)? } else { cli.host };
    let daemon = daemon.map_or_else(|| socket().map(Host::Local), Ok)?;
    // A verb waits for one answer after the other: one thread is enough and starts fastest.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = Client::new(daemon, |notice| eprintln!("{notice}"));
        match cli.verb {
            Verb::Cluster(verb) | Verb::Swarm(verb) => match verb {
                ClusterVerb::Init(args) => init::run(&client, *args).await,
                ClusterVerb::Join(args) => join::run(&client, args).await,
                ClusterVerb::JoinToken(args) => join_token::run(&client, args).await,
                ClusterVerb::Leave(args) => leave::run(&client, args).await,
                ClusterVerb::Unlock => unlock::run(&client).await,
                ClusterVerb::UnlockKey(args) => unlock_key::run(&client, args).await,
                ClusterVerb::Ca(args) => ca::run(&client, args).await,
                ClusterVerb::Update(args) => update::run(&client, args).await,
            },
            Verb::Backup(args) => backup::run(&client, args).await,
            Verb::Restore(args) => restore::run(&client, args).await,
            Verb::Info(args) => info::run(&client, &args).await,
            Verb::Doctor(args) => doctor::run(&client, &args).await,
            Verb::Node(verb) => node::run(&client, verb).await,
            Verb::Service(verb) => service::run(&client, verb).await,
            Verb::Migrate(_) if client.is_remote() => {
                anyhow::bail!("migrate does not support SSH: run it on a manager of the Swarm")
            }
            Verb::Migrate(args) => migrate::run(args).await,
            Verb::Stack(verb) => stack::run(&client, verb).await,
            Verb::Task(verb) => task::run(&client, verb).await,
            Verb::Network(verb) => network::run(&client, verb).await,
            Verb::Address(verb) => address::run(&client, verb).await,
            Verb::Deny(verb) => deny::run(&client, verb).await,
            Verb::Policy(verb) => policy::run(&client, verb).await,
            Verb::Volume(verb) => volume::run(&client, verb).await,
            Verb::Image(verb) => image::run(&client, verb).await,
            Verb::Login(args) => login::log_in(&client, args).await,
            Verb::Logout(registry) => login::log_out(&registry),
            Verb::DialStdio => dial_stdio::relay(&socket()?).await,
            Verb::Secret(verb) => secret::secret(&client, verb).await,
            Verb::Config(verb) => secret::config(&client, verb).await,
            Verb::Events(args) => events::run(&client, args).await,
            Verb::Top(args) => top::run(&client, args).await,
            Verb::Dashboard(args) => dashboard::run(client, args).await,
            Verb::Flows(args) => flows::run(&client, args).await,
            Verb::Metrics => metrics::run(&client).await,
            Verb::Bench(args) => bench::run(&client, &args).await,
            Verb::Xdp(verb) => xdp::run(&client, verb).await,
            Verb::Trace(args) => trace::run(&client, args).await,
            Verb::Daemon { .. }
            | Verb::AttachXdp
            | Verb::StopTasks
            | Verb::Completion(_)
            | Verb::Manual(_)
            | Verb::Reference(_)
            | Verb::Responder(_) => Ok(()),
        }
    })
}

fn tree() -> clap::Command {
    let group = |it: clap::Command| {
        if it.get_name() == "service" { service::help::grouped(it) } else { it }
    };
    Cli::command().mut_subcommands(group)
}

/// All that can be typed, each command with its full name.
fn commands() -> clap::Command {
    let mut shoal = tree();
    shoal.build();
    shoal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_of_verbs_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn dockers_spellings_are_accepted() {
        for line in ["swarm init --autolock", "swarm join-token -q worker", "service update -f web"]
        {
            assert!(
                Cli::try_parse_from(["shoal"].into_iter().chain(line.split(' '))).is_ok(),
                "{line}"
            );
        }
    }

    #[test]
    fn only_the_basic_flags_of_a_service_have_no_heading() {
        let tree = tree();
        let create = tree.find_subcommand("service").unwrap().find_subcommand("create").unwrap();
        let basic = create
            .get_arguments()
            .filter(|it| it.get_help_heading().is_none() && !it.is_hide_set());
        let flags = Vec::from_iter(basic.filter_map(clap::Arg::get_long));
        assert!(flags.len() <= 10, "{flags:?}");
    }

    /// Comments that macros put together do not get into the help.
    #[test]
    fn every_flag_says_what_it_is_for() {
        fn check(command: &clap::Command) {
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
                let says = help.starts_with(|first: char| first.is_alphanumeric() || first == '`');
                assert!(says, "{} {}: {help:?}", command.get_name(), arg.get_id());
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }
}
