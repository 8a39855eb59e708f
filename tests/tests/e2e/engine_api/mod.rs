//! Debian's own `docker` command against a daemon: a cluster from its beginning to its end.

mod clients;
pub mod compose;
mod limits;
mod mask;
mod moved;
mod remote;
mod schema;
mod stock;
mod tools;
mod tutorial;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use anyhow::{Context as _, Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{Layer, saved};
use shoal_tests::lab::checked;
use shoal_tests::lab::engine::IMAGE;
use shoal_tests::{needs_root, root};
use tar::EntryType;

/// Debian's command. Newer ones take no directory of a node for an image of a stack.
pub const DOCKER: &str = "/usr/bin/docker";

/// The CLI under test: the suite `clients` puts the newest one first in `PATH`.
pub(crate) fn client() -> &'static str {
    if std::env::var_os("SHOAL_NEWEST_CLIENTS").is_some() { "docker" } else { DOCKER }
}

/// A directory with these packages for Python; the first run fetches them.
fn from_pypi(packages: &[&str]) -> Result<PathBuf> {
    let directory = root().join("target").join(packages[0]);
    if !directory.exists() {
        let begun = tempfile::tempdir_in(root().join("target"))?;
        let mut pip = Command::new("pip3");
        pip.args(["install", "--quiet", "--disable-pip-version-check", "--no-compile", "--target"]);
        let output = pip.arg(begun.path()).args(packages).output().context("cannot run pip3")?;
        checked("pip3 install", &output)?;
        std::fs::rename(begun.keep(), &directory)?;
    }
    Ok(directory)
}

/// Makes an archive of [`IMAGE`], which has a small shell.
fn archive(cluster: &Cluster) -> String {
    let layer = cluster.must(Layer::default().busybox());
    let tools = ["ping", "true"];
    let layer = tools.iter().fold(layer, |layer, tool| {
        layer.entry(EntryType::Symlink, &format!("bin/{tool}"), "busybox", b"")
    });
    let file = cluster.lab.dir().join("busybox.tar");
    std::fs::write(&file, saved(IMAGE, &serde_json::json!({}), &[layer.bytes()])).unwrap();
    file.display().to_string()
}

/// Gives a host's daemon the image, unless its engine has it already.
pub fn image(cluster: &Cluster, host: &str) -> String {
    if !cluster.lab.has_engines() {
        let load = ["image", "load", "--input", &archive(cluster)];
        cluster.must(cluster.lab.shoal(host, &load));
    }
    IMAGE.to_owned()
}

/// Gives it to a host's engine.
fn load(cluster: &Cluster, host: &str) {
    cluster.must(cluster.lab.docker(host, &["load", "--input", &archive(cluster)]));
}

/// `docker` as a user of the first host runs it, whose engine is the daemon.
struct Docker<'a> {
    cluster: &'a Cluster,
}

impl Docker<'_> {
    fn output(&self, args: &[&str], input: &str) -> Result<Output> {
        let mut command = self.cluster.lab.command("n1", client());
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn()?;
        child.stdin.take().unwrap().write_all(input.as_bytes())?;
        Ok(child.wait_with_output()?)
    }

    fn try_run(&self, args: &[&str]) -> Result<String> {
        checked(&format!("docker {}", args.join(" ")), &self.output(args, "")?)
    }

    /// What a command prints, which must succeed.
    fn run(&self, args: &[&str]) -> String {
        self.cluster.must(self.try_run(args)).trim_end().to_owned()
    }

    fn run_with(&self, args: &[&str], input: &str) -> String {
        let output = self.cluster.must(self.output(args, input));
        self.cluster.must(checked(&args.join(" "), &output)).trim_end().to_owned()
    }

    /// What a command says that must fail.
    fn refused(&self, args: &[&str]) -> String {
        let output = self.cluster.must(self.output(args, ""));
        assert!(!output.status.success(), "docker {}: {output:?}", args.join(" "));
        String::from_utf8_lossy(&output.stderr).trim_end().to_owned()
    }
}

