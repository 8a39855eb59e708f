//! `cargo xtask audit`: cargo-audit compares the lock files with the `RustSec` advisories.
//!
//! It is a step of each release and none of `ci`: its result changes without a commit, and it needs
//! a network or a copy of the database. Without a database it fails.

use std::path::PathBuf;
use std::process::{ExitCode, Stdio};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::setup;
use crate::shell::{free, root};

/// What the binary and the programs for the kernel are built from.
const LOCK_FILES: [&str; 2] = ["Cargo.lock", "ebpf/programs/Cargo.lock"];

const NO_DATABASE: &str = "cargo-audit compared nothing. If it found no advisories, allow access to \
    github.com, or clone https://github.com/RustSec/advisory-db elsewhere and pass the copy with --db";

/// Where the advisories come from.
#[derive(clap::Args)]
pub struct Args {
    /// Use this copy of the advisory database as it is, and fetch nothing.
    #[arg(long, value_name = "DIR")]
    db: Option<PathBuf>,
}

/// What cargo-audit says of one lock file.
#[derive(Debug, PartialEq, Eq)]
struct Report {
    advisories: u64,
    vulnerabilities: Vec<String>,
    /// Unmaintained and unsound crates. They fail no audit.
    warnings: Vec<String>,
}

/// Audits every lock file; fails if one has a known vulnerability.
pub fn run(args: &Args) -> Result<ExitCode> {
    setup::for_audit()?;
    let mut is_clean = true;
    for lock_file in LOCK_FILES {
        let mut audit = free("cargo");
        audit.current_dir(root()).args(["audit", "--json", "--file", lock_file]);
        if let Some(db) = &args.db {
            audit.args(["--no-fetch", "--db"]).arg(std::path::absolute(db)?);
        }
        // Its exit code is the same for a vulnerability and for a missing database.
        let output = audit.stderr(Stdio::inherit()).output().context("cannot run cargo-audit")?;
        let Report { advisories, vulnerabilities, warnings } =
            Report::read(&output.stdout).context(NO_DATABASE)?;
        println!(
            "{lock_file}: advisories: {advisories}, vulnerabilities: {}",
            vulnerabilities.len()
        );
        for warning in &warnings {
            println!("  warning: {warning}");
        }
        for vulnerability in &vulnerabilities {
            println!("  VULNERABLE: {vulnerability}: update or replace the crate");
        }
        is_clean &= vulnerabilities.is_empty();
    }
    Ok(if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Report {
    /// `None` unless the lock file was compared with at least one advisory.
    fn read(json: &[u8]) -> Option<Self> {
        let report: Value = serde_json::from_slice(json).ok()?;
        let advisories =
            report["database"]["advisory-count"].as_u64().filter(|count| *count > 0)?;
        let vulnerabilities = report["vulnerabilities"]["list"].as_array()?;
        let warnings = report["warnings"].as_object()?.values().filter_map(Value::as_array);
        Some(Self {
            advisories,
            vulnerabilities: vulnerabilities.iter().map(finding).collect(),
            warnings: warnings.flatten().map(finding).collect(),
        })
    }
}

fn finding(entry: &Value) -> String {
    let text = |part: &str, field: &str| entry[part][field].as_str().unwrap_or("?");
    let (name, version) = (text("package", "name"), text("package", "version"));
    format!("{name} {version}: {} ({})", text("advisory", "title"), text("advisory", "id"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(advisories: u64) -> Option<Report> {
        let entry = |name| {
            let advisory = json!({"id": "RUSTSEC-1", "title": "bad"});
            json!({"package": {"name": name, "version": "1.0.0"}, "advisory": advisory})
        };
        let report = json!({
            "database": {"advisory-count": advisories},
            "vulnerabilities": {"list": [entry("a")]},
            "warnings": {"unmaintained": [entry("b")]},
        });
        Report::read(report.to_string().as_bytes())
    }

    #[test]
    fn vulnerabilities_and_warnings_are_told_apart() {
        let report = read(2).unwrap();
        assert_eq!(report.vulnerabilities, ["a 1.0.0: bad (RUSTSEC-1)"]);
        assert_eq!(report.warnings, ["b 1.0.0: bad (RUSTSEC-1)"]);
    }

    #[test]
    fn a_missing_or_empty_database_is_no_pass() {
        assert_eq!(Report::read(b""), None);
        assert_eq!(read(0), None);
    }
}
