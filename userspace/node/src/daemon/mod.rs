//! `shoal daemon`: one host's part of a cluster.
//!
//! Takes the state directory's lock, opens the local socket, goes on with what the state says (data
//! plane, manager, agent, in this order), serves, and ends at SIGTERM or SIGINT. Tasks and
//! forwarding stay as they are when it ends, unless the host shuts down. It ends by itself, too,
//! when a loop has failed that it cannot do without ([`shoal_loops`]): its service manager starts
//! it again.
//!
//! Whatever fails before it serves is one sentence on stderr and exit code 1.

mod advertise;
mod certificates;
mod client_tls;
mod cluster;
mod engine_api;
mod host;
mod host_name;
mod images;
mod interfaces;
mod local;
mod log_writer;
mod manager_gateway;
mod membership;
mod metrics;
mod netlink;
mod notify;
mod packets;
mod renewal;
mod runtime;
mod runtime_service;
mod sockets;
mod state;
mod swap;
mod volume_report;

use std::thread;
use std::time::Duration;

use shoal_config::{Config, LogFormat, Xdp};
use shoal_loops::supervise;
use shoal_runtime::host::Runtimes;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tracing::{info, warn};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use cluster::Cluster;
use log_writer::LogWriter;
use notify::ServiceManager;
use state::StateDir;

/// How long what still works may take to end in order when the daemon cannot go on: a manager hands
/// over and closes its log.
const END: Duration = Duration::from_secs(10);
/// Threads on hosts with fewer CPUs. The start of a task holds one up for milliseconds while
/// the kernel makes its network, and commands must not wait for that.
const THREADS_MIN: usize = 4;
const NO_LEVEL: &str = "is not a log level: use error, warn, info, debug or trace, or MODULE=LEVEL";

/// `shoal attach-xdp`: attaches XDP to the NICs that the last daemon has listed.
///
/// # Errors
/// The list cannot be read, or there is no place for pins.
pub fn attach_xdp(config: &Config) -> anyhow::Result<()> {
    if matches!(config.xdp, Xdp::Off | Xdp::Generic) {
        return Ok(());
    }
    let runtime = start_helper()?;
    let list = state::xdp_boot_list(&config.state_dir);
    runtime.block_on(shoal_dataplane::attach_at_boot(&config.pin_dir, &list))?;
    Ok(())
}

/// `shoal stop-tasks`: if the host is shutting down, stops the tasks that no daemon has stopped.
///
/// # Errors
/// A daemon runs, or the state directory cannot be read.
pub fn stop_tasks(config: &Config) -> anyhow::Result<()> {
    start_helper()?.block_on(async {
        // Its unit is also stopped by the package's removal, and by `systemctl restart 'shoal*'`.
        if !notify::host_shuts_down().await {
            info!("the host is not shutting down, so tasks keep running");
            return Ok(());
        }
        shoal_runtime::file_limit::allow_many();
        let state = StateDir::open(&config.state_dir)?;
        let (cgroups, docker) = (host::cgroup_root(config), config.docker_socket.clone());
        Ok(shoal_agent::stop_tasks(state.path(), cgroups, images::of(config), docker).await?)
    })
}

/// Sets up the log and the runtime of a command that a systemd unit runs once.
fn start_helper() -> std::io::Result<tokio::runtime::Runtime> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).without_time().init();
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Runs the daemon until it is told to stop.
///
/// # Errors
/// Why it cannot serve, or cannot go on.
pub fn main(config: Config) -> anyhow::Result<()> {
    start_log(&config)?;
    anyhow::ensure!(
        nix::unistd::geteuid().is_root(),
        "shoal daemon needs root (CAP_BPF, CAP_NET_ADMIN, CAP_SYS_ADMIN): run it as root"
    );
    // A core dump would put the cluster's keys and the tasks' secrets on a disk.
    nix::sys::prctl::set_dumpable(false)?;
    swap::keep_out()?;
    shoal_runtime::file_limit::allow_many();
    shoal_shim::priority::raise();
    let threads = thread::available_parallelism().map_or(THREADS_MIN, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads.max(THREADS_MIN))
        .enable_all()
        .build()?;
    let outcome = runtime.block_on(run(config));
    // Work that hangs, as a name that does not resolve, must not hold up the end.
    runtime.shutdown_background();
    outcome
}

