//! Docker Engine client: this executor's requests, and how it reads the responses.
//!
//! An engine that does not answer is [`EngineError::Away`], whatever the reason: it may be
//! upgraded, and comes back. Everything that is labelled here is one node's own; containers of
//! others on the same engine are never looked for.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bollard::auth::DockerCredentials;
use bollard::container::LogOutput;
use bollard::errors::Error;
use bollard::exec::StartExecResults;
use bollard::models::{ContainerCreateBody, ExecConfig, ImageConfig};
use bollard::query_parameters::{
    CreateContainerOptions, CreateImageOptions, KillContainerOptions, LogsOptions,
    RemoveContainerOptions, StartContainerOptions, WaitContainerOptions,
};
use bollard::{API_DEFAULT_VERSION, BollardRequest, ClientVersion, Docker as Client};
use futures::stream::{BoxStream, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::{Request, header::HOST};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_images::Login;
use shoal_loops::Backoff;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

use super::responses::{Container, Image, Listed};
use crate::http::send;
use crate::{ExecutorError, Ran};

/// Label with the cluster's id.
const CLUSTER: &str = "shoal.cluster";
/// Label with the node's id.
const NODE: &str = "shoal.node";
/// Label with the task's id.
pub(super) const TASK: &str = "shoal.task";

/// The name of the container that shows an image's settings, and the lock for that name.
const INSPECTED: &str = "shoal-image-settings";
static INSPECTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Seconds until an engine begins to answer. Starting a container may take long on a slow disk.
const TIMEOUT_S: u64 = 120;
/// First and longest delay between tries of an engine that is away.
const RETRY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// Newest version of the API that this code was written by.
const SPOKEN: (u32, u32) = (1, 53);
/// What an engine says that does not speak the version of a request.
const OTHER_VERSION: &str = "client version";

/// Bytes of a further command's output that are kept, as Docker keeps of a health check's.
const RAN_MAX: usize = 4_096;

/// Statuses of the API that have a meaning of their own here.
mod status {
    pub(super) const BAD: u16 = 400;
    pub(super) const NOT_FOUND: u16 = 404;
    pub(super) const CONFLICT: u16 = 409;
}

/// Why an engine did not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub(super) enum EngineError {
    /// Nobody answers, or not to the end. Docker's words.
    #[error(
        "Cannot connect to the Docker daemon at unix://{}. Is the docker daemon running?",
        socket.display()
    )]
    Away {
        /// Where it was looked for.
        socket: PathBuf,
    },
    /// It said no, in its own words.
    #[error("{message}")]
    Refused {
        /// Of the API; 0 where the answer could not be read.
        status: u16,
        /// What it said.
        message: String,
    },
}

impl EngineError {
    pub(super) fn is_away(&self) -> bool {
        matches!(self, Self::Away { .. })
    }

    fn is(&self, expected: u16) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == expected)
    }

    /// What was named is not there.
    pub(super) fn is_missing(&self) -> bool {
        self.is(status::NOT_FOUND)
    }

    /// What was named is in use, or in the wrong state.
    pub(super) fn is_conflict(&self) -> bool {
        self.is(status::CONFLICT)
    }
}

impl From<EngineError> for ExecutorError {
    fn from(error: EngineError) -> Self {
        Self(error.to_string())
    }
}

/// Whose containers are whose.
#[derive(Clone, Debug)]
pub(super) struct Owner {
    pub(super) cluster_id: String,
    pub(super) node_id: String,
}

