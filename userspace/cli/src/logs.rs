//! `shoal service logs` and `shoal task logs`: tasks' output as it comes, each line with its task.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write};

use anyhow::{Context as _, bail};
use shoal_api::{
    LogContext, LogMessage, LogOptions, LogSelector, LogStream, Node, Service, Shared, Task,
    TaskSpec, escape,
};
use shoal_client::Client;
use shoal_client::logs::{Lines, Logs};
use shoal_docker_model::human::{now_ns, rfc3339};
use shoal_docker_model::resolve::{ResolveError, resolve};
use shoal_docker_model::time;
use shoal_terminal::listing::short;

/// Whose output, and how it is shown.
#[derive(clap::Args)]
pub struct Args {
    /// ID or name.
    #[arg(value_name = "SERVICE|TASK")]
    name: String,
    /// Follow the log output.
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of each task's log.
    #[arg(short = 'n', long, value_name = "NUMBER", default_value = "all", value_parser = tail)]
    tail: Tail,
    /// Show logs since this time: RFC 3339, a date, a Unix timestamp, or a relative time (10m).
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show timestamps.
    #[arg(short, long)]
    timestamps: bool,
    /// Show the node, service and task IDs on each line.
    #[arg(long)]
    details: bool,
    /// Print the lines unformatted.
    #[arg(long)]
    raw: bool,
    /// Omit task IDs.
    #[arg(long)]
    no_task_ids: bool,
    /// Do not truncate IDs.
    #[arg(long)]
    no_trunc: bool,
    /// Show IDs instead of names.
    #[arg(long)]
    no_resolve: bool,
}

/// How many of the last lines.
#[derive(Clone, Copy)]
struct Tail(Option<u64>);

fn tail(text: &str) -> Result<Tail, String> {
    if text == "all" {
        return Ok(Tail(None));
    }
    let wrong = |_| "tail value must be a positive integer or \"all\"".to_owned();
    text.parse().map(Some).map(Tail).map_err(wrong)
}

/// What the ids of a line mean.
#[derive(Default)]
struct Names {
    tasks: BTreeMap<String, Task>,
    nodes: BTreeMap<String, Node>,
    /// The ids of the tasks and nodes that have been looked up, with or without success.
    asked: BTreeSet<String>,
}

/// Shows the output of a service's tasks or of one task.
///
/// # Errors
/// There is no such service or task, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let since_ns = match &args.since {
        Some(text) => time::past(text, now_ns()).map_err(anyhow::Error::msg)?,
        None => 0,
    };
    let (selector, spec) = selector(client, &args.name).await?;
    if let Some(warning) = readable(&spec, args.raw)? {
        eprintln!("warning: {warning}");
    }
    let options =
        LogOptions { follow: args.follow, tail: args.tail.0, since_ns, ..LogOptions::default() };
    let (mut shown, mut lines) = (Shown { args: &args, names: Names::default() }, Lines::default());
    let has_names = !args.raw || args.details;
    if has_names && let [service_id] = &selector.service_ids[..] {
        // Two calls name all tasks that exist, where each would cost a round trip to the leader.
        shown.names.add(client, client.tasks_of(&[service_id], &[]).await?).await?;
    }
    let mut logs = Logs::subscribe(client, selector, options).await?;
    while let Some(batch) = logs.next().await? {
        if !batch.warning.is_empty() {
            eprintln!("warning: {}", escape::terminal(&batch.warning));
        }
        if has_names {
            // During an election the lines have no names, which is better than losing them.
            shown.names.look_up(client, &batch.messages).await.ok();
        }
        shown.print(batch.messages.into_iter().filter_map(|piece| lines.push(piece)), write)?;
    }
    shown.print(lines.finish(), write)
}

/// What stands in the way of the output of such tasks, though not of what older ones wrote.
///
/// # Errors
/// A terminal's output does not go line by line behind the names of its tasks; in Docker's words.
fn readable(spec: &TaskSpec, raw: bool) -> anyhow::Result<Option<&'static str>> {
    let tty = spec.container.as_ref().is_some_and(|container| container.tty);
    anyhow::ensure!(raw || !tty, "tty service logs only supported with --raw");
    let none = spec.log_driver.as_ref().is_some_and(|driver| driver.name == "none");
    Ok(none.then_some("configured logging driver does not support reading"))
}

async fn selector(client: &Client, name: &str) -> anyhow::Result<(LogSelector, TaskSpec)> {
    let words = [name.to_owned()];
    let services: Vec<Service> = client.candidates(&words).await?;
    let hint = match resolve(name, &services) {
        Ok(service) => {
            let service_ids = vec![service.id.clone()];
            let spec = service.spec.as_ref().and_then(|spec| spec.task.clone());
            let spec = spec.map(Shared::into_inner).unwrap_or_default();
            return Ok((LogSelector { service_ids, ..LogSelector::default() }, spec));
        }
        Err(ambiguous @ ResolveError::Ambiguous { .. }) => return Err(ambiguous.into()),
        Err(ResolveError::Unknown { hint, .. }) => hint,
    };
    let mut tasks = client.task_candidates(&words).await?;
    tasks.retain(|task| !task.is_forwarder());
    match resolve(name, &tasks) {
        Ok(task) => {
            let task_ids = vec![task.id.clone()];
            let spec = task.spec.clone().map(Shared::into_inner).unwrap_or_default();
            Ok((LogSelector { task_ids, ..LogSelector::default() }, spec))
        }
        Err(ResolveError::Unknown { .. }) => bail!("no such task or service: {name}{hint}"),
        Err(ambiguous) => Err(ambiguous.into()),
    }
}

