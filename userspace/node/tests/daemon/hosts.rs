//! A lab's hosts, with the commands that tests of one daemon give again and again.
//!
//! Helpers panic, as assertions do; the daemons' logs are printed then.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use serde_json::Value;
use shoal_tests::lab::http::{self, Answer};
use shoal_tests::lab::{Lab, wait_for};

const SHOAL: &str = env!("CARGO_BIN_EXE_shoal");

/// Hosts `n1`, `n2`, … without daemons.
pub struct Hosts {
    pub lab: Lab,
}

/// Asks again until the answer is good.
#[track_caller]
pub fn until<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    must(wait_for(what, Duration::from_secs(20), || check().context("not so")))
}

#[track_caller]
fn must<T>(outcome: Result<T>) -> T {
    outcome.unwrap_or_else(|error| panic!("{error:#}"))
}

impl Hosts {
    pub fn new(count: usize) -> Self {
        static LABS: AtomicU32 = AtomicU32::new(0);
        let prefix = shoal_tests::unique(&format!("d{}", LABS.fetch_add(1, Ordering::Relaxed)));
        let lab = must(Lab::owned(&shoal_tests::root(), &prefix, count));
        Self { lab: lab.with_binary(SHOAL.into()) }
    }

    /// Runs a shell script on a host.
    pub fn sh(&self, host: &str, script: &str) -> String {
        must(self.lab.sh(host, script))
    }

    pub fn state(&self, host: &str) -> PathBuf {
        self.lab.state_dir(host)
    }

    /// An image that holds this binary, and the binary's path in it.
    pub fn image(&self) -> (String, String) {
        must(self.lab.image())
    }

    /// `shoal` with the socket of a host's daemon.
    pub fn command(&self, host: &str, arguments: &[&str]) -> Command {
        let mut command = self.lab.command(host, SHOAL);
        command.args(arguments);
        command
    }

    pub fn start(&self, host: &str) {
        self.start_with(host, &[]);
    }

    /// Starts a host's daemon with settings by the environment.
    pub fn start_with(&self, host: &str, settings: &[(&str, &str)]) {
        must(self.lab.start_with(host, settings));
        until("the daemon answers", || self.shoal(host, &["info"]).status.success().then_some(()));
    }

    /// Stderr of a daemon with these further flags, which must end with 1.
    pub fn fails_to_start(&self, host: &str, flags: &[&str]) -> String {
        failure(must(self.lab.output(host, self.lab.daemon_command(host).args(flags))), flags)
    }

    /// Ends a host's daemon by a signal and gives its exit code.
    pub fn stop(&self, host: &str, signal: Signal) -> Option<i32> {
        must(self.lab.stop(host, signal));
        self.ended(host)
    }

    /// Waits until a host's daemon has ended, and gives its exit code.
    pub fn ended(&self, host: &str) -> Option<i32> {
        must(self.lab.exit_status(host)).code()
    }

    pub fn shoal(&self, host: &str, arguments: &[&str]) -> Output {
        must(self.lab.shoal_output(host, arguments))
    }

