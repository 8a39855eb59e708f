//! `shoal volume export` and `import`, on this host and through the managers.

use std::io::{Read as _, Write as _};
use std::process::{Child, Stdio};

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

#[test]
fn a_volume_is_copied_whole_or_not_at_all() {
    needs_root!();
    let cluster = Cluster::up_with("vx", 1, 1);
    check(&cluster, cluster.lab.image_of_tools());
}

/// The same for both runtimes of `n2`. The volume on `n1` is always the native runtime's.
pub fn check(cluster: &Cluster, image: &str) {
    let lab = &cluster.lab;
    let start = |script: &str| {
        let mut sh = lab.command("n1", "sh");
        sh.args(["-ec", script]).current_dir(lab.dir());
        sh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let sh = |script: &str| cluster.must(finish(start(script)));
    let fails = |child: Child, expected: &str| {
        let error = finish(child).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    let refused = |script: &str, expected: &str| fails(start(script), expected);
    let until = |what: &str, script: &str| cluster.wait(what, 60, || finish(start(script)));

    sh("shoal service create -q --name fill --mode replicated-job --constraint node.hostname==n1 \
        --mount src=data,dst=/var/opt,volume-label=tier=db rootfs:/ sh -c \
        'cd /var/opt; echo rows >a-table; head -c 64M /dev/zero >large; chown 70:71 .'");
    until("the job to unmount", "shoal volume export data -o data.tar");
    sh("shoal service rm fill");
    assert_eq!(sh("tar -xOf data.tar ./a-table"), "rows\n");
    refused("head -c -512 data.tar | shoal volume import --node n2 data", "is truncated");

    // Neither the client's death nor the daemon's leaves a file.
    let staged = format!("find {} -name a-table | grep -q .", lab.host_dir("n2").display());
    let archive = std::fs::read(lab.dir().join("data.tar")).unwrap();
    for kills_daemon in [false, true] {
        let mut import = start("exec shoal volume import --node n2 data");
        import.stdin.as_mut().unwrap().write_all(&archive[..1 << 20]).unwrap();
        until("the first file to be staged", &staged);
        if kills_daemon {
            cluster.must(lab.kill("n2").and_then(|()| lab.start("n2")));
        } else {
            import.kill().unwrap();
        }
        finish(import).unwrap_err();
        until("the staged files to be deleted", &format!("! {staged}"));
        until("n2 to respond", "test -z \"$(shoal volume ls -q --node n2 2>&1)\"");
    }

    sh("shoal volume export --node n1 data | shoal volume import --node n2 data");
    assert_eq!(sh("shoal volume inspect --node n2 -f '{{.Labels.tier}}' data"), "db\n");
    refused("shoal volume export data", "exists on n1, n2: choose with --node");
    refused("shoal volume import --node n2 data data.tar", "is not empty: use --replace");
    sh("shoal volume import --node n2 --replace data data.tar");

    // A task starts while the export waits for its reader.
    let mut export = start("shoal volume export --node n2 data");
    export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    sh(&format!(
        "shoal service create -q --name db --update-monitor 0s --stop-grace-period 0s \
         --constraint node.hostname==n2 --mount src=data,dst=/var/opt {image} sleep 1d"
    ));
    fails(export, "was mounted or changed during the copy");
    let script = "cd /var/opt; stat -c %u:%g .; cat a-table; rm large";
    assert_eq!(cluster.shoal(&["task", "exec", "db.1", "sh", "-c", script]), "70:71\nrows\n");
    refused("shoal volume export --node n2 data", "is mounted");
    refused("shoal volume import --node n2 --replace data data.tar", "is mounted");
    refused("shoal volume rm --force --node n2 data", "in use on n2");
    sh("shoal volume export --force --node n2 data | gzip | \
        shoal volume import --node n1 --native --replace data");
    assert_eq!(sh("shoal volume export --node n1 data | tar -t"), ".\n./a-table\n");

    sh("shoal service update -d --mount-rm /var/opt db");
    refused("shoal volume rm --node n2 data", "volume is in use");
    until("the ended task's volume to be removed", "shoal volume rm --force --node n2 data");
}

fn finish(child: Child) -> Result<String> {
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
