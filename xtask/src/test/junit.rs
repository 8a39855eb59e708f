//! The JUnit report of a nextest run: how many tests ran, which said why they cannot run here, and
//! why others failed.

use anyhow::{Context as _, Result};
use roxmltree::{Document, Node};

/// A failure's text ends here at the latest: the cause stands first, and a list of causes is to fit
/// on a screen.
const LINES: usize = 12;

/// How many of the longest tests are named.
const LONGEST: usize = 5;

/// What became of a suite's tests.
#[derive(Debug, Default, PartialEq)]
pub struct Report {
    ran: usize,
    /// Names of tests that skipped themselves, and their reasons.
    skipped: Vec<(String, String)>,
    /// Names of tests that passed at the second try, and what they said at the first.
    flaky: Vec<(String, String)>,
    /// Names of tests, and what they said last.
    failures: Vec<(String, String)>,
    /// Seconds and names of tests, the longest first.
    times: Vec<(f64, String)>,
}

impl Report {
    /// Adds a run.
    ///
    /// * `text` - a file as nextest writes it, with the output of tests that passed.
    ///
    /// # Errors
    /// It is no XML.
    pub fn add(&mut self, text: &str) -> Result<()> {
        let document = Document::parse(text).context("nextest's report cannot be read")?;
        for test in document.descendants().filter(|node| node.has_tag_name("testcase")) {
            let name = || test.attribute("name").unwrap_or_default().to_owned();
            let output = test.descendants().filter_map(|node| node.text());
            let reason = output.flat_map(str::lines).find_map(|line| line.split_once("SKIPPED: "));
            match reason {
                Some((_, reason)) => self.skipped.push((name(), reason.to_owned())),
                None => self.ran += 1,
            }
            let seconds = test.attribute("time").and_then(|time| time.parse().ok());
            self.times.extend(seconds.map(|seconds| (seconds, name())));
            let cause_of = |tag| {
                let failure = test.children().find(|node| node.has_tag_name(tag))?;
                Some((name(), cause(&failure)))
            };
            self.failures.extend(cause_of("failure"));
            self.flaky.extend(cause_of("flakyFailure"));
        }
        self.times.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        Ok(())
    }

    /// Adds a run of `cargo test -- --show-output`, which has printed the causes of failures.
    pub fn add_libtest(&mut self, output: &str) {
        let mut shown = None;
        for line in output.lines() {
            let between =
                |start, end| line.strip_prefix(start)?.strip_suffix(end).map(str::to_owned);
            if let Some(name) = between("test ", " ... FAILED") {
                self.ran += 1;
                self.failures.push((name, "    its output is above".to_owned()));
            } else if between("test ", " ... ok").is_some() {
                self.ran += 1;
            } else if let Some(name) = between("---- ", " stdout ----") {
                shown = Some(name);
            } else if let Some((_, reason)) = line.split_once("SKIPPED: ")
                && let Some(name) = shown.take()
            {
                self.ran = self.ran.saturating_sub(1);
                self.skipped.push((name, reason.to_owned()));
            }
        }
    }

    /// Takes each skip for a failure unless its reason begins as an allowed one. Returns whether
    /// there was any.
    pub fn forbid_skips(&mut self, allowed: &[&str]) -> bool {
        let before = self.failures.len();
        let is_forbidden =
            |(_, why): &mut (_, String)| !allowed.iter().any(|it| why.starts_with(it));
        let forbidden = self.skipped.extract_if(.., is_forbidden);
        self.failures.extend(forbidden.map(|(name, why)| (name, format!("    it skipped: {why}"))));
        self.failures.len() > before
    }

    /// Whether nextest found no test.
    pub fn is_empty(&self) -> bool {
        self.ran == 0 && self.skipped.is_empty()
    }

    /// A few words for a table.
    pub fn counts(&self) -> String {
        let others = [(self.skipped.len(), "skipped"), (self.flaky.len(), "flaky")];
        let others = others.into_iter().filter(|(count, _)| *count > 0);
        others.fold(format!("{} tests", self.ran), |all, (count, word)| {
            format!("{all}, {count} {word}")
        })
    }

