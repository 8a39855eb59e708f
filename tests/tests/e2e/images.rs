//! Services from container images: from a registry to every host's published port.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{LOGIN, Layer, Registry, saved, saved_for};
use shoal_tests::lab::{CLIENT, checked, http};
use shoal_tests::needs_root;

/// An image whose tasks answer with their name and a word of the image.
fn web(word: &str) -> Vec<u8> {
    let script = format!(
        "busybox mkdir /www && echo $SHOAL_TASK_NAME {word} > /www/index.html && \
         exec httpd -f -p 80 -h /www"
    );
    let layer = Layer::default().busybox().expect("busybox-static is installed");
    saved(
        "web",
        &json!({ "Entrypoint": ["sh", "-c"], "Cmd": [script], "StopSignal": "SIGKILL" }),
        &[layer.bytes()],
    )
}

/// What a host's port answers to the client, one new connection each time.
fn asked(cluster: &Cluster, host: &str, times: usize) -> BTreeSet<String> {
    let addr = SocketAddr::new(cluster.lab.addr(host).into(), 8080);
    let ask = || (0..times).map(|_| http::get(addr, "/", Duration::from_secs(5))).collect();
    let answers: Result<Vec<String>, _> = cluster.must(cluster.lab.inside(CLIENT, ask));
    cluster.must(answers).into_iter().map(|answer| answer.trim().to_owned()).collect()
}

/// A registry on the client's host, which daemons must be told of: it speaks plain HTTP.
pub fn registry(cluster: &mut Cluster, port: u16, is_closed: bool) -> Registry {
    cluster.lab.set("SHOAL_INSECURE_REGISTRIES", "10.88.0.0/24");
    let addr = SocketAddr::new(cluster.lab.addr(CLIENT).into(), port);
    let started = cluster.lab.inside(CLIENT, || Registry::start_at(addr, is_closed));
    cluster.must(started.and_then(|started| started))
}

pub fn push(cluster: &Cluster, registry: &Registry, image: &str, archive: &[u8]) {
    let pushed = cluster.lab.inside(CLIENT, || registry.push(archive, image));
    cluster.must(pushed.and_then(|pushed| pushed));
}

