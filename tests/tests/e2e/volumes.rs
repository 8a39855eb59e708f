//! What a stack takes from its nodes: volumes and devices, and the dry run that checks them.

use std::fs;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

const STACK: &str = "\
services:
  db:
    image: IMAGE
    command: cat
    stdin_open: true
    security_opt: [no-new-privileges:true]
    volumes:
      - data:/var/opt
      - share:/mnt
      - DIR/late:/srv
    devices:
      - /dev/zero:/dev/given/zero
      - /dev/absent
    deploy:
      mode: global
      update_config: {monitor: 0s}
volumes:
  data:
  share:
    driver_opts: {type: none, o: bind, device: DIR/share}
";

#[test]
fn a_dry_run_names_what_is_missing_and_volumes_are_managed_from_a_manager() {
    needs_root!();
    let cluster = Cluster::up_with("vm", 1, 1);
    let image = cluster.lab.image_of_tools();
    check(&cluster, image);
}

/// A volume that a service names is in use for both clients, even if no task has it.
fn check_usage(cluster: &Cluster, image: &str) {
    let job = ["service", "create", "-q", "--name", "dump", "--mode", "replicated-job"];
    let flags = ["--constraint", "node.hostname==n1", "--mount", "source=dumps,target=/var/opt"];
    cluster.shoal(&[&job[..], &flags, &[image, "true"]].concat());
    let socket = cluster.lab.api_socket("n1");
    let prune = ["curl", "-sSf", "-X", "POST", "http://api/v1.41/volumes/prune", "--unix-socket"];
    let prune = || cluster.lab.run("n1", &[&prune[..], &[socket.to_str().unwrap()]].concat());
    cluster.wait("the job to release its volume", 30, || {
        let refusal = cluster.lab.shoal("n1", &["volume", "rm", "dumps"]).unwrap_err().to_string();
        ensure!(refusal.contains("service dump references it"), "{refusal}");
        Ok(())
    });
    // The job's container would protect the volume from an engine.
    let engine = format!("docker -H unix://{}", cluster.lab.engine_socket("n1").display());
    if cluster.lab.engine_socket("n1").exists() {
        cluster.must(cluster.lab.sh("n1", &format!("{engine} container prune --force")));
    }
    for client in ["shoal", "/usr/bin/docker"] {
        let run = |args: &[&str]| cluster.lab.command("n1", client).args(args).output().unwrap();
        assert_eq!(run(&["volume", "ls", "-qf", "dangling=true"]).stdout, b"", "{client}");
        assert_eq!(run(&["volume", "ls", "-qf", "dangling=false"]).stdout, b"dumps\n", "{client}");
        assert!(!run(&["volume", "rm", "dumps"]).status.success(), "{client}");
    }
    assert!(!cluster.must(prune()).contains("dumps"), "the job's next run needs it");
    let tmpfs = "source=dumps,target=/var/opt,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
    let update = ["service", "update", "-d", "--mount-add", tmpfs, "dump"];
    let said =
        String::from_utf8(cluster.must(cluster.lab.shoal_output("n1", &update)).stderr).unwrap();
    assert!(said.contains("would ignore volume options on n1"), "{said}");
    cluster.shoal(&["service", "rm", "dump"]);
    cluster.wait("the volume to be pruned", 30, || {
        ensure!(prune()?.contains("dumps"));
        Ok(())
    });
}

#[test]
fn a_plugins_volume_stays_while_another_node_has_it_mounted() {
    needs_root!();
    let cluster = Cluster::up_with("vp", 1, 1);
    let create = ["service", "create", "-q", "--name", "db", "--update-monitor", "0s"];
    let flags = ["--constraint", "node.hostname==n2", "--mount", "source=shared,target=/var/opt"];
    cluster.shoal(&[&create[..], &flags, &["rootfs:/", "sleep", "1d"]].concat());
    // The refusal comes before any call to the plugin, so none needs to run.
    for node in ["n1", "n2"] {
        let dir = cluster.lab.state_dir(node).join("volumes/shared");
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("volume.json"), r#"{"driver": "shoal-test-absent"}"#).unwrap();
    }
    let removed = cluster.lab.shoal("n1", &["volume", "rm", "--force", "--node", "n1", "shared"]);
    let refusal = removed.unwrap_err().to_string();
    assert!(refusal.contains("in use on n2, and its plugin may share it"), "{refusal}");
}

