//! Progress of a service: bars where stderr is a terminal, otherwise a line per change.
//!
//! On stderr, so that stdout holds the service's id alone. The words are Docker's; lines without a
//! terminal hold no control characters.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use shoal_api::{ServiceMode, TaskState, escape};
use shoal_client::rollout::convergence::{Convergence, SlotId, SlotState};
use shoal_terminal::listing::short;

/// Docker shows no single tasks above this many.
const SLOTS_MAX: u64 = 20;

/// Steps from new to running, by which a slot's bar is filled; a job has one more.
const STEPS: [TaskState; 9] = [
    TaskState::New,
    TaskState::Pending,
    TaskState::Assigned,
    TaskState::Accepted,
    TaskState::Preparing,
    TaskState::Ready,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Complete,
];

/// Characters of a slot's bar.
const BAR: usize = 50;
/// Errors may end with what to do, so that most are shown whole.
const ERROR_LENGTH_MAX: usize = 240;

/// Where progress goes.
pub enum Progress {
    /// Nowhere.
    Quiet,
    /// A line for what changed.
    Lines {
        /// The last line of each kind, by its first word.
        told: BTreeMap<String, String>,
        /// The last error of each slot.
        errs: BTreeMap<SlotId, String>,
    },
    /// A terminal that is drawn over.
    Bars {
        /// All bars.
        bars: MultiProgress,
        /// The lines of the whole, by their first word.
        told: BTreeMap<String, ProgressBar>,
        /// The bar of each slot.
        slots: BTreeMap<SlotId, ProgressBar>,
    },
}

impl Progress {
    /// Chooses by what stderr is.
    pub fn new(quiet: bool) -> Self {
        if quiet {
            return Self::Quiet;
        }
        if !std::io::stderr().is_terminal() {
            return Self::Lines { told: BTreeMap::new(), errs: BTreeMap::new() };
        }
        let (bars, told) = (MultiProgress::new(), BTreeMap::new());
        Self::Bars { bars, told, slots: BTreeMap::new() }
    }

    /// Shows how far the service is.
    pub fn show(&mut self, convergence: &Convergence) {
        for line in overall(convergence) {
            self.tell(&line);
        }
        let rolls_back = convergence.updating() && convergence.rolls_back();
        if rolls_back && !convergence.update.1.is_empty() {
            self.tell(&format!("rollback: {}", convergence.update.1));
        }
        match self {
            Self::Quiet => {}
            Self::Lines { errs, .. } => {
                for state in convergence.slots.iter().filter(|state| !state.err.is_empty()) {
                    if errs.get(&state.slot) != Some(&state.err) {
                        eprintln!("{}", slot_line(state, convergence));
                        errs.insert(state.slot.clone(), state.err.clone());
                    }
                }
            }
            Self::Bars { bars, slots, .. } => {
                let many = convergence.desired.is_some_and(|desired| desired > SLOTS_MAX);
                let shown = if many { &[][..] } else { &convergence.slots };
                slots.retain(|slot, bar| {
                    let keep = shown.iter().any(|state| state.slot == *slot);
                    if !keep {
                        bar.finish_and_clear();
                    }
                    keep
                });
                for state in shown {
                    let bar = slots.entry(state.slot.clone());
                    draw(
                        bar.or_insert_with(|| bars.add(text_line())),
                        &slot_bar(state, convergence),
                    );
                }
            }
        }
    }

    /// Tasks run and are watched for so long yet.
    pub fn watch(&mut self, left: Duration) {
        let seconds = left.as_millis().div_ceil(1_000).max(1);
        self.tell(&format!("verify: Waiting {seconds} seconds to verify that tasks are stable..."));
    }

    /// A service with a task on each node that fits has none.
    pub fn nowhere(&mut self, convergence: &Convergence) {
        let why = convergence.nowhere.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        self.warn(&format!(
            "verify: No suitable node for the service{why}. Its tasks start as soon as one is \
             available"
        ));
        self.stop();
    }

    /// A task that was watched is not as it was.
    pub fn failed(&mut self) {
        self.tell("verify: Detected task failure");
    }

