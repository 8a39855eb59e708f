//! The filters of `docker ps`.
//!
//! Source: moby, daemon/list.go.

use std::ops::{Range, RangeInclusive};

use regex_lite::Regex;
use serde_json::Value;
use shoal_api::Image;
use shoal_docker_model::filter::Filters;

use super::images;
use super::inventory::{Container, position};
use crate::error::Error;
use crate::request::Query;

/// All that Docker has. `isolation` has no effect on Linux.
pub const FILTERS: [&str; 15] = [
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];
/// Those about what the agent provides, which an engine does not know of its containers.
pub const AGENT_FILTERS: [&str; 3] = ["health", "is-task", "network"];

const STATES: [&str; 7] =
    ["created", "running", "paused", "restarting", "removing", "exited", "dead"];
const HEALTHS: [&str; 4] = ["starting", "healthy", "unhealthy", "none"];

/// What [`AGENT_FILTERS`] select of the rows of either runtime.
pub struct AgentSelection<'a> {
    filters: &'a Filters,
    is_task: Option<bool>,
}

impl<'a> AgentSelection<'a> {
    /// # Errors
    /// A value means nothing.
    pub fn new(filters: &'a Filters) -> Result<Self, Error> {
        filters.parsed("health", |word| HEALTHS.contains(&word).then_some(()))?;
        Ok(Self { filters, is_task: filters.boolean("is-task")? })
    }

    pub fn has(&self, row: &Value) -> bool {
        let is_task = row["Labels"].get("com.docker.swarm.task.id").is_some();
        let is_on = |word: &str| {
            let mut networks = row["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
            networks.any(|(name, it)| name == word || text(&it["NetworkID"]).starts_with(word))
        };
        self.is_task.is_none_or(|wanted| wanted == is_task)
            && self.filters.is("health", health(row))
            && self.filters.any("network", is_on)
    }
}

/// What all filters select of this node's tasks.
pub struct Selection<'a> {
    filters: &'a Filters,
    of_agent: AgentSelection<'a>,
    /// Positions in the list that `before` and `since` leave.
    span: Range<usize>,
    names: Vec<Regex>,
    exit_codes: Vec<i32>,
    /// Ids of the images that `ancestor` means.
    image_ids: Vec<&'a str>,
    published: Vec<Ports>,
    exposed: Vec<Ports>,
}

impl<'a> Selection<'a> {
    /// * `containers` - the newest first.
    ///
    /// # Errors
    /// A value means nothing.
    pub fn new(
        filters: &'a Filters,
        containers: &[Container],
        images: &'a [Image],
    ) -> Result<Self, Error> {
        filters.parsed("status", |word| STATES.contains(&word).then_some(()))?;
        let at =
            |name| filters.values(name).last().map(|word| position(word, containers)).transpose();
        let is_meant =
            |image: &&Image| filters.values("ancestor").any(|it| images::is_meant(image, it));
        Ok(Self {
            filters,
            of_agent: AgentSelection::new(filters)?,
            span: at("before")?.map_or(0, |at| at + 1)..at("since")?.unwrap_or(usize::MAX),
            // As in Docker, what is no regular expression matches nothing.
            names: filters.values("name").filter_map(|name| Regex::new(name).ok()).collect(),
            exit_codes: filters.parsed("exited", |code| code.parse().ok())?,
            image_ids: images.iter().filter(is_meant).map(|image| image.id.as_str()).collect(),
            published: filters.parsed("publish", Ports::parse)?,
            exposed: filters.parsed("expose", Ports::parse)?,
        })
    }

    /// * `at` - the container's position in the list.
    pub fn has(&self, at: usize, container: &Container, row: &Value) -> bool {
        let (filters, name) = (self.filters, text(&row["Names"][0]));
        let is_named = |it: &Regex| it.is_match(name) || it.is_match(name.trim_start_matches('/'));
        let is_of = |word: &str| {
            word == container.spec.image || self.image_ids.contains(&&*container.image_id)
        };
        let has_mount = |word: &str| {
            container.spec.mounts.iter().any(|it| it.source == word || it.target == word)
        };
        let has_exited = |code| container.status().exit_code == Some(code);
        self.span.contains(&at)
            && self.of_agent.has(row)
            && filters.begins("id", &container.task.id)
            && (!filters.has("name") || self.names.iter().any(is_named))
            && filters.labels("label", &container.labels())
            && filters.is("status", text(&row["State"]))
            && (self.exit_codes.is_empty() || self.exit_codes.iter().copied().any(has_exited))
            && filters.any("ancestor", is_of)
            && filters.any("volume", has_mount)
            && self.has_ports(row)
    }

    /// One port of either filter is enough.
    fn has_ports(&self, row: &Value) -> bool {
        let is_wanted = |port: &Value| {
            let is_among = |wanted: &[Ports], field| wanted.iter().any(|it| it.has(port, field));
            is_among(&self.published, "PublicPort") || is_among(&self.exposed, "PrivatePort")
        };
        (self.published.is_empty() && self.exposed.is_empty())
            || row["Ports"].as_array().into_iter().flatten().any(is_wanted)
    }
}

/// `80`, or `8000-8080/udp`.
struct Ports {
    numbers: RangeInclusive<u64>,
    protocol: String,
}

impl Ports {
    fn parse(word: &str) -> Option<Self> {
        let (numbers, protocol) = word.split_once('/').unwrap_or((word, "tcp"));
        let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
        let numbers = first.parse().ok()?..=last.parse().ok()?;
        Some(Self { numbers, protocol: protocol.to_ascii_lowercase() })
    }

    fn has(&self, port: &Value, field: &str) -> bool {
        port["Type"] == self.protocol.as_str()
            && port[field].as_u64().is_some_and(|number| self.numbers.contains(&number))
    }
}

/// How many of the newest containers are wanted, whether they run or not; `None` for no limit.
///
/// # Errors
/// It is no number.
pub fn limit(query: &Query) -> Result<Option<usize>, Error> {
    let limit: i64 = match query.get("limit") {
        "" => 0,
        word => word.parse().map_err(|_| Error::bad(format!("invalid value for limit: {word}")))?,
    };
    Ok(usize::try_from(limit).ok().filter(|limit| *limit > 0))
}

/// Engines before API 1.52 tell it only in the status.
fn health(row: &Value) -> &str {
    let is_told = |word: &&str| {
        let status = text(&row["Status"]).replace("(health: ", "(");
        status.ends_with(&format!("({word})"))
    };
    row["Health"]["Status"].as_str().or_else(|| HEALTHS.into_iter().find(is_told)).unwrap_or("none")
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