#[test]
fn a_service_from_a_registry_answers_on_every_host() {
    needs_root!();
    let mut cluster = Cluster::hosts("i", 3);
    let registry = registry(&mut cluster, 5000, false);
    push(&cluster, &registry, "team/web:1", &web("one"));
    cluster.must(cluster.lab.form_with(3, 0));
    let image = registry.name("team/web:1");
    let create = ["service", "create", "--name", "web", "--replicas", "3", "-p", "8080:80"];
    let quick = ["--update-monitor", "0s"];
    cluster.shoal(&[create.as_slice(), &quick, &[&image]].concat());
    let all = |word: &str, count: usize| -> BTreeSet<String> {
        (1..=count).map(|slot| format!("web.{slot} {word}")).collect()
    };
    for host in cluster.lab.nodes() {
        assert_eq!(asked(&cluster, &host, 60), all("one", 3), "through {host}");
    }
    // All tasks run what the name meant when somebody last said it.
    push(&cluster, &registry, "team/web:1", &web("two"));
    cluster.shoal(&["service", "scale", "web=4"]);
    assert_eq!(asked(&cluster, "n1", 80), all("one", 4));
    let update = ["service", "update", "--image", &image, "--replicas", "3"];
    cluster.shoal(&[update.as_slice(), &quick, &["web"]].concat());
    let listed = cluster.must(cluster.lab.shoal_json("n2", &["service", "ls", "--format", "json"]));
    assert_eq!(listed[0]["Image"], image.as_str());
    assert_eq!(asked(&cluster, "n2", 60), all("two", 3));
    // No node is asked to run what is for other machines.
    let other = if cfg!(target_arch = "x86_64") { "arm64" } else { "amd64" };
    let foreign =
        saved_for("foreign", other, &json!({ "Cmd": ["/x"] }), &[Layer::default().bytes()]);
    push(&cluster, &registry, "team/foreign:1", &foreign);
    let foreign = registry.name("team/foreign:1");
    cluster.shoal(&["service", "create", "--detach", "--name", "foreign", &foreign]);
    cluster.wait("the reason to wait", 20, || {
        let tasks = ["service", "ps", "--no-trunc", "--format", "json", "foreign"];
        let tasks = cluster.lab.shoal_json("n1", &tasks)?;
        ensure!(
            tasks[0]["Error"]
                .as_str()
                .is_some_and(|it| it.contains("unsupported platform on 3 nodes")),
            "{tasks:?}"
        );
        Ok(())
    });
    cluster.shoal(&["service", "rm", "foreign"]);
    // Without the registry, tasks run from what their nodes have.
    drop(registry);
    cluster.shoal(&["service", "scale", "web=6"]);
    assert_eq!(asked(&cluster, "n3", 200), all("two", 6));
    cluster.shoal(&["service", "create", "--detach", "--name", "none", "10.88.0.100:5000/none"]);
    cluster.wait("the task's error", 20, || {
        let tasks = ["service", "ps", "--no-trunc", "--format", "json", "none"];
        let tasks = cluster.lab.shoal_json("n1", &tasks)?;
        let error =
            tasks.iter().find_map(|task| task["Error"].as_str().filter(|it| !it.is_empty()));
        let error = error.context("no error yet")?;
        ensure!(error.contains("No such image: 10.88.0.100:5000/none:latest"), "{error}");
        Ok(())
    });
    if cluster.lab.has_engines() {
        // An engine's images are its own to keep.
        return;
    }
    // What nobody uses any more goes: each host has one image.
    cluster.wait("the old images to go", 20, || {
        for host in cluster.lab.nodes() {
            let images = cluster.lab.shoal_json(&host, &["image", "ls", "--format", "json"])?;
            ensure!(images.len() == 1, "{host}: {images:?}");
        }
        Ok(())
    });
}

