//! A command in a task of another node, whose streams come through the managers.

use std::io::{self, IsTerminal as _, Read as _, Write as _};

use anyhow::{Context as _, Result, anyhow};
use hyper::Request;
use hyper::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use hyper_util::rt::TokioIo;
use rustix::io::Errno;
use rustix::termios::tcgetwinsize;
use serde_json::json;
use shoal_api::Task;
use shoal_api::bulk::PIECE_BYTES;
use shoal_client::Client;
use shoal_client::node::{NodeApi, body};
use shoal_proxy::target::is_engine_id;
use shoal_shim::exec::{Blocking, Exec, Raw, Streams};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Runs it to its end; gives its exit code.
///
/// # Errors
/// It cannot run, or its node went away.
pub async fn run(client: &Client, task: &Task, exec: &Exec) -> Result<i32> {
    let (terminal, stdin) = match exec.streams {
        Streams::Own => (false, false),
        Streams::Pipes { stdin } => (false, stdin),
        Streams::Terminal { stdin } => (true, stdin),
    };
    let mut node = NodeApi::connect(client, &task.node_id).await?;
    // Nodes and engines that do not know this field get the size from `fit`, a moment later.
    let size = tcgetwinsize(io::stdout()).ok().filter(|_| terminal);
    let wish = json!({
        "ConsoleSize": size.map(|size| [size.ws_row, size.ws_col]),
        "AttachStdin": stdin, "AttachStdout": true, "AttachStderr": true, "Tty": terminal,
        "Cmd": exec.argv, "Env": exec.env, "User": exec.user, "WorkingDir": exec.dir,
    });
    let made = node.post(&format!("/containers/{}/exec", task.id), &wish).await?;
    let id = made["Id"].as_str().filter(|id| is_engine_id(id));
    let id = id.context("the node returned an invalid exec ID: check its daemon")?;
    let request = Request::post(format!("/exec/{id}/start"))
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "tcp")
        .body(body(json!({ "Detach": false, "Tty": terminal }).to_string()))?;
    let streams = node.upgrade(request).await?;
    let (said, hears) = split(TokioIo::new(streams));
    // Whatever else is asked gets a connection of its own: nobody keeps an idle one for hours.
    let again = || NodeApi::connect(client, &task.node_id);
    let lost = || {
        let node = &task.node_id;
        anyhow!("the connection to node {node} was lost: see `shoal node ls` for its state")
    };
    {
        let _raw = (terminal && stdin).then(Raw::new);
        let passing = async {
            match terminal {
                true => pass_all(said, &lost).await,
                false => pass_frames(said, &lost).await,
            }
        };
        tokio::select! {
            passed = passing => passed?,
            error = hear(stdin, hears) => return Err(error).context("cannot read standard input"),
            never = fit(again, id, terminal) => match never {},
        }
    }
    let ended = async { again().await?.get(&format!("/exec/{id}/json")).await }.await;
    let ended = ended.with_context(lost)?;
    let code = ended["ExitCode"].as_i64().and_then(|code| i32::try_from(code).ok());
    code.context("lost the connection to the node before the command exited")
}

/// Passes on what the user says, and that it was all. Returns only if that cannot be read: the
/// command must then be killed, or it would take a part for the whole.
async fn hear(stdin: bool, mut command: impl AsyncWrite + Unpin) -> io::Error {
    if stdin {
        let (sender, mut pieces) = mpsc::channel(1);
        // Not a thread of the runtime, whose end would wait for a silent pipe.
        std::thread::spawn(move || {
            let mut buffer = vec![0; PIECE_BYTES];
            let mut read = || match Blocking(io::stdin()).read(&mut buffer) {
                // `nohup` gives its command an input that cannot be read.
                Err(error) if error.raw_os_error() == Some(Errno::BADF.raw_os_error()) => None,
                Ok(0) => None,
                length => Some(length.map(|length| buffer[..length].to_vec())),
            };
            while read().is_some_and(|piece| sender.blocking_send(piece).is_ok()) {}
        });
        while let Some(piece) = pieces.recv().await {
            match piece {
                Ok(piece) if command.write_all(&piece).await.is_ok() => {}
                // A command that hears no more may still speak.
                Ok(_) => break,
                Err(error) => return error,
            }
        }
        let _ = command.shutdown().await;
    }
    std::future::pending().await
}

/// Keeps the command's terminal as large as the user's.
async fn fit(
    connect: impl AsyncFn() -> Result<NodeApi>,
    id: &str,
    terminal: bool,
) -> std::convert::Infallible {
    if terminal
        && io::stdout().is_terminal()
        && let Ok(mut changes) = signal(SignalKind::window_change())
    {
        loop {
            if let Ok(size) = tcgetwinsize(io::stdout()) {
                let path = format!("/exec/{id}/resize?h={}&w={}", size.ws_row, size.ws_col);
                if let Ok(mut node) = connect().await {
                    // It is no reason to end the command.
                    let _ = node.post(&path, &json!({})).await;
                }
            }
            changes.recv().await;
        }
    }
    std::future::pending().await
}

/// What a terminal shows.
async fn pass_all(
    mut said: impl AsyncRead + Unpin,
    lost: impl Fn() -> anyhow::Error,
) -> Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        match said.read(&mut piece).await.map_err(|_| lost())? {
            0 => return Ok(()),
            length => Blocking(io::stdout()).write_all(&piece[..length])?,
        }
    }
}

/// Both streams of a command without a terminal: each piece has its stream and its length in front.
async fn pass_frames(
    mut said: impl AsyncRead + Unpin,
    lost: impl Fn() -> anyhow::Error,
) -> Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let mut header = [0; 8];
        match said.read_exact(&mut header).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read.map_err(|_| lost())?,
        };
        let [stream, _, _, _, length @ ..] = header;
        let mut left = u32::from_be_bytes(length) as usize;
        while left > 0 {
            let end = left.min(PIECE_BYTES);
            let length = said.read(&mut piece[..end]).await.map_err(|_| lost())?;
            match (length, stream) {
                (0, _) => return Err(lost()),
                (_, 2) => Blocking(io::stderr()).write_all(&piece[..length])?,
                _ => Blocking(io::stdout()).write_all(&piece[..length])?,
            }
            left -= length;
        }
    }
}