/// Prints lines, each behind the name of its task.
struct Shown<'a> {
    args: &'a Args,
    names: Names,
}

impl Shown<'_> {
    /// Prints lines with one write for each run of them that goes to one stream.
    fn print(
        &self,
        lines: impl Iterator<Item = LogMessage>,
        mut write: impl FnMut(LogStream, &[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (mut text, mut stream) = (Vec::new(), LogStream::Stdout);
        let mut head = None;
        for line in lines {
            if line.stream() != stream {
                write(stream, &std::mem::take(&mut text))?;
                stream = line.stream();
            }
            if self.args.timestamps {
                write!(text, "{} ", rfc3339(line.timestamp_ns))?;
            }
            let context = line.context.unwrap_or_default();
            head.take_if(|(known, _)| *known != context);
            let (_, head) = head.get_or_insert_with(|| (context.clone(), self.head(&context)));
            text.extend_from_slice(head.as_bytes());
            text.extend_from_slice(&line.data);
            if !line.data.ends_with(b"\n") {
                text.push(b'\n');
            }
        }
        write(stream, &text)
    }

    /// What stands between a line's time and its text, in Docker's form.
    fn head(&self, context: &LogContext) -> String {
        let task = self.names.tasks.get(&context.task_id);
        let mut head = String::new();
        if self.args.details {
            let service_id = task.map_or("", |task| &task.service_id);
            head.push_str(&format!(
                "com.docker.swarm.node.id={},com.docker.swarm.service.id={service_id},\
                 com.docker.swarm.task.id={} ",
                context.node_id, context.task_id
            ));
        }
        if !self.args.raw {
            head.push_str(&format!("{}    | ", self.source(&context.task_id, &context.node_id)));
        }
        escape::terminal(&head).into_owned()
    }

    /// `web.1.abc123def456@n1`.
    fn source(&self, task_id: &str, node_id: &str) -> String {
        let resolve = !self.args.no_resolve;
        let task = self.names.tasks.get(task_id);
        let mut source = match task {
            Some(task) if resolve => task.name(),
            Some(task) => task.name().replacen(&task.service_name, &task.service_id, 1),
            None => "unknown".to_owned(),
        };
        if !self.args.no_task_ids || task.is_none() {
            let id = if self.args.no_trunc { task_id.to_owned() } else { short(task_id) };
            source.push_str(&format!(".{id}"));
        }
        let node = self.names.nodes.get(node_id).filter(|_| resolve);
        source.push_str(&format!("@{}", node.map_or(node_id, |node| node.hostname())));
        source
    }
}

fn write(stream: LogStream, text: &[u8]) -> anyhow::Result<()> {
    let written = match stream {
        LogStream::Stdout => std::io::stdout().write_all(text),
        LogStream::Stderr => std::io::stderr().write_all(text),
    };
    match written {
        // The reader has what it wanted.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        written => written.context("cannot write the output"),
    }
}

impl Names {
    /// Looks up the tasks and nodes that these lines are the first to mention.
    async fn look_up(&mut self, client: &Client, lines: &[LogMessage]) -> anyhow::Result<()> {
        let contexts = || lines.iter().filter_map(|line| line.context.as_ref());
        let unknown = contexts().map(|it| &it.task_id).filter(|id| !self.tasks.contains_key(*id));
        let ids = self.unasked(unknown);
        let tasks: Vec<Task> = client.meant(ids.clone()).await?;
        self.tasks.extend(tasks.into_iter().map(|task| (task.id.clone(), task)));
        self.asked.extend(ids);
        self.look_up_nodes(client, self.unasked(contexts().map(|it| &it.node_id))).await
    }

    /// Remembers tasks, and looks up their nodes.
    async fn add(&mut self, client: &Client, tasks: Vec<Task>) -> anyhow::Result<()> {
        let node_ids = self.unasked(tasks.iter().map(|task| &task.node_id));
        self.tasks.extend(tasks.into_iter().map(|task| (task.id.clone(), task)));
        self.look_up_nodes(client, node_ids).await
    }

    async fn look_up_nodes(&mut self, client: &Client, ids: Vec<String>) -> anyhow::Result<()> {
        let nodes: Vec<Node> = client.meant(ids.clone()).await?;
        self.nodes.extend(nodes.into_iter().map(|node| (node.id.clone(), node)));
        self.asked.extend(ids);
        Ok(())
    }

    fn unasked<'a>(&self, ids: impl Iterator<Item = &'a String>) -> Vec<String> {
        let ids = BTreeSet::from_iter(ids.filter(|id| !self.asked.contains(*id)));
        ids.into_iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shoal_api::{ContainerSpec, LogDriver, NodeDescription};

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    fn args(flags: &[&str]) -> Result<Args, clap::Error> {
        Cli::try_parse_from([&["logs", "web"], flags].concat()).map(|cli| cli.args)
    }

    fn check(flags: &[&str], expected: &str) {
        let args = args(flags).ok().unwrap();
        let description = NodeDescription { hostname: "n1".into(), ..NodeDescription::default() };
        let node = Node { id: "node1".into(), description: Some(description), ..Node::default() };
        let task = Task {
            id: "0123456789abcdef".into(),
            service_id: "svc".into(),
            service_name: "web".into(),
            slot: 2,
            ..Task::default()
        };
        let context = LogContext {
            node_id: node.id.clone(),
            task_id: task.id.clone(),
            ..LogContext::default()
        };
        let names = Names {
            tasks: [(task.id.clone(), task)].into(),
            nodes: [(node.id.clone(), node)].into(),
            asked: BTreeSet::new(),
        };
        let shown = Shown { args: &args, names };
        let line = LogMessage {
            context: Some(context),
            timestamp_ns: 1_795_206_632_500_000_000,
            data: "text".into(),
            ..LogMessage::default()
        };
        let expected = (LogStream::Stdout, format!("{expected}text\n").repeat(2));
        assert_eq!(writes(&shown, vec![line; 2]), [expected], "{flags:?}");
    }

    fn writes(shown: &Shown<'_>, lines: Vec<LogMessage>) -> Vec<(LogStream, String)> {
        let mut writes = Vec::new();
        let note = |stream, text: &[u8]| {
            writes.push((stream, String::from_utf8(text.to_vec())?));
            Ok(())
        };
        shown.print(lines.into_iter(), note).unwrap();
        writes
    }

    #[test]
    fn lines_keep_their_order_across_both_streams() {
        use LogStream::{Stderr, Stdout};
        let args = args(&["--raw"]).ok().unwrap();
        let line = |(stream, text): (LogStream, &str)| LogMessage {
            stream: stream.into(),
            data: text.into(),
            ..LogMessage::default()
        };
        let lines = [(Stdout, "a"), (Stdout, "b"), (Stderr, "c"), (Stdout, "d")].map(line);
        assert_eq!(
            writes(&Shown { args: &args, names: Names::default() }, lines.into()),
            [(Stdout, "a\nb\n".into()), (Stderr, "c\n".into()), (Stdout, "d\n".into())]
        );
    }

    #[test]
    fn each_line_says_whose_it_is_in_dockers_form() {
        check(&[], "web.2.0123456789ab@n1    | ");
        check(&["--no-trunc"], "web.2.0123456789abcdef@n1    | ");
        check(&["--no-task-ids"], "web.2@n1    | ");
        check(&["--no-resolve"], "svc.2.0123456789ab@node1    | ");
        check(&["--raw"], "");
        check(&["-t"], "2026-11-20T20:30:32.5Z web.2.0123456789ab@n1    | ");
        check(
            &["--details", "--raw"],
            "com.docker.swarm.node.id=node1,com.docker.swarm.service.id=svc,\
             com.docker.swarm.task.id=0123456789abcdef ",
        );
    }

    #[test]
    fn a_terminals_output_is_shown_raw_and_what_nobody_keeps_is_told() {
        let container = ContainerSpec { tty: true, ..ContainerSpec::default() };
        let terminal = TaskSpec { container: Some(container), ..TaskSpec::default() };
        let error = readable(&terminal, false).unwrap_err().to_string();
        assert_eq!(error, "tty service logs only supported with --raw");
        assert_eq!(readable(&terminal, true).unwrap(), None);
        assert_eq!(readable(&TaskSpec::default(), false).unwrap(), None);
        let driver = LogDriver { name: "none".into(), ..LogDriver::default() };
        let silent = TaskSpec { log_driver: Some(driver), ..TaskSpec::default() };
        let text = "configured logging driver does not support reading";
        assert_eq!(readable(&silent, false).unwrap(), Some(text));
    }

    #[test]
    fn a_tail_is_a_number_or_all() {
        assert_eq!(args(&["--tail", "12"]).ok().unwrap().tail.0, Some(12));
        assert_eq!(args(&["-n", "all"]).ok().unwrap().tail.0, None);
        for wrong in ["-1", "x", ""] {
            let error = args(&[&format!("--tail={wrong}")]).err().unwrap().to_string();
            assert!(error.contains("tail value must be a positive integer or \"all\""), "{error}");
        }
    }

    #[test]
    fn a_prefix_cannot_act_on_the_terminal() {
        let args = args(&[]).ok().unwrap();
        let shown = Shown { args: &args, names: Names::default() };
        let context = LogContext { node_id: "n\u{1b}c\n".into(), ..LogContext::default() };
        assert_eq!(shown.head(&context), r"unknown.@n\u{1b}c\n    | ");
    }
}