#[test]
fn dockers_own_command_runs_a_cluster_from_its_beginning_to_its_end() {
    needs_root!();
    let cluster = Cluster::hosts("ea", 1);
    cluster.must(cluster.lab.start("n1"));
    let docker = Docker { cluster: &cluster };

    let none = docker.refused(&["service", "ls"]);
    assert!(none.contains("This node is not a swarm manager. Use \"docker swarm init\""), "{none}");
    let made = docker.run(&["swarm", "init"]);
    assert!(made.starts_with("Swarm initialized: current node ("), "{made}");
    assert!(made.contains("docker swarm join --token SWMTKN-1-"), "{made}");
    let state = "{{.Swarm.LocalNodeState}} {{.Swarm.Managers}} {{.Swarm.Nodes}}";
    assert_eq!(docker.run(&["info", "--format", state]), "active 1 1");
    assert!(docker.run(&["info"]).contains("  Is Manager: true"));
    let nodes = "{{.Hostname}} {{.Status}} {{.Availability}} {{.ManagerStatus}} {{.TLSStatus}}";
    assert_eq!(docker.run(&["node", "ls", "--format", nodes]), "n1 Ready Active Leader Ready");
    assert!(docker.run(&["node", "inspect", "--pretty", "self"]).contains("n1"));

    services(&docker);
    stack(&docker);

    if !cluster.lab.has_engines() {
        let image = image(&cluster, "n1");
        let removed = docker.run(&["rmi", &image]);
        assert!(removed.starts_with("Untagged: ") && removed.contains("Deleted: "), "{removed}");
        assert_eq!(docker.run(&["images", "--quiet"]), "");
    }

    let last = docker.refused(&["swarm", "leave"]);
    assert!(last.contains("Removing the last manager erases all current state"), "{last}");
    assert_eq!(docker.run(&["swarm", "leave", "--force"]), "Node left the swarm.");
}

fn services(docker: &Docker<'_>) {
    let cluster = docker.cluster;
    let (image, binary) = cluster.must(cluster.lab.image());
    docker.run(&["network", "create", "--driver", "overlay", "back"]);
    docker.run_with(&["secret", "create", "key", "-"], "hidden");
    docker.run_with(&["config", "create", "motd", "-"], "hello");
    let create = ["service", "create", "--quiet", "--no-resolve-image", "--name", "web"];
    let flags = ["--replicas", "2", "--network", "back", "--secret", "key", "--config", "motd"];
    let ports = ["--publish", "8080:80", "--update-monitor", "1s", "--label", "tier=front"];
    let task = [image.as_str(), &binary, "responder", "--port", "80"];
    docker.run(&[create.as_slice(), &flags, &ports, &task].concat());
    let tasks = cluster.answering("n1", 8080, 40);
    assert_eq!(tasks, ["web.1".to_owned(), "web.2".to_owned()].into());

    let ids = docker.run(&["service", "ps", "--quiet", "web"]);
    let networks = "{{range .NetworksAttachments}}{{.Network.Spec.Name}} {{end}}";
    let inspect = ["inspect", "--type", "task", "--format", networks, ids.lines().next().unwrap()];
    assert_eq!(docker.run(&inspect), "back", "a proxy finds only addresses that answer it");

    let started = ["events", "--since", "1h", "--until", "0s", "--filter", "event=start"];
    let format = r#"{{.Type}} {{index .Actor.Attributes "com.docker.swarm.service.name"}}"#;
    cluster.wait("both tasks' events", 10, || {
        let told = docker.run(&[started.as_slice(), &["--format", format]].concat());
        ensure!(told == "container web\ncontainer web", "{told}");
        Ok(())
    });

    let columns = "{{.Name}} {{.Mode}} {{.Replicas}} {{.Ports}}";
    let listed = || docker.run(&["service", "ls", "--format", columns]);
    assert_eq!(listed(), "web replicated 2/2 *:8080->80/tcp");
    let tasks =
        docker.run(&["service", "ps", "--format", "{{.Name}} {{.Node}} {{.DesiredState}}", "web"]);
    assert_eq!(tasks, "web.1 n1 Running\nweb.2 n1 Running");
    assert_eq!(docker.run(&["node", "ps", "--quiet"]).lines().count(), 2);
    let pretty = docker.run(&["service", "inspect", "--pretty", "web"]);
    assert!(pretty.contains(" Replicas:\t2") && pretty.contains("tier=front"), "{pretty}");
    assert!(docker.run(&["network", "ls"]).contains("back"));
    let verbose = ["network", "inspect", "--verbose", "--format"];
    let members =
        "{{len .Services.web.Tasks}} {{.Services.web.VIP}} {{range .Peers}}{{.IP}}{{end}}";
    let members = docker.run(&[verbose.as_slice(), &[members, "back"]].concat());
    assert!(members.starts_with("2 10.") && members.ends_with(" 10.88.0.1"), "{members}");
    assert_eq!(docker.run(&["secret", "ls", "--format", "{{.Name}}"]), "key");
    let data = docker.run(&["config", "inspect", "--pretty", "motd"]);
    assert!(data.ends_with("hello"), "{data}");
    let used = docker.refused(&["secret", "rm", "key"]);
    assert!(used.contains("secret 'key' is in use by the following service: web"), "{used}");

    docker.run(&["service", "scale", "web=3"]);
    assert_eq!(listed(), "web replicated 3/3 *:8080->80/tcp");
    docker.run(&["service", "update", "--quiet", "--env-add", "A=b", "web"]);
    let env = "{{.Spec.TaskTemplate.ContainerSpec.Env}} {{.UpdateStatus.State}}";
    // The command ends when the tasks have been watched, a moment before the managers say so.
    let becomes = |expected: &str| {
        cluster.wait(expected, 10, || {
            let shown = docker.try_run(&["service", "inspect", "--format", env, "web"])?;
            ensure!(shown.trim() == expected, "{shown}");
            Ok(())
        });
    };
    becomes("[A=b] completed");
    docker.run(&["service", "rollback", "--quiet", "web"]);
    becomes("[] rollback_completed");

    // A new one says what it does, at once and while somebody listens.
    let talk = ["sh", "-c", "echo out; echo err >&2; sleep 1000"];
    let create = ["service", "create", "--quiet", "--no-resolve-image", "--name", "talk"];
    let tools = [cluster.lab.image_of_tools()];
    docker.run(&[create.as_slice(), &["--update-monitor", "1s"], &tools, &talk].concat());
    cluster.wait("both streams", 10, || {
        let output = docker.output(&["service", "logs", "talk"], "")?;
        let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        ensure!(out.starts_with("talk.1.") && out.ends_with("@n1    | out\n"), "{output:?}");
        ensure!(err.ends_with("@n1    | err\n"), "{output:?}");
        Ok(())
    });
    let container = docker.run(&["ps", "--quiet", "--filter", "name=talk"]);
    let output = cluster.must(docker.output(&["logs", &container], ""));
    assert_eq!((&*output.stdout, &*output.stderr), (&b"out\n"[..], &b"err\n"[..]), "{output:?}");
    let events = ["events", "--since", "1h", "--until", "0s", "--filter", "service=talk"];
    assert!(docker.run(&events).contains("service create"), "{}", docker.run(&events));

    assert_eq!(docker.run(&["service", "rm", "web", "talk"]), "web\ntalk");
    // It waits for the last task.
    assert_eq!(docker.run(&["network", "rm", "back"]), "back");
    docker.run(&["secret", "rm", "key"]);
    docker.run(&["config", "rm", "motd"]);
}