    /// The last words.
    pub fn done(&mut self, service_id: &str, convergence: &Convergence) {
        if convergence.mode.is_job() {
            self.tell("job complete");
            return;
        }
        let line = format!("verify: Service {service_id} {}", convergence.verdict());
        match convergence.lack() {
            Some(_) => self.warn(&line),
            None => self.tell(&line),
        }
        if convergence.rolls_back() && !convergence.update.1.is_empty() {
            self.tell(&format!("rollback: {}", convergence.update.1));
        }
    }

    /// Leaves what was drawn on the screen.
    pub fn stop(&mut self) {
        if let Self::Bars { told, slots, .. } = self {
            told.values().chain(slots.values()).for_each(ProgressBar::abandon);
        }
    }

    /// Tells a line that is more than progress, so also to whoever wants none.
    pub(super) fn warn(&mut self, line: &str) {
        match self {
            Self::Quiet => eprintln!("{line}"),
            _ => self.tell(line),
        }
    }

    /// Tells a line instead of the last one that began with the same words.
    pub(super) fn tell(&mut self, line: &str) {
        let kind = line.split(':').next().unwrap_or_default().to_owned();
        match self {
            Self::Quiet => {}
            Self::Lines { told, .. } => {
                if told.get(&kind).is_none_or(|last| last != line) {
                    eprintln!("{}", escape::terminal(line));
                    told.insert(kind, line.to_owned());
                }
            }
            Self::Bars { bars, told, .. } => {
                let bar = told.entry(kind).or_insert_with(|| bars.add(text_line()));
                draw(bar, line);
            }
        }
    }
}

/// A line that we draw ourselves: a slot shows a bar or an error, as long as the terminal is wide.
fn text_line() -> ProgressBar {
    let style = ProgressStyle::with_template("{msg}").expect("the template is a literal");
    ProgressBar::no_length().with_style(style)
}

/// Only when it says something new.
fn draw(bar: &ProgressBar, line: &str) {
    let line = escape::terminal(line).into_owned();
    if bar.message() != line {
        bar.set_message(line);
    }
}

pub(super) fn overall(convergence: &Convergence) -> Vec<String> {
    let Convergence { mode, done, desired, active, at_once, behind, .. } = convergence;
    let Some(desired) = *desired else {
        return vec![match mode.is_job() {
            true => "job progress: waiting for tasks".to_owned(),
            false => "overall progress: waiting for new tasks".to_owned(),
        }];
    };
    if mode.is_job() {
        let mut lines = vec![format!("job progress: {done} out of {desired} complete")];
        if *mode == ServiceMode::ReplicatedJob {
            let most = desired.saturating_sub(*done).min(*at_once);
            lines.push(format!("active tasks: {active} out of {most} tasks"));
        }
        return lines;
    }
    let back = match convergence.updating() && convergence.rolls_back() {
        true => "rolling back update: ",
        false => "",
    };
    let line = format!("overall progress: {back}{done} out of {desired} tasks");
    vec![match behind {
        0 => line,
        _ if *done < desired => line,
        1 => format!("{line}, waiting for 1 node to apply the routes"),
        _ => format!("{line}, waiting for {behind} nodes to apply the routes"),
    }]
}

/// `1/3`, or the short id of a node.
fn label(slot: &SlotId, convergence: &Convergence) -> String {
    match slot {
        SlotId::Node(id) => short(id),
        SlotId::Slot(slot) => {
            // Slots of jobs are counted from 0.
            let number = if convergence.mode.is_job() { slot + 1 } else { *slot };
            format!("{number}/{}", convergence.desired.unwrap_or(0))
        }
    }
}

fn slot_line(state: &SlotState, convergence: &Convergence) -> String {
    let err = match state.err.replace('\n', " ") {
        err if err.is_empty() => String::new(),
        err if err.chars().count() <= ERROR_LENGTH_MAX => format!(" {err}"),
        err => format!(" {}…", err.chars().take(ERROR_LENGTH_MAX - 1).collect::<String>()),
    };
    format!("{}: {}{err}", label(&state.slot, convergence), state.state.word())
}

/// The line with a bar, where there is no error to show.
fn slot_bar(state: &SlotState, convergence: &Convergence) -> String {
    let line = slot_line(state, convergence);
    if !state.err.is_empty() {
        return line;
    }
    let last = if convergence.mode.is_job() { STEPS.len() - 1 } else { STEPS.len() - 2 };
    let step = STEPS.iter().position(|&step| step >= state.state).unwrap_or(0);
    let filled = (BAR * step / last).min(BAR);
    format!("{line:<18} [{:<BAR$}]", "=".repeat(filled.saturating_sub(1)) + ">")
}

