//! Health checks, as a task's spec or image defines them.
//!
//! A task is in the rings and names of its networks while it is `RUNNING`. It becomes that with the
//! first check that succeeds, and fails when as many in a row as the spec says do not; so does its
//! container in Docker. What a check says is the task's: here is only when, and what follows.
//!
//! Docker asks for the first time when the interval is over. Until then this asks more often, and
//! takes successes only: a task that is ready in a second serves in a second. An early success does
//! not count while the task is initialising, because Docker would not have seen it.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use prost::Message;
use shoal_api::{HealthCheckResult, HealthConfig};
use tokio::time::{Instant, sleep_until, timeout};

use crate::observations::{Observer, now_ns};
use crate::{ExecutorError, Ran, Runner};

/// Delay before the first check; it doubles up to the start interval.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(100);
/// Docker's interval and timeout.
const INTERVAL: Duration = Duration::from_secs(30);
/// Docker's interval until the first success.
const START_INTERVAL: Duration = Duration::from_secs(5);
/// Failures in a row that make a task unhealthy: Docker's number.
const RETRIES: u64 = 3;
/// Characters of a check's output that a task's error has room for: the last ones, where most
/// programs say what is wrong.
const OUTPUT_MAX: usize = 200;
/// Exit codes of a command that is not executable or not found.
const CANNOT_RUN: [i32; 2] = [126, 127];

/// A task that does not pass its checks any more.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unhealthy container: {0}")]
pub struct Unhealthy(String);

/// When a task is checked, and what follows. Times are those since its start.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Schedule {
    interval: Duration,
    retries: u64,
    /// Failures before it do not count.
    grace: Duration,
    start_interval: Duration,
    /// When Docker would check for the first time.
    dockers_first: Duration,
    /// Failures in a row that count.
    failures: u64,
    /// Delay before the next check while none succeeded; `None` from the first success on.
    delay: Option<Duration>,
}

impl Schedule {
    fn of(config: &HealthConfig) -> Self {
        let interval = or(config.interval_ns, INTERVAL);
        let start_interval = or(config.start_interval_ns, START_INTERVAL).min(interval);
        Self {
            interval,
            retries: if config.retries == 0 { RETRIES } else { config.retries },
            grace: interval.max(Duration::from_nanos(config.start_period_ns)),
            start_interval,
            dockers_first: if config.start_period_ns == 0 { interval } else { start_interval },
            failures: 0,
            delay: Some(FIRST_CHECK_DELAY.min(interval)),
        }
    }

    /// When the first check is due.
    fn first(&self) -> Duration {
        self.delay.unwrap_or(self.interval)
    }

    /// Takes a check's result, and says when the next one is due; `None` once the task is
    /// unhealthy.
    fn note(&mut self, passed: bool, now: Duration) -> Option<Duration> {
        if passed {
            (self.failures, self.delay) = (0, None);
            return Some(now + self.interval);
        }
        if let Some(delay) = &mut self.delay
            && now < self.grace
        {
            *delay = (*delay * 2).min(self.start_interval);
            return Some((now + *delay).min(self.grace));
        }
        self.failures += 1;
        (self.failures < self.retries).then_some(now + self.interval)
    }
}

/// File in a task's directory with its check: a [`HealthConfig`] of the service's words and the
/// image's.
const KEPT: &str = "health";

/// Keeps a task's check for the next daemon.
pub(crate) fn keep(task_dir: &Path, config: Option<HealthConfig>) -> io::Result<()> {
    fs::write(task_dir.join(KEPT), config.unwrap_or_default().encode_to_vec())
}

/// A task's check, as it was kept.
pub fn kept(task_dir: &Path) -> Option<HealthConfig> {
    HealthConfig::decode(&*fs::read(task_dir.join(KEPT)).ok()?).ok()
}

/// Nanoseconds, of which none mean the default.
fn or(ns: u64, default: Duration) -> Duration {
    if ns == 0 { default } else { Duration::from_nanos(ns) }
}

/// The command of a spec's check; `None` where there is none.
fn command(config: &HealthConfig) -> Option<Vec<String>> {
    match config.test.split_first()? {
        (kind, command) if kind == "CMD" => Some(command.to_vec()),
        (kind, command) if kind == "CMD-SHELL" => {
            let shell = ["/bin/sh", "-c"].map(str::to_owned);
            Some(shell.into_iter().chain(command.to_vec()).collect())
        }
        _ => None,
    }
}