fn stack(docker: &Docker<'_>) {
    let cluster = docker.cluster;
    let image = image(cluster, "n1");
    let file = cluster.lab.host_dir("n1").join("stack.yml");
    let text = format!(
        "version: '3.8'
services:
  web:
    image: '{image}'
    command: [/bin/busybox, httpd, -f, -p, '80']
    stop_signal: SIGKILL
    ports: ['8081:80']
    configs: [motd]
    deploy:
      replicas: 2
      update_config: {{ monitor: 1s }}
configs:
  motd: {{ file: ./stack.yml }}
"
    );
    std::fs::write(&file, text).unwrap();
    let file = file.display().to_string();
    let deploy = ["stack", "deploy", "--resolve-image", "never", "-c", &file, "shop"];
    let first = docker.run(&deploy);
    for line in ["network shop_default", "config shop_motd", "service shop_web"] {
        assert!(first.contains(&format!("Creating {line}")), "{first}");
    }
    let columns = ["--format", "{{.Name}} {{.Replicas}}", "shop"];
    cluster.wait("the stack's tasks", 20, || {
        let listed = docker.try_run(&[["stack", "services"].as_slice(), &columns].concat())?;
        ensure!(listed.trim() == "shop_web 2/2", "{listed}");
        Ok(())
    });
    let ids = || docker.run(&["stack", "ps", "--quiet", "shop"]);
    let before = ids();
    let again = docker.run(&deploy);
    assert!(again.contains("Updating service shop_web"), "{again}");
    assert_eq!(ids(), before, "the same stack replaces no task");
    assert_eq!(docker.run(&["stack", "ls", "--format", "{{.Name}} {{.Services}}"]), "shop 1");
    docker.run(&["stack", "rm", "shop"]);
    assert_eq!(docker.run(&["network", "ls", "--filter", "name=shop", "--quiet"]), "");
}
