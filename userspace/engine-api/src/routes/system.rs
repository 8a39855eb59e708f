//! System endpoints: ping, version, info and disk usage.

use axum::Router;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, PRAGMA};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::{Value, json};
use shoal_api::{InfoResponse, ListImagesRequest, LocalState, Node};
use shoal_docker_model::document;
use shoal_docker_model::time;

use crate::body::ok;
use crate::daemon::{Daemon, is_manager};
use crate::error::{Error, in_dockers_words};
use crate::native::inventory::{self, Depth};
use crate::native::usage;
use crate::version::{MULTIPLE_NETWORKS, NEWEST, OLDEST, Version};
use crate::volumes;

pub fn routes() -> Router<Daemon> {
    Router::new()
        .route("/_ping", get(ping))
        .route("/version", get(version))
        .route("/info", get(info))
        .route("/system/df", get(disk_usage))
}

pub async fn ping(State(daemon): State<Daemon>, headers: HeaderMap) -> Response {
    let swarm = match daemon.info().await {
        Ok(info) if is_manager(&info) => "active/manager",
        Ok(info) if info.state() == LocalState::Active => "active/worker",
        Ok(info) => state(&info),
        Err(_) => "error",
    };
    let newest = newest(&daemon, &headers).await.to_string();
    let headers = [
        (CONTENT_TYPE.as_str(), "text/plain; charset=utf-8"),
        (CACHE_CONTROL.as_str(), "no-cache, no-store, must-revalidate"),
        (PRAGMA.as_str(), "no-cache"),
        ("swarm", swarm),
        // By this one, clients choose what they speak.
        ("api-version", newest.as_str()),
    ];
    (headers, "OK").into_response()
}

/// What this release and the host's engine both speak: clients ask both.
async fn newest(daemon: &Daemon, headers: &HeaderMap) -> Version {
    let engines = match &daemon.engine {
        Some(engine) => engine.newest().await,
        None => None,
    };
    // With less, Compose connects all networks but the first after the creation, which is too late.
    let is_compose =
        headers.get("user-agent").is_some_and(|it| it.as_bytes().starts_with(b"compose/"));
    engines.unwrap_or(NEWEST).clamp(if is_compose { MULTIPLE_NETWORKS } else { OLDEST }, NEWEST)
}

async fn version(State(daemon): State<Daemon>, headers: HeaderMap) -> Result<Response, Error> {
    let info = daemon.info().await?;
    let host = Host::read();
    let (newest, oldest) = (newest(&daemon, &headers).await.to_string(), OLDEST.to_string());
    let details = json!({
        "ApiVersion": newest,
        "MinAPIVersion": oldest,
        "Os": "linux",
        "Arch": arch(),
        "KernelVersion": host.kernel,
        "Experimental": "false",
    });
    let engine = json!({ "Name": "Engine", "Version": info.version, "Details": details });
    Ok(ok(&json!({
        "Platform": { "Name": "Shoal" },
        "Components": [engine],
        "Version": info.version,
        "ApiVersion": newest,
        "MinAPIVersion": oldest,
        "GitCommit": "",
        "GoVersion": "",
        "Os": "linux",
        "Arch": arch(),
        "KernelVersion": host.kernel,
        "BuildTime": "",
    })))
}

/// As Go names this machine.
fn arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

async fn info(State(daemon): State<Daemon>, version: Version) -> Result<Response, Error> {
    let info = daemon.info().await?;
    let swarm = swarm(&daemon, &info).await;
    let warnings = match swarm["Managers"].as_u64() {
        Some(2) => vec![TWO_MANAGERS],
        _ => Vec::new(),
    };
    if let Some(engine) = &daemon.engine
        && let Some(mut shown) = engine.read("/info", version).await
        && shown.is_object()
    {
        shown["Swarm"] = swarm;
        let own = shown["Warnings"].as_array().cloned().unwrap_or_default().into_iter();
        shown["Warnings"] = own.chain(warnings.into_iter().map(Value::from)).collect();
        return Ok(ok(&shown));
    }
    let images = daemon.images().await?.list(ListImagesRequest {}).await;
    let images = images.map_or(0, |images| images.into_inner().images.len());
    let tasks = inventory::containers(&daemon, Depth::Tasks).await.unwrap_or_default();
    let running = tasks.iter().filter(|container| container.is_running()).count();
    let host = Host::read();
    let mut shown = json!({
        "ID": info.node_id,
        "Name": info.name,
        "ServerVersion": info.version,
        "Containers": tasks.len(),
        "ContainersRunning": running,
        "ContainersPaused": 0,
        "ContainersStopped": tasks.len() - running,
        "Images": images,
        "Driver": "overlayfs",
        "DriverStatus": [["Runtime", info.runtime]],
        "LoggingDriver": "json-file",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": "2",
        "Plugins": {
            "Volume": ["local"],
            "Network": ["host", "null", "overlay"],
            "Authorization": null,
            "Log": document::LOG_DRIVERS,
        },
        "Swarm": swarm,
        "KernelVersion": host.kernel,
        "OperatingSystem": host.system,
        "OSVersion": host.system_version,
        "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "NCPU": host.cpus,
        "MemTotal": host.memory,
        "SystemTime": time::rfc3339(time::now()),
        "OomKillDisable": false,
        "Debug": false,
        "ExperimentalBuild": false,
        "LiveRestoreEnabled": true,
        "IndexServerAddress": "https://index.docker.io/v1/",
        "Runtimes": { "shoal": { "path": "shoal" } },
        "DefaultRuntime": "shoal",
        "SecurityOptions": [],
        "Labels": [],
        "Warnings": warnings,
    });
    // Where tasks that mount it find volumes and logs.
    shown["DockerRootDir"] = "/var/lib/docker".into();
    for ability in ABILITIES {
        shown[ability] = true.into();
    }
    Ok(ok(&shown))
}