#[cfg(test)]
mod tests {
    use shoal_api::UpdateState;

    use super::*;

    fn of(mode: ServiceMode, done: u64, desired: Option<u64>) -> Convergence {
        Convergence { mode, done, desired, ..Convergence::default() }
    }

    fn at(slot: SlotId, state: TaskState, err: &str) -> SlotState {
        SlotState { slot, state, err: err.into() }
    }

    #[test]
    fn the_lines_say_what_is_waited_for() {
        let check = |done, behind, expected: &str| {
            let convergence = Convergence { behind, ..of(ServiceMode::Replicated, done, Some(3)) };
            assert_eq!(overall(&convergence), [expected]);
        };
        check(2, 3, "overall progress: 2 out of 3 tasks");
        check(3, 2, "overall progress: 3 out of 3 tasks, waiting for 2 nodes to apply the routes");
        check(3, 0, "overall progress: 3 out of 3 tasks");
        let back = Convergence {
            update: (UpdateState::RollbackStarted, String::new()),
            ..of(ServiceMode::Replicated, 1, Some(3))
        };
        assert_eq!(overall(&back), ["overall progress: rolling back update: 1 out of 3 tasks"]);
        let none = of(ServiceMode::Global, 0, None);
        assert_eq!(overall(&none), ["overall progress: waiting for new tasks"]);
    }

    #[test]
    fn a_job_tells_what_is_done_and_what_is_under_way() {
        let job =
            Convergence { active: 1, at_once: 2, ..of(ServiceMode::ReplicatedJob, 4, Some(5)) };
        let expected = ["job progress: 4 out of 5 complete", "active tasks: 1 out of 1 tasks"];
        assert_eq!(overall(&job), expected);
        let first = at(SlotId::Slot(0), TaskState::Running, "");
        assert_eq!(slot_line(&first, &job), "1/5: running");
        let global = of(ServiceMode::GlobalJob, 1, Some(2));
        assert_eq!(overall(&global), ["job progress: 1 out of 2 complete"]);
        let none = of(ServiceMode::GlobalJob, 0, None);
        assert_eq!(overall(&none), ["job progress: waiting for tasks"]);
    }

    #[test]
    fn a_place_is_named_and_shows_its_error() {
        let replicated = of(ServiceMode::Replicated, 0, Some(3));
        let state = at(SlotId::Slot(1), TaskState::Pending, "no suitable\nnode");
        assert_eq!(slot_line(&state, &replicated), "1/3: pending no suitable node");
        assert_eq!(slot_bar(&state, &replicated), "1/3: pending no suitable node");
        let long = at(SlotId::Slot(1), TaskState::Failed, &"x".repeat(300));
        assert_eq!(slot_line(&long, &replicated), format!("1/3: failed {}…", "x".repeat(239)));
        let node = at(SlotId::Node("abcdefghijklmnop".into()), TaskState::Running, "");
        let global = of(ServiceMode::Global, 0, Some(3));
        assert_eq!(slot_line(&node, &global), "abcdefghijkl: running");
    }

    #[test]
    fn a_bar_fills_from_new_to_running() {
        let bar = |mode, state| slot_bar(&at(SlotId::Slot(2), state, ""), &of(mode, 0, Some(3)));
        let replicated = |state| bar(ServiceMode::Replicated, state);
        assert_eq!(replicated(TaskState::New), format!("2/3: new           [>{}]", " ".repeat(49)));
        let full = format!("2/3: running       [{}>]", "=".repeat(49));
        assert_eq!(replicated(TaskState::Running), full);
        assert_eq!(replicated(TaskState::Failed).len(), replicated(TaskState::New).len());
        let job = bar(ServiceMode::ReplicatedJob, TaskState::Complete);
        assert_eq!(job, format!("3/3: complete      [{}>]", "=".repeat(49)));
    }

    #[test]
    fn a_drawn_line_cannot_act_on_the_terminal() {
        let bar = ProgressBar::hidden();
        draw(&bar, "1/1: failed \u{1b}[2J");
        assert_eq!(bar.message(), r"1/1: failed \u{1b}[2J");
    }
}
