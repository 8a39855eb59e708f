//! Runs tests in one of three tiers: what a change can reach, the check, or all.
//!
//! Nothing is skipped silently. A suite that cannot be prepared fails, and so does a test that
//! skips itself for another reason than those in [`ALLOWED_SKIPS`].

mod changed;
mod former;
mod history;
mod junit;
mod suites;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use clap::builder::PossibleValuesParser;

use self::changed::Reached;
use self::history::SHARES;
use self::junit::Report;
use self::suites::{ALLOWED_SKIPS, Needs, SUITES, Suite, When};
use crate::shell::{cargo, is_root, root, target};
use crate::table::Table;
use crate::{build, dist, lab, setup};

/// Which tests. Without a flag, the check: all fast tests, a core of the slow ones, a rotating
/// share of the rest, and the suites whose inputs have changed recently.
#[derive(clap::Args, Default)]
pub struct Args {
    /// Every suite, whole, with upgrades from all former releases.
    #[arg(long, group = "tier")]
    all: bool,
    /// Only these suites, whole.
    #[arg(long, group = "tier", value_delimiter = ',', value_name = "NAMES")]
    #[arg(value_parser = PossibleValuesParser::new(SUITES.map(|suite| suite.name)))]
    suites: Vec<String>,
    /// Only tests that a change can reach: what is not committed, or all since a commit.
    #[arg(long, group = "tier", value_name = "COMMIT", require_equals = true)]
    #[arg(num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// The check with this share of the rotating tests [default: by the number of commits].
    #[arg(long, group = "tier", value_parser = clap::value_parser!(u8).range(1..=i64::from(SHARES)))]
    share: Option<u8>,
    /// Only tests whose name has this in it, of every share.
    filter: Option<String>,
}

/// Suites that would be reached whole by any change, were they chosen by their crates.
const USE_EVERY_CRATE: [&str; 2] = ["cluster", "docker"];

/// One run of nextest.
#[derive(Debug, PartialEq, Eq)]
struct Selection {
    /// A nextest filter.
    tests: String,
    /// Only this share of them.
    share: Option<u8>,
}

/// What became of a suite.
#[derive(Default)]
struct Outcome {
    report: Report,
    has_failed: bool,
}

