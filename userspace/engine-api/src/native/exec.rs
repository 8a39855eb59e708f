//! `docker exec`: a further command in a task of this node.
//!
//! Who runs the daemon says what process enters a task. Here its streams meet the client's: with a
//! terminal as they are, without one in frames, as output of containers is.

use std::io;
use std::process::Stdio;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequest as _, Request};
use axum::http::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde_json::json;
use shoal_api::bulk::PIECE_BYTES;
use shoal_docker_model::object;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, duplex, split,
};
use tokio::process::{Child, Command};
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;

use crate::body::{Json, holding, json, ok};
use crate::daemon::Daemon;
use crate::disconnect::Disconnect;
use crate::error::Error;
use crate::execs::{Exec, Here, Kept, Lease, Stage};
use crate::linger::linger;
use crate::logs::{frame, stream_kind};
use crate::stall::IsStream;
use crate::terminal::{Sides, Terminal};
use crate::version::NEWEST;

/// Exit code of one that was killed.
const KILLED: i32 = 137;
/// Exit code of one that could not be started.
const CANNOT_RUN: i32 = 126;

object! {
    /// What a client wants to run.
    ExecConfig {
        argv: Vec<String> = "Cmd",
        env: Vec<String> = "Env",
        dir: String = "WorkingDir",
        user: String = "User",
        terminal: bool = "Tty",
        size: Option<[u16; 2]> = "ConsoleSize",
        stdin: bool = "AttachStdin",
        stdout: Option<bool> = "AttachStdout",
        stderr: Option<bool> = "AttachStderr",
    }

    /// How a client wants to run it.
    Start {
        detach: bool = "Detach",
        terminal: Option<bool> = "Tty",
        size: Option<[u16; 2]> = "ConsoleSize",
    }
}

/// Remembers a command for a task of this node.
///
/// * `container` - what the client calls the task.
/// * `task_dir` - where its executor keeps it.
pub async fn create(
    daemon: &Daemon,
    container: String,
    task_dir: String,
    request: Request,
) -> Result<Response, Error> {
    let Json(config) = Json::<ExecConfig>::from_request(request, &()).await?;
    if config.argv.is_empty() {
        return Err(Error::bad("No exec command specified"));
    }
    let exec = Exec {
        task_dir,
        argv: config.argv,
        env: config.env,
        dir: config.dir,
        user: config.user,
        terminal: config.terminal,
        size: config.size,
        stdin: config.stdin,
        // Unlike Docker, earlier releases send the streams that a client does not mention.
        mutes_stdout: config.stdout == Some(false),
        mutes_stderr: config.stderr == Some(false),
    };
    let id = daemon.execs.add(Kept::Here(Here { container, exec, ..Here::default() }));
    Ok(json(StatusCode::CREATED, &json!({ "Id": id })))
}

