//! Runs tests in one of four tiers: the default, what a change can reach, the rest of the check,
//! or all.
//!
//! Nothing is skipped silently. A suite that cannot be prepared fails, and so does a test that
//! skips itself for another reason than those in [`suites::ALLOWED_SKIPS`].

mod changed;
mod default;
mod former;
mod history;
mod junit;
mod needs;
mod passed;
mod suites;
mod summary;

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::thread::available_parallelism;

use anyhow::{Context as _, Result, ensure};
use clap::builder::PossibleValuesParser;

use self::changed::Reached;
use self::history::SHARES;
use self::needs::Needs;
use self::passed::Inputs;
use self::suites::{SUITES, Suite, When};
use self::summary::{Outcome, Summary};
use crate::setup::pinned;
use crate::shell::{is_root, like_cargo, root, target};
use crate::{build, setup};

/// Which tests. Without any argument, the default tier.
#[derive(clap::Args, Default, PartialEq)]
pub struct Args {
    /// What the check runs after the default tier: a core of the slow tests, a rotating share of
    /// the others, and the suites whose inputs have changed.
    #[arg(long, group = "tier")]
    rest: bool,
    /// Every suite, whole, with upgrades from all former releases.
    #[arg(long, group = "tier")]
    all: bool,
    /// With --all: only every sixth suite, from this one on, to spread them over machines.
    #[arg(long, requires = "all", conflicts_with_all = ["rest", "suites", "changed", "share"])]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=i64::from(SHARDS)))]
    shard: Option<u8>,
    /// Only these suites, whole.
    #[arg(long, group = "tier", value_delimiter = ',', value_name = "NAMES")]
    #[arg(value_parser = PossibleValuesParser::new(SUITES.map(|suite| suite.name)))]
    suites: Vec<String>,
    /// Only tests that a change can reach: what is not committed, or all since a commit.
    #[arg(long, group = "tier", value_name = "COMMIT", require_equals = true)]
    #[arg(num_args = 0..=1, default_missing_value = "HEAD")]
    changed: Option<String>,
    /// As --rest, with this share of the rotating tests [default: by the number of commits].
    #[arg(long, group = "tier", value_parser = clap::value_parser!(u8).range(1..=i64::from(SHARES)))]
    share: Option<u8>,
    /// Only tests whose name has this in it, of every share.
    filter: Option<String>,
}

/// Jobs of the nightly workflow. One could not run all suites within its six hours.
const SHARDS: u8 = 6;

const NO_TEST: &str = "none()";

/// Suites that would be reached whole by any change, were they chosen by their crates.
const USE_EVERY_CRATE: [&str; 4] = ["cluster", "xdp", "docker", "chaos"];

/// Which tests of a suite's profile run.
enum Selection {
    Whole,
    /// Those that the profile `core` has too.
    Core,
    /// Those of a nextest filter.
    Only(String),
    /// All that the default tier has not run, but of those of `rotating` only the core and a share.
    Share {
        share: u8,
        rotating: &'static str,
    },
}

/// Runs the suites in their order. The check stops at the first that fails.
pub fn run(args: &Args) -> Result<ExitCode> {
    if *args == Args::default() {
        return default::run();
    }
    let reached = args.changed.as_deref().map(changed::reached_since).transpose()?;
    if reached.as_ref().is_some_and(Reached::is_empty) {
        println!("No test reaches what has changed.");
        return Ok(ExitCode::SUCCESS);
    }
    let shoal = build::shoal(false)?;
    let goes_on = args.all || !args.suites.is_empty();
    let mut summary = Summary::new();
    for suite in SUITES.iter().filter(|it| args.suites.is_empty() || args.names(it)) {
        match select(suite, args, reached.as_ref(), &root()) {
            Err(why) => summary.omit(suite.name, &why),
            Ok(_) if summary.has_failed && !goes_on => {
                summary.omit(suite.name, "a suite before it failed");
            }
            Ok(selection) => {
                // Before the run: a file that is edited meanwhile has not been tested.
                let inputs = inputs(suite, &root()).filter(|_| args.filter.is_none());
                let run = || run_suite(suite, &selection, args, &shoal);
                if summary.run(suite.name, selection.share(), run) && is_root() {
                    inputs.iter().try_for_each(Inputs::record)?;
                }
            }
        }
    }
    let code = summary.finish()?;
    if let Some(filter) = &args.filter {
        ensure!(
            summary.has_run_any || summary.has_failed,
            "no test of these suites has {filter:?} in its name"
        );
    }
    Ok(code)
}

