//! `shoal events`: what happens to the cluster's objects, as it happens or as far back as the
//! manager remembers.
//!
//! Leadership and reachability are not stored, so the leader is polled for them once a second.

mod filters;
mod leadership;
mod reschedules;

use std::time::Duration;

use futures::StreamExt as _;
use shoal_api::events::{self, Message};
use shoal_api::{WatchResponse, escape};
use shoal_client::Client;
use shoal_client::events::{KINDS, Start, Update, follow};
use shoal_client::runs;
use shoal_docker_model::filter::Filter;
use shoal_docker_model::human::now_ns;
use shoal_docker_model::time;
use shoal_terminal::listing::Format;
use shoal_terminal::output::json_line;
use shoal_terminal::say;
use tokio::time::{Instant, sleep, sleep_until};

use self::filters::Wanted;
use self::leadership::Leadership;
use self::reschedules::Reschedules;

/// Flags of `shoal events`.
#[derive(clap::Args)]
pub struct Args {
    /// Show events since this time, as far as the manager retains them: RFC 3339, a date, a Unix
    /// timestamp, or a relative time (10m).
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Stop at this time.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Filter by type=service|node|network|secret|config|task|volume, event=create|update|remove
    /// (start|complete|fail|unready|ready|eject|readmit|drain|resume for tasks,
    /// empty|outdated|move|release for volumes), service, node,
    /// network, secret, config, task, volume (ID or name), label (of the object),
    /// user (NAME or NAME@NODE) or scope=swarm.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
    /// Output format: json, or a Go template such as '{{.Type}} {{.Action}} {{.Actor.ID}}'.
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
}

/// How long a daemon may be away before the watch is given up.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the leader is asked who leads.
const LEADER_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// What happened before now has come when nothing came for so long.
const REPLAY_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Prints events until the user, or the time that was given, ends it.
///
/// # Errors
/// A filter or a time that there is not, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let now = now_ns();
    let time = |text: &Option<String>| {
        text.as_ref().map(|text| time::past(text, now)).transpose().map_err(anyhow::Error::msg)
    };
    let (since, until) = (time(&args.since)?, time(&args.until)?);
    let wanted = Wanted::new(&args.filter, since, until)?;
    let applied = client.status().await?.applied_index;
    let start = if since.is_some() { Start::Oldest } else { Start::After(applied) };
    let mut watch = Watch {
        client,
        wanted,
        format: args.format,
        oldest: since.is_some(),
        leadership: None,
        reschedules: Reschedules::default(),
    };
    // What is told from the past on, and not from now, shows by itself where tasks were.
    if since.is_none() && watch.wanted.asks_for_tasks() {
        for task in client.tasks().await?.iter().filter(|task| runs(task)) {
            watch.reschedules.see_task(task);
        }
    }
    let end = until.map(|until| {
        let left = Duration::from_nanos(until.saturating_sub(now));
        (Instant::now() + left, until <= now)
    });
    watch.run(start, end).await
}

struct Watch<'a> {
    client: &'a Client,
    wanted: Wanted,
    format: Option<Format>,
    /// Begin with what the manager still remembers.
    oldest: bool,
    /// As the leader said last.
    leadership: Option<Leadership>,
    reschedules: Reschedules,
}

impl Watch<'_> {
    /// Prints events until it is time to end.
    async fn run(&mut self, start: Start, end: Option<(Instant, bool)>) -> anyhow::Result<()> {
        self.see_nodes().await;
        let mut updates = follow(self.client, &KINDS, start, RECONNECT_TIMEOUT).await?;
        let mut ticks = tokio::time::interval(LEADER_POLL_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut is_open = true;
        loop {
            let update = tokio::select! {
                Some(update) = updates.next() => update?,
                _ = ticks.tick(), if is_open && self.wanted.asks_for_nodes() => {
                    self.poll().await;
                    continue;
                }
                () = Self::ended(end), if is_open => return Ok(()),
            };
            is_open = matches!(update, Update::Batch(_) | Update::Resumed);
            match update {
                // A cluster that is never quiet must not keep the end from coming.
                Update::Batch(batch) if self.take(&batch) => return Ok(()),
                Update::Batch(_) | Update::Interrupted => {}
                Update::Resumed => self.see_nodes().await,
                Update::Missed(reason) => {
                    eprintln!("Some events were missed ({reason}); continuing from now.");
                    self.oldest = false;
                }
            }
        }
    }

    async fn see_nodes(&mut self) {
        // How the nodes are now says nothing of what happened before.
        for node in self.client.nodes().await.unwrap_or_default() {
            self.reschedules.see_node(&node, !self.oldest);
        }
    }

    /// Waits for the end. One that lies in the past is there when all of it has come.
    async fn ended(end: Option<(Instant, bool)>) {
        match end {
            Some((_, true)) => sleep(REPLAY_IDLE_TIMEOUT).await,
            Some((at, false)) => sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Prints what is wanted; true when all that is to come happened too late for that.
    fn take(&mut self, response: &WatchResponse) -> bool {
        let now = now_ns();
        let times = || response.events.iter().filter_map(events::time);
        let over = times().any(|time| self.wanted.is_over(time));
        for event in &response.events {
            let mut message = Message::of(event, now);
            self.reschedules.tell(event, message.as_mut());
            if let Some(message) = message {
                self.print(&message);
            }
        }
        self.oldest = false;
        over
    }

    /// Without a leader there is nothing to tell; the next one is asked again.
    async fn poll(&mut self) {
        let Ok(listed) = self.client.list_nodes().await else { return };
        let now = Leadership::of(&listed);
        if let Some(before) = self.leadership.replace(now) {
            let now = self.leadership.as_ref().expect("it was put there");
            for message in now.since(&before, now_ns()) {
                self.print(&message);
            }
        }
    }

    fn print(&self, message: &Message) {
        if !self.wanted.wants(message) {
            return;
        }
        let line = match &self.format {
            None | Some(Format::Table) => escape::terminal(&text(message)).into_owned(),
            Some(Format::Json) => json_line(&message.json()),
            Some(Format::Template(template) | Format::Columns(template)) => {
                template.render_row(&message.json())
            }
        };
        say(&format!("{line}\n"));
    }
}

/// `TIME service update ID (image.new=…, image.old=…, name=web)`.
fn text(message: &Message) -> String {
    let attributes: Vec<String> =
        message.attributes.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let time = time::local(message.time_ns);
    let Message { kind, action, id, .. } = message;
    format!("{time} {kind} {action} {id} ({})", attributes.join(", "))
}
