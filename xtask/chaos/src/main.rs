//! `cargo xtask chaos`: seeded sequences of commands, mistakes and faults on a real cluster.
//!
//! `docs/design/chaos.md` is the manual.

mod actions;
mod clients;
mod cluster;
mod draw;
mod oracles;
mod plan;
mod plant;
mod rules;
mod run;
mod server;
mod shrink;
mod stalls;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde_json::json;
use shoal_tests::lab::Lab;
use xtask::shell::{need_root, root, target};
use xtask::{guard, setup};

use self::oracles::Violation;
use self::plan::{Feature, Plan, Step, join};
use self::run::{Outcome, Runner};

/// Run a sequence of commands, mistakes and faults on a real cluster, and check the guarantees.
///
/// Exits with 0 if they held, 1 if one was violated, 2 if the plan could not be run, and 125 if the
/// arguments do not parse.
#[derive(clap::Parser)]
#[command(name = "cargo xtask chaos", bin_name = "cargo xtask chaos")]
struct Cli {
    /// The seed that draws features and steps [default: a random one].
    #[arg(long)]
    seed: Option<u64>,
    /// How many steps a seed draws.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1000))]
    length: u16,
    /// Go on with the following seeds for this long, also after a failure.
    #[arg(long, conflicts_with = "dry_run")]
    minutes: Option<u16>,
    /// Run these steps instead of a seed's, as in 'scale 6; cut n2 for 5s'.
    #[arg(long, value_delimiter = ';', conflicts_with_all = ["seed", "length", "minutes"])]
    steps: Vec<Step>,
    /// The features for --steps.
    #[arg(long, value_delimiter = ',', requires = "steps", conflicts_with_all = ["seed", "length", "minutes"])]
    features: Vec<Feature>,
    /// After a failure, search for a shorter plan that violates the same oracle.
    #[arg(long)]
    shrink: bool,
    /// Print the plan, and do not run it.
    #[arg(long)]
    dry_run: bool,
    /// Test this `shoal` instead of the debug build.
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// The lab's name; concurrent runs need different ones.
    #[arg(long, default_value = "chaos")]
    prefix: String,
    /// Of the results on stdout: `json` is one object for each plan.
    #[arg(long, default_value = "text")]
    format: Format,
    /// Be the server in a task.
    #[arg(long, hide = true)]
    serve: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Format {
    Text,
    Json,
}

const NO_CLUSTER: u8 = 2;

fn main() -> ExitCode {
    // The other threads would wait for the one that panicked. The guard removes the lab.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(101);
    }));
    xtask::parse_and_run(|cli: Cli| {
        Ok(cli.run().unwrap_or_else(|error| {
            eprintln!("error: {error:#}");
            ExitCode::from(NO_CLUSTER)
        }))
    })
}

impl Cli {
    fn run(&self) -> Result<ExitCode> {
        if self.serve {
            return server::serve().map(|()| ExitCode::SUCCESS);
        }
        let first = self.seed.unwrap_or_else(|| rand::random::<u32>().into());
        let plan = self.plan(first);
        plan.validate()?;
        Lab::new(&root(), &self.prefix, 1)?;
        if self.dry_run {
            let (seed, replay) = (self.steps.is_empty().then_some(first), self.command(&plan));
            seed.inspect(|seed| eprintln!("seed {seed}"));
            match self.format {
                Format::Text => println!("{replay}"),
                Format::Json => println!("{}", json!({ "Seed": seed, "Replay": replay })),
            }
            return Ok(ExitCode::SUCCESS);
        }
        need_root("chaos")?;
        let binary = self.binary.clone().unwrap_or_else(|| target().join("debug/shoal"));
        let binary =
            binary.canonicalize().with_context(|| format!("no binary {}", binary.display()))?;
        setup::for_chaos()?;
        let runner = Runner { prefix: &self.prefix, binary: &binary };
        guard::guarded(&self.prefix, || {
            let end = Instant::now() + Duration::from_mins(self.minutes.unwrap_or(0).into());
            let (mut seed, mut code) = (first, ExitCode::SUCCESS);
            loop {
                if !self.passes(&runner, seed)? {
                    code = ExitCode::FAILURE;
                }
                if Instant::now() >= end {
                    return Ok(code);
                }
                seed = seed.wrapping_add(1);
            }
        })
    }

    fn plan(&self, seed: u64) -> Plan {
        if self.steps.is_empty() {
            return draw::plan(seed, self.length.into());
        }
        Plan { features: self.features.iter().copied().collect(), steps: self.steps.clone() }
    }

    /// The command that runs a plan as this one does.
    fn command(&self, plan: &Plan) -> String {
        let quoted = |path: &PathBuf| path.display().to_string().replace('\'', r"'\''");
        let binary = self.binary.as_ref().map(|it| format!("--binary '{}' ", quoted(it)));
        format!("cargo xtask chaos {}{plan}", binary.unwrap_or_default())
    }

    fn passes(&self, runner: &Runner<'_>, seed: u64) -> Result<bool> {
        let (mut plan, started) = (self.plan(seed), Instant::now());
        let seed = self.steps.is_empty().then_some(seed);
        let name = seed.map_or_else(|| "the plan".to_owned(), |it| format!("seed {it}"));
        eprintln!("{name}: {plan}");
        let Outcome { steps, responses, failures, logs } = runner.run(&plan)?;
        let seconds = started.elapsed().as_secs();
        plan.steps.truncate(steps);
        if let Some(failure) = failures.first().filter(|_| self.shrink) {
            plan = shrink::shrink(plan, |shorter| {
                eprintln!("trying {shorter}");
                runner
                    .run(shorter)
                    .is_ok_and(|it| it.failures.iter().any(|it| it.oracle == failure.oracle))
            });
        }
        let replay = self.command(&plan);
        if let Some(logs) = &logs {
            let causes =
                join(failures.iter().map(|it| format!("{}: {}", it.oracle, it.detail)), "\n");
            std::fs::write(logs.join("failure.txt"), format!("{replay}\n{causes}\n"))?;
        }
        match (self.format, &logs) {
            (Format::Text, None) => {
                println!("{name} passed: {steps} steps, {responses} responses, {seconds} s");
            }
            (Format::Text, Some(logs)) => {
                println!("{name} FAILED: {}", join(failures.iter().map(|it| it.oracle), ", "));
                println!("  replay: {replay}\n  logs: {}", logs.display());
            }
            (Format::Json, _) => {
                let shown = |it: &Violation| json!({ "Oracle": it.oracle.to_string(), "Detail": it.detail });
                let failures = Vec::from_iter(failures.iter().map(shown));
                let result = json!({
                    "Seed": seed, "Steps": steps, "Responses": responses, "Seconds": seconds,
                    "Failures": failures, "Replay": replay, "Logs": logs,
                });
                println!("{result}");
            }
        }
        Ok(failures.is_empty())
    }
}
