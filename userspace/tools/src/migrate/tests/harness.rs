//! Runs `migrate` against a mock engine, and its script in a real shell. The command line's round
//! trip includes this file too.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use shoal_api::ServiceSpec;
use shoal_api::escape::is_control;
use shoal_stack::{HostContext, Project, Stack, Text};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixListener;

use super::{Args, run};

/// Lists what it has created, and refuses to create that again. Records the arguments of other
/// calls, and what it sees of the variable `EMPTY`. It knows no node, and fails for `FAIL`: a name,
/// or `ls`.
const SHOAL: &str = r#"#!/bin/sh
list="$CLUSTER/$1"
touch "$list"
if [ "$2" = ls ]; then [ "$FAIL" != ls ] && cat "$list"; exit; fi
printf '%s\000' "$@" ${EMPTY:+"EMPTY=$EMPTY"} '' >> "$CLUSTER/calls"
[ "$1" != node ] || exit
[ "$2" = create ] || exit 0
while [ "$1" != -- ]; do shift; done
[ "$2" != "$FAIL" ] && ! grep -Fqx -e "$2" "$list" && printf '%s\n' "$2" >> "$list"
"#;

/// One run of the script.
#[derive(Debug)]
pub struct Run {
    pub succeeded: bool,
    /// Its standard error.
    pub said: String,
    /// The arguments of each call of `shoal` but those that list.
    pub calls: Vec<Vec<String>>,
}

impl Run {
    /// The first operand of each call.
    pub fn names(&self) -> Vec<&str> {
        let names = self.calls.iter().map(|call| call.iter().skip_while(|it| *it != "--").nth(1));
        names.map(|name| name.unwrap().as_str()).collect()
    }
}

/// A temporary directory, with the output of `migrate` in `out`.
pub struct Moved(pub TempDir);

impl Moved {
    /// * `swarm` - the engine's lists, by the first component of their paths. `DOCKER-USER` lists
    ///   the host's rules.
    pub fn of(swarm: Value) -> Self {
        let moved = Self(tempfile::tempdir().unwrap());
        moved.migrate(swarm).unwrap();
        moved
    }

    pub fn migrate(&self, swarm: Value) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let sockets = tempfile::tempdir()?;
        let docker_socket = sockets.path().join("docker.sock");
        let rules = serde_json::from_value(swarm["DOCKER-USER"].clone()).unwrap_or_default();
        runtime.block_on(async {
            tokio::spawn(serve(UnixListener::bind(&docker_socket)?, swarm));
            run(Args { docker_socket, directory: self.out(), docker_user_rules: Some(rules) }).await
        })
    }

    pub fn out(&self) -> PathBuf {
        self.0.path().join("out")
    }

    pub fn script(&self) -> String {
        fs::read_to_string(self.out().join("commands.sh")).unwrap()
    }

    pub fn notes(&self) -> Vec<String> {
        let script = self.script();
        script.lines().filter_map(|line| line.strip_prefix("# - ")).map(str::to_owned).collect()
    }

    /// Writes the files of the secrets, as the user would.
    pub fn fetch_secrets(&self) {
        let script = self.script();
        let needs = script.lines().filter_map(|line| line.strip_prefix("need ./secrets/"));
        for file in needs.filter_map(|rest| rest.split(' ').next()) {
            fs::write(self.out().join("secrets").join(file), "hidden").unwrap();
        }
    }

    /// Runs the script on an empty cluster, and returns its calls of `shoal`.
    pub fn calls(&self) -> Vec<Vec<String>> {
        self.fetch_secrets();
        let run = self.run(&tempfile::tempdir().unwrap(), "");
        assert!(run.succeeded, "{run:?}\n{}", self.script());
        run.calls
    }

    /// * `cluster` - where `shoal` keeps what it has created.
    /// * `fail` - what `shoal` fails for.
    pub fn run(&self, cluster: &TempDir, fail: &str) -> Run {
        let bin = tempfile::tempdir().unwrap();
        fs::write(cluster.path().join("calls"), "").unwrap();
        // Not written by this process: another thread's child could inherit the descriptor, and
        // then the file cannot be executed.
        let prepare = "printf %s \"$1\" > \"$2/shoal\"; chmod +x \"$2/shoal\"; exec sh \"$3\"";
        let mut shell = Command::new("sh");
        shell.args(["-c", prepare, "sh", SHOAL]).arg(bin.path());
        shell.arg(self.out().join("commands.sh")).env("EMPTY", "of root");
        shell.env("PATH", format!("{}:/usr/bin:/bin", bin.path().display()));
        let output = shell.env("CLUSTER", cluster.path()).env("FAIL", fail).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_printable(&said);
        let calls = fs::read_to_string(cluster.path().join("calls")).unwrap();
        let words = |call: &str| call.split('\0').map(str::to_owned).collect();
        let calls = calls.split_terminator("\0\0").map(words).collect();
        Run { succeeded: output.status.success(), said, calls }
    }

    /// The stacks that the script deploys.
    pub fn stacks(&self) -> Vec<Stack> {
        let out = self.out();
        let outside = HostContext {
            directory: &out,
            profiles: &[],
            variable: &|_| None,
            read: &|path, _| fs::read(path),
        };
        let stack = |call: &Vec<String>| {
            let file = call.iter().find_map(|word| word.strip_prefix("--compose-file=")).unwrap();
            let text = Text { name: file.to_owned(), bytes: fs::read(out.join(file)).unwrap() };
            let name = file.trim_end_matches(".yml");
            assert!(call.iter().any(|word| word == name), "{call:?}");
            shoal_stack::check_name(name).unwrap();
            Project::read(&[text], &outside).unwrap().stack(name, &outside).unwrap()
        };
        self.calls().iter().filter(|call| call[0] == "stack").map(stack).collect()
    }

    /// Their services, by name.
    pub fn services(&self) -> BTreeMap<String, ServiceSpec> {
        let services = self.stacks().into_iter().flat_map(|stack| stack.services);
        services.map(|service| (service.spec.name.clone(), service.spec)).collect()
    }
}

async fn serve(listener: UnixListener, swarm: Value) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
        let list = head.split(['/', '?', ' ']).nth(2).unwrap();
        let body = swarm.get(list).map_or_else(|| "[]".to_owned(), Value::to_string);
        let status = if swarm[list].is_object() { "503 Unavailable" } else { "200 OK" };
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

pub fn assert_printable(text: &str) {
    assert!(!text.contains(|c| c != '\n' && is_control(c)), "{text:?}");
}
