//! Clients that nobody here wrote do their calls of Swarm mode: docker-py, as it comes from PyPI,
//! and bollard.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bollard::models::{NetworkCreateRequest, Service, SwarmInitRequest, Task};
use bollard::query_parameters::{
    EventsOptionsBuilder, LeaveSwarmOptions, ListServicesOptionsBuilder, ListTasksOptionsBuilder,
    LogsOptions, UpdateNodeOptionsBuilder, UpdateSecretOptionsBuilder, UpdateServiceOptionsBuilder,
    UpdateSwarmOptionsBuilder,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use futures::StreamExt as _;
use serde_json::{Value, from_value, json};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::checked;
use shoal_tests::needs_root;

use super::{from_pypi, image};

/// docker-py and what it needs, in the versions that this was written with.
const DOCKER_PY: [&str; 3] = ["docker==7.1.0", "requests==2.34.2", "urllib3==2.8.1"];

#[test]
fn docker_py_and_bollard_run_a_cluster() {
    needs_root!();
    let cluster = Cluster::hosts("ec", 1);
    let libraries = cluster.must(from_pypi(&DOCKER_PY));
    cluster.must(cluster.lab.start("n1"));
    let image = image(&cluster, "n1");

    let mut python = cluster.lab.command("n1", "python3");
    python.env("PYTHONPATH", libraries).arg("-c").arg(include_str!("docker_py.py"));
    python.args([&image, &cluster.lab.addr("n1").to_string()]);
    cluster.must(checked("docker-py", &cluster.must(cluster.lab.output("n1", &mut python))));

    let socket = cluster.lab.api_socket("n1").display().to_string();
    let docker = Docker::connect_with_unix(&socket, 60, API_DEFAULT_VERSION).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let docker = runtime.block_on(docker.negotiate_version()).unwrap();
    cluster.must(runtime.block_on(bollard(&docker, &image, cluster.lab.addr("n1").to_string())));
}

/// Its types are strict about what they read.
async fn bollard(docker: &Docker, image: &str, addr: String) -> Result<()> {
    let init = SwarmInitRequest { advertise_addr: Some(addr), ..SwarmInitRequest::default() };
    let node_id = docker.init_swarm(init).await?;
    let swarm = docker.inspect_swarm().await?;
    let version = i64::try_from(swarm.version.and_then(|it| it.index).context("no version")?)?;
    let options = UpdateSwarmOptionsBuilder::default().version(version);
    let options = options.rotate_manager_token(true).build();
    docker.update_swarm(swarm.spec.context("no spec")?, options).await?;
    let after = docker.inspect_swarm().await?.join_tokens;
    ensure!(after != swarm.join_tokens, "the token is the same");

    // The node's agent reports meanwhile.
    let mut tries = 0;
    let spec = loop {
        let node = docker.inspect_node(&node_id).await?;
        let version = i64::try_from(node.version.and_then(|it| it.index).context("no version")?)?;
        let mut spec = node.spec.context("no spec")?;
        spec.labels = Some([("disk".to_owned(), "fast".to_owned())].into());
        let options = UpdateNodeOptionsBuilder::default().version(version).build();
        match docker.update_node(&node_id, spec.clone(), options).await {
            Err(error) if tries < 5 && error.to_string().contains("out of sequence") => tries += 1,
            done => break done.map(|()| spec)?,
        }
    };
    ensure!(docker.list_nodes(None).await?[0].spec.as_ref() == Some(&spec), "another spec");

    let file = |name: &str| json!({ "Name": name, "Labels": {}, "Data": "aGVsbG8=" });
    let secret = docker.create_secret(from_value(file("key"))?).await?.id;
    let config = docker.create_config(from_value(file("motd"))?).await?.id;
    let stored = docker.inspect_secret("key").await?;
    let version = i64::try_from(stored.version.and_then(|it| it.index).context("no version")?)?;
    let mut spec = stored.spec.context("no spec")?;
    spec.labels = Some([("a".to_owned(), "b".to_owned())].into());
    let options = UpdateSecretOptionsBuilder::default().version(version).build();
    docker.update_secret(&secret, spec, options).await?;
    ensure!(docker.list_secrets(None).await?.len() == 1, "one secret");
    let data = docker.inspect_config(&config).await?.spec.and_then(|spec| spec.data);
    ensure!(data.as_deref() == Some("aGVsbG8="), "{data:?}");
    let network = NetworkCreateRequest {
        name: "back".to_owned(),
        driver: Some("overlay".to_owned()),
        ..NetworkCreateRequest::default()
    };
    let network = docker.create_network(network).await?.id;
    let found = docker.inspect_network("back", None).await?;
    ensure!(found.scope.as_deref() == Some("swarm"), "{found:?}");

    let spec = json!({
        "Name": "web",
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image,
                "Command": ["sh", "-c", "echo hello; exec sleep 1000"],
                "Configs": [{
                    "ConfigID": config, "ConfigName": "motd",
                    "File": { "Name": "motd", "UID": "0", "GID": "0", "Mode": 292 },
                }],
            },
            "Networks": [{ "Target": network }],
        },
        "Mode": { "Replicated": { "Replicas": 2 } },
        "UpdateConfig": { "Parallelism": 0, "Monitor": 100_000_000 },
    });
    docker.create_service(from_value(spec)?, None).await?;
    running(docker, 2).await?;
    let status = ListServicesOptionsBuilder::default().status(true).build();
    let listed = docker.list_services(Some(status)).await?.remove(0);
    ensure!(listed.service_status.and_then(|it| it.running_tasks) == Some(2), "two run");
    let wish = LogsOptions { stdout: true, follow: true, ..LogsOptions::default() };
    let line = docker.service_logs("web", Some(wish)).next().await.context("no output")??;
    ensure!(line.to_string() == "hello\n", "{line}");

    let Service { version, spec, .. } = docker.inspect_service("web", None).await?;
    let version = i32::try_from(version.and_then(|it| it.index).context("no version")?)?;
    let mut spec = spec.context("no spec")?;
    spec.mode = from_value(json!({ "Replicated": { "Replicas": 3 } }))?;
    let options = UpdateServiceOptionsBuilder::default().version(version).build();
    docker.update_service("web", spec, options, None).await?;
    let tasks = running(docker, 3).await?;
    let id = tasks[0].id.clone().unwrap_or_default();
    ensure!(docker.inspect_task(&id).await?.service_id == tasks[0].service_id, "another task");
    docker.delete_service("web").await?;
    docker.remove_network("back").await?;

    let seen = EventsOptionsBuilder::default().since("0").until("1").build();
    let seen: Vec<_> = docker.events(Some(seen)).collect().await;
    ensure!(seen.iter().all(Result::is_ok), "{seen:?}");
    docker.leave_swarm(Some(LeaveSwarmOptions { force: true })).await?;
    Ok(())
}

/// The running tasks, once there are so many.
async fn running(docker: &Docker, count: usize) -> Result<Vec<Task>> {
    let filters = HashMap::from([("desired-state", vec!["running"])]);
    let options = ListTasksOptionsBuilder::default().filters(&filters).build();
    let is_running = |task: &Task| {
        let state = task.status.as_ref().and_then(|status| status.state);
        state.map(|state| json!(state)) == Some(Value::from("running"))
    };
    tokio::time::timeout(Duration::from_secs(20), async {
        loop {
            let mut tasks = docker.list_tasks(Some(options.clone())).await?;
            tasks.retain(is_running);
            if tasks.len() == count {
                return Ok(tasks);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .context("the tasks do not run")?
}