/// Runs it, once.
///
/// * `lease` - is kept until the command has ended.
pub async fn start(
    daemon: &Daemon,
    id: String,
    exec: Exec,
    lease: Lease,
    mut request: Request,
) -> Result<Response, Error> {
    let upgrade = hyper::upgrade::on(&mut request);
    let gone = request.extensions().get().map(|Disconnect(gone)| gone.child_token());
    let gone = gone.unwrap_or_default();
    let version = request.extensions().get().copied().unwrap_or(NEWEST);
    let protocol = request.headers().get(UPGRADE).cloned();
    let Json(start) = Json::<Start>::from_request(request, &()).await?;
    let hears = exec.stdin && !start.detach;
    if hears && protocol.is_none() {
        return Err(Error::bad(
            "standard input needs an upgraded connection: send the headers Connection: Upgrade and \
             Upgrade: tcp, or create the exec without AttachStdin",
        ));
    }
    daemon.execs.begin(&id)?;
    let (execs, own_id) = (daemon.execs.clone(), id.clone());
    let ended = move |code| {
        execs.note(&own_id, |here| (here.terminal, here.stage) = (None, Stage::Ended(code)));
        drop(lease);
    };
    let size = exec.terminal.then(|| start.size.or(exec.size).unwrap_or_default());
    let (command, terminal) = match run((daemon.enter)(&exec), size, hears) {
        Ok(started) => started,
        Err(error) => {
            ended(CANNOT_RUN);
            return Err(Error::bad(format!("cannot run {:?}: {error}", exec.argv[0])));
        }
    };
    daemon.execs.note(&id, |here| here.terminal = terminal);
    let is_raw = start.terminal.unwrap_or(exec.terminal);
    let output = Output { is_raw, stdout: !exec.mutes_stdout, stderr: !exec.mutes_stderr };
    let (client, mut response) = match protocol {
        _ if start.detach => (None, StatusCode::OK.into_response()),
        Some(protocol) => {
            let kind = HeaderValue::from_static(stream_kind(!is_raw, version));
            let connection = HeaderValue::from_static("Upgrade");
            let headers = [(CONTENT_TYPE, kind), (CONNECTION, connection), (UPGRADE, protocol)];
            let response = (StatusCode::SWITCHING_PROTOCOLS, headers, Body::empty());
            (Some(Client::Upgraded(upgrade)), response.into_response())
        }
        None => {
            let (says, hears) = duplex(PIECE_BYTES);
            let body = Body::from_stream(ReaderStream::with_capacity(hears, PIECE_BYTES));
            let body = holding(body, gone.clone().drop_guard());
            // Docker calls it so in this case, with frames too.
            let kind = [(CONTENT_TYPE, stream_kind(false, version))];
            (Some(Client::Body(says)), (kind, body).into_response())
        }
    };
    tokio::spawn(serve(command, output, client, gone, ended));
    response.extensions_mut().insert(IsStream);
    Ok(response)
}

type Reads = Box<dyn AsyncRead + Send + Unpin>;
type Writes = Box<dyn AsyncWrite + Send + Unpin>;

/// How a command's streams reach its client.
enum Client {
    /// Over the connection, in both directions.
    Upgraded(OnUpgrade),
    /// As the body of the response.
    Body(DuplexStream),
}

impl Client {
    /// `None` if the client has gone away.
    async fn streams(self) -> Option<(Reads, Writes)> {
        match self {
            Self::Upgraded(upgrade) => {
                let (hears, says) = split(TokioIo::new(upgrade.await.ok()?));
                Some((Box::new(hears), Box::new(says)))
            }
            Self::Body(says) => Some((Box::new(tokio::io::empty()), Box::new(says))),
        }
    }
}

/// Which of a command's output its client gets, and in what form.
#[derive(Clone, Copy)]
struct Output {
    /// Without frames.
    is_raw: bool,
    stdout: bool,
    stderr: bool,
}

/// A command that runs, and the ends of its streams.
struct Running {
    child: Child,
    stdin: Option<Writes>,
    stdout: Option<Reads>,
    stderr: Option<Reads>,
}

/// * `size` - rows and columns of its terminal, if it gets one.
fn run(
    command: std::process::Command,
    size: Option<[u16; 2]>,
    hears: bool,
) -> io::Result<(Running, Option<Arc<Terminal>>)> {
    let mut command = Command::from(command);
    command.kill_on_drop(true);
    let Some([height, width]) = size else {
        command.stdin(if hears { Stdio::piped() } else { Stdio::null() });
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take().map(|it| Box::new(it) as Writes);
        let stdout = child.stdout.take().map(|it| Box::new(it) as Reads);
        let stderr = child.stderr.take().map(|it| Box::new(it) as Reads);
        return Ok((Running { child, stdin, stdout, stderr }, None));
    };
    let sides = Sides::new(width, height)?;
    command.stdin(if hears { sides.stream()? } else { Stdio::null() });
    let child = command.stdout(sides.stream()?).stderr(sides.stream()?).spawn()?;
    // Its copies of the process's side would keep the terminal open for ever.
    drop(command);
    let terminal = sides.shown_by(child.id().unwrap_or_default())?;
    let stdin = if hears { Some(Box::new(terminal.stream()?) as Writes) } else { None };
    let stdout = Some(Box::new(terminal.stream()?) as Reads);
    Ok((Running { child, stdin, stdout, stderr: None }, Some(Arc::new(terminal))))
}