impl Owner {
    /// What a container of a task is found by.
    pub(super) fn labels(&self, task_id: &str) -> HashMap<String, String> {
        [(CLUSTER, self.cluster_id.as_str()), (NODE, &self.node_id), (TASK, task_id)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    }
}

/// The engine behind a socket.
#[derive(Clone, Debug)]
pub(super) struct Engine {
    socket: PathBuf,
    /// The newest version of its API, once it was asked.
    api: Arc<Mutex<Option<(u32, u32)>>>,
}

impl Engine {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket, api: Arc::default() }
    }

    /// A client for one call. It keeps no connection, and an engine may have been exchanged since
    /// the last one.
    fn connect(&self, version: &ClientVersion) -> Result<Client, EngineError> {
        let path = self.socket.to_string_lossy();
        Client::connect_with_unix(&path, TIMEOUT_S, version).map_err(|error| self.error(error))
    }

    /// The same, by the newest version that both sides know: answers to none at all may change
    /// their meaning with an engine's release.
    pub(super) async fn client(&self) -> Result<Client, EngineError> {
        let (major, minor) = self.spoken().await?;
        let spoken = ClientVersion { major_version: major as usize, minor_version: minor as usize };
        Ok(self.connect(&spoken)?.with_request_modifier(with_readable_login))
    }

    async fn spoken(&self) -> Result<(u32, u32), EngineError> {
        let known = *self.api.lock();
        let api = match known {
            Some(api) => api,
            None => self.version().await?.1,
        };
        Ok(api.min(SPOKEN))
    }

    /// Reads a path into one of [our own types](super::responses). `None` means that it is missing.
    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, EngineError> {
        let (major, minor) = self.spoken().await?;
        let refused = |message| EngineError::Refused { status: 0, message };
        let request = Request::get(format!("/v{major}.{minor}{path}")).header(HOST, "docker");
        let request = request.body(<_>::default()).map_err(|it| refused(it.to_string()))?;
        let exchange = async {
            let response = send(UnixStream::connect(&self.socket).await, request).await.ok()?;
            Some((response.status(), response.collect().await.ok()?.to_bytes()))
        };
        let Ok(Some((code, body))) = timeout(Duration::from_secs(TIMEOUT_S), exchange).await else {
            return Err(EngineError::Away { socket: self.socket.clone() });
        };
        match code.as_u16() {
            status::NOT_FOUND => Ok(None),
            _ if code.is_success() => serde_json::from_slice(&body)
                .map_err(|error| refused(format!("cannot read the engine's response: {error}"))),
            status_code => {
                let told: Value = serde_json::from_slice(&body).unwrap_or_default();
                let message =
                    told["message"].as_str().map_or_else(|| code.to_string(), str::to_owned);
                Err(self.error(Error::DockerResponseServerError { status_code, message }))
            }
        }
    }

    pub(super) fn error(&self, error: Error) -> EngineError {
        let (status, message) = match error {
            // It was exchanged for one that speaks others: the next call asks anew.
            Error::DockerResponseServerError { status_code: status::BAD, message }
                if message.contains(OTHER_VERSION) =>
            {
                tracing::info!(message, "the Docker Engine's API version has changed");
                *self.api.lock() = None;
                return EngineError::Away { socket: self.socket.clone() };
            }
            Error::DockerResponseServerError { status_code, message } => (status_code, message),
            Error::DockerStreamError { error } => (0, error),
            error @ (Error::JsonDataError { .. } | Error::JsonSerdeError { .. }) => {
                (0, error.to_string())
            }
            error => {
                tracing::debug!(%error, "the Docker Engine does not respond");
                return EngineError::Away { socket: self.socket.clone() };
            }
        };
        EngineError::Refused { status, message }
    }

    /// Its release, and the version of its API: `("20.10.24", (1, 41))`.
    pub(super) async fn version(&self) -> Result<(String, (u32, u32)), EngineError> {
        let client = self.connect(API_DEFAULT_VERSION)?;
        let found = async { client.negotiate_version().await?.version().await };
        let found = found.await.map_err(|error| self.error(error))?;
        let api = found.api_version.unwrap_or_default();
        let (major, minor) = api.split_once('.').unwrap_or_default();
        let api = (major.parse().unwrap_or_default(), minor.parse().unwrap_or_default());
        *self.api.lock() = Some(api);
        Ok((found.version.unwrap_or_default(), api))
    }

    /// Where it has its images and containers.
    pub(super) async fn data_root(&self) -> Result<PathBuf, EngineError> {
        let found = self.client().await?.info().await.map_err(|error| self.error(error))?;
        Ok(found.docker_root_dir.unwrap_or_default().into())
    }

    pub(super) async fn live_restore(&self) -> Result<Option<bool>, EngineError> {
        let found = self.client().await?.info().await.map_err(|error| self.error(error))?;
        Ok(found.live_restore_enabled)
    }

    /// The container of a task, whichever daemon made it: a task's id is nobody else's.
    pub(super) async fn container_of(&self, task_id: &str) -> Result<Option<String>, EngineError> {
        let found = self.labelled(vec![format!("{TASK}={task_id}")]).await?;
        Ok(found.into_iter().next().map(|container| container.id))
    }

    /// All containers of a node, with the ids of their tasks.
    pub(super) async fn all_of(&self, owner: &Owner) -> Result<Vec<(String, String)>, EngineError> {
        let labels =
            vec![format!("{CLUSTER}={}", owner.cluster_id), format!("{NODE}={}", owner.node_id)];
        let containers = self.labelled(labels).await?.into_iter();
        let named = containers
            .filter_map(|container| Some((container.id, container.labels?.remove(TASK)?)));
        Ok(named.collect())
    }

    /// The container with this label, and its name.
    pub(super) async fn with_label(
        &self,
        label: &str,
        value: &str,
    ) -> Result<Option<(String, String)>, EngineError> {
        let found = self.labelled(vec![format!("{label}={value}")]).await?.into_iter().next();
        Ok(found.map(|container| {
            let name = container.names.into_iter().flatten().next().unwrap_or_default();
            (container.id, name.trim_start_matches('/').to_owned())
        }))
    }

    /// What containers have under this label.
    pub(super) async fn values_of(&self, label: &str) -> Result<BTreeSet<String>, EngineError> {
        let containers = self.labelled(vec![label.to_owned()]).await?.into_iter();
        Ok(containers.filter_map(|container| container.labels?.remove(label)).collect())
    }

    /// All containers that have all these labels.
    pub(super) async fn labelled(&self, labels: Vec<String>) -> Result<Vec<Listed>, EngineError> {
        let filters = json!({ "label": labels }).to_string();
        let filters = String::from_iter(form_urlencoded::byte_serialize(filters.as_bytes()));
        let listed = self.get(&format!("/containers/json?all=true&filters={filters}")).await?;
        let message = "the engine does not list containers".to_owned();
        listed.ok_or(EngineError::Refused { status: 0, message })
    }

    /// What the engine tells of a container; `None` where it has none.
    pub(super) async fn inspect(&self, id: &str) -> Result<Option<Container>, EngineError> {
        self.get(&format!("/containers/{id}/json")).await
    }

    /// The process that a container runs; `None` while it does not.
    pub(super) async fn pid(&self, id: &str) -> Result<Option<u32>, EngineError> {
        Ok(self.inspect(id).await?.and_then(|container| container.state.pid()))
    }

    pub(super) async fn create(
        &self,
        name: &str,
        body: ContainerCreateBody,
    ) -> Result<String, EngineError> {
        let options = CreateContainerOptions { name: Some(name.to_owned()), ..Default::default() };
        let created = self.client().await?.create_container(Some(options), body).await;
        created.map(|created| created.id).map_err(|error| self.error(error))
    }

    /// Starts a container; one that runs already stays as it is.
    pub(super) async fn start(&self, id: &str) -> Result<(), EngineError> {
        let started = self.client().await?.start_container(id, None::<StartContainerOptions>).await;
        started.map(drop).map_err(|error| self.error(error))
    }

    /// Sends a signal to a container's process; one that does not run needs none.
    pub(super) async fn signal(&self, id: &str, signal: &str) -> Result<(), EngineError> {
        let options = KillContainerOptions { signal: signal.to_owned() };
        let sent = self.client().await?.kill_container(id, Some(options)).await;
        match sent.map_err(|error| self.error(error)) {
            Err(error) if error.is_missing() || error.is(status::CONFLICT) => Ok(()),
            result => result,
        }
    }

    /// Returns when a container does not run. How it ended is asked later.
    pub(super) async fn wait(&self, id: &str) -> Result<(), EngineError> {
        let options = WaitContainerOptions { condition: "not-running".into() };
        let client = self.client().await?;
        match Box::pin(client.wait_container(id, Some(options))).next().await {
            Some(Ok(_) | Err(Error::DockerContainerWaitError { .. })) => Ok(()),
            Some(Err(error)) => Err(self.error(error)),
            None => Err(EngineError::Away { socket: self.socket.clone() }),
        }
    }

    /// Removes a container, whatever it does, with the volumes that have no name.
    pub(super) async fn remove(&self, id: &str) -> Result<(), EngineError> {
        self.remove_with(id, true).await
    }

    /// * `anonymous_volumes` - whether they are removed, too.
    pub(super) async fn remove_with(
        &self,
        id: &str,
        anonymous_volumes: bool,
    ) -> Result<(), EngineError> {
        let options = RemoveContainerOptions { v: anonymous_volumes, force: true, link: false };
        let deadline = Instant::now() + Duration::from_secs(TIMEOUT_S);
        let mut backoff = Backoff::new(RETRY.0, RETRY.1);
        loop {
            let removed = self.client().await?.remove_container(id, Some(options.clone())).await;
            match removed.map_err(|error| self.error(error)) {
                Err(error) if error.is_missing() => return Ok(()),
                // With `force`, the only conflict is another removal in progress, which may fail.
                Err(error) if error.is_conflict() && Instant::now() < deadline => {
                    sleep(backoff.next_delay()).await;
                }
                result => return result,
            }
        }
    }

    /// A container's output, one item for each line or piece of a line.
    pub(super) async fn logs(
        &self,
        id: &str,
        options: LogsOptions,
    ) -> Result<BoxStream<'static, Result<LogOutput, EngineError>>, EngineError> {
        let engine = self.clone();
        let output = self.client().await?.logs(id, Some(options));
        Ok(Box::pin(output.map(move |item| item.map_err(|error| engine.error(error)))))
    }

    /// Runs a further command in a container, and keeps the beginning of what it writes.
    pub(super) async fn exec(&self, id: &str, command: &[String]) -> Result<Ran, EngineError> {
        let client = self.client().await?;
        let config = ExecConfig {
            cmd: Some(command.to_vec()),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            ..ExecConfig::default()
        };
        let exec = client.create_exec(id, config).await.map_err(|error| self.error(error))?.id;
        let mut kept = Vec::new();
        let started = client.start_exec(&exec, None).await.map_err(|error| self.error(error))?;
        if let StartExecResults::Attached { mut output, .. } = started {
            while let Some(piece) = output.next().await {
                let piece = piece.map_err(|error| self.error(error))?.into_bytes();
                kept.extend_from_slice(&piece[..piece.len().min(RAN_MAX - kept.len())]);
            }
        }
        let ended = client.inspect_exec(&exec).await.map_err(|error| self.error(error))?;
        let code = ended.exit_code.and_then(|code| i32::try_from(code).ok());
        let output = String::from_utf8_lossy(&kept).into_owned();
        // Without a code it was killed with its container.
        Ok(Ran { code: code.unwrap_or(128), output })
    }

    /// The settings of the image with this name; `None` where the engine has none.
    pub(super) async fn image(&self, image: &str) -> Result<Option<ImageConfig>, EngineError> {
        let Some(found) = self.get::<Image>(&format!("/images/{image}/json")).await? else {
            return Ok(None);
        };
        if let Some(config) = found.config() {
            return Ok(Some(config));
        }
        // A container has them all the same. Its fixed name lets the next call remove a leftover.
        let _alone = INSPECTING.lock().await;
        self.remove(INSPECTED).await?;
        let body = |cmd| ContainerCreateBody { image: Some(image.into()), cmd, ..<_>::default() };
        let has_command = match self.create(INSPECTED, body(None)).await {
            Err(error) if error.is(status::BAD) => {
                self.create(INSPECTED, body(Some(vec!["true".into()]))).await.map(|_| false)
            }
            created => created.map(|_| true),
        }?;
        let container = self.inspect(INSPECTED).await?;
        self.remove(INSPECTED).await?;
        let own = |it: ImageConfig| ImageConfig { cmd: it.cmd.filter(|_| has_command), ..it };
        Ok(container.map(|it| own(it.config)))
    }

    /// Gets an image from its registry.
    pub(super) async fn pull(&self, image: &str, login: Option<&Login>) -> Result<(), EngineError> {
        let options =
            CreateImageOptions { from_image: Some(image.to_owned()), ..Default::default() };
        let word = |word: &str| Some(word.to_owned()).filter(|word| !word.is_empty());
        let login = login.map(|login| DockerCredentials {
            username: word(&login.user),
            password: word(&login.password),
            identitytoken: word(&login.identity_token),
            registrytoken: word(&login.registry_token),
            ..DockerCredentials::default()
        });
        let client = self.client().await?;
        let mut progress = Box::pin(client.create_image(Some(options), None, login));
        while let Some(step) = progress.next().await {
            step.map_err(|error| self.error(error))?;
        }
        Ok(())
    }
}

