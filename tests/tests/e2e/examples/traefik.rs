//! Real Traefik, which polls the Engine API every 15 s and so keeps sending to tasks that ended.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread::scope;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use shoal_tests::cluster::Cluster;
use shoal_tests::images::Layer;
use shoal_tests::lab::CLIENT;
use shoal_tests::needs_root;

use super::{deploy, mirror, push};

const DOMAIN: &str = "shoal.test";
/// Each with its image. nginx stands in for both, and responds with the application's name.
const APPLICATIONS: [(&str, &str); 2] =
    [("site", "library/nginx:1.28"), ("whoami", "traefik/whoami:v1.11")];
/// Like most applications, it does not listen at once. The shell stays, because the lab finds a
/// task by its environment, which nginx overwrites.
const SERVER: &str = "sleep 2; nginx -g 'daemon off;' & trap 'kill -QUIT $!; wait' QUIT; wait";
/// Requests to an application in a second, and on one connection.
const RATE: usize = 20;

fn push_images(cluster: &Cluster) -> Result<()> {
    let path = "PATH=/usr/local/bin:/usr/sbin:/bin";
    let traefik = std::env::var_os("SHOAL_TRAEFIK")
        .context("no SHOAL_TRAEFIK: `cargo xtask test --suites examples` installs Traefik")?;
    let layer = Layer::default().file("usr/local/bin/traefik", &fs::read(traefik)?).bytes();
    let config = json!({ "Entrypoint": ["traefik"], "Env": [path] });
    let nginx = cluster.lab.nginx_layer(true)?;
    // Of nginx's layer it needs the dynamic loader.
    push(cluster, "library/traefik:v3.7", &config, &[nginx.clone(), layer])?;
    let config = json!({ "Cmd": ["sh", "-c", SERVER], "Env": [path], "StopSignal": "SIGQUIT" });
    for (name, image) in APPLICATIONS {
        let own = Layer::default()
            .file("bin/sleep", &fs::read("/bin/sleep")?)
            .file("usr/share/nginx/html/index.html", name.as_bytes());
        push(cluster, image, &config, &[nginx.clone(), own.bytes()])?;
    }
    Ok(())
}

/// Makes a self-signed certificate, and the example's secrets of it.
fn create_secrets(cluster: &Cluster) -> Result<()> {
    let dir = cluster.lab.dir().display();
    let request = format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=example \
         -addext 'subjectAltName=DNS:*.{DOMAIN}' -keyout '{dir}/tls-key' -out '{dir}/tls-cert'"
    );
    cluster.lab.sh(CLIENT, &request)?;
    for name in ["tls-cert", "tls-key"] {
        cluster.lab.shoal("n1", &["secret", "create", name, &format!("{dir}/{name}")])?;
    }
    Ok(())
}

