//! A stack from a Compose file: it comes, changes where the file changes, and goes without a trace.

mod files;

use std::collections::BTreeSet;
use std::fs;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

/// A server, and a task that prints what it was given.
const FILE: &str = "
services:
  web:
    image: IMAGE
    command: BINARY responder --port 80
    ports: ['8080:80']
    depends_on: [reader]
    deploy: {replicas: REPLICAS, update_config: {monitor: 0s}}
  reader:
    image: TOOLS
    command: [/bin/sh, -c, 'cat /run/secrets/key; while :; do sleep 0.1; done']
    secrets: [key]
    privileged: true
    deploy: {update_config: {monitor: 0s}}
secrets:
  key: {file: key.txt}
";

struct Stack<'a> {
    cluster: &'a Cluster,
    path: String,
}

impl Stack<'_> {
    /// Writes the files.
    fn write(&self, replicas: usize, key: &str) {
        let (image, binary) = self.cluster.must(self.cluster.lab.image());
        let text = FILE
            .replace("IMAGE", &image)
            .replace("BINARY", &binary)
            .replace("TOOLS", self.cluster.lab.image_of_tools())
            .replace("REPLICAS", &replicas.to_string());
        fs::write(&self.path, text).unwrap();
        fs::write(self.cluster.lab.dir().join("key.txt"), format!("{key}\n")).unwrap();
    }

    fn deploy(&self, flags: &[&str]) -> String {
        let deploy = ["stack", "deploy", "-c", &self.path, "shop"];
        self.cluster.shoal(&[&deploy[..], flags].concat())
    }

    /// Ids of the running tasks of a service.
    fn tasks(&self, service: &str) -> BTreeSet<String> {
        let list = ["stack", "ps", "-q", "-f", "desired-state=running", "-f"];
        let filter = format!("service={service}");
        let tasks = self.cluster.shoal(&[&list[..], &[&filter, "shop"]].concat());
        tasks.lines().map(str::to_owned).collect()
    }

    fn logged(&self, key: &str) {
        self.cluster.wait(&format!("the task to print {key}"), 20, || {
            let output =
                self.cluster.lab.shoal("n1", &["service", "logs", "--raw", "shop_reader"])?;
            ensure!(output.lines().any(|line| line == key), "{output}");
            Ok(())
        });
    }
}

#[test]
fn a_stack_is_deployed_updated_where_its_file_changed_and_removed() {
    needs_root!();
    let cluster = Cluster::up("sk", 2);
    let path = cluster.lab.dir().join("shop.yml").display().to_string();
    let stack = Stack { cluster: &cluster, path };
    stack.write(2, "first");

    let plan = stack.deploy(&["--dry-run"]);
    assert!(plan.contains("service   shop_web") && plan.contains("create"), "{plan}");
    assert_eq!(cluster.shoal(&["stack", "ls", "-q"]), "", "a dry run changes nothing");

    let said = stack.deploy(&[]);
    for line in
        ["Creating network shop_default", "Creating secret shop_key.", "Creating service shop_web"]
    {
        assert!(said.contains(line), "{said}");
    }
    let both = BTreeSet::from(["shop_web.1".to_owned(), "shop_web.2".to_owned()]);
    for host in ["n1", "n2"] {
        assert_eq!(cluster.answering(host, 8080, 20), both);
    }
    stack.logged("first");
    assert_eq!(cluster.shoal(&["stack", "ls"]), "NAME      SERVICES\nshop      2\n");
    let services = ["stack", "services", "--format", "{{.Name}} {{.Replicas}}", "shop"];
    assert_eq!(cluster.shoal(&services), "shop_reader 1/1\nshop_web 2/2\n");

    assert_eq!(stack.deploy(&[]), "", "nothing changed, so nothing is done");

    let (web, reader) = (stack.tasks("shop_web"), stack.tasks("shop_reader"));
    stack.write(3, "second");
    let said = stack.deploy(&[]);
    assert!(said.contains("Updating service shop_reader (id: "), "{said}");
    stack.logged("second");
    assert!(stack.tasks("shop_web").is_superset(&web), "more replicas replace no task");
    assert!(
        stack.tasks("shop_reader").is_disjoint(&reader),
        "other data replaces those that read it"
    );
    let secrets = || cluster.shoal(&["secret", "ls", "-q"]).lines().count();
    assert_eq!(secrets(), 2, "a rollback needs the old one");
    stack.write(3, "third");
    assert!(stack.deploy(&[]).contains("Removing secret shop_key."));
    assert_eq!(secrets(), 2);

    let said = cluster.shoal(&["stack", "rm", "shop"]);
    assert!(said.contains("Removing service shop_web\n"), "{said}");
    assert!(said.ends_with("Removing network shop_default\n"), "{said}");
    assert_eq!((secrets(), cluster.shoal(&["stack", "ls", "-q"])), (0, String::new()));
    let networks =
        cluster.must(cluster.lab.shoal_json("n1", &["network", "ls", "--format", "json"]));
    // Each node has networks of its own, too.
    let mut shared = networks.iter().filter(|network| network["Scope"] == "swarm");
    assert!(shared.all(|network| network["Ingress"] == "true"), "{networks:?}");
    let again = cluster.must(cluster.lab.shoal_output("n1", &["stack", "rm", "shop"]));
    assert_eq!(String::from_utf8_lossy(&again.stderr), "Nothing found in stack: shop\n");
}

