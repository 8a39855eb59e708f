//! The table that ends a run: each suite's time and result, then the causes of failures.

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

use super::history::SHARES;
use super::junit::Report;
use super::suites::ALLOWED_SKIPS;
use crate::lab;
use crate::shell::is_root;
use crate::table::Table;

/// What became of a suite.
#[derive(Default)]
pub struct Outcome {
    pub report: Report,
    pub has_failed: bool,
}

pub struct Summary {
    table: Table,
    notes: Vec<String>,
    pub has_failed: bool,
    pub has_run_any: bool,
}

impl Summary {
    pub fn new() -> Self {
        let table = Table::new(&["SUITE", "SECONDS", "RESULT"]);
        Self { table, notes: Vec::new(), has_failed: false, has_run_any: false }
    }

    pub fn omit(&mut self, suite: &str, why: &str) {
        self.table.row(vec![suite.to_owned(), "0".to_owned(), format!("not run: {why}")]);
    }

    /// Runs a suite, and returns whether it passed.
    pub fn run(
        &mut self,
        suite: &str,
        share: Option<u8>,
        work: impl FnOnce() -> Result<Outcome>,
    ) -> bool {
        eprintln!("== {suite}");
        let started = Instant::now();
        let (has_failed, detail) = match work() {
            Ok(Outcome { mut report, has_failed }) => {
                // Without root, tests that need it are only named. The check refuses to run then.
                let has_skipped = is_root() && report.forbid_skips(&ALLOWED_SKIPS);
                self.has_run_any |= !report.is_empty();
                self.notes.extend(report.notes());
                (has_failed || has_skipped, report.counts())
            }
            Err(error) => (true, format!("{error:#}")),
        };
        let word = if has_failed { "FAILED" } else { "passed" };
        let share =
            share.map(|share| format!(" with share {share} of {SHARES}")).unwrap_or_default();
        let seconds = started.elapsed().as_secs().to_string();
        self.table.row(vec![suite.to_owned(), seconds, format!("{word}{share}: {detail}")]);
        self.has_failed |= has_failed;
        !has_failed
    }

    pub fn finish(&self) -> Result<ExitCode> {
        if is_root() {
            lab::down_orphans()?;
        }
        println!("{}", self.table.render());
        self.notes.iter().for_each(|note| println!("{note}"));
        Ok(if self.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }
}
