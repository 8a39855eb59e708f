//! Stack files as people write them are deployed, updated and taken away: by Docker's own command,
//! and by `shoal stack`.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{Layer, Registry, saved};
use shoal_tests::lab::{CLIENT, checked, http, wait_for};
use shoal_tests::needs_root;

/// Each with the ports that it publishes.
const FILES: [(&str, &str, &[u16]); 10] = [
    ("web", include_str!("files/web.yml"), &[9001]),
    ("monitoring", include_str!("files/monitoring.yml"), &[9002, 9003]),
    ("proxy", include_str!("files/proxy.yml"), &[9004]),
    ("queue", include_str!("files/queue.yml"), &[9005]),
    ("jobs", include_str!("files/jobs.yml"), &[]),
    ("voting", include_str!("files/voting.yml"), &[9006, 9007]),
    ("names", include_str!("files/names.yml"), &[]),
    ("logs", include_str!("files/logs.yml"), &[9008]),
    ("shared", include_str!("files/shared.yml"), &[9009]),
    ("windows", include_str!("files/windows.yml"), &[9010]),
];

/// What the images serve: a port, or nothing until they are stopped, or nothing at all.
const IMAGES: [(&str, &str); 14] = [
    ("nginx:1.27", "80"),
    ("postgres:16", "5432"),
    ("prom/prometheus:v2.53.0", "9090"),
    ("prom/node-exporter:v1.8.1", "9100"),
    ("grafana/grafana:11.1.0", "3000"),
    ("traefik:v3.1", "80"),
    ("traefik/whoami:latest", "80"),
    ("jobs/worker:2", "wait"),
    ("rabbitmq:3.13-management", "15672"),
    ("shop/migrate:7", "end"),
    ("redis:alpine", "6379"),
    ("vote:before", "80"),
    ("elasticsearch:8.14.1", "9200"),
    ("fluent/fluentd:v1.17", "24224"),
];

/// What every image runs, whatever its command is.
const ENTRY: &[u8] = b"#!/bin/sh
case $SERVES in
end) exit 0 ;;
wait) exec sleep 1000 ;;
*) exec httpd -f -p $SERVES -h /www ;;
esac
";

fn push(registry: &Registry) -> Result<()> {
    let layer = Layer::default().busybox()?.file("entry", ENTRY).file("www/index.html", b"hello");
    let layer = layer.entry(tar::EntryType::Symlink, "bin/wget", "busybox", b"").bytes();
    for (name, serves) in IMAGES {
        let env = ["PATH=/bin".to_owned(), format!("SERVES={serves}")];
        let run = json!({ "Entrypoint": ["/entry"], "Env": env, "StopSignal": "SIGKILL" });
        registry.push(&saved(name, &run, std::slice::from_ref(&layer)), name)?;
    }
    Ok(())
}

/// One stack, and who brings it to the cluster.
struct Stack<'a> {
    cluster: &'a Cluster,
    registry: String,
    name: &'a str,
    ports: &'a [u16],
    program: PathBuf,
}