    /// Stdout of a command that must succeed.
    pub fn ok(&self, host: &str, arguments: &[&str]) -> String {
        let output = self.shoal(host, arguments);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {stderr}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// Stderr of a command that must fail with 1.
    pub fn fails(&self, host: &str, arguments: &[&str]) -> String {
        failure(self.shoal(host, arguments), arguments)
    }

    pub fn info(&self, host: &str) -> Value {
        serde_json::from_str(&self.ok(host, &["info", "--format", "json"])).expect("JSON")
    }

    pub fn lines(&self, host: &str, arguments: &[&str]) -> Vec<Value> {
        let text = self.ok(host, arguments);
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    /// `shoal` with a text on its stdin.
    pub fn tell(&self, host: &str, arguments: &[&str], text: &str) -> Output {
        let mut command = self.command(host, arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it is built");
        let mut stdin = child.stdin.take().expect("it is piped");
        // One that fails early does not read it.
        let _ = stdin.write_all(text.as_bytes());
        drop(stdin);
        child.wait_with_output().expect("it is our child")
    }

    /// What `shoal join` wants.
    pub fn token(&self, host: &str, role: &str) -> String {
        self.ok(host, &["join-token", "-q", role]).trim().to_owned()
    }

    /// Three hosts of one cluster, all managers.
    pub fn managers() -> Self {
        let hosts = Self::new(3);
        must(hosts.lab.form());
        hosts.until_managers("n1", 3);
        hosts
    }

    /// Waits until that many managers lead or are reached, by one of them.
    pub fn until_managers(&self, host: &str, count: usize) {
        until(&format!("{count} managers take part by {host}"), || {
            let output = self.shoal(host, &["node", "ls", "--format", "json"]);
            let text = String::from_utf8(output.stdout).expect("UTF-8");
            let part = |line: &&str| line.contains("\"Leader\"") || line.contains("\"Reachable\"");
            (text.lines().filter(part).count() == count).then_some(())
        });
    }

    /// Two hosts of one cluster: `n1` its manager, `n2` as said.
    pub fn pair(role: &str) -> Self {
        let hosts = Self::new(2);
        hosts.start("n1");
        hosts.start("n2");
        hosts.ok("n1", &["init"]);
        let token = hosts.token("n1", role);
        let joined = hosts.ok("n2", &["join", "--token", &token, "10.88.0.1"]);
        assert_eq!(joined, format!("This node joined a swarm as a {role}.\n"));
        hosts.until_ready(2);
        hosts
    }

    pub fn nodes(&self, host: &str) -> Vec<Value> {
        self.lines(host, &["node", "ls", "--format", "json"])
    }

    /// Waits until that many nodes are ready, by `n1`.
    pub fn until_ready(&self, count: usize) {
        until("the nodes are ready", || {
            let output = self.shoal("n1", &["node", "ls", "--format", "json"]);
            let text = String::from_utf8(output.stdout).expect("UTF-8");
            let ready = |line: &&str| line.contains("\"Ready\"");
            (text.lines().filter(ready).count() == count).then_some(())
        });
    }

    /// This node's half of `shoal info`.
    pub fn swarm(&self, host: &str) -> Value {
        self.info(host)["Swarm"].clone()
    }

    pub fn is(&self, host: &str, state: &str) -> bool {
        self.swarm(host)["LocalNodeState"] == state
    }

    /// A node that is in no cluster has nothing of one, on the disk or in the kernel.
    pub fn assert_untouched(&self, host: &str) {
        assert_eq!(self.swarm(host)["LocalNodeState"], "inactive");
        for name in ["node.json", "certificates", "raft", "managers.json"] {
            assert!(!self.state(host).join(name).exists(), "{name} is left");
        }
        let links = self.sh(host, "ip -o link");
        for trace in ["vxlan", "shoal", "xdp"] {
            assert!(!links.contains(trace), "{trace} in {links}");
        }
    }

    /// A service that answers on port 8080 of every node.
    pub fn serve_web(&self, replicas: &str) {
        let (image, shoal) = self.image();
        let web = [
            "service",
            "create",
            "--name",
            "web",
            "--replicas",
            replicas,
            "-p",
            "8080:80",
            "--update-monitor",
            "0s",
        ];
        self.ok("n1", &[&web[..], &[&image, &shoal, "responder"]].concat());
    }

    /// Running tasks of `web`, as a manager tells them.
    pub fn tasks(&self, host: &str) -> Vec<Value> {
        let output = self.shoal(host, &["service", "ps", "web", "--format", "json"]);
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        let tasks = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        tasks.filter(|task| task["State"] == "running").collect()
    }

    /// Asks `GET /` of an address from inside a host.
    pub fn get(&self, host: &str, address: &str) -> Result<Answer> {
        let address = address.parse()?;
        self.lab.inside(host, || http::ask(address, Duration::from_secs(2)))?
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.lab.nodes().iter().for_each(|host| eprintln!("{}", self.lab.log_tail(host)));
        }
    }
}

/// Stderr of a command that must have failed with 1.
fn failure(output: Output, arguments: &[&str]) -> String {
    let stderr = String::from_utf8(output.stderr).expect("UTF-8");
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {stderr}");
    stderr
}