/// The same for both runtimes.
pub fn check(cluster: &Cluster, image: &str) {
    let (lab, dir) = (&cluster.lab, cluster.lab.dir());
    let run = |args: &[&str]| {
        let output = cluster.must(lab.shoal_output("n1", args));
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let refused = |args: &[&str], expected: &str| {
        let (succeeded, said) = run(args);
        assert!(!succeeded && said.contains(expected), "{said}");
    };
    let file = dir.join("stack.yml");
    let stack = STACK.replace("IMAGE", image).replace("DIR", dir.to_str().unwrap());
    fs::write(&file, &stack).unwrap();
    fs::create_dir(dir.join("share")).unwrap();
    fs::write(dir.join("share/note"), "shared").unwrap();
    let deploy = ["stack", "deploy", "--resolve-image=never", "-c", file.to_str().unwrap(), "s"];
    let dry_run = [&deploy[..], &["--dry-run"]].concat();

    let (succeeded, said) = run(&dry_run);
    let says = |place: &str, cause: &str| {
        let is_it = |it: &&str| it.contains(place) && it.contains(cause);
        said.lines().find(is_it).is_some_and(|line| line.contains("n1") && line.contains("n2"))
    };
    assert!(!succeeded && says("stack.yml:10:", "bind source path does not exist"), "{said}");
    assert!(says("stack.yml:13:", "/dev/absent: no such device"), "{said}");
    fs::create_dir(dir.join("late")).unwrap();
    let (succeeded, said) = run(&dry_run);
    assert!(succeeded && !said.contains("rejected"), "{said}");

    let kernel = "    sysctls: {net.core.netdev_max_backlog: 1}\n    ulimits: {nofile: -1}\n";
    fs::write(&file, stack.replace("    volumes:\n", &format!("{kernel}    volumes:\n"))).unwrap();
    refused(&dry_run, "stack.yml:7:");
    refused(&dry_run, "sysctl net.core.netdev_max_backlog is unknown to this kernel");
    refused(&dry_run, "ulimit nofile exceeds fs.nr_open");
    fs::write(&file, &stack).unwrap();

    cluster.shoal(&deploy);
    assert!(!run(&dry_run).1.contains("volume options"));
    fs::write(&file, stack.replace("o: bind", "o: rbind")).unwrap();
    let (succeeded, said) = run(&dry_run);
    let ignored = "would ignore volume options on n1, n2: the volume s_share exists with other";
    assert!(succeeded && said.contains(ignored), "{said}");
    let script = "cat /mnt/note; echo; head -c 3 /dev/given/zero | wc -c; echo kept >/var/opt/file; \
                  grep NoNewPrivs /proc/1/status";
    let tasks = lab.tasks();
    assert_eq!(tasks.len(), 2);
    for task in &tasks {
        let output = cluster.shoal(&["task", "exec", &task.id, "sh", "-c", script]);
        assert_eq!(output, "shared\n3\nNoNewPrivs:\t1\n");
    }
    let listed = || cluster.shoal(&["volume", "ls", "--format", "{{.Name}} {{.Node}} {{.Status}}"]);
    let all = "s_data n1 in use\ns_data n2 in use\ns_share n1 in use\ns_share n2 in use\n";
    assert_eq!(listed(), all);
    let docker =
        lab.command("n2", "/usr/bin/docker").args(["volume", "ls", "-q"]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&docker.stdout), "s_data\ns_share\n", "{docker:?}");
    refused(&["volume", "rm", "s_data"], "exists on n1, n2: choose with --node");
    refused(&["volume", "rm", "--node", "n2", "s_data"], "volume is in use on n2");
    refused(&["volume", "inspect", "other"], "get other: no such volume");
    refused(&["volume", "export", "--node", "n2", "s_share"], "has driver options");

    // A service without tasks still needs its data.
    cluster.shoal(&["service", "update", "-d", "--constraint-add", "node.hostname==n1", "s_db"]);
    let prune = ["volume", "prune", "--all", "--force"];
    cluster.wait("the task on n2 to end", 30, || {
        ensure!(lab.tasks().iter().all(|task| task.host == "n1"));
        Ok(())
    });
    assert_eq!(cluster.shoal(&prune), "Total reclaimed space: 0B\n");
    cluster.shoal(&["stack", "rm", "s"]);
    cluster.wait("the volumes to be unused", 30, || {
        let listed = listed();
        ensure!(listed == all.replace("in use", "unused"), "{listed}");
        Ok(())
    });
    let pruned = cluster.shoal(&prune);
    assert!(pruned.starts_with("Deleted Volumes:\ns_data on n1\ns_data on n2\n\n"), "{pruned}");
    assert_eq!(cluster.shoal(&["volume", "rm", "--all-nodes", "s_share"]), "s_share\n");
    assert_eq!(listed(), "");
    assert_eq!(fs::read_to_string(dir.join("share/note")).unwrap(), "shared");
    check_usage(cluster, image);
}
