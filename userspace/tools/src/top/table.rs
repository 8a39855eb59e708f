//! The columns of `shoal top`, and its figures as people read them.

use serde_json::Value;
use shoal_api::{
    NodeAvailability, NodeOverview, NodeState, OverviewResponse, ServiceOverview, SortKey,
    TaskOverview, UpdateState, Usage, escape,
};

use crate::overview;

/// Stands for a figure that is not known.
const UNKNOWN: &str = "-";

/// What is listed.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum List {
    Services,
    Tasks,
    Nodes,
}

pub struct Column {
    pub title: &'static str,
    /// What sorts by it.
    pub key: Option<SortKey>,
    /// Aligned to the right.
    pub is_figure: bool,
}

pub struct Row {
    pub id: String,
    /// Fit for a terminal; the first is its name.
    pub cells: Vec<String>,
    /// Something is wrong with it.
    pub is_troubled: bool,
    pub json: Value,
}

const fn text(title: &'static str) -> Column {
    Column { title, key: None, is_figure: false }
}

const fn figure(title: &'static str, key: Option<SortKey>) -> Column {
    Column { title, key, is_figure: true }
}

const NAME: Column = Column { key: Some(SortKey::Name), ..text("NAME") };
const RATE: Column = figure("CONN/S", Some(SortKey::Rate));
const OPEN: Column = figure("OPEN", Some(SortKey::Open));
const FAILURES: Column = figure("FAIL/S", Some(SortKey::Failures));
const HANDSHAKE: Column = figure("HANDSHAKE", Some(SortKey::Handshake));
const RETRANSMITS: Column = figure("RETRANS", None);
const TRAFFIC: Column = figure("TRAFFIC/S", Some(SortKey::Traffic));
const CPU: Column = figure("CPU", Some(SortKey::Cpu));
const MEMORY: Column = figure("MEMORY", Some(SortKey::Memory));
const INGRESS: Column = figure("INGRESS PKT/S", Some(SortKey::Ingress));

const SERVICES: &[Column] = &[
    NAME,
    figure("TASKS", None),
    RATE,
    OPEN,
    FAILURES,
    CPU,
    MEMORY,
    TRAFFIC,
    HANDSHAKE,
    RETRANSMITS,
    INGRESS,
    text("NOTE"),
];
const TASKS: &[Column] = &[
    NAME,
    text("NODE"),
    text("STATE"),
    RATE,
    OPEN,
    FAILURES,
    CPU,
    MEMORY,
    TRAFFIC,
    HANDSHAKE,
    RETRANSMITS,
    text("NOTE"),
];
const NODES: &[Column] = &[
    NAME,
    text("STATE"),
    text("ROLE"),
    figure("TASKS", None),
    RATE,
    OPEN,
    FAILURES,
    CPU,
    MEMORY,
    TRAFFIC,
    INGRESS,
    figure("DROPS/S", None),
    figure("FLOW TABLE", None),
];

impl List {
    pub const ALL: [Self; 3] = [Self::Services, Self::Tasks, Self::Nodes];

    pub fn word(self) -> &'static str {
        match self {
            Self::Services => "services",
            Self::Tasks => "tasks",
            Self::Nodes => "nodes",
        }
    }

    /// Those that matter most come first: a narrow terminal leaves out the last.
    pub fn columns(self) -> &'static [Column] {
        match self {
            Self::Services => SERVICES,
            Self::Tasks => TASKS,
            Self::Nodes => NODES,
        }
    }

    pub fn sort_keys(self) -> Vec<SortKey> {
        self.columns().iter().filter_map(|column| column.key).collect()
    }

    pub fn rows(self, overview: &OverviewResponse) -> Vec<Row> {
        match self {
            Self::Services => {
                overview.services.iter().map(|it| service(it, overview.time_ns)).collect()
            }
            Self::Tasks => overview.tasks.iter().map(task).collect(),
            Self::Nodes => overview.nodes.iter().map(node).collect(),
        }
    }
}

/// The cluster in one line.
pub fn summary(overview: &OverviewResponse) -> String {
    let (counts, usage) = (overview.counts.unwrap_or_default(), overview.usage.unwrap_or_default());
    format!(
        "nodes {}/{}  tasks {}  conn/s {}  open {}  fail/s {}  traffic {}/s",
        counts.ready_nodes,
        counts.nodes,
        counts.running_tasks,
        number(usage.accepted),
        number(usage.open),
        number(usage.failures()),
        bytes(usage.bytes()),
    )
}

/// Why figures are missing, if some are.
pub fn notice(overview: &OverviewResponse) -> Option<String> {
    let counts = overview.counts?;
    let silent = counts.ready_nodes.checked_sub(counts.reporting_nodes).filter(|it| *it != 0)?;
    Some(format!(
        "No metrics from {silent} of {} ready nodes: wait a few seconds, or upgrade their \
         daemons.",
        counts.ready_nodes
    ))
}

fn row(id: &str, cells: impl IntoIterator<Item = String>, is_troubled: bool, json: Value) -> Row {
    let cells = cells.into_iter().map(|cell| escape::terminal(&cell).into_owned()).collect();
    Row { id: id.to_owned(), cells, is_troubled, json }
}