impl Args {
    fn names(&self, suite: &Suite) -> bool {
        self.suites.iter().any(|name| name == suite.name)
    }
}

fn inputs(suite: &Suite, checkout: &Path) -> Option<Inputs> {
    let When::Changed(paths) = suite.when else { return None };
    Inputs::read(checkout, suite.name, paths).ok()
}

/// Fetches what the check's suites need, so that it can happen while the compiler runs.
pub fn install_for_check() -> Result<()> {
    setup::for_test()?;
    pinned::nextest()?;
    let mut due = SUITES.iter().filter(|it| select(it, &Args::default(), None, &root()).is_ok());
    due.try_for_each(|suite| needs::install(suite.needs))
}

/// What runs of a suite, or why nothing does.
fn select(
    suite: &Suite,
    args: &Args,
    reached: Option<&Reached>,
    checkout: &Path,
) -> Result<Selection, String> {
    let mut shards = SUITES.iter().zip((1..=SHARDS).cycle());
    let shard = shards.find_map(|(it, shard)| (it.name == suite.name).then_some(shard));
    if args.shard.is_some() && args.shard != shard {
        return Err("another shard has it".to_owned());
    }
    if args.all || args.names(suite) {
        return Ok(if suite.needs == Needs::Clouds { Selection::Core } else { Selection::Whole });
    }
    let on_request = || format!("`--suites {}` or `--all` runs it", suite.name);
    match (suite.when, reached) {
        _ if !args.suites.is_empty() => Err("not asked for".to_owned()),
        (When::OnRequest, _) | (When::Changed(_), Some(_)) => Err(on_request()),
        (_, Some(reached)) => {
            Ok(Selection::Only(reached.filter(USE_EVERY_CRATE.contains(&suite.name))))
        }
        (When::Changed(_), None) if inputs(suite, checkout).is_some_and(|it| it.have_passed()) => {
            Err(format!("it has passed with these inputs; {}", on_request()))
        }
        _ if args.filter.is_some() => Ok(Selection::Whole),
        _ if default::covered(suite.name) == "all()" => {
            Err("the default tier has all of it".to_owned())
        }
        (When::Rotating(rotating), None) => {
            let share = args.share.unwrap_or_else(|| history::share(checkout));
            Ok(Selection::Share { share, rotating })
        }
        _ => Ok(Selection::Whole),
    }
}

fn run_suite(suite: &Suite, selection: &Selection, args: &Args, shoal: &Path) -> Result<Outcome> {
    ensure!(is_root() || !suite.needs_root(), "it needs root; `--suites unit` runs without");
    let mut outcome = Outcome::default();
    let variants = needs::prepare(suite.needs)?;
    let (tests, threads) = (selection.filter(suite)?, threads(suite.tests_per_cpu));
    for variables in variants {
        let mut nextest = nextest("run", suite.name, suite)?;
        nextest.args(["--no-fail-fast", "--no-tests", "pass"]);
        nextest.args(["--test-threads", &threads.to_string(), "-E", &tests]).args(&args.filter);
        prepare_environment(&mut nextest, Some(shoal));
        nextest.envs(variables).envs(args.all.then_some(("SHOAL_FULL_LOAD", "1")));
        // As `.config/nextest.toml` says. Tests that do not build would leave the last run's.
        let junit = target().join("nextest").join(suite.name).join("junit.xml");
        std::fs::remove_file(&junit).ok();
        outcome.has_failed |= !nextest.status().context("cannot run cargo nextest")?.success();
        let report = std::fs::read_to_string(&junit).context("the tests do not build")?;
        outcome.report.add(&report)?;
    }
    for (seconds, name) in outcome.report.longest() {
        eprintln!("{seconds:6.1} s  {name}");
    }
    let is_narrowed = args.changed.is_some() || args.filter.is_some();
    ensure!(is_narrowed || !outcome.report.is_empty(), "its profile selects no test");
    Ok(outcome)
}

/// With the whole workspace, so that all suites build with the same features.
fn nextest(verb: &str, profile: &str, suite: &Suite) -> Result<Command> {
    let mut nextest = like_cargo(pinned::nextest()?);
    nextest.args(["nextest", verb, "--workspace", "--profile", profile]);
    nextest.args(suite.binaries.iter().flat_map(|binary| ["--test", binary]));
    Ok(nextest)
}

