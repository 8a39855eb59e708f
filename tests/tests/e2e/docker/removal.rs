//! Volume commands that coincide with the engine's removal of a task's container.

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::engine::IMAGE;
use shoal_tests::needs_root;

/// The state of the only container; empty if there is none.
fn state(cluster: &Cluster) -> String {
    let listed = cluster.lab.docker("n1", &["ps", "--all", "--format", "{{.State}}"]);
    cluster.must(listed).trim().to_owned()
}

fn volumes(cluster: &Cluster) -> String {
    cluster.must(cluster.lab.docker("n1", &["volume", "ls", "--quiet"])).trim().to_owned()
}

/// Runs a task to its end. The more files it writes, the longer its container takes to remove.
fn run_task(cluster: &Cluster, mount: &str, files: u32) {
    let create = format!("service create -d --name app --restart-condition none --mount {mount}");
    let script = format!("i=0; while [ $i -lt {files} ]; do : >/f$i; i=$((i+1)); done");
    cluster.shoal(&Vec::from_iter(create.split(' ').chain([IMAGE, "sh", "-c", &script])));
    cluster.wait("the task to exit", 90, || {
        ensure!(state(cluster) == "exited");
        Ok(())
    });
}

#[test]
fn a_volume_is_exported_and_deleted_while_its_last_container_is_being_removed() {
    needs_root!();
    let cluster = super::cluster("drm", 1, 1);
    let coincided = [60_000, 120_000, 240_000].into_iter().any(|files| {
        run_task(&cluster, "src=data,dst=/data", files);
        cluster.shoal(&["service", "rm", "app"]);
        cluster.wait("the removal to begin", 30, || {
            ensure!(state(&cluster) != "exited");
            Ok(())
        });
        let archive = cluster.lab.host_dir("n1").join(format!("{files}.tar"));
        cluster.shoal(&["volume", "export", "--output", archive.to_str().unwrap(), "data"]);
        let is_removing = state(&cluster) == "removing";
        cluster.shoal(&["volume", "rm", "--force", "data"]);
        assert_eq!(volumes(&cluster), "");
        is_removing
    });
    assert!(coincided, "every removal was over too soon");
}

#[test]
fn the_anonymous_volume_of_an_ended_task_is_deleted_without_an_error() {
    needs_root!();
    let cluster = super::cluster("dra", 1, 1);
    run_task(&cluster, "dst=/data", 0);
    cluster.shoal(&["volume", "rm", "--force", &volumes(&cluster)]);
    assert_eq!(volumes(&cluster), "");
}
