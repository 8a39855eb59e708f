//! `docker cp` on the native runtime: streams archives to and from `shoal shim --copy`.

use std::io::{self, ErrorKind};
use std::process::Stdio;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use shoal_api::bulk::PIECE_BYTES;
use shoal_api::escape;
use tokio::io::{AsyncBufReadExt as _, BufReader, BufWriter};
use tokio::process::{Child, Command};
use tokio_util::io::{ReaderStream, StreamReader};

use crate::error::Error;
use crate::request::Query;
use crate::stall::IsStream;

/// * `container` - what the client calls the task.
pub async fn serve(
    container: &str,
    task_dir: &str,
    query: &Query,
    request: Request,
) -> Result<Response, Error> {
    let path = query.get("path");
    if path.is_empty() || path.contains('\0') {
        return Err(Error::bad("bad parameter: path cannot be empty or contain a NUL byte"));
    }
    let verb = match *request.method() {
        Method::HEAD => "stat",
        Method::GET => "read",
        _ if query.is_true("copyUIDGID") => "write-as-user",
        _ => "write",
    };
    let mut helper = Command::new("/proc/self/exe");
    helper.args(["shim", "--copy", task_dir, verb, &format!("/{path}")]);
    transfer(helper, request).await.map_err(|error| {
        let status = match error.kind() {
            ErrorKind::NotFound => {
                return Error::not_found(format!(
                    "Could not find the file {path} in container {container}"
                ));
            }
            ErrorKind::NotADirectory => StatusCode::BAD_REQUEST,
            ErrorKind::ReadOnlyFilesystem => StatusCode::FORBIDDEN,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Error { status, message: format!("{container}:{path}: {error}") }
    })
}

async fn transfer(mut helper: Command, request: Request) -> io::Result<Response> {
    helper.env_clear().kill_on_drop(true);
    let mut helper =
        helper.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (input, output) = helper.stdin.take().zip(helper.stdout.take()).expect("they are pipes");
    let (mut output, mut status) = (BufReader::new(output), String::new());
    output.read_line(&mut status).await?;
    if status.is_empty() || request.method() == Method::PUT {
        let body = request.into_body().into_data_stream().map_err(io::Error::other);
        // The client sends each header of the archive as a chunk of its own.
        let mut input = BufWriter::with_capacity(PIECE_BYTES, input);
        // The helper stops reading at the archive's end, or at an error that it reports.
        let _ = tokio::io::copy_buf(&mut StreamReader::new(body), &mut input).await;
        drop(input);
        return finished(helper).await.map(|()| StatusCode::OK.into_response());
    }
    let status = STANDARD.encode(status.trim_end());
    let headers =
        [("content-type", "application/x-tar"), ("x-docker-container-path-stat", &status)];
    // A late error aborts the response.
    let end = stream::once(finished(helper))
        .inspect_err(|error| tracing::warn!(%error, "failed to copy files from a task"))
        .map_ok(|()| Bytes::new());
    let archive = ReaderStream::with_capacity(output, PIECE_BYTES).chain(end);
    let mut response = (headers, Body::from_stream(archive)).into_response();
    response.extensions_mut().insert(IsStream);
    Ok(response)
}

async fn finished(helper: Child) -> io::Result<()> {
    let output = helper.wait_with_output().await?;
    if output.status.success() {
        return Ok(());
    }
    let kind = io::Error::from_raw_os_error(output.status.code().unwrap_or_default()).kind();
    Err(io::Error::new(kind, escape::terminal(String::from_utf8_lossy(&output.stderr).trim())))
}