/// A migration, a database that is healthy after a while, and a service that must wait for both.
const MIGRATION: &str = "
services:
  migrate:
    image: TOOLS
    command: [/bin/sh, -c, 'sleep 2; echo RELEASE']
    deploy: {update_config: {monitor: MONITOR}}
  db:
    image: TOOLS
    command: [/bin/sh, -c, 'sleep 3; echo ready; touch /dev/shm/ready; exec sleep 1000']
    healthcheck: {test: test -e /dev/shm/ready, interval: 100ms, start_period: 30s}
    deploy: {update_config: {monitor: 0s}}
  app:
    image: TOOLS
    depends_on:
      migrate: {condition: service_completed_successfully}
      db: {condition: service_healthy}
    volumes: ['data:/mnt']
    deploy: {replicas: 0, update_config: {monitor: 0s, order: start-first}}
volumes: {data: }
";

#[test]
fn a_service_waits_for_the_end_of_each_releases_migration() {
    needs_root!();
    let cluster = Cluster::up("sm", 1);
    let path = cluster.lab.dir().join("shop.yml").display().to_string();
    let file = MIGRATION.replace("TOOLS", cluster.lab.image_of_tools());
    for (release, monitor) in [("one", "0s"), ("two", "0s"), ("three", "3s"), ("three", "3s")] {
        fs::write(&path, file.replace("RELEASE", release).replace("MONITOR", monitor)).unwrap();
        assert!(cluster.shoal(&["stack", "config", "-c", &path]).contains(release));
        let deploy = ["stack", "deploy", "--timeout", "30s", "-c", &path, "shop"];
        let output = cluster.must(cluster.lab.shoal_output("n1", &deploy));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{release}: {said}");
        assert_eq!(said.contains("write to volume shop_data"), release == "one", "{said}");
        let logs = cluster.shoal(&["service", "logs", "--raw", "shop_migrate"]);
        assert_eq!(logs.matches(release).count(), 1, "{release}: {logs}");
    }
    // Times in UTC sort as texts.
    let ready = cluster.shoal(&["service", "logs", "--raw", "--timestamps", "shop_db"]);
    let made =
        cluster.shoal(&["service", "inspect", "--format", "{{json .CreatedAt}}", "shop_app"]);
    assert!(ready.ends_with(" ready\n") && *ready < *made.trim_matches('"'), "{ready} {made}");
}
