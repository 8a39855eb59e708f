//! Runs tests in one of three tiers: what a change can reach, the check, or all.
//!
//! Nothing is skipped silently. A suite that cannot be prepared fails, and so does a test that
//! skips itself for another reason than those in [`ALLOWED_SKIPS`].

mod changed;
mod former;
mod history;
mod junit;
mod suites;

use std::ffi::OsString;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::thread::available_parallelism;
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
const USE_EVERY_CRATE: [&str; 3] = ["cluster", "xdp", "docker"];

/// Which tests of a suite run.
#[derive(Debug, PartialEq, Eq)]
struct Selection {
    /// A nextest filter.
    tests: String,
    /// Besides those, this share of the tests of this filter.
    rotating: Option<(u8, String)>,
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
    let mut has_run_any = false;
    for suite in &SUITES {
        let selection = match select(suite, args, reached.as_ref(), &root()) {
            Ok(_) if has_failed && !goes_on => Err("a suite before it failed".to_owned()),
            selection => selection,
        };
        let started = Instant::now();
        let result = match selection {
            Err(why) => format!("not run: {why}"),
            Ok(selection) => {
                eprintln!("== {}", suite.name);
                let outcome = run_suite(suite, &selection, args, &shoal);
                has_failed |= outcome.as_ref().map_or(true, |outcome| outcome.has_failed);
                has_run_any |= outcome.as_ref().is_ok_and(|outcome| !outcome.report.is_empty());
                notes.extend(outcome.iter().flat_map(|outcome| outcome.report.notes()));
                outcome
                    .map_or_else(|error| format!("FAILED: {error:#}"), |it| it.result(&selection))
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
    if let Some(filter) = &args.filter {
        ensure!(has_run_any || has_failed, "no test of these suites has {filter:?} in its name");
    }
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
) -> Result<Selection, String> {
    let of = |tests: &str| format!("({}) & ({tests})", suite.tests);
    let only = |tests: &str| Ok(Selection { tests: of(tests), rotating: None });
    if args.all || args.suites.iter().any(|name| name == suite.name) {
        return only("all()");
    }
    let on_request = || format!("`--suites {}` or `--all` runs it", suite.name);
    match (suite.when, reached) {
        _ if !args.suites.is_empty() => Err("not asked for".to_owned()),
        (When::OnRequest, _) | (When::Changed(_), Some(_)) => Err(on_request()),
        (_, Some(reached)) => only(&reached.filter(USE_EVERY_CRATE.contains(&suite.name))),
        (When::Changed(paths), None) if !history::has_changed(checkout, paths) => {
            Err(format!("its inputs have no recent change; {}", on_request()))
        }
        (When::Rotating(rotating), None) if args.filter.is_none() => {
            let rotating = format!("({rotating}) - {}", suites::core());
            let share = args.share.unwrap_or_else(|| history::share(checkout));
            let tests = of(&format!("not ({rotating})"));
            Ok(Selection { tests, rotating: Some((share, of(&rotating))) })
        }
        _ => only("all()"),
    }
}

fn run_suite(suite: &Suite, selection: &Selection, args: &Args, shoal: &Path) -> Result<Outcome> {
    ensure!(is_root() || !suite.needs_root, "it needs root; `--suites unit` runs without");
    let mut outcome = Outcome::default();
    let variants = prepare(suite.needs)?;
    let tests = selection.filter()?;
    let cpus = available_parallelism().map_or(1, usize::from);
    let threads = (suite.tests_per_cpu * cpus).min(tests_that_fit_in_memory());
    for variables in variants {
        let mut nextest = cargo();
        nextest.args(["nextest", "run", "--workspace", "--no-fail-fast", "--no-tests", "pass"]);
        nextest.args(["--test-threads", &threads.to_string(), "-E", &tests]).args(&args.filter);
        // Daemons inherit them; without, each chooses as on a user's host.
        nextest.env_remove("SHOAL_RUNTIME").env_remove("SHOAL_XDP");
        nextest.env("SHOAL_BINARY", shoal).envs(variables);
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

impl Selection {
    /// All in one filter. nextest can partition a run only as a whole, and a second run would leave
    /// CPUs idle at the end of the first, so the share's tests are named.
    fn filter(&self) -> Result<String> {
        let Some((share, rotating)) = &self.rotating else { return Ok(self.tests.clone()) };
        let mut list = cargo();
        list.args(["nextest", "list", "--workspace", "--message-format", "oneline"]);
        list.args(["-E", rotating, &format!("--partition=count:{share}/{SHARES}")]);
        let listed = list.stderr(Stdio::inherit()).output().context("cannot run cargo nextest")?;
        ensure!(listed.status.success(), "the tests do not build");
        let listed = String::from_utf8(listed.stdout)?;
        ensure!(!listed.trim().is_empty(), "its rotating filter in suites.rs matches no test");
        listed.lines().try_fold(self.tests.clone(), |filter, line| {
            let (binary, test) =
                line.split_once(' ').with_context(|| format!("no test: {line}"))?;
            Ok(format!("{filter} | binary_id(={binary}) & test(={test})"))
        })
    }
}

impl Outcome {
    /// A few words for the table.
    fn result(&self, selection: &Selection) -> String {
        let word = if self.has_failed { "FAILED" } else { "passed" };
        let share = selection
            .rotating
            .as_ref()
            .map(|(share, _)| format!(" with share {share} of {SHARES}"));
        let share = share.unwrap_or_default();
        format!("{word}{share}: {}", self.report.counts())
    }
}

/// Installs what a suite needs and the checkout does not build.
fn install(needs: Needs) -> Result<()> {
    match needs {
        Needs::Nothing | Needs::NativeXdp | Needs::Containers | Needs::FormerReleases => Ok(()),
        Needs::Traefik => setup::traefik().map(drop),
        Needs::Monitoring => setup::for_monitoring(),
        Needs::Package => setup::for_package(),
        Needs::Machines { .. } => setup::for_machines(),
        Needs::Kernels => setup::for_kernels().and_then(|()| setup::debian_root()),
    }
}

/// Makes what a suite needs. The suite runs once for each set of variables in the result.
fn prepare(needs: Needs) -> Result<Vec<Vec<(&'static str, OsString)>>> {
    install(needs)?;
    let native_xdp = ("SHOAL_XDP", OsString::from("native"));
    match needs {
        Needs::Nothing | Needs::Monitoring => {}
        Needs::NativeXdp => return Ok(vec![vec![native_xdp]]),
        Needs::Containers => return Ok(vec![vec![("SHOAL_RUNTIME", "docker".into())]]),
        Needs::Traefik => return Ok(vec![vec![("SHOAL_TRAEFIK", setup::traefik()?.into())]]),
        Needs::Package | Needs::Kernels => dist::for_test(false)?,
        Needs::Machines { release } => dist::for_test(release)?,
        Needs::FormerReleases => {
            let mut variants = Vec::new();
            for release in former::RELEASES {
                let former = ("SHOAL_FORMER", OsString::from(former::shoal(release)?));
                variants.extend([vec![former.clone()], vec![former, native_xdp.clone()]]);
            }
            return Ok(variants);
        }
    }
    Ok(vec![Vec::new()])
}

/// A cluster test needs about a gigabyte, most of it for its hosts' BPF maps.
fn tests_that_fit_in_memory() -> usize {
    let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let available = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kilobytes = available.and_then(|it| it.trim_end_matches("kB").trim().parse::<usize>().ok());
    kilobytes.map_or(usize::MAX, |kilobytes| (kilobytes >> 20).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The suites that run where there is no history, each with its share.
    fn selected(args: &Args) -> Vec<String> {
        let nowhere = tempfile::tempdir().unwrap();
        let runs = |suite: &Suite| {
            let selection = select(suite, args, None, nowhere.path()).ok()?;
            let shares = selection.rotating.iter().map(|(share, _)| share);
            Some(shares.fold(suite.name.to_owned(), |name, share| format!("{name}/{share}")))
        };
        SUITES.iter().filter_map(runs).collect()
    }

    #[test]
    fn the_check_takes_a_share_and_the_other_tiers_take_suites_whole() {
        let check = selected(&Args { share: Some(3), ..Args::default() });
        let expected = "unit/3 packets package node/3 cluster/3 xdp/3 docker/3 kernels vm";
        assert_eq!(check.join(" "), expected);
        assert_eq!(selected(&Args { all: true, ..Args::default() }), SUITES.map(|it| it.name));
        let suites = vec!["node".to_owned(), "upgrade".to_owned()];
        assert_eq!(selected(&Args { suites: suites.clone(), ..Args::default() }), suites);
        let by_name = selected(&Args { filter: Some("x".into()), ..Args::default() });
        assert!(by_name.iter().all(|suite| !suite.contains('/')), "{by_name:?}");
    }
}