fn prepare_environment(tests: &mut Command, shoal: Option<&Path>) {
    // Daemons inherit them; without, each chooses as on a user's host.
    tests.env_remove("SHOAL_RUNTIME").env_remove("SHOAL_XDP");
    tests.envs(shoal.map(|shoal| ("SHOAL_BINARY", shoal)));
    // Frames of the async runtime would bury the causes of failures.
    tests.env("RUST_BACKTRACE", "0");
}

fn threads(tests_per_cpu: usize) -> usize {
    (tests_per_cpu * available_parallelism().map_or(1, usize::from)).min(tests_that_fit_in_memory())
}

impl Selection {
    fn share(&self) -> Option<u8> {
        if let Self::Share { share, .. } = self { Some(*share) } else { None }
    }

    /// The filter that narrows the suite's profile.
    fn filter(&self, suite: &Suite) -> Result<String> {
        Ok(match self {
            Self::Whole => "all()".to_owned(),
            Self::Core => any_of(listed("core", suite, &[])?),
            Self::Only(tests) => tests.clone(),
            // nextest can partition a run only as a whole, and a second run would leave CPUs idle
            // at the end of the first, so the share's tests are named.
            Self::Share { share, rotating } => {
                let core = any_of(listed("core", suite, &[])?);
                let covered = default::covered(suite.name);
                let rotating = format!("({rotating}) - ({core}) - ({covered})");
                let tests = listed(suite.name, suite, &["-E", &rotating])?;
                ensure!(!tests.is_empty(), "its rotating filter in suites.rs matches no test");
                let share = any_of(history::part(tests, *share));
                format!("not ({rotating} | {covered}) | {share}")
            }
        })
    }
}

/// A filter for each test that a profile selects in a suite's executables.
fn listed(profile: &str, suite: &Suite, args: &[&str]) -> Result<Vec<String>> {
    let mut list = nextest("list", profile, suite)?;
    list.args(["--message-format", "oneline"]).args(args);
    let listed = list.stderr(Stdio::inherit()).output().context("cannot run cargo nextest")?;
    ensure!(listed.status.success(), "nextest cannot list the tests");
    let filter = |line: &str| {
        let (binary, test) = line.split_once(' ').with_context(|| format!("no test: {line}"))?;
        Ok(format!("binary_id(={binary}) & test(={test})"))
    };
    String::from_utf8(listed.stdout)?.lines().map(filter).collect()
}

fn any_of(filters: impl IntoIterator<Item = String>) -> String {
    filters.into_iter().fold(NO_TEST.to_owned(), |all, filter| format!("{all} | {filter}"))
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

    /// The suites that run where nothing has passed yet, each with its share.
    fn selected(args: &Args) -> Vec<String> {
        let nowhere = tempfile::tempdir().unwrap();
        let runs = |suite: &Suite| {
            let selection = select(suite, args, None, nowhere.path()).ok()?;
            let shares = selection.share().into_iter();
            Some(shares.fold(suite.name.to_owned(), |name, share| format!("{name}/{share}")))
        };
        SUITES.iter().filter_map(runs).collect()
    }

    #[test]
    fn the_nightly_shards_run_each_suite_once() {
        let shards = Vec::from_iter(1..=SHARDS);
        let workflow = std::fs::read_to_string(root().join(".github/workflows/nightly.yml"));
        assert!(workflow.unwrap().contains(&format!("shard: {shards:?}")));
        let of = |shard| selected(&Args { all: true, shard: Some(shard), ..Args::default() });
        let mut run: Vec<String> = shards.into_iter().flat_map(of).collect();
        let mut all = SUITES.map(|it| it.name);
        run.sort();
        all.sort_unstable();
        assert_eq!(run, all);
    }

    #[test]
    fn the_check_takes_a_share_and_the_other_tiers_take_suites_whole() {
        let check = selected(&Args { share: Some(3), ..Args::default() });
        let expected = "unit/3 package node/3 cluster/3 xdp/3 docker/3 chaos/3 oracles kernels vm";
        assert_eq!(check.join(" "), expected);
        assert_eq!(selected(&Args { all: true, ..Args::default() }), SUITES.map(|it| it.name));
        let suites = vec!["node".to_owned(), "upgrade".to_owned()];
        assert_eq!(selected(&Args { suites: suites.clone(), ..Args::default() }), suites);
        let by_name = selected(&Args { filter: Some("x".into()), ..Args::default() });
        assert!(by_name.iter().all(|suite| !suite.contains('/')), "{by_name:?}");
    }
}