/// Runs the suites in their order. The check stops at the first that fails.
pub fn run(args: &Args) -> Result<ExitCode> {
    let reached = args.changed.as_deref().map(changed::reached_since).transpose()?;
    if reached.as_ref().is_some_and(Reached::is_empty) {
        println!("No test reaches what has changed.");
        return Ok(ExitCode::SUCCESS);
    }
    setup::for_test()?;
    let shoal = build::shoal(false)?;
    let goes_on = args.all || !args.suites.is_empty();
    let mut table = Table::new(&["SUITE", "SECONDS", "BUDGET", "RESULT"]);
    let (mut notes, mut has_failed) = (Vec::new(), false);
    for suite in &SUITES {
        let selections = match select(suite, args, reached.as_ref(), &root()) {
            Ok(_) if has_failed && !goes_on => Err("a suite before it failed".to_owned()),
            selections => selections,
        };
        let started = Instant::now();
        let result = match selections {
            Err(why) => format!("not run: {why}"),
            Ok(selections) => {
                eprintln!("== {}", suite.name);
                let outcome = run_suite(suite, &selections, args, &shoal);
                has_failed |= outcome.as_ref().map_or(true, |outcome| outcome.has_failed);
                notes.extend(outcome.iter().flat_map(|outcome| outcome.report.notes()));
                outcome
                    .map_or_else(|error| format!("FAILED: {error:#}"), |it| it.result(&selections))
            }
        };
        let seconds = started.elapsed().as_secs().to_string();
        table.row(vec![suite.name.to_owned(), seconds, suite.budget.to_string(), result]);
    }
    if is_root() {
        lab::down_orphans()?;
    }
    // Last, where whoever looks for them looks first.
    println!("{}", table.render());
    notes.iter().for_each(|note| println!("{note}"));
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Fetches what the check's suites need, so that it can happen while the compiler runs.
pub fn install_for_check() -> Result<()> {
    setup::for_test()?;
    let mut due = SUITES.iter().filter(|it| select(it, &Args::default(), None, &root()).is_ok());
    due.try_for_each(|suite| install(suite.needs))
}

/// What runs of a suite, or why nothing does.
fn select(
    suite: &Suite,
    args: &Args,
    reached: Option<&Reached>,
    checkout: &Path,
) -> Result<Vec<Selection>, String> {
    let of =
        |tests: String, share| Selection { tests: format!("({}) & ({tests})", suite.tests), share };
    let whole = || Ok(vec![of("all()".to_owned(), None)]);
    if args.all || args.suites.iter().any(|name| name == suite.name) {
        return whole();
    }
    let on_request = || format!("`--suites {}` or `--all` runs it", suite.name);
    match (suite.when, reached) {
        _ if !args.suites.is_empty() => Err("not asked for".to_owned()),
        (When::OnRequest, _) | (When::Changed(_), Some(_)) => Err(on_request()),
        (_, Some(reached)) => {
            Ok(vec![of(reached.filter(USE_EVERY_CRATE.contains(&suite.name)), None)])
        }
        (When::Changed(paths), None) if !history::has_changed(checkout, paths) => {
            Err(format!("its inputs have no recent change; {}", on_request()))
        }
        (When::Rotating(rotating), None) if args.filter.is_none() => {
            let rotating = format!("({rotating}) - {}", suites::core());
            let share = args.share.unwrap_or_else(|| history::share(checkout));
            Ok(vec![of(format!("not ({rotating})"), None), of(rotating, Some(share))])
        }
        _ => whole(),
    }
}

fn run_suite(
    suite: &Suite,
    selections: &[Selection],
    args: &Args,
    shoal: &Path,
) -> Result<Outcome> {
    ensure!(is_root() || !suite.needs_root, "it needs root; `--suites unit` runs without");
    let mut outcome = Outcome::default();
    for former in prepare(suite.needs)? {
        for Selection { tests, share } in selections {
            let mut nextest = cargo();
            nextest.args(["nextest", "run", "--workspace", "--no-fail-fast", "--no-tests", "pass"]);
            nextest.args(["-E", tests]).args(&args.filter);
            nextest.args(share.map(|share| format!("--partition=count:{share}/{SHARES}")));
            let runtime = if suite.needs == Needs::Containers { "docker" } else { "native" };
            nextest.env("SHOAL_BINARY", shoal).env("SHOAL_RUNTIME", runtime);
            nextest.envs(former.iter().map(|former| ("SHOAL_FORMER", former)));
            nextest.envs(args.all.then_some(("SHOAL_FULL_LOAD", "1")));
            // Frames of the async runtime would bury the causes of failures.
            nextest.env("RUST_BACKTRACE", "0");
            // As `.config/nextest.toml` says. Tests that do not build would leave the last run's.
            let junit = target().join("nextest/default/junit.xml");
            std::fs::remove_file(&junit).ok();
            outcome.has_failed |= !nextest.status().context("cannot run cargo nextest")?.success();
            let report = std::fs::read_to_string(&junit).context("the tests do not build")?;
            outcome.report.add(&report)?;
        }
    }
    for (seconds, name) in outcome.report.longest() {
        eprintln!("{seconds:6.1} s  {name}");
    }
    let is_narrowed = args.changed.is_some() || args.filter.is_some();
    ensure!(is_narrowed || !outcome.report.is_empty(), "its filter in suites.rs matches no test");
    // Without root the check fails at the next suite anyway.
    if is_root() {
        outcome.has_failed |= outcome.report.forbid_skips(&ALLOWED_SKIPS);
    }
    Ok(outcome)
}

impl Outcome {
    /// A few words for the table.
    fn result(&self, selections: &[Selection]) -> String {
        let word = if self.has_failed { "FAILED" } else { "passed" };
        let share = selections.iter().find_map(|selection| selection.share);
        let share =
            share.map_or_else(String::new, |share| format!(" with share {share} of {SHARES}"));
        format!("{word}{share}: {}", self.report.counts())
    }
}

/// Installs what a suite needs and the checkout does not build.
fn install(needs: Needs) -> Result<()> {
    match needs {
        Needs::Nothing | Needs::Containers | Needs::FormerReleases => Ok(()),
        Needs::Package => setup::for_package(),
        Needs::Machines { .. } => setup::for_machines(),
        Needs::Kernels => setup::for_kernels().and_then(|()| setup::for_package()),
    }
}

/// Makes what a suite needs. The suite runs once for each of the result, with that former release.
fn prepare(needs: Needs) -> Result<Vec<Option<PathBuf>>> {
    install(needs)?;
    match needs {
        Needs::Nothing | Needs::Containers => {}
        Needs::Package | Needs::Kernels => dist::for_test(false)?,
        Needs::Machines { release } => dist::for_test(release)?,
        Needs::FormerReleases => {
            return former::RELEASES.into_iter().map(|it| former::shoal(it).map(Some)).collect();
        }
    }
    Ok(vec![None])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The suites that run where there is no history, each with the shares of its runs.
    fn selected(args: &Args) -> Vec<String> {
        let nowhere = tempfile::tempdir().unwrap();
        let runs = |suite: &Suite| {
            let selections = select(suite, args, None, nowhere.path()).ok()?;
            let shares = selections.iter().filter_map(|selection| selection.share);
            Some(shares.fold(suite.name.to_owned(), |name, share| format!("{name}/{share}")))
        };
        SUITES.iter().filter_map(runs).collect()
    }

    #[test]
    fn the_check_takes_a_share_and_the_other_tiers_take_suites_whole() {
        let check = selected(&Args { share: Some(3), ..Args::default() });
        assert_eq!(check.join(" "), "unit/3 packets node/3 cluster/3 docker/3 package kernels vm");
        assert_eq!(selected(&Args { all: true, ..Args::default() }), SUITES.map(|it| it.name));
        let suites = vec!["node".to_owned(), "upgrade".to_owned()];
        assert_eq!(selected(&Args { suites: suites.clone(), ..Args::default() }), suites);
        let by_name = selected(&Args { filter: Some("x".into()), ..Args::default() });
        assert!(by_name.iter().all(|suite| !suite.contains('/')), "{by_name:?}");
    }
}
