//! `shoal bench` on a live cluster.

use std::process::{Output, Stdio};

use anyhow::ensure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

const SHORT: [&str; 7] = ["bench", "--duration", "200ms", "--rounds", "1", "--connections", "4"];

/// Runs it in the network of the first host, whose addresses mean nothing elsewhere.
fn bench(cluster: &Cluster, flags: &[&str]) -> Output {
    let mut command = cluster.lab.command("n1", "shoal");
    cluster.must(cluster.lab.output("n1", command.args(SHORT).args(flags)))
}

fn nothing_is_left(cluster: &Cluster) {
    cluster.wait("services and tasks to go", 30, || {
        let (services, tasks) = (cluster.shoal(&["service", "ls", "-q"]), cluster.lab.tasks());
        ensure!(services.trim().is_empty() && tasks.is_empty(), "{services} {tasks:?}");
        Ok(())
    });
}

#[test]
fn it_measures_three_paths_and_cleans_up_however_it_ends() {
    needs_root!();
    let cluster = Cluster::up_with("bn", 1, 2);
    let lab = &cluster.lab;
    cluster.must(lab.accept("input", "tcp dport 20000-29999"));
    let output = bench(&cluster, &["--format", "json"]);
    assert!(output.status.success(), "{output:?}");
    let rows = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let rows: Vec<serde_json::Value> = rows.map(Result::unwrap).collect();
    let paths: Vec<_> = rows.iter().map(|row| &row["Path"]).collect();
    assert_eq!(paths, ["direct to n2", "mesh at n2", "mesh via n3"]);
    assert!(rows[2]["Form"] != "-" && rows[1]["Form"] == "-" && rows[2]["XDP"] != "-", "{rows:?}");
    for key in [
        "RequestsPerSecond",
        "ConnectionsPerSecond",
        "P99Microseconds",
        "UploadMbitPerSecond",
        "DownloadMbitPerSecond",
    ] {
        assert!(rows.iter().all(|row| row[key].as_f64() > Some(0.0)), "{key}: {rows:?}");
        assert!(rows[2]["Ratios"][key].as_f64() > Some(0.0), "{key}: {rows:?}");
    }
    let forwarded = cluster.must(lab.shoal_json("n3", &["info", "--format", "json"])).remove(0);
    let counters = &forwarded["Counters"];
    assert!(
        ["tc_forwarded", "xdp_forwarded"].iter().any(|it| counters[it].is_object()),
        "{counters}"
    );
    nothing_is_left(&cluster);

    let error = String::from_utf8(bench(&cluster, &["--binary", "/no/shoal"]).stderr).unwrap();
    assert!(error.contains("needs this release at /no/shoal"), "{error}");
    nothing_is_left(&cluster);

    let mut bench = lab.command("n1", "shoal");
    bench.args(["bench", "--duration", "1m", "--connections", "1"]).stderr(Stdio::piped());
    let bench = cluster.must(lab.inside("n1", || bench.spawn())).unwrap();
    cluster.wait("the servers", 30, || {
        ensure!(lab.tasks().len() == 2, "{:?}", lab.tasks());
        Ok(())
    });
    kill(Pid::from_raw(bench.id().cast_signed()), Signal::SIGINT).unwrap();
    let ended = bench.wait_with_output().unwrap();
    assert!(String::from_utf8_lossy(&ended.stderr).ends_with("interrupted\n"), "{ended:?}");
    assert_eq!(ended.status.code(), Some(1));
    nothing_is_left(&cluster);
}

#[test]
fn it_measures_without_a_comparison_behind_a_firewall_and_removes_what_a_killed_run_left() {
    needs_root!();
    let cluster = Cluster::up("bf", 1);
    let create = ["service", "create", "--detach", "--replicas", "0", "--name"];
    for (name, expires) in
        [("shoal-bench-old", "1"), ("shoal-bench-live", "99999999999"), ("mine", "1")]
    {
        let label = format!("--label=shoal-bench.expires={expires}");
        cluster.shoal(&[&create[..], &[name, &label, "rootfs:/", "true"]].concat());
    }
    let firewall = "add table ip host; add chain ip host in { type filter hook input priority 0; }
                    add rule ip host in tcp dport 2500 reject";
    cluster.must(cluster.lab.run("n1", &["nft", firewall]));
    let output = bench(&cluster, &["--direct-port", "2500", "--format", "{{.Path}}"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("no comparison"), "{output:?}");
    assert_eq!((&output.stdout[..], output.status.code()), (&b"mesh at n1\n"[..], Some(0)));
    cluster.wait("the services to go", 30, || {
        let left = cluster.shoal(&["service", "ls", "--format", "{{.Name}}"]);
        ensure!(left.lines().eq(["mine", "shoal-bench-live"]), "{left}");
        Ok(())
    });
}