#[test]
fn nodes_pull_from_a_closed_registry_with_the_login_of_dockers_client() {
    needs_root!();
    let mut cluster = Cluster::hosts("k", 2);
    let registry = registry(&mut cluster, 5001, true);
    push(&cluster, &registry, "web:1", &web("private"));
    cluster.must(cluster.lab.form_with(1, 1));
    let login = format!("{}:{}", LOGIN.0, LOGIN.1);
    let auths = json!({ "auths": { "10.88.0.100:5001": { "auth": base64(&login) } } });
    std::fs::write(cluster.lab.dir().join("config.json"), auths.to_string()).unwrap();
    let mut create = Command::new(cluster.lab.binary());
    create.env("DOCKER_CONFIG", cluster.lab.dir()).arg("--socket").arg(cluster.lab.socket("n1"));
    create.args(["service", "create", "--with-registry-auth", "--name", "web", "--replicas", "2"]);
    create.args(["--update-monitor", "0s", "-p", "8080:80", &registry.name("web:1")]);
    cluster.must(checked("shoal service create", &create.output().unwrap()));
    let expected = BTreeSet::from(["web.1 private".to_owned(), "web.2 private".to_owned()]);
    assert_eq!(asked(&cluster, "n2", 40), expected);
    let inspected = cluster.shoal(&["service", "inspect", "web"]);
    assert!(inspected.contains("10.88.0.100:5001/web:1@sha256:"), "{inspected}");
    assert!(!inspected.to_lowercase().contains("auth"), "{inspected}");

    let by_digest = inspected.split('"').find(|it| it.contains("web:1@sha256:")).unwrap();
    let mut create = Command::new(cluster.lab.binary());
    create.env("DOCKER_CONFIG", cluster.lab.dir()).arg("--socket").arg(cluster.lab.socket("n1"));
    create.args(["service", "create", "-d", "--with-registry-auth", "--name", "pinned"]);
    create.args(["--replicas", "0", by_digest]);
    cluster.must(checked("shoal service create", &create.output().unwrap()));
    let pinned = cluster.shoal(&["service", "inspect", "pinned"]);
    assert!(pinned.contains(by_digest) && pinned.contains(r#""OS": "linux""#), "{pinned}");
    cluster.shoal(&["service", "rm", "pinned"]);

    // As build servers hand a login on.
    let pull = |login: &str| {
        let mut pull = Command::new(cluster.lab.binary());
        pull.env("DOCKER_CONFIG", "/nonexistent").env("DOCKER_AUTH_CONFIG", login);
        pull.env("PATH", cluster.lab.dir());
        pull.arg("--socket").arg(cluster.lab.socket("n1"));
        pull.args(["image", "pull", &registry.name("web:1")]).output().unwrap()
    };
    assert!(!pull("{}").status.success());
    cluster.must(checked("shoal image pull", &pull(&auths.to_string())));

    // Helpers are found by their names, and asked for the registry by its own.
    let domain = registry.addr.to_string();
    for (name, secret) in [("right", LOGIN.1), ("wrong", "outdated")] {
        let answer = json!({ "Username": LOGIN.0, "Secret": secret });
        let script = format!(
            "#!/bin/sh\nread -r asked\n[ \"$1 $asked\" = 'get {domain}' ] && echo '{answer}'\n"
        );
        let helper = cluster.lab.dir().join(format!("docker-credential-{name}"));
        std::fs::write(&helper, script).unwrap();
        std::fs::set_permissions(&helper, Permissions::from_mode(0o755)).unwrap();
    }
    for (file, is_taken) in [
        (json!({ "credsStore": "right" }), true),
        (json!({ "credsStore": "wrong", "auths": auths["auths"] }), false),
        (json!({ "credsStore": "wrong", "credHelpers": { &domain: "right" } }), true),
        (json!({ "credsStore": "right", "credHelpers": { "other.example": "wrong" } }), true),
    ] {
        let pulled = pull(&file.to_string());
        assert_eq!(pulled.status.success(), is_taken, "{file}: {pulled:?}");
    }
}

/// As Docker's client keeps a login.
fn base64(text: &str) -> String {
    let mut encoder = Command::new("base64");
    let mut encoder = encoder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    encoder.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = encoder.wait_with_output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[test]
fn a_hosts_images_are_pulled_loaded_listed_and_removed_without_a_cluster() {
    needs_root!();
    let mut cluster = Cluster::hosts("j", 1);
    let registry = registry(&mut cluster, 5000, false);
    push(&cluster, &registry, "team/web:1", &web("one"));
    cluster.must(cluster.lab.start("n1"));
    let image = registry.name("team/web:1");
    let first = cluster.shoal(&["image", "pull", &image]);
    assert!(first.starts_with("1: Pulling from team/web\n"), "{first}");
    assert!(first.contains(": Pull complete\nDigest: sha256:"), "{first}");
    let end = format!("Status: Downloaded newer image for {image}\n{image}\n");
    assert!(first.ends_with(&end), "{first}");
    let again = cluster.shoal(&["image", "pull", &image]);
    assert!(again.contains(": Already exists\n"), "{again}");
    assert!(again.contains(&format!("Status: Image is up to date for {image}\n")), "{again}");
    assert_eq!(cluster.shoal(&["image", "pull", "--quiet", &image]), format!("{image}\n"));

    let file = cluster.lab.dir().join("archive.tar");
    std::fs::write(&file, web("two")).unwrap();
    let loaded = cluster.shoal(&["image", "load", "-i", file.to_str().unwrap()]);
    assert_eq!(loaded, "Loaded image: web:latest\n");
    let directory = cluster.lab.dir().join("unpacked");
    std::fs::create_dir(&directory).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--extract", "--file"]).arg(&file).arg("--directory").arg(&directory);
    assert!(tar.status().unwrap().success());
    let loaded = cluster.shoal(&["image", "load", "-i", directory.to_str().unwrap()]);
    assert_eq!(loaded, "Loaded image: web:latest\n");
    let listed = cluster.shoal(&["image", "ls"]);
    assert!(listed.starts_with("REPOSITORY "), "{listed}");
    assert!(listed.contains("\n10.88.0.100:5000/team/web   1 "), "{listed}");
    assert!(listed.contains("\nweb                         latest "), "{listed}");
    let inspected = cluster.shoal(&["image", "inspect", "web"]);
    let inspected: Value = serde_json::from_str(&inspected).unwrap();
    assert_eq!(inspected[0]["RepoTags"], json!(["web:latest"]));
    assert_eq!(inspected[0]["Config"]["Entrypoint"], json!(["sh", "-c"]));

    let id = inspected[0]["Id"].as_str().unwrap().to_owned();
    let removed = cluster.shoal(&["image", "rm", "web"]);
    assert_eq!(removed, format!("Untagged: web:latest\nDeleted: {id}\n"));
    let missing = cluster.lab.shoal("n1", &["image", "rm", "web"]).unwrap_err().to_string();
    assert!(missing.ends_with("Error response from daemon: No such image: web"), "{missing}");
    let nothing = cluster.shoal(&["image", "prune", "--force"]);
    assert_eq!(nothing, "Total reclaimed space: 0B\n", "all have a name");
    let pruned = cluster.shoal(&["image", "prune", "--all", "--force", "--format", "json"]);
    let pruned: Value = serde_json::from_str(&pruned).unwrap();
    assert_eq!(pruned["ImagesDeleted"][0], json!({ "Untagged": image }));
    assert!(pruned["SpaceReclaimed"].as_u64() > Some(100_000), "{pruned}");
    let missing = cluster.lab.shoal("n1", &["image", "pull", "10.88.0.100:5000/none"]);
    let missing = missing.unwrap_err().to_string();
    assert!(missing.contains("No such image: 10.88.0.100:5000/none:latest: "), "{missing}");
}

#[test]
fn an_archive_is_loaded_on_every_node_that_is_up() {
    needs_root!();
    let cluster = Cluster::hosts("jn", 3);
    cluster.must(cluster.lab.form_with(2, 1));
    let file = cluster.lab.dir().join("archive.tar");
    // With a tag, or Docker's engine would refuse it.
    let image = |text: &str| {
        let layer = Layer::default().file("text", text.as_bytes());
        saved("web:1", &json!({}), &[layer.bytes()])
    };
    std::fs::write(&file, image("one")).unwrap();
    let load = ["image", "load", "--all-nodes", "--input", file.to_str().unwrap()];
    let everywhere = |host: &str| -> Vec<String> {
        let told = cluster.must(cluster.lab.shoal(host, &load));
        let mut lines: Vec<String> = told.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let expected = ["n1", "n2", "n3"].map(|node| format!("{node}: Loaded image: web:1"));
    assert_eq!(everywhere("n1"), expected);
    assert_eq!(everywhere("n2"), expected, "not by the leader");
    for host in cluster.lab.nodes() {
        let list = ["image", "ls", "--quiet", "web:1"];
        let listed = cluster.must(match cluster.lab.has_engines() {
            true => cluster.lab.docker(&host, &list),
            false => cluster.lab.shoal(&host, &list),
        });
        assert_eq!(listed.lines().count(), 1, "{host}: {listed}");
    }
    std::fs::write(&file, "no archive").unwrap();
    let refused = cluster.lab.shoal("n1", &load).unwrap_err().to_string();
    assert!(refused.contains("3 of 3 nodes did not receive the images"), "{refused}");
    std::fs::write(&file, image("two")).unwrap();
    cluster.must(cluster.lab.kill("n3"));
    let refused = cluster.lab.shoal("n1", &load).unwrap_err().to_string();
    assert!(refused.contains("1 of 3 nodes did not receive the images: n3"), "{refused}");
}
