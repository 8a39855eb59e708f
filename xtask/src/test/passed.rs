//! The inputs with which each slow suite has last passed, by their hash, in `.ci/passed`.
//!
//! The check runs such a suite until its new hash is committed. That needs no base commit and no
//! dates, so it holds in a shallow clone, after a rebase, and for a change of any age.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::made_from;

/// A suite's inputs as they are now.
pub struct Inputs {
    record: PathBuf,
    hash: String,
}

impl Inputs {
    pub fn read(checkout: &Path, suite: &str, paths: &[&str]) -> Result<Self> {
        let hash = made_from::hash_of_all(checkout, paths)?;
        Ok(Self { record: checkout.join(".ci/passed").join(suite), hash: format!("{hash:016x}") })
    }

    pub fn have_passed(&self) -> bool {
        fs::read_to_string(&self.record).is_ok_and(|text| text.trim() == self.hash)
    }

    /// Records that the whole suite has passed with them.
    pub fn record(&self) -> Result<()> {
        if self.have_passed() {
            return Ok(());
        }
        let shown = self.record.display();
        fs::create_dir_all(self.record.parent().expect("it is in the checkout"))?;
        fs::write(&self.record, format!("{}\n", self.hash))
            .with_context(|| format!("cannot write {shown}"))?;
        eprintln!("Commit {shown}, and the check leaves this suite out until its inputs change.");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suite_joins_until_it_has_passed_with_the_present_inputs() {
        let directory = tempfile::tempdir().unwrap();
        let checkout = directory.path();
        let write = |file, text| fs::write(checkout.join(file), text).unwrap();
        let inputs = || Inputs::read(checkout, "kernels", &["objects", "unit"]).unwrap();
        fs::create_dir(checkout.join("objects")).unwrap();
        for (file, text) in
            [("unit", "1"), ("objects/a.o", "1"), ("objects/a.o", "2"), ("unit", "2")]
        {
            write(file, text);
            assert!(!inputs().have_passed(), "{file}");
            inputs().record().unwrap();
            write("other", file);
            assert!(inputs().have_passed(), "{file}");
        }
        write("unit", "tested");
        let tested = inputs();
        write("unit", "edited during the run");
        tested.record().unwrap();
        assert!(!inputs().have_passed());
    }
}
