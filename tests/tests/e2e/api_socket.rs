//! Tasks that mount `/var/run/docker.sock`, as proxies and monitoring agents do.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

const SOCKET: &str = "/var/run/docker.sock";

#[test]
fn a_mounted_socket_serves_through_restarts_and_a_read_only_one_changes_nothing() {
    needs_root!();
    let cluster = Cluster::up("so", 1);
    check(&cluster, cluster.lab.image_of_tools());
}

#[test]
fn a_read_only_mount_of_run_has_the_socket_and_changes_nothing_on_the_host() {
    needs_root!();
    let mut cluster = Cluster::hosts("sr", 1);
    cluster.lab.set("SHOAL_RUNTIME", "native");
    cluster.must(cluster.lab.form());
    let start = "mkdir -p run/directory; echo old >run/file; ln -s file run/link
        shoal service create -q --update-monitor 0s --name agent \
            --mount type=bind,src=/var/run,dst=/implied,ro --mount type=bind,src=$PWD/run,dst=/var/run,ro \
            --mount type=bind,src=/run/docker.sock,dst=/var/run/docker.sock rootfs:/ sleep 1d
        echo new >run/directory/later";
    let check = r#"inside() { shoal task exec agent.1 "$@"; }
        for it in implied run; do soon prints agent inside curl --unix-socket /$it/docker.sock api/services; done
        prints $'old\nnew' inside cat /run/link /run/directory/later
        for it in added file directory/added; do fails Read-only inside touch /run/$it; done
        test ! -e run/docker.sock"#;
    cluster.script("n1", &[], &format!("{start}\n{check}"));
    cluster.must(cluster.lab.kill("n1").and_then(|()| cluster.lab.start("n1")));
    cluster.script("n1", &[], check);
}

#[test]
fn a_mount_of_run_gives_full_access_only_with_the_label_that_says_so() {
    needs_root!();
    let mut cluster = Cluster::hosts("si", 1);
    cluster.lab.set("SHOAL_RUNTIME", "native");
    cluster.must(cluster.lab.form());
    // The lab's daemons have their sockets elsewhere, so a file stands for them.
    let script = r#"mkdir -p /run/shoal; own=$(mktemp -p /run/shoal)
        trap 'rm $own; rmdir --ignore-fail-on-non-empty /run/shoal' EXIT
        shoal service create -q --update-monitor 0s --stop-grace-period 0s --name agent \
            --mount type=bind,src=/var/run,dst=/host/run,ro rootfs:/ sleep 1d
        inside() { shoal task exec agent.1 "$@"; }
        api=(curl -sS --unix-socket /host/run/docker.sock)
        is_restricted() {
            prints agent inside "${api[@]}" api/services
            prints "is not allowed" inside "${api[@]}" api/swarm
            inside test ! -e /host$own
        }
        is_restricted
        prints 660 inside stat -c %a /host/run/docker.sock
        shoal service update -q --label-add shoal.api=full agent
        prints JoinTokens inside "${api[@]}" api/swarm
        inside test -e /host$own
        shoal service update -q --label-rm shoal.api agent
        is_restricted"#;
    cluster.script("n1", &[], script);
}

/// The same for both runtimes.
pub fn check(cluster: &Cluster, image: &str) {
    let lab = &cluster.lab;
    let with = |name: &str, source: &str, target: &str, flags: &[&str]| {
        let mount = format!("type=bind,source={source},target={target},readonly");
        let create = ["service", "create", "-q", "--update-monitor=0s", "--name", name];
        cluster
            .shoal(&[&create[..], &["--mount", &mount], flags, &[image, "sleep", "1d"]].concat());
        lab.tasks().into_iter().find(|task| task.name == format!("{name}.1")).expect("it runs")
    };
    let full = with("full", SOCKET, SOCKET, &[]);
    let reader = with("reader", SOCKET, SOCKET, &["--label", "shoal.api=read-only"]);
    let by_setting = with("setting", lab.api_socket("n1").to_str().unwrap(), SOCKET, &[]);
    let state_dir = lab.state_dir("n1");
    let monitor = with("monitor", state_dir.parent().unwrap().to_str().unwrap(), "/mnt", &[]);
    let status = |task: &Task, socket: &str, method: &str, path: &str| -> Result<String> {
        let curl =
            ["curl", "-sS", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}", "-X", method];
        let url = format!("http://api/v1.41{path}");
        lab.run_in(task, &[&curl[..], &["--unix-socket", socket, &url]].concat())
    };
    let all_serve = || {
        cluster.wait("every socket to list the services", 20, || {
            for task in [&full, &reader, &by_setting] {
                let status = status(task, SOCKET, "GET", "/services")?;
                ensure!(status == "200", "{} gets {status}", task.name);
            }
            Ok(())
        });
        assert_eq!(cluster.must(status(&full, SOCKET, "GET", "/swarm")), "200");
        for (method, path) in [("GET", "/swarm"), ("DELETE", "/services/full")] {
            assert_eq!(cluster.must(status(&reader, SOCKET, method, path)), "403", "{path}");
        }
    };
    all_serve();
    let seen = format!("/mnt/{}/api/docker.sock", state_dir.file_name().unwrap().display());
    cluster.must(lab.run_in(&monitor, &["sh", "-c", "test -S $0", &seen]));
    assert!(status(&monitor, &seen, "GET", "/_ping").is_err(), "it has not mounted the socket");

    let pids = || lab.tasks().into_iter().map(|task| task.pid).collect::<BTreeSet<_>>();
    let before = pids();
    cluster.must(lab.kill("n1"));
    cluster.must(lab.start("n1"));
    all_serve();
    cluster.must(lab.stop("n1", Signal::SIGTERM));
    cluster.must(lab.start("n1"));
    all_serve();
    assert_eq!(pids(), before, "no task was restarted");
    let mounts = std::fs::read_to_string(format!("/proc/{}/mountinfo", full.pid)).unwrap();
    assert_eq!(mounts.lines().filter(|it| it.contains("docker.sock")).count(), 1, "{mounts}");
}