/// Writes a login in the alphabet for addresses, in which the engine reads it. It passes over one
/// that it cannot read, without a word.
fn with_readable_login(mut request: BollardRequest) -> BollardRequest {
    if let Some(login) = request.headers_mut().get_mut("x-registry-auth") {
        let text = login.to_str().unwrap_or_default().replace('+', "-").replace('/', "_");
        *login = text.parse().expect("letters and digits are fit for a header");
    }
    request
}

/// Asks again while the engine is away.
///
/// * `limit` - how long that may be; `None` is for ever.
pub(super) async fn patiently<T, F>(
    limit: Option<Duration>,
    mut call: impl FnMut() -> F,
) -> Result<T, EngineError>
where
    F: Future<Output = Result<T, EngineError>>,
{
    let (begun, mut backoff) = (Instant::now(), Backoff::new(RETRY.0, RETRY.1));
    loop {
        match call().await {
            Err(error) if error.is_away() && limit.is_none_or(|it| begun.elapsed() < it) => {
                sleep(backoff.next_delay()).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc;

    use super::*;

    /// The first line and the login that an engine of API 1.41 gets when it is to pull.
    async fn pull_as(login: &Login) -> (String, String) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let (tell, asked) = mpsc::channel();
        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let lines = BufReader::new(client.try_clone().unwrap()).lines();
                let head: Vec<String> =
                    lines.map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
                let is_version = head[0].contains("/version ");
                let body = if is_version { r#"{"ApiVersion":"1.41"}"# } else { "" };
                let length = body.len();
                let _ = write!(
                    client,
                    "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\n\
                     content-length: {length}\r\n\r\n{body}"
                );
                let _ = tell.send(head);
            }
        });
        Engine::new(socket).pull("app:1", Some(login)).await.unwrap();
        let head = asked.iter().find(|head| head[0].contains("/images/create")).unwrap();
        let login = head.iter().find_map(|line| line.strip_prefix("x-registry-auth: ")).unwrap();
        (head[0].clone(), login.to_owned())
    }

    #[tokio::test]
    async fn an_engine_is_asked_by_its_own_version_with_a_login_that_it_can_read() {
        // In the usual alphabet it would have a slash, wherever it begins.
        let login = Login { user: "robot".into(), password: "????????".into(), ..Login::default() };
        let (request, sent) = pull_as(&login).await;
        assert!(request.starts_with("POST /v1.41/images/create?"), "{request}");
        assert!(sent.contains('_') && !sent.contains(['+', '/']), "{sent}");
        assert_eq!(Login::read(&sent), Some(login));
    }

    #[tokio::test]
    async fn tokens_reach_an_engine_as_what_they_are() {
        let identity = Login { identity_token: "refresh".into(), ..Login::default() };
        // As `az acr login` leaves it.
        let named = Login { user: "00000000-0000".into(), ..identity.clone() };
        let registry = Login { registry_token: "bearer".into(), ..Login::default() };
        for login in [identity, named, registry] {
            let (_, sent) = pull_as(&login).await;
            assert_eq!(Login::read(&sent), Some(login), "{sent}");
        }
    }
}