async fn run(config: Config) -> anyhow::Result<()> {
    // First, so that an early signal ends it in order too.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut power = signal(SignalKind::from_raw(nix::libc::SIGPWR))?;
    let state = StateDir::open(&config.state_dir)?;
    let socket = sockets::LocalSocket::bind(&config.socket)?;
    let engine_api = engine_api::EngineApi::bind(&config)?;
    let task_api = engine_api::ForTasks::bind(&config)?;
    let metrics_server = metrics::Server::bind(&config)?;
    let images = images::of(&config);
    let runtime = runtime::choose(&config).await;
    let service_manager = ServiceManager::new(config.notify_socket.clone());
    let tidying = supervise("images", images::tidy(images.clone(), config.image_keep));
    let tidying = tokio::spawn(tidying);
    let answers = engine_api::Answers::new(&config);
    let runtimes = Runtimes::new(
        &config.state_dir,
        runtime.runtime,
        config.docker_socket.clone(),
        config.api_socket.clone(),
    );
    let volumes = volume_report::watch(runtimes.clone());
    let cluster = Cluster::new(config, runtime, state, images.clone(), answers.answer(), volumes);
    let metrics = metrics::Metrics::new(cluster.clone());
    let local = local::Local::new(cluster.clone(), metrics.clone());
    let services = sockets::services(local, images::Images(images), runtimes, cluster.gate());
    answers.begin(services.clone());
    tokio::select! {
        resumed = cluster.resume() => resumed?,
        reason = shoal_loops::failed() => return Err(cannot_go_on(reason)),
    }
    let serving = socket.serve(services.clone());
    let task_api = task_api.serve(&services);
    let engine_api = engine_api.map(|api| api.serve(services));
    let scrapes = metrics_server.map(|it| tokio::spawn(supervise("metrics", it.serve(metrics))));
    info!(socket = %socket.path().display(), version = env!("CARGO_PKG_VERSION"), "daemon ready");
    let moving = tokio::spawn(supervise("address", cluster.clone().follow_address()));
    service_manager.ready();
    let reason = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        reason = shoal_loops::failed() => Some(reason),
    };
    let host_shuts_down = reason.is_none() && service_manager.shuts_down(&mut power).await;
    match host_shuts_down {
        true => {
            info!("the host is shutting down: new connections go to other nodes, then tasks stop");
        }
        false => info!("daemon stopping; tasks and forwarding continue"),
    }
    service_manager.stopping();
    tidying.abort();
    moving.abort();
    let _ = moving.await;
    if reason.is_none() {
        match host_shuts_down {
            true => service_manager.extend_timeout_during(cluster.stop_tasks()).await,
            false => cluster.announce_restart().await,
        }
        cluster.stop().await;
    } else if tokio::time::timeout(END, cluster.stop()).await.is_err() {
        warn!("a daemon component did not shut down cleanly");
    }
    serving.abort();
    task_api.iter().chain(&scrapes).for_each(JoinHandle::abort);
    drop(engine_api);
    drop(socket);
    match reason {
        Some(reason) => Err(cannot_go_on(reason)),
        None => Ok(()),
    }
}

/// The daemon's last line.
fn cannot_go_on(reason: String) -> anyhow::Error {
    anyhow::anyhow!(reason).context("the daemon has failed and must be restarted")
}

/// The filter, and the words in it that are neither a level nor have one.
///
/// * `levels` - `LEVEL` and `MODULE=LEVEL`, with commas between them.
fn log_filter(levels: &str) -> anyhow::Result<(EnvFilter, Vec<&str>)> {
    let mut parts: Vec<&str> =
        levels.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    let is_level = |part: &&str| part.parse::<LevelFilter>().is_ok();
    let bare = parts.iter().copied().filter(|part| !part.contains('=') && !is_level(part));
    let bare: Vec<&str> = bare.collect();
    // Such a word, as `warning`, is taken for a module, and would silence all others.
    if (parts.is_empty() || !bare.is_empty()) && !parts.iter().any(is_level) {
        parts.push("info");
    }
    // Raft tells each of its steps at info, and each try to reach a lost peer at warn; who wants to
    // see them names it.
    if !levels.contains("openraft") {
        parts.push("openraft=error");
    }
    // The audit log does not depend on the general level.
    let mut directives = parts.join(",");
    if !parts.iter().any(|it| it.split('=').next() == Some(shoal_audit::TARGET)) {
        directives = format!("{directives},{}=info", shoal_audit::TARGET);
    }
    let filter = EnvFilter::try_new(directives);
    let filter = filter.map_err(|_| anyhow::anyhow!("{levels:?} {NO_LEVEL}"))?;
    Ok((filter, bare))
}

fn start_log(config: &Config) -> anyhow::Result<()> {
    let (filter, bare) = log_filter(&config.log_level)?;
    let format = config.log_format;
    let writer = move || LogWriter { format, to: std::io::stderr() };
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer);
    // It would tell of a full disk by the same way, and end the daemon when that fails.
    let log = log.log_internal_errors(false);
    match format {
        LogFormat::Text => log.with_ansi(false).init(),
        LogFormat::Json => log.json().init(),
    }
    for word in bare {
        warn!("log_level: {word:?} {NO_LEVEL}");
    }
    for doubt in &config.doubts {
        warn!("{doubt}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_that_is_no_log_level_does_not_silence_the_log() {
        let check = |levels, in_filter: &str, expected: &[&str]| {
            let (filter, bare) = log_filter(levels).unwrap();
            assert!(filter.to_string().split(',').any(|part| part == in_filter), "{filter}");
            assert_eq!(bare, expected);
        };
        check("WARN ", "warn", &[]);
        check("info, shoal_agent=debug", "shoal_agent=debug", &[]);
        check("", "info", &[]);
        check("error", "audit=info", &[]);
        check("audit=off", "audit=off", &[]);
        check("warning", "info", &["warning"]);
        check("error,shoal_agent", "error", &["shoal_agent"]);
        let error = log_filter("shoal_agent=loud").unwrap_err().to_string();
        assert!(error.starts_with("\"shoal_agent=loud\" is not a log level"), "{error}");
    }
}
