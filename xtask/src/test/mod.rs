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
mod passed;
mod suites;
mod summary;

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::thread::available_parallelism;

use anyhow::{Context as _, Result, ensure};
use clap::builder::PossibleValuesParser;
use shoal_tests::lab::cloud::{self, Cloud};

use self::changed::Reached;
use self::history::SHARES;
use self::passed::Inputs;
use self::suites::{Needs, SUITES, Suite, When};
use self::summary::{Outcome, Summary};
use crate::arch::Arch;
use crate::setup::pinned;
use crate::shell::{is_root, like_cargo, root, target};
use crate::{build, dist, setup};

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

/// Suites that would be reached whole by any change, were they chosen by their crates.
const USE_EVERY_CRATE: [&str; 4] = ["cluster", "xdp", "docker", "chaos"];

/// Which tests of a suite run.
#[derive(Debug, PartialEq, Eq)]
struct Selection {
    /// A nextest filter.
    tests: String,
    /// Besides those, this share of the tests of this filter.
    rotating: Option<(u8, String)>,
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
                let share = selection.rotating.as_ref().map(|(share, _)| *share);
                if summary.run(suite.name, share, || run_suite(suite, &selection, args, &shoal))
                    && is_root()
                {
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
    let mut shards = SUITES.iter().zip((1..=SHARDS).cycle());
    let shard = shards.find_map(|(it, shard)| (it.name == suite.name).then_some(shard));
    if args.shard.is_some() && args.shard != shard {
        return Err("another shard has it".to_owned());
    }
    if args.all || args.names(suite) {
        return if suite.needs == Needs::Clouds { only(&suites::core()) } else { only("all()") };
    }
    let on_request = || format!("`--suites {}` or `--all` runs it", suite.name);
    let covered = default::covered(suite.name);
    match (suite.when, reached) {
        _ if !args.suites.is_empty() => Err("not asked for".to_owned()),
        (When::OnRequest, _) | (When::Changed(_), Some(_)) => Err(on_request()),
        (_, Some(reached)) => only(&reached.filter(USE_EVERY_CRATE.contains(&suite.name))),
        (When::Changed(_), None) if inputs(suite, checkout).is_some_and(|it| it.have_passed()) => {
            Err(format!("it has passed with these inputs; {}", on_request()))
        }
        _ if args.filter.is_some() => only("all()"),
        _ if covered == "all()" => Err("the default tier has all of it".to_owned()),
        (When::Rotating(rotating), None) => {
            let rotating = format!("({rotating}) - {} - ({covered})", suites::core());
            let share = args.share.unwrap_or_else(|| history::share(checkout));
            let tests = of(&format!("not ({rotating} | {covered})"));
            Ok(Selection { tests, rotating: Some((share, of(&rotating))) })
        }
        _ => only("all()"),
    }
}

fn run_suite(suite: &Suite, selection: &Selection, args: &Args, shoal: &Path) -> Result<Outcome> {
    ensure!(is_root() || !suite.needs_root, "it needs root; `--suites unit` runs without");
    let mut outcome = Outcome::default();
    let variants = prepare(suite.needs)?;
    let (tests, threads) = (selection.filter(suite)?, threads(suite.tests_per_cpu));
    for variables in variants {
        let mut nextest = nextest("run", suite)?;
        nextest.args(["--no-fail-fast", "--no-tests", "pass"]);
        nextest.args(["--test-threads", &threads.to_string(), "-E", &tests]).args(&args.filter);
        prepare_environment(&mut nextest, Some(shoal));
        nextest.envs(variables).envs(args.all.then_some(("SHOAL_FULL_LOAD", "1")));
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
    Ok(outcome)
}

/// With the whole workspace, so that all suites build with the same features.
fn nextest(verb: &str, suite: &Suite) -> Result<Command> {
    let mut nextest = like_cargo(pinned::nextest()?);
    nextest.args(["nextest", verb, "--workspace"]);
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
    /// All in one filter. nextest can partition a run only as a whole, and a second run would leave
    /// CPUs idle at the end of the first, so the share's tests are named.
    fn filter(&self, suite: &Suite) -> Result<String> {
        let Some((share, rotating)) = &self.rotating else { return Ok(self.tests.clone()) };
        let mut list = nextest("list", suite)?;
        list.args(["--message-format", "oneline"]);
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

/// Installs what a suite needs and the checkout does not build.
fn install(needs: Needs) -> Result<()> {
    if !matches!(needs, Needs::Lab | Needs::UnitTools | Needs::Chaos) {
        setup::for_test()?;
    }
    match needs {
        Needs::Lab => setup::for_lab(),
        Needs::UnitTools => setup::for_unit_tests(),
        Needs::Chaos => setup::for_chaos(),
        Needs::Tools
        | Needs::NativeXdp
        | Needs::Containers
        | Needs::Clouds
        | Needs::FormerReleases => Ok(()),
        Needs::Examples => setup::for_examples(),
        Needs::NewestClients => setup::docker_clients().map(drop),
        Needs::Dist => setup::for_dist_tests(),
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
        Needs::Lab | Needs::UnitTools | Needs::Chaos | Needs::Tools | Needs::Monitoring => {}
        Needs::NativeXdp => return Ok(vec![vec![native_xdp]]),
        Needs::Containers => return Ok(vec![vec![("SHOAL_RUNTIME", "docker".into())]]),
        Needs::Clouds => {
            return Ok(Cloud::ALL.map(|it| vec![(cloud::VARIABLE, it.name().into())]).into());
        }
        Needs::Examples => return Ok(vec![vec![("SHOAL_TRAEFIK", setup::traefik()?.into())]]),
        Needs::NewestClients => {
            let mut path = setup::docker_clients()?.into_os_string();
            path.extend([OsString::from(":"), std::env::var_os("PATH").unwrap_or_default()]);
            return Ok(vec![vec![("PATH", path), ("SHOAL_NEWEST_CLIENTS", "1".into())]]);
        }
        Needs::Package | Needs::Kernels => dist::for_test(false)?,
        Needs::Machines { release } => dist::for_test(release)?,
        Needs::Dist => {
            dist::make(&Arch::ALL)?;
            return Ok(vec![vec![("SHOAL_ARM64_CASES", dist::packet_cases(Arch::Arm64)?.into())]]);
        }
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

    /// The suites that run where nothing has passed yet, each with its share.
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
        let expected = "unit/3 package node/3 cluster/3 xdp/3 docker/3 chaos oracles kernels vm";
        assert_eq!(check.join(" "), expected);
        assert_eq!(selected(&Args { all: true, ..Args::default() }), SUITES.map(|it| it.name));
        let suites = vec!["node".to_owned(), "upgrade".to_owned()];
        assert_eq!(selected(&Args { suites: suites.clone(), ..Args::default() }), suites);
        let by_name = selected(&Args { filter: Some("x".into()), ..Args::default() });
        assert!(by_name.iter().all(|suite| !suite.contains('/')), "{by_name:?}");
    }
}
