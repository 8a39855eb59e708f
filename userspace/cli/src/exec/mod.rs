//! `shoal task exec`: a further command in a running task.
//!
//! Of a task on this node, the daemon only says where it is. This process becomes the one that
//! enters it (`shoal_shim::exec`), so the command lives as long as its caller, whatever the daemon
//! does. A container of a Docker Engine is entered by Docker's own command line. On another node,
//! its daemon runs the command.

mod remote;

use std::io::IsTerminal as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use shoal_api::{FindTaskRequest, FindTaskResponse, Service, Task, TaskState};
use shoal_client::Client;
use shoal_proxy::target::task_named;
use shoal_shim::exec::{Exec, Streams};

use super::parse;

/// Flags and arguments of `shoal task exec`.
#[derive(clap::Args)]
pub struct Args {
    /// Attach standard input to the command.
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a pseudo-TTY.
    #[arg(short, long)]
    tty: bool,
    /// Set an environment variable.
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = parse::env)]
    env: Vec<String>,
    /// User to run the command as [default: the task's user].
    #[arg(short, long, value_name = "USER[:GROUP]", default_value = "", hide_default_value = true)]
    user: String,
    /// Working directory inside the task [default: the task's].
    #[arg(short, long, value_name = "DIR", default_value = "", hide_default_value = true)]
    workdir: String,
    /// Task name or ID, then the command to run in it. All arguments after the task belong to the
    /// command. A service's name stands for its first running task. On a worker, the task must run
    /// on this node.
    #[arg(required = true, trailing_var_arg = true, num_args = 2.., value_names = ["TASK", "COMMAND"])]
    task_and_command: Vec<String>,
}

/// Runs the command; returns only if it cannot.
///
/// # Errors
/// There is no such task, or `-it` without a terminal.
pub async fn run(client: &Client, mut args: Args) -> anyhow::Result<()> {
    ensure!(
        !(args.tty && args.interactive) || std::io::stdin().is_terminal(),
        "the input device is not a TTY"
    );
    let word = args.task_and_command.remove(0);
    let request = FindTaskRequest { task: word.clone(), program: args.task_and_command[0].clone() };
    let asked = client.local().await?.find_task(request).await;
    let task = match asked {
        Ok(found) if !client.is_remote() => return become_it(&found.into_inner(), args),
        Ok(_) => elsewhere(client, &word)
            .await
            .context("exec over SSH needs a manager that has a quorum")?,
        // One that ran here before may run elsewhere now.
        Err(status) => elsewhere(client, &word).await.ok_or(status)?,
    };
    let code = remote::run(client, &task, &args.exec()).await?;
    // The thread that reads standard input would hold up an orderly end.
    std::process::exit(code)
}

impl Args {
    fn exec(self) -> Exec {
        let variable = |entry: String| match entry.contains('=') {
            true => Some(entry),
            // As Docker has it: the caller's own, if there is one.
            false => std::env::var(&entry).ok().map(|value| format!("{entry}={value}")),
        };
        let stdin = self.interactive;
        Exec {
            argv: self.task_and_command,
            env: self.env.into_iter().filter_map(variable).collect(),
            dir: self.workdir,
            user: self.user,
            streams: if self.tty { Streams::Terminal { stdin } } else { Streams::Pipes { stdin } },
        }
    }
}

/// Becomes the process of a command in a task of this node.
fn become_it(found: &FindTaskResponse, args: Args) -> anyhow::Result<()> {
    if found.container_id.is_empty() {
        let mut command = args.exec().command(Path::new("/proc/self/exe"), Path::new(&found.dir));
        return Err(command.exec()).context("cannot run the command's process");
    }
    let streams = [("--interactive", args.interactive), ("--tty", args.tty)];
    let mut docker = docker(found, &args.env, streams, [&args.user, &args.workdir]);
    let error = docker.args(args.task_and_command).exec();
    Err(error).context(
        "the task runs in this host's Docker Engine, and the \"docker\" command cannot be run",
    )
}

/// The running task that a word means, where the managers can be asked for it.
async fn elsewhere(client: &Client, word: &str) -> Option<Task> {
    let mut tasks = client.task_candidates(&[word.to_owned()]).await.ok()?;
    tasks.retain(|task| task.is_up() && !task.is_forwarder());
    if let Some(task) = task_named(&tasks, word) {
        return Some(task.clone());
    }
    let services: Vec<Service> = client.meant(vec![word.to_owned()]).await.ok()?;
    if let Some(service) = services.iter().find(|it| it.name() == word) {
        let own = client.tasks_of(&[&service.id], &[]).await.ok()?.into_iter();
        let running = own.filter(|it| it.is_up() && it.desired_state() == TaskState::Running);
        if let Some(first) = running.min_by_key(|it| it.slot) {
            return Some(first);
        }
    }
    tasks.retain(|task| !word.is_empty() && task.id.starts_with(word));
    tasks.pop().filter(|_| tasks.is_empty())
}

/// `docker exec` up to the container.
fn docker(
    found: &FindTaskResponse,
    env: &[String],
    streams: [(&str, bool); 2],
    [user, workdir]: [&str; 2],
) -> Command {
    let mut docker = Command::new("docker");
    // Settings for another engine.
    for setting in ["DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CONTEXT", "DOCKER_API_VERSION"] {
        docker.env_remove(setting);
    }
    docker.arg("--host").arg(format!("unix://{}", found.engine_socket)).arg("exec");
    docker.args(streams.into_iter().filter(|(_, is_wanted)| *is_wanted).map(|(flag, _)| flag));
    for (flag, value) in [("--user", user), ("--workdir", workdir)] {
        if !value.is_empty() {
            docker.args([flag, value]);
        }
    }
    // A name alone is for Docker to look up: the value is not to be seen in a list of processes.
    for variable in env {
        docker.args(["--env", variable]);
    }
    docker.arg(&found.container_id);
    docker
}
