//! Runs of `cargo xtask chaos`: fixed seeds for the check, fresh ones, and planted faults.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

use std::process::{Command, Stdio};

use serde_json::Value;
use shoal_tests::{needs_root, unique};

/// The exit code, and the result of each plan.
fn chaos(letter: &str, args: &[&str]) -> (Option<i32>, Vec<Value>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_shoal-chaos"));
    command.args(["--format", "json", "--prefix", &unique(letter)]).args(args);
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    let results = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    (output.status.code(), results.map(Result::unwrap).collect())
}

fn passes(letter: &str, args: &str) {
    needs_root!();
    let (code, results) = chaos(letter, &Vec::from_iter(args.split(' ')));
    let failed = results.iter().filter(|it| it["Failures"][0].is_object());
    let failed: Vec<_> = failed.map(|it| format!("{}\n{}", it["Replay"], it["Failures"])).collect();
    assert_eq!(code, Some(0), "{}", failed.join("\n"));
    assert!(results[0]["Responses"].as_u64() > Some(1_000), "{results:?}");
}

mod fixed {
    use super::*;

    const SEEDS: [&str; 2] = ["21", "117"];

    #[test]
    fn the_seeds_draw_every_feature_of_a_lan() {
        let plans = SEEDS.map(|seed| chaos("cd", &["--dry-run", "--seed", seed]).1.remove(0));
        let lists =
            plans.iter().map(|it| it["Replay"].as_str().unwrap().split(' ').nth(4).unwrap());
        let features = std::collections::BTreeSet::from_iter(lists.flat_map(|it| it.split(',')));
        assert_eq!(features.len(), 25, "{features:?}");
    }

    #[test]
    fn the_guarantees_hold_for_the_first_seed() {
        passes("ca", &format!("--seed {}", SEEDS[0]));
    }

    #[test]
    fn the_guarantees_hold_for_the_second_seed() {
        passes("cb", &format!("--seed {}", SEEDS[1]));
    }
}

mod fresh {
    #[test]
    fn the_guarantees_hold_for_half_an_hour_of_random_seeds() {
        super::passes("cf", "--minutes 30");
    }
}

mod planted {
    use super::*;

    /// * `details` - what the oracle must name.
    fn fires(oracle: &str, details: &[&str]) {
        needs_root!();
        let step = format!("plant {oracle} for 2s");
        let features = match oracle {
            "moves" => &["--features", "affinity"][..],
            "policy" => &["--features", "policy"],
            _ => &[],
        };
        let (code, results) = chaos(&oracle[..2], &[&["--steps", &step], features].concat());
        assert_eq!(code, Some(1), "{results:?}");
        let failures = results[0]["Failures"].as_array().unwrap();
        let failure = failures.iter().find(|it| it["Oracle"] == oracle);
        let found = failure.and_then(|it| it["Detail"].as_str());
        let is_named = found.is_some_and(|found| details.iter().all(|it| found.contains(it)));
        assert!(is_named, "{failures:?}");
        std::fs::remove_dir_all(results[0]["Logs"].as_str().unwrap()).unwrap();
    }

    macro_rules! oracles {
        ($($oracle:ident),*) => {$(
            #[test]
            fn $oracle() {
                fires(stringify!($oracle), &[]);
            }
        )*};
    }
    oracles!(
        connections,
        sessions,
        moves,
        requests,
        names,
        tasks,
        rows,
        access,
        balance,
        status,
        doctor
    );

    #[test]
    fn policy() {
        let details = [
            "stranger got through by TCP to the virtual IP",
            "stranger got through by TCP to a task's address",
            "stranger got through by UDP to the virtual IP",
            "stranger got through by UDP to a task's address",
        ];
        fires("policy", &details);
    }

    #[test]
    fn leaks() {
        let details = [
            "it has interface shleaked",
            "it lost address 172.17.0.1/16",
            "it lost route 172.17.0.0/16",
            "port 6379/udp is not free",
            "its map of endpoints has",
        ];
        fires("leaks", &details);
    }
}