impl Stack<'_> {
    fn run(&self, release: &str, args: &[&str]) -> Result<String> {
        let program = self.program.display().to_string();
        let mut command: Command = self.cluster.lab.command("n1", &program);
        command.env("REGISTRY", &self.registry).env("RELEASE", release);
        let output = self.cluster.lab.output("n1", command.args(args))?;
        checked(&format!("{program} {}", args.join(" ")), &output)
    }

    /// Deploys a release and waits until it serves.
    fn deploy(&self, release: &str) -> Result<()> {
        let file = self.cluster.lab.dir().join(format!("{}.yml", self.name)).display().to_string();
        let mut deploy = vec!["stack", "deploy", "-c", &file, self.name];
        // A task that ends at once pauses its update, as in Docker, and `shoal` would tell.
        if self.name == "jobs" && self.program == self.cluster.lab.binary() {
            deploy.push("--detach");
        }
        self.run(release, &deploy)?;
        wait_for(&format!("{} {release}", self.name), Duration::from_secs(60), || {
            let columns = ["--format", "{{.ID}} {{.Name}} {{.Replicas}}", self.name];
            let listed = self.run("", &[&["stack", "services"][..], &columns].concat())?;
            let mut specs = String::new();
            for line in listed.lines() {
                let words: Vec<&str> = line.split(' ').collect();
                let (running, wanted) = words[2].split_once('/').context("two numbers")?;
                // One that ends is not there any more.
                ensure!(running == wanted || words[1] == "jobs_migrate", "{line}");
                let shown = ["inspect", "--format", "{{json .Spec}}", words[0]];
                specs += &self.run("", &[&["service"][..], &shown].concat())?;
            }
            ensure!(specs.contains(release), "no service is of {release}: {specs}");
            Ok(())
        })?;
        for port in self.ports {
            let addr = SocketAddr::new(self.cluster.lab.addr("n1").into(), *port);
            let ask = || http::get(addr, "/", Duration::from_secs(5));
            // `docker` does not wait for an update, which may be stopping the first release now.
            wait_for(&format!("port {port}"), Duration::from_secs(30), || {
                let answer = self.cluster.lab.inside(CLIENT, ask)??;
                ensure!(answer.trim() == "hello", "{answer}");
                Ok(())
            })?;
        }
        Ok(())
    }

    fn live(&self) -> Result<()> {
        self.deploy("first-release")?;
        self.deploy("second-release")?;
        self.run("", &["stack", "rm", self.name]).map(drop)
    }
}

#[test]
fn ten_stacks_of_different_kinds_come_change_and_go() {
    needs_root!();
    let mut cluster = Cluster::hosts("sf", 1);
    cluster.lab.set("SHOAL_INSECURE_REGISTRIES", "10.88.0.0/24");
    let addr = SocketAddr::new(cluster.lab.addr(CLIENT).into(), 5000);
    let registry = cluster.must(cluster.lab.inside(CLIENT, || {
        let registry = Registry::start_at(addr, false)?;
        push(&registry)?;
        anyhow::Ok(registry)
    }));
    let registry = cluster.must(registry);
    cluster.must(cluster.lab.form());
    cluster.shoal(&["network", "create", "shared"]);
    cluster.must(cluster.lab.shoal_with_input(
        "n1",
        &["config", "create", "shared-motd", "-"],
        "hi",
    ));
    let beside = [("db-password.txt", "hidden"), ("prometheus.conf", "x"), ("api.env", "A=b\n")];
    for (name, text) in beside {
        fs::write(cluster.lab.dir().join(name), text).unwrap();
    }
    for (name, text, _) in FILES {
        fs::write(cluster.lab.dir().join(format!("{name}.yml")), text).unwrap();
    }
    let before = objects(&cluster);
    for program in [PathBuf::from(crate::engine_api::DOCKER), cluster.lab.binary().to_owned()] {
        std::thread::scope(|scope| {
            let stacks = FILES.map(|(name, _, ports)| {
                let (registry, program) = (registry.addr.to_string(), program.clone());
                let stack = Stack { cluster: &cluster, registry, name, ports, program };
                scope.spawn(move || stack.live().with_context(|| format!("the stack {name}")))
            });
            for stack in stacks {
                cluster.must(stack.join().expect("it tells what is wrong"));
            }
        });
        assert_eq!(objects(&cluster), before, "nothing is left of them");
    }
}

/// Names of all that stacks are made of.
fn objects(cluster: &Cluster) -> BTreeSet<String> {
    let names = ["service", "network", "secret", "config"]
        .map(|kind| cluster.shoal(&[kind, "ls", "--format", "{{.Name}}"]));
    names.iter().flat_map(|names| names.lines()).map(str::to_owned).collect()
}