fn service(service: &ServiceOverview, now_ns: u64) -> Row {
    let (running, desired) = (service.running_tasks, service.desired_tasks);
    let update = service
        .update
        .as_ref()
        .map(shoal_api::UpdateStatus::state)
        .filter(|it| *it != UpdateState::Completed);
    let bounds =
        service.autoscale.as_ref().map(|it| format!("autoscaled {}-{}", it.min(), it.max_replicas));
    let canary = service
        .update
        .as_ref()
        .and_then(|it| service.options.get("canary").filter(|_| it.stable_version != 0));
    let note = match (update, bounds) {
        (Some(UpdateState::Updating), _) if canary.is_some() => {
            canary.map(|it| format!("canary {it}"))
        }
        (Some(state), Some(_)) if state.is_unfinished() => {
            state.word().map(|word| format!("{word}, autoscaling suspended"))
        }
        (update, bounds) => bounds.or_else(|| update?.word().map(str::to_owned)),
    };
    let note = note.or_else(|| service.backends.map(|it| it.to_string()));
    let is_crashing = shoal_api::failures::is_crash_looping(service.crash_loop_at_ns, now_ns);
    let notes =
        Vec::from_iter(is_crashing.then_some("crash loop").into_iter().chain(note.as_deref()));
    let ingress = known(service.ingress.as_ref().map(|it| it.packets), number);
    let cells = [service.name.clone(), format!("{running}/{desired}")].into_iter();
    let cells = cells.chain(figures(service.usage)).chain([ingress, notes.join(", ")]);
    row(
        &service.id,
        cells,
        is_crashing
            || running < desired && !service.mode().is_job()
            || service.backends.is_some_and(|it| it.ready < it.total),
        overview::service(service),
    )
}

fn task(task: &TaskOverview) -> Row {
    let note = match task.error.as_str() {
        "" if !task.traffic.is_empty() => &task.traffic,
        "" if task.is_outdated => "outdated",
        "" if task.is_canary => "canary",
        error => error,
    };
    let cells = [&task.name, &task.node_name, overview::state(task)].map(str::to_owned).into_iter();
    let cells = cells.chain(figures(task.usage)).chain([note.to_owned()]);
    row(&task.id, cells, task.is_lost || !task.error.is_empty(), overview::task(task))
}

fn node(node: &NodeOverview) -> Row {
    let state = match (node.state(), node.availability()) {
        (NodeState::Ready, NodeAvailability::Pause | NodeAvailability::Drain) => {
            node.availability().word()
        }
        (state, _) => state.word(),
    };
    let usage = node.usage.zip(node.host);
    let usage = usage.map(|(usage, host)| Usage {
        cpu: host.cpu,
        memory_bytes: host.memory_bytes,
        ..usage
    });
    let cells =
        [&node.name, state, overview::role(node), &node.task_count.to_string()].map(str::to_owned);
    let cells = cells.into_iter().chain(figures(usage).into_iter().take(6)).chain([
        known(node.ingress.as_ref().map(|it| it.packets), number),
        known(node.host.map(|_| node.drops), number),
        known(node.host.map(|host| host.flow_table_fill), percent),
    ]);
    row(&node.id, cells, node.state() != NodeState::Ready, overview::node(node))
}

/// From [`RATE`] to [`RETRANSMITS`].
fn figures(usage: Option<Usage>) -> [String; 8] {
    let of =
        |figure: fn(&Usage) -> Option<f64>, shown| known(usage.as_ref().and_then(figure), shown);
    [
        of(|it| Some(it.accepted), number),
        of(|it| Some(it.open), number),
        of(|it| Some(it.failures()), number),
        of(|it| Some(it.cpu), percent),
        of(|it| Some(it.memory_bytes), bytes),
        of(|it| Some(it.bytes()), bytes),
        of(Usage::mean_handshake, |seconds| format!("{}ms", number(seconds * 1e3))),
        of(Usage::retransmit_ratio, percent),
    ]
}

fn known(figure: Option<f64>, shown: fn(f64) -> String) -> String {
    figure.map_or_else(|| UNKNOWN.to_owned(), shown)
}

/// `0`, `0.25`, `12.5`, `980`, `1.2k`.
fn number(value: f64) -> String {
    scaled(value, 1_000.0, ["", "k", "M", "G", "T"])
}

fn bytes(value: f64) -> String {
    scaled(value.round(), 1_024.0, ["B", "KiB", "MiB", "GiB", "TiB"])
}

fn percent(fraction: f64) -> String {
    format!("{:.1}%", 100.0 * fraction)
}

fn scaled(mut value: f64, step: f64, units: [&str; 5]) -> String {
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < units.len() {
        (value, unit) = (value / step, unit + 1);
    }
    let digits = match value {
        100.0.. => format!("{value:.0}"),
        1.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    };
    let digits = if digits.contains('.') {
        digits.trim_end_matches('0').trim_end_matches('.')
    } else {
        &digits
    };
    format!("{digits}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_has_at_most_three_digits() {
        let shown = [0.0, 0.254, 10.0, 12.54, 980.0, 999.7, 1_240.0, 3e6].map(number);
        assert_eq!(shown, ["0", "0.25", "10", "12.5", "980", "1k", "1.2k", "3M"]);
        assert_eq!([0.4, 1_536.0, 5_242_880.0].map(bytes), ["0B", "1.5KiB", "5MiB"]);
    }

    #[test]
    fn every_row_has_a_cell_for_each_column_and_no_control_characters() {
        let name = || "a\u{1b}[2J".to_owned();
        let overview = OverviewResponse {
            services: vec![ServiceOverview { name: name(), ..<_>::default() }],
            tasks: vec![TaskOverview { error: name(), ..<_>::default() }],
            nodes: vec![NodeOverview { name: name(), ..<_>::default() }],
            ..OverviewResponse::default()
        };
        for list in List::ALL {
            let cells = list.rows(&overview).remove(0).cells;
            assert_eq!(cells.len(), list.columns().len(), "{list:?}");
            assert!(cells.contains(&r"a\u{1b}[2J".to_owned()), "{cells:?}");
        }
    }
}
