//! `docker top`: the host's `ps`, narrowed to the processes of one task, as Docker does it.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use tokio::process::Command;

use super::inventory::{Depth, not_running, one};
use crate::body::ok;
use crate::daemon::Daemon;
use crate::error::Error;
use crate::request::{Query, Word};

pub async fn top(
    State(daemon): State<Daemon>,
    Word(id): Word,
    query: Query,
) -> Result<Response, Error> {
    let container = one(&daemon, &id, Depth::Details).await?;
    let own = namespace(&container.pid().to_string()).ok_or_else(|| not_running(&container))?;
    let listed = ps(query.get("ps_args")).await?;
    Ok(ok(&table(&listed, |pid| namespace(pid).as_ref() == Some(&own))?))
}

/// The PID namespace of a process; each task has its own.
fn namespace(pid: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{}/ns/pid", pid.parse::<u32>().ok()?)).ok()
}

async fn ps(args: &str) -> Result<String, Error> {
    // Another column could be given the title by which the host's processes are left out.
    if args.contains('=') {
        return Err(Error::bad("ps_args cannot rename columns: omit \"=\""));
    }
    let mut command = Command::new("ps");
    command.args(if args.is_empty() { "-ef" } else { args }.split_whitespace());
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let missing =
        |error| Error::missing(format!("cannot run ps on this host: {error}: install procps"));
    let output = output.map_err(missing)?;
    if !output.status.success() {
        let complaint = String::from_utf8_lossy(&output.stderr);
        return Err(Error::bad(format!(
            "ps: {}",
            complaint.lines().next().unwrap_or("no process")
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The lines of `ps` whose PID is wanted. The last column takes the rest of its line.
fn table(listed: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Value, Error> {
    let mut lines = listed.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let titles = lines.next().unwrap_or_default();
    let pid = titles.iter().position(|title| *title == "PID");
    let pid = pid.ok_or_else(|| Error::bad("Couldn't find PID field in ps output"))?;
    let process = |fields: Vec<&str>| {
        let (first, rest) = fields.split_at_checked(titles.len() - 1)?;
        let first = first.iter().map(|field| (*field).to_owned());
        is_wanted(fields.get(pid)?).then(|| first.chain([rest.join(" ")]).collect::<Vec<_>>())
    };
    Ok(json!({ "Titles": titles, "Processes": lines.filter_map(process).collect::<Vec<_>>() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tasks_processes_are_listed_with_their_whole_commands() {
        let listed = "UID   PID CMD\nroot    1 /sbin/init\nroot   42 nginx -g daemon off;\n\n";
        let expected = json!({
            "Titles": ["UID", "PID", "CMD"],
            "Processes": [["root", "42", "nginx -g daemon off;"]],
        });
        assert_eq!(table(listed, |pid| pid == "42"), Ok(expected));
        assert_eq!(table("CMD\ninit\n", |_| true).unwrap_err().status, 400);
    }
}