/// Passes on what a command says and hears until it has ended.
///
/// * `gone` - is cancelled when the client has gone away.
/// * `ended` - is told the exit code before the client sees the end, and asks for it.
async fn serve(
    command: Running,
    output: Output,
    client: Option<Client>,
    gone: CancellationToken,
    ended: impl FnOnce(i32),
) {
    let is_detached = client.is_none();
    let client = match client {
        Some(client) => client.streams().await,
        None => None,
    };
    let (mut hears, mut says) = client.unzip();
    let Running { mut child, stdin, stdout, stderr } = command;
    let broke_off = tokio::select! {
        () = speak(stdout, stderr, output, &mut says) => says.is_none(),
        () = hear(&mut hears, stdin) => true,
        () = gone.cancelled(), if !is_detached => true,
    };
    // Where the client went away, the command goes with it. One without a client goes on.
    if broke_off && !is_detached {
        let _ = child.start_kill();
    }
    let status = child.wait().await.ok().and_then(|status| status.code());
    ended(status.unwrap_or(KILLED));
    if let Some(mut says) = says {
        let _ = says.shutdown().await;
    }
    if let Some(hears) = hears.filter(|_| !broke_off) {
        linger(hears).await;
    }
}

/// Passes on what a client says; ends only where it broke off. One that has said all may listen.
async fn hear(client: &mut Option<impl AsyncRead + Unpin>, mut command: Option<Writes>) {
    let Some(client) = client else { return std::future::pending().await };
    let mut piece = vec![0; PIECE_BYTES];
    while let Ok(length) = client.read(&mut piece).await {
        if length == 0 {
            // The command hears that this was all.
            drop(command);
            return std::future::pending().await;
        }
        if let Some(writer) = &mut command
            && (writer.write_all(&piece[..length]).await.is_err() || writer.flush().await.is_err())
        {
            command = None;
        }
    }
}

/// All that a command says; `client` is taken away where it does not listen any more.
async fn speak(
    mut stdout: Option<impl AsyncRead + Unpin>,
    mut stderr: Option<impl AsyncRead + Unpin>,
    output: Output,
    client: &mut Option<impl AsyncWrite + Unpin>,
) {
    let (mut out, mut err) = (vec![0; PIECE_BYTES], vec![0; PIECE_BYTES]);
    while stdout.is_some() || stderr.is_some() {
        let (stream, is_attached, piece) = tokio::select! {
            read = heard(&mut stdout, &mut out) => (1, output.stdout, &out[..read]),
            read = heard(&mut stderr, &mut err) => (2, output.stderr, &err[..read]),
        };
        let mut message = Vec::with_capacity(piece.len() + 8);
        match output.is_raw {
            true => message.extend_from_slice(piece),
            false => frame(stream, &[piece], &mut message),
        }
        if is_attached
            && !piece.is_empty()
            && let Some(writer) = client
            && writer.write_all(&message).await.is_err()
        {
            *client = None;
            return;
        }
    }
}

/// How many bytes came; a stream that has ended is taken away, and never heard again.
async fn heard(stream: &mut Option<impl AsyncRead + Unpin>, piece: &mut [u8]) -> usize {
    let Some(open) = stream else { return std::future::pending().await };
    let read = open.read(piece).await.unwrap_or_default();
    if read == 0 {
        *stream = None;
    }
    read
}

/// What became of it.
pub fn inspect(id: &str, here: &Here) -> Response {
    let Here { container, exec, stage, .. } = here;
    let code = if let Stage::Ended(code) = stage { Some(code) } else { None };
    let (entrypoint, arguments) =
        exec.argv.split_first().map_or(("", &[][..]), |(first, rest)| (first, rest));
    ok(&json!({
        "ID": id,
        "Running": *stage == Stage::Running,
        "ExitCode": code,
        "ProcessConfig": {
            "tty": exec.terminal, "entrypoint": entrypoint, "arguments": arguments, "user": exec.user,
        },
        "OpenStdin": exec.stdin,
        "OpenStdout": !exec.mutes_stdout,
        "OpenStderr": !exec.mutes_stderr,
        "ContainerID": container,
        "Pid": 0,
    }))
}
