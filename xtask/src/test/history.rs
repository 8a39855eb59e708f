//! Git history: which share of the rotating tests is due.

use std::path::Path;

use anyhow::Result;

use crate::shell::git;

/// Parts into which the rotating tests are divided.
pub const SHARES: u8 = 8;
/// Commits for which a share stays, so that a fix meets the tests that failed.
const COMMITS_PER_SHARE: u64 = 10;
/// The same in seconds, for a shallow clone.
const SECONDS_PER_SHARE: u64 = 6 * 60 * 60;

/// The share that is due, from 1. The first one where there is no history.
pub fn share(checkout: &Path) -> u8 {
    let is_shallow = git(checkout, &["rev-parse", "--is-shallow-repository"]);
    // A shallow clone always has as many commits.
    let round = if is_shallow.is_ok_and(|lines| lines == ["true"]) {
        number(checkout, &["log", "-1", "--format=%ct"]).map(|seconds| seconds / SECONDS_PER_SHARE)
    } else {
        number(checkout, &["rev-list", "--count", "HEAD"]).map(|it| it / COMMITS_PER_SHARE)
    };
    let share = round.unwrap_or(0) % u64::from(SHARES);
    u8::try_from(share).expect("it is below SHARES") + 1
}

/// The tests of one share. If there are fewer tests than shares, they take turns.
pub fn part<T>(tests: Vec<T>, share: u8) -> impl Iterator<Item = T> {
    let parts = tests.len().clamp(1, SHARES.into());
    tests.into_iter().skip(usize::from(share - 1) % parts).step_by(parts)
}

fn number(checkout: &Path, args: &[&str]) -> Result<u64> {
    Ok(git(checkout, args)?.concat().parse()?)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn commit(checkout: &Path, file: &str, hour: u64) {
        std::fs::write(checkout.join(file), hour.to_string()).unwrap();
        git(checkout, &["add", file]).unwrap();
        let mut commit = Command::new("git");
        commit.args(["-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-qm", "x"]);
        commit.env("GIT_COMMITTER_DATE", format!("{} +0000", 1_700_000_000 + hour * 3_600));
        assert!(commit.current_dir(checkout).status().unwrap().success());
    }

    #[test]
    fn every_test_is_in_a_share_and_no_share_is_empty() {
        let shares = |tests| (1..=SHARES).map(move |share| part(Vec::from_iter(0..tests), share));
        assert!(shares(2).flatten().eq([0, 1, 0, 1, 0, 1, 0, 1]));
        assert!(shares(10).flatten().eq([0, 8, 1, 9, 2, 3, 4, 5, 6, 7]));
    }

    #[test]
    fn the_share_of_a_shallow_clone_moves_too() {
        let directory = tempfile::tempdir().unwrap();
        let origin = directory.path();
        git(origin, &["init", "-q"]).unwrap();
        commit(origin, "file", 0);
        let shares = [6, 12, 18, 24, 30, 36, 42, 48].map(|hour| {
            commit(origin, "file", hour);
            let (url, clone) = (format!("file://{}", origin.display()), hour.to_string());
            git(origin, &["clone", "-q", "--depth=1", &url, &clone]).unwrap();
            share(&origin.join(clone))
        });
        assert!((1..=SHARES).all(|share| shares.contains(&share)), "{shares:?}");
    }

    #[test]
    fn the_share_moves_on_every_ten_commits() {
        let directory = tempfile::tempdir().unwrap();
        git(directory.path(), &["init", "-q"]).unwrap();
        let shares = (1..=80).map(|hour| {
            commit(directory.path(), "file", hour);
            share(directory.path()).to_string()
        });
        let expected =
            "11111111122222222223333333333444444444455555555556666666666777777777788888888881";
        assert_eq!(shares.collect::<String>(), expected);
    }
}