    /// What takes longest: whoever has to keep the whole short begins there.
    pub fn longest(&self) -> impl Iterator<Item = (f64, &str)> {
        self.times.iter().take(LONGEST).map(|(seconds, name)| (*seconds, name.as_str()))
    }

    /// The tests that were skipped, were flaky or failed, each with its cause.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        let skipped = self.skipped.iter().map(|(name, why)| format!("SKIPPED {name}: {why}"));
        let flaky = self.flaky.iter().map(|(name, cause)| format!("FLAKY {name}\n{cause}"));
        let failed = self.failures.iter().map(|(name, cause)| format!("FAILED {name}\n{cause}"));
        skipped.chain(flaky).chain(failed)
    }
}

/// What a panic said, indented. A test that was ended from outside said nothing: then what ended
/// it.
fn cause(failure: &Node<'_, '_>) -> String {
    let of = |name| failure.attribute(name).unwrap_or_default();
    let text = failure.text().filter(|text| !text.trim().is_empty()).unwrap_or_else(|| of("type"));
    let lines = text.lines().filter(|line| !line.starts_with("note: ")).take(LINES);
    lines.map(|line| format!("    {line}")).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(cases: &str) -> Report {
        let mut report = Report::default();
        report.add(&format!("<testsuites><testsuite>{cases}</testsuite></testsuites>")).unwrap();
        report
    }

    #[test]
    fn a_test_that_skips_itself_is_not_counted_as_passed() {
        let skipped =
            "<testcase name='a'><system-err>\nSKIPPED: needs root\n</system-err></testcase>";
        let mut report = parse(&format!("{skipped}{skipped}<testcase name='b'/>"));
        assert_eq!(report.counts(), "1 tests, 2 skipped");
        assert!(!report.forbid_skips(&["needs"]));
        assert_eq!(report.notes().next().unwrap(), "SKIPPED a: needs root");
        assert!(report.forbid_skips(&["another reason"]));
        assert_eq!(report.notes().next().unwrap(), "FAILED a\n    it skipped: needs root");
        assert_eq!(parse("<testcase name='b'/>").counts(), "1 tests");
    }

    #[test]
    fn skips_and_failures_are_found_in_the_output_of_cargo_test() {
        let mut report = Report::default();
        report.add_libtest(
            "test a ... ok\ntest b ... ok\ntest c ... FAILED\n\nsuccesses:\n\n\
             ---- b stdout ----\nSKIPPED: needs root\n",
        );
        assert_eq!(report.counts(), "2 tests, 1 skipped");
        let notes: Vec<_> = report.notes().collect();
        assert_eq!(notes, ["SKIPPED b: needs root", "FAILED c\n    its output is above"]);
    }

    #[test]
    fn a_failure_tells_its_cause() {
        let report = parse(
            "<testcase name='a'><failure type='test failure'>thread &apos;a&apos; panicked at x.rs:1:\n\
             left &lt; right\nnote: run with more</failure></testcase>\
             <testcase name='b'><failure type='test timeout'/></testcase>\
             <testcase name='c'/>",
        );
        let causes: Vec<String> = report.notes().collect();
        assert_eq!(
            causes,
            [
                "FAILED a\n    thread 'a' panicked at x.rs:1:\n    left < right",
                "FAILED b\n    test timeout"
            ]
        );
        assert_eq!(report.counts(), "3 tests");
    }

    #[test]
    fn a_test_that_passed_at_the_second_try_is_named() {
        let report =
            parse("<testcase name='a'><flakyFailure type='x'>late</flakyFailure></testcase>");
        assert_eq!(report.counts(), "1 tests, 1 flaky");
        assert_eq!(report.notes().collect::<Vec<_>>(), ["FLAKY a\n    late"]);
    }

    #[test]
    fn the_longest_come_first() {
        let report = parse("<testcase name='a' time='1.5'/><testcase name='b' time='20.0'/>");
        assert_eq!(report.longest().collect::<Vec<_>>(), [(20.0, "b"), (1.5, "a")]);
    }

    #[test]
    fn what_is_no_report_is_refused() {
        assert!(Report::default().add("").is_err());
    }
}