/// The checks of one running task.
pub struct Monitor {
    command: Vec<String>,
    timeout: Duration,
    runner: Box<dyn Runner>,
    observer: Observer,
    schedule: Schedule,
    started: Instant,
    /// When the task is checked next, after its start.
    next: Duration,
}

impl Monitor {
    /// `None` where the spec has no check.
    ///
    /// * `adopted` - the task was healthy under an earlier daemon.
    pub fn of(
        config: &HealthConfig,
        runner: Box<dyn Runner>,
        observer: Observer,
        adopted: bool,
    ) -> Option<Self> {
        let command = command(config)?;
        let mut schedule = Schedule::of(config);
        if adopted {
            (schedule.delay, schedule.dockers_first) = (None, Duration::ZERO);
        }
        Some(Self {
            command,
            timeout: or(config.timeout_ns, INTERVAL),
            runner,
            observer,
            next: schedule.first(),
            schedule,
            started: Instant::now(),
        })
    }

    /// Waits for the first check that succeeds.
    ///
    /// * `failing` - gets each failure that a slow start does not explain.
    /// * `is_initialising` - is called after each success that comes earlier than in Docker.
    ///
    /// # Errors
    /// The check has failed more often than its retries allow.
    pub async fn healthy(
        &mut self,
        failing: impl Fn(String),
        is_initialising: impl Fn() -> bool,
    ) -> Result<(), Unhealthy> {
        loop {
            let before = self.schedule.clone();
            let failure = self.ask().await?;
            let (now, until) = (self.started.elapsed(), before.dockers_first);
            match failure {
                Some((code, cause)) if self.schedule.failures > 0 || CANNOT_RUN.contains(&code) => {
                    failing(cause);
                }
                Some(_) => {}
                None if now < until && is_initialising() => {
                    self.schedule = before;
                    self.next = self.schedule.note(false, now).map_or(until, |it| it.min(until));
                }
                None => return Ok(()),
            }
        }
    }

    /// Waits until a task that was healthy is so no more.
    pub async fn unhealthy(&mut self) -> Unhealthy {
        loop {
            if let Err(unhealthy) = self.ask().await {
                return unhealthy;
            }
        }
    }

    /// The next check, when its time has come: exit code and cause if it failed. May be dropped:
    /// then it is made again.
    async fn ask(&mut self) -> Result<Option<(i32, String)>, Unhealthy> {
        sleep_until(self.started + self.next).await;
        let start_ns = now_ns();
        let (code, output) = match timeout(self.timeout, self.runner.run(&self.command)).await {
            Ok(Ok(Ran { code, output })) => (Some(code), output),
            Ok(Err(ExecutorError(error))) => (None, format!("health check failed: {error}")),
            Err(_) => (None, format!("health check exceeded timeout ({:?})", self.timeout)),
        };
        let passed = code == Some(0);
        let next = self.schedule.note(passed, self.started.elapsed());
        let exit_code = code.unwrap_or(-1);
        let result =
            HealthCheckResult { start_ns, end_ns: now_ns(), exit_code, output: output.clone() };
        self.observer.checked(result, self.schedule.failures);
        let cause = match code {
            Some(code) => {
                format!("health check exited with code {code}: {}", end_of(output.trim()))
            }
            None => output,
        };
        self.next = next.ok_or_else(|| Unhealthy(cause.clone()))?;
        Ok((!passed).then_some((exit_code, cause)))
    }
}

