//! Helpers of end-to-end tests: a cluster, a service, questions from the client.
//!
//! Helpers panic, as assertions do, and print the daemons' logs first.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::lab::asker::TIMEOUT;
use crate::lab::http::{self, Answer};
use crate::lab::tasks::Task;
use crate::lab::underlay::Underlay;
use crate::lab::{CLIENT, Lab, cloud};
use crate::{root, unique};

/// A running cluster; it ends with this value, after a look at every checksum counter.
pub struct Cluster {
    /// Its hosts.
    pub lab: Lab,
}

impl Cluster {
    /// Brings up `nodes` hosts with their daemons as one cluster of managers.
    ///
    /// # Panics
    /// There is no `shoal` binary, or the cluster does not form.
    pub fn up(letter: &str, nodes: usize) -> Self {
        Self::up_with(letter, nodes, 0)
    }

    /// Brings up hosts as one cluster, managers first.
    ///
    /// # Panics
    /// There is no `shoal` binary, or the cluster does not form.
    pub fn up_with(letter: &str, managers: usize, workers: usize) -> Self {
        let cluster = Self::hosts(letter, managers + workers);
        cluster.must(cluster.lab.form_with(managers, workers));
        cluster
    }

    /// Makes hosts without starting anything on them.
    ///
    /// # Panics
    /// The kernel refuses.
    pub fn hosts(letter: &str, nodes: usize) -> Self {
        let binary = std::env::var_os("SHOAL_BINARY")
            .map_or_else(|| root().join("target/debug/shoal"), PathBuf::from);
        let mut lab = Lab::owned(&root(), &unique(letter), nodes).expect("root can make a lab");
        lab.add_firewalls().expect("nft is installed");
        if let Ok(name) = std::env::var(cloud::VARIABLE) {
            name.parse().and_then(|it| lab.use_underlay(it)).expect("the lab has this cloud");
        }
        Self { lab: lab.with_binary(binary) }
    }

    /// Makes hosts on another network than the LAN, without starting anything on them.
    ///
    /// # Panics
    /// The kernel refuses, or a tool is missing.
    pub fn hosts_on(letter: &str, nodes: usize, underlay: Underlay) -> Self {
        let mut cluster = Self::hosts(letter, nodes);
        cluster.lab.use_underlay(underlay).expect("the lab has its tools");
        cluster
    }

    /// Runs `shoal` against the daemon of `n1` and gives what it printed.
    ///
    /// # Panics
    /// The command fails.
    pub fn shoal(&self, args: &[&str]) -> String {
        self.must(self.lab.shoal("n1", args))
    }

    /// Creates a service of responders and waits until it converged.
    ///
    /// # Panics
    /// It cannot be created.
    pub fn create(&self, name: &str, replicas: usize, publish: &str, responder: &[&str]) {
        let (image, binary) = self.must(self.lab.image());
        let replicas = replicas.to_string();
        // Convergence is enough: what the tasks do later is the test's own affair.
        let monitor = ["--update-monitor", "0s"];
        let create = ["service", "create", "--name", name, "--replicas", &replicas, "-p", publish];
        let task = [&image, &binary, "responder", "--port", "80"];
        self.shoal(&[create.as_slice(), &monitor, &task, responder].concat());
    }

    /// Creates a service of responders with these flags, and gives its tasks.
    ///
    /// # Panics
    /// It cannot be created.
    pub fn responders(&self, name: &str, flags: &[&str]) -> Vec<Task> {
        let (image, binary) = self.must(self.lab.image());
        self.service(name, flags, &[&image, &binary, "responder", "--udp"])
    }

    /// The same with tasks that sleep, and have the machine's own tools.
    ///
    /// # Panics
    /// It cannot be created.
    pub fn shells(&self, name: &str, flags: &[&str]) -> Vec<Task> {
        self.service(name, flags, &[self.lab.image_of_tools(), "sleep", "1d"])
    }

    /// Runs a Bash script as a user of a host, in the lab's directory. It has the functions of
    /// `cluster/assertions.sh`.
    ///
    /// # Panics
    /// One of its commands fails.
    pub fn script(&self, host: &str, variables: &[(&str, &str)], script: &str) {
        let mut bash = self.lab.command(host, "bash");
        bash.current_dir(self.lab.dir()).envs(variables.iter().copied());
        bash.args(["-euxc", &[include_str!("cluster/assertions.sh"), script].concat()]);
        self.must(
            self.lab.output(host, &mut bash).and_then(|it| crate::lab::checked("the script", &it)),
        );
    }

    fn service(&self, name: &str, flags: &[&str], task: &[&str]) -> Vec<Task> {
        let create = ["service", "create", "--quiet", "--name", name, "--update-monitor", "0s"];
        self.shoal(&[&create[..], flags, task].concat());
        let mut tasks = self.lab.tasks();
        tasks.retain(|task| task.name.split('.').next() == Some(name));
        assert!(!tasks.is_empty(), "{name} has no tasks");
        tasks
    }

    /// Asks a host's port from the client `times` times, each on a new connection: by IPv4 and by
    /// IPv6 in turn.
    pub fn ask(&self, host: &str, port: u16, times: usize) -> Vec<Result<Answer>> {
        let addresses = self.lab.public_addrs(host).into_iter().cycle().take(times);
        let ask = |address| http::ask(SocketAddr::new(address, port), TIMEOUT);
        self.must(self.lab.inside(CLIENT, || addresses.map(ask).collect::<Vec<_>>()))
    }

    /// The tasks that answer `times` requests to a host's port, all of which must be answered.
    ///
    /// # Panics
    /// A request fails, or a task sees another client than the client.
    pub fn answering(&self, host: &str, port: u16, times: usize) -> BTreeSet<String> {
        let clients = self.lab.public_addrs(CLIENT).into_iter().cycle();
        let answers =
            self.ask(host, port, times).into_iter().zip(clients).map(|(answer, client)| {
                let answer = self.must(answer);
                assert_eq!(answer.client.ip(), client, "through {host}");
                answer.task
            });
        answers.collect()
    }

    /// Name of the host that leads, as `host` knows it.
    ///
    /// # Errors
    /// Nobody leads.
    pub fn leader(&self, host: &str) -> Result<String> {
        let nodes = self.lab.shoal_json(host, &["node", "ls", "--format", "json"])?;
        let leader = nodes.iter().find(|node| node["ManagerStatus"] == "Leader");
        let leader = leader.with_context(|| format!("nobody leads: {nodes:?}"))?;
        Ok(leader["Hostname"].as_str().unwrap_or_default().to_owned())
    }

    /// Polls until `condition` holds.
    ///
    /// # Panics
    /// The deadline passes.
    pub fn wait<T>(&self, what: &str, seconds: u64, condition: impl FnMut() -> Result<T>) -> T {
        self.must(crate::lab::wait_for(what, Duration::from_secs(seconds), condition))
    }

    /// Takes the value, or prints the daemons' logs and panics.
    ///
    /// # Panics
    /// There is no value.
    pub fn must<T>(&self, outcome: Result<T>) -> T {
        outcome.unwrap_or_else(|error| {
            for host in self.lab.nodes() {
                eprintln!("{}", self.lab.log_tail(&host));
            }
            panic!("{error:#}");
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.must(self.lab.check_checksums());
        }
    }
}