async fn disk_usage(
    State(daemon): State<Daemon>,
    version: Version,
    request: Request,
) -> Result<Response, Error> {
    if let Some(engine) = &daemon.engine
        && let Some(answer) = engine.pass(request).await
    {
        return Ok(answer);
    }
    let volumes = volumes::disk_usage(&daemon).await?;
    Ok(ok(&usage::disk_usage(&daemon, version, volumes).await?))
}

/// What tasks can be limited in, and what clients warn of where it is not said.
const ABILITIES: [&str; 10] = [
    "MemoryLimit",
    "SwapLimit",
    "CpuCfsPeriod",
    "CpuCfsQuota",
    "CPUShares",
    "CPUSet",
    "PidsLimit",
    "IPv4Forwarding",
    "BridgeNfIptables",
    "BridgeNfIp6tables",
];

/// Two managers need each other for every write: one alone would be safer. Docker's words.
const TWO_MANAGERS: &str = "\
WARNING: Running Swarm in a two-manager configuration. This configuration provides
         no fault tolerance, and poses a high risk to lose control over the cluster.
         Refer to https://docs.docker.com/engine/swarm/admin_guide/ to configure the
         Swarm for fault-tolerance.";

/// What this node is in its cluster.
async fn swarm(daemon: &Daemon, info: &InfoResponse) -> Value {
    let addr = info.addr.parse::<std::net::SocketAddr>();
    let mut swarm = json!({
        "NodeID": info.node_id,
        "NodeAddr": addr.map_or_else(|_| info.addr.clone(), |addr| addr.ip().to_string()),
        "LocalNodeState": state(info),
        "ControlAvailable": is_manager(info),
        "Error": in_dockers_words(&info.error),
        "RemoteManagers": null,
    });
    let known = info.managers.iter().map(|addr| json!({ "NodeID": "", "Addr": addr }));
    if !info.managers.is_empty() {
        swarm["RemoteManagers"] = known.collect();
    }
    if !is_manager(info) {
        return swarm;
    }
    // At once: without a leader each of them waits as long as it may.
    let (cluster, listed) = match tokio::try_join!(daemon.cluster(), daemon.list_nodes()) {
        Ok(answers) => answers,
        Err(error) => {
            swarm["Error"] = Error::from(error).message.into();
            return swarm;
        }
    };
    let manager =
        |node: &Node| Some(json!({ "NodeID": node.id, "Addr": node.manager.as_ref()?.addr }));
    let managers: Vec<Value> = listed.nodes.iter().filter_map(manager).collect();
    swarm["Nodes"] = listed.nodes.len().into();
    swarm["Managers"] = managers.len().into();
    swarm["RemoteManagers"] = managers.into();
    swarm["Cluster"] = document::cluster(&cluster, &listed.nodes);
    swarm
}

fn state(info: &InfoResponse) -> &'static str {
    match info.state() {
        LocalState::Inactive => "inactive",
        LocalState::Pending => "pending",
        LocalState::Active => "active",
        LocalState::Error => "error",
        LocalState::Locked => "locked",
    }
}

/// What the machine says of itself; what cannot be read stays empty.
struct Host {
    kernel: String,
    system: String,
    system_version: String,
    cpus: usize,
    memory: u64,
}

impl Host {
    fn read() -> Self {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let release = read("/etc/os-release");
        let field = |name: &str| {
            let mut lines = release.lines().filter_map(|line| line.split_once('='));
            let found = lines.find(|(field, _)| *field == name);
            found.map_or("", |(_, value)| value.trim_matches('"')).to_owned()
        };
        let memory = read("/proc/meminfo");
        let total = memory.lines().find_map(|line| line.strip_prefix("MemTotal:"));
        let kilobytes = total.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        Self {
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            system: field("PRETTY_NAME"),
            system_version: field("VERSION_ID"),
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory: kilobytes.unwrap_or_default() * 1_024,
        }
    }
}