fn end_of(output: &str) -> String {
    match output.char_indices().rev().nth(OUTPUT_MAX - 1) {
        Some((at, _)) if at > 0 => format!("…{}", &output[at..]),
        _ => output.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;

    use super::*;
    use crate::observations::Observations;

    fn config(start_period: u64) -> HealthConfig {
        HealthConfig {
            test: vec!["CMD-SHELL".into(), "ask".into()],
            interval_ns: 10_000_000_000,
            start_period_ns: start_period * 1_000_000_000,
            ..HealthConfig::default()
        }
    }

    /// When a task is checked that passes from `ready` until `broken`, in milliseconds, and when it
    /// counts as unhealthy.
    fn checks(start_period: u64, [ready, broken]: [u128; 2]) -> (Vec<u128>, Option<u128>) {
        let mut schedule = Schedule::of(&config(start_period));
        let (mut now, mut checks) = (schedule.first(), Vec::new());
        while now < Duration::from_secs(200) {
            let passed = (ready..broken).contains(&now.as_millis());
            match schedule.note(passed, now) {
                Some(next) => checks.push(std::mem::replace(&mut now, next).as_millis()),
                None => return (checks, Some(now.as_millis())),
            }
        }
        (checks, None)
    }

    #[test]
    fn a_task_that_is_ready_soon_is_found_so_soon() {
        let (checks, unhealthy) = checks(0, [1_000, u128::MAX]);
        assert_eq!(checks[..6], [100, 300, 700, 1_500, 11_500, 21_500]);
        assert_eq!(unhealthy, None);
    }

    #[test]
    fn failures_count_from_the_first_interval_or_the_end_of_the_start_period_on() {
        let never = [u128::MAX; 2];
        assert_eq!(checks(0, never).1, Some(30_000));
        assert_eq!(checks(60, never).1, Some(80_000));
    }

    #[test]
    fn a_healthy_task_fails_after_three_failures_in_a_row() {
        assert_eq!(checks(60, [0, 45_000]).1, Some(70_100), "at 50.1, 60.1 and 70.1 s");
    }

    /// Answers as often as it says, then never.
    struct Answers(std::sync::atomic::AtomicU64);

    #[async_trait]
    impl Runner for Answers {
        async fn writes_to(&self) -> Result<Vec<std::path::PathBuf>, ExecutorError> {
            Ok(Vec::new())
        }

        async fn run(&self, command: &[String]) -> Result<Ran, ExecutorError> {
            assert_eq!(command, ["/bin/sh", "-c", "ask"]);
            match self.0.fetch_sub(1, std::sync::atomic::Ordering::Relaxed) {
                0 => std::future::pending().await,
                1 => Ok(Ran { code: 0, output: String::new() }),
                _ => Ok(Ran { code: 7, output: "not yet\n".into() }),
            }
        }
    }

    #[tokio::test]
    async fn what_a_check_says_is_told_and_one_that_hangs_has_failed() {
        let config = HealthConfig {
            interval_ns: 1_000_000,
            timeout_ns: 20_000_000,
            retries: 1,
            ..config(1)
        };
        let observed = Observations::default();
        let monitor = |answers: u64| {
            let runner = Box::new(Answers(answers.into()));
            Monitor::of(&config, runner, observed.observer("t"), false).expect("there is a check")
        };
        let mut healthy = monitor(3);
        healthy.healthy(drop, || false).await.expect("its failures did not count yet");
        let text = "unhealthy container: health check exceeded timeout (20ms)";
        assert_eq!(healthy.unhealthy().await.to_string(), text);
        let details = observed.get("t");
        let codes: Vec<i32> = details.checks.iter().map(|check| check.exit_code).collect();
        assert_eq!((codes, details.failing_streak), (vec![7, 7, 0, -1], 1));
        assert_eq!(details.checks[0].output, "not yet\n");
        let mut adopted = monitor(9);
        adopted.schedule.delay = None;
        let text = "unhealthy container: health check exited with code 7: not yet";
        assert_eq!(adopted.unhealthy().await.to_string(), text);
    }

    #[test]
    fn no_check_is_asked_for_in_two_ways() {
        for test in [&[][..], &["NONE"]] {
            let test = test.iter().map(|word| (*word).to_owned()).collect();
            assert_eq!(command(&HealthConfig { test, ..HealthConfig::default() }), None);
        }
    }

    #[test]
    fn of_long_output_the_end_is_told() {
        assert_eq!(end_of("short"), "short");
        let exact = "é".repeat(OUTPUT_MAX);
        assert_eq!(end_of(&exact), exact);
        let told = end_of(&format!("{}refused", "x".repeat(500)));
        assert!(told.starts_with("…x") && told.ends_with("refused"), "{told}");
        assert_eq!(told.chars().count(), OUTPUT_MAX + 1);
    }

    struct Passes;

    #[async_trait]
    impl Runner for Passes {
        async fn writes_to(&self) -> Result<Vec<std::path::PathBuf>, ExecutorError> {
            Ok(Vec::new())
        }

        async fn run(&self, _: &[String]) -> Result<Ran, ExecutorError> {
            Ok(Ran { code: 0, output: String::new() })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_initialising_task_is_healthy_no_earlier_than_in_docker_and_no_later() {
        let observed = Observations::default();
        // The start period, the end of the initialisation, and when the task counts as healthy.
        for (start_period, end, expected) in [(0, 0, 0), (0, 2, 3), (0, 99, 10), (60, 99, 5)] {
            let (config, observer) = (config(start_period), observed.observer("t"));
            let mut monitor = Monitor::of(&config, Box::new(Passes), observer, false).unwrap();
            let began = Instant::now();
            monitor.healthy(drop, || began.elapsed().as_secs() < end).await.unwrap();
            assert_eq!(began.elapsed().as_secs(), expected, "{start_period} {end}");
        }
    }
}