/// What curl prints for requests to n1, whether they succeed or not. It retries none.
fn curl(cluster: &Cluster, args: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-fs", "--noproxy", "*", "--max-time", "5"]);
    curl.arg("--connect-to").arg(format!("::{}:", cluster.lab.addr("n1")));
    curl.arg("--cacert").arg(cluster.lab.dir().join("tls-cert"));
    let output = cluster.must(cluster.lab.output(CLIENT, curl.args(args)));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Sends requests at [`RATE`], and gives the cause for each that `application` did not answer.
fn failures(cluster: &Cluster, host: &str, application: &str, requests: usize) -> Vec<String> {
    let (rate, urls) = (format!("{RATE}/s"), format!("https://{host}.{DOMAIN}/?[1-{requests}]"));
    let printed = curl(cluster, &["--rate", &rate, "-w", " %{http_code} %{errormsg}\n", &urls]);
    assert_eq!(printed.lines().count(), requests, "{printed}");
    let failed = printed.lines().filter(|line| line.trim() != format!("{application} 200"));
    failed.map(|line| format!("{host}:{line}")).collect()
}

/// Waits for Traefik's next poll, which shows in a new route. The step after it therefore meets
/// stale addresses for most of an interval.
fn next_poll(cluster: &Cluster, step: &str) {
    let label = format!("traefik.http.routers.{step}.rule=Host(`{step}.{DOMAIN}`)");
    cluster.shoal(&["service", "update", "--detach", "--label-add", &label, "traefik_site"]);
    cluster.wait(&format!("Traefik to route {step}"), 45, || {
        let failed = failures(cluster, step, "site", 1);
        ensure!(failed.is_empty(), "{failed:?}");
        Ok(())
    });
}

/// The ids of the tasks whose names begin so.
fn running(cluster: &Cluster, name: &str) -> BTreeSet<String> {
    let tasks = cluster.lab.tasks().into_iter();
    tasks.filter(|task| task.name.starts_with(name)).map(|task| task.id).collect()
}

fn scale_down(cluster: &Cluster, replicas: usize) {
    cluster.shoal(&["service", "scale", "--detach", &format!("traefik_site={replicas}")]);
    cluster.wait("a task to end", 30, || {
        let left = running(cluster, "traefik_site");
        ensure!(left.len() == replicas, "{left:?}");
        Ok(())
    });
}

/// `whoami` has Swarm's defaults: stop-first, and no health check.
fn update(cluster: &Cluster) {
    scope(|scope| {
        for (application, _) in APPLICATIONS {
            scope.spawn(move || {
                let service = format!("traefik_{application}");
                let old = running(cluster, &service);
                cluster.shoal(&["service", "update", "--quiet", "--force", &service]);
                cluster.wait("all tasks to be new", 30, || {
                    let new = running(cluster, &service);
                    ensure!(new.len() == old.len() && new.is_disjoint(&old), "{new:?}");
                    Ok(())
                });
            });
        }
    });
}

fn drain(cluster: &Cluster) {
    let on_n2 = || cluster.lab.tasks().into_iter().filter(|task| task.host == "n2").count();
    assert!(on_n2() > 0, "there is nothing to drain");
    let count = cluster.lab.tasks().len();
    cluster.shoal(&["node", "update", "--availability", "drain", "n2"]);
    cluster.wait("the tasks to move", 60, || {
        ensure!(on_n2() == 0 && cluster.lab.tasks().len() == count, "{:?}", cluster.lab.tasks());
        Ok(())
    });
}

fn start(cluster: &Cluster, host: &str) {
    cluster.must(cluster.lab.start(host));
    cluster.wait("all nodes to be ready", 30, || {
        let nodes = cluster.lab.shoal_json("n1", &["node", "ls", "--format", "json"])?;
        ensure!(nodes.iter().all(|node| node["Status"] == "Ready"), "{nodes:?}");
        Ok(())
    });
}

/// Keeps Traefik's daemon down until a poll has failed, so that its retries meet a starting one.
fn restart(cluster: &Cluster) {
    let id = running(cluster, "traefik_traefik").pop_first().expect("Traefik runs");
    let log = cluster.lab.state_dir("n1").join(format!("containers/{id}/{id}-json.log"));
    let errors = || fs::read_to_string(&log).unwrap().matches("Provider error").count();
    let before = errors();
    cluster.must(cluster.lab.kill("n1"));
    cluster.wait("a poll to fail", 30, || (errors() > before).then_some(()).context("none has"));
    start(cluster, "n1");
}

/// Replaces each daemon with its maps, while Traefik still sends to a task that has just ended.
fn upgrade(cluster: &Cluster) {
    scale_down(cluster, 2);
    let tasks = running(cluster, "");
    for host in cluster.lab.nodes() {
        cluster.must(cluster.lab.kill(&host));
        cluster.must(crate::docker::age(cluster, &host));
        start(cluster, &host);
    }
    assert_eq!(running(cluster, ""), tasks, "no task was restarted");
}

/// The requests that fail between the start of a step and Traefik's first poll after it.
fn lost_in(cluster: &Cluster, name: &str, step: impl FnOnce() + Send) -> Vec<String> {
    let begun = Instant::now();
    let (requests, lost) = scope(|scope| {
        let step = scope.spawn(|| {
            step();
            next_poll(cluster, name);
        });
        let (mut requests, mut lost) = (0, Vec::new());
        while !step.is_finished() {
            let clients = APPLICATIONS.map(|(application, _)| {
                scope.spawn(move || failures(cluster, application, application, RATE))
            });
            for client in clients {
                requests += RATE;
                let failed = client.join().expect("curl runs").into_iter();
                lost.extend(failed.map(|why| format!("{name}, {:.0?}: {why}", begun.elapsed())));
            }
        }
        (requests, lost)
    });
    println!("{name}: {} of {requests} requests lost in {:.0?}", lost.len(), begun.elapsed());
    assert!(requests >= 100, "{name}: hardly a load");
    lost
}

#[test]
fn traefik_loses_no_request_in_a_scale_down_an_update_a_drain_and_a_daemon_upgrade() {
    needs_root!();
    let mut cluster = Cluster::hosts("ex", 2);
    let _mirror = mirror(&mut cluster).expect("the lab has its tools");
    let cluster = &cluster;
    cluster.must(push_images(cluster));
    cluster.must(cluster.lab.form_with(1, 1));
    cluster.must(create_secrets(cluster));
    cluster.must(deploy(cluster, "traefik", ("DOMAIN", DOMAIN)));
    cluster.shoal(&["service", "scale", "traefik_site=4"]);
    next_poll(cluster, "deployment");
    let plain = ["-o", "/dev/null", "-w", "%{redirect_url}", &format!("http://site.{DOMAIN}/")];
    assert_eq!(curl(cluster, &plain), format!("https://site.{DOMAIN}/"));

    let lost = [
        lost_in(cluster, "scale-down", || scale_down(cluster, 3)),
        lost_in(cluster, "upgrade", || upgrade(cluster)),
        lost_in(cluster, "restart", || restart(cluster)),
        lost_in(cluster, "update", || update(cluster)),
        lost_in(cluster, "drain", || drain(cluster)),
    ];
    assert!(lost.iter().all(Vec::is_empty), "{lost:#?}");
}
