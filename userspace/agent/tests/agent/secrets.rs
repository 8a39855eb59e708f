//! Secrets and configs as real tasks find them, and as nobody else does.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use crate::common::manager::Manager;
use crate::common::node::{Node, container};
use crate::common::{eventually, holding, root};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use shoal_api::assignment_change::Item;
use shoal_api::{
    BindPropagation, Config, FileReference, FileSpec, Mount, MountType, Secret, TaskState,
};

/// What nobody but its task may ever see, and what a task makes of it to show that it has it.
const DATA: &str = "zebra-crossing";
const TURNED: &str = "mroen-pebffvat";
const TURN: &str = "tr a-z n-za-m";

macro_rules! need_root {
    () => {
        if !root() {
            return;
        }
    };
}

fn spec(name: &str, data: &str, template_driver: &str) -> Option<FileSpec> {
    let (data, template_driver) = (data.to_owned().into(), template_driver.into());
    Some(FileSpec { name: name.into(), data, template_driver, ..FileSpec::default() })
}

fn secret(name: &str, data: &str) -> Item {
    Item::Secret(Secret { id: name.into(), spec: spec(name, data, ""), ..Secret::default() })
}

fn config(name: &str, data: &str, template_driver: &str) -> Item {
    let spec = spec(name, data, template_driver);
    Item::Config(Config { id: name.into(), spec, ..Config::default() })
}

fn refer(name: &str, target: &str) -> FileReference {
    let (id, name, target) = (name.into(), name.into(), target.into());
    FileReference { id, name, target, ..FileReference::default() }
}

async fn printed(node: &Node, id: &str, text: &str) {
    let what = format!("{id} prints {text:?}, not {:?}", node.output(id));
    eventually(&what, || node.output(id).contains(text).then_some(())).await;
}

#[tokio::test]
async fn a_task_reads_its_secrets_and_nobody_else_does() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    manager.give(secret("key", DATA));
    manager.give(config("conf", "#!/bin/sh\necho ran\n", ""));
    let script = format!(
        "{TURN} </run/secrets/tls/key; echo; stat -c '%u %g %a' /run/secrets/tls/key; \
         stat -f -c %T /run/secrets/tls/key; echo x 2>&1 >/run/secrets/tls/key; rm /conf; /conf; \
         stat -c '%u %g %a' /run/secrets/plain; echo done; while :; do sleep 0.1; done"
    );
    let mine = container("mine", &script, |it| {
        let owned = FileReference { uid: 1, gid: 2, mode: Some(0o440), ..refer("key", "tls/key") };
        it.secrets = vec![owned, refer("key", "plain")];
        it.configs = vec![FileReference { mode: Some(0o555), ..refer("conf", "conf") }];
    });
    manager.put(mine);
    manager.reached("mine", TaskState::Running).await;
    printed(&node, "mine", "done").await;
    let output = node.output("mine");
    for expected in [TURNED, "1 2 440", "ramfs", "Read-only file system", "ran", "0 0 444"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }

    let files = "ls /run/secrets /conf 2>/dev/null | wc -l";
    manager.put(container("other", files, |_| {}));
    manager.reached("other", TaskState::Complete).await;
    assert_eq!(node.output("other"), "0\n", "another task has none of it");
    let pid = manager.last_status("mine").unwrap().pid;
    let path = format!("/proc/{pid}/root/run/secrets/plain");
    assert_eq!(fs::read_to_string(&path).unwrap(), DATA, "root of the host is root");
    let somebody = Command::new("cat").arg(&path).uid(4_321).gid(4_321).output().unwrap();
    assert_eq!((somebody.status.success(), somebody.stdout), (false, Vec::new()));
    assert_eq!(holding(node.dir.path(), DATA), [""; 0], "nothing is on the disk");

    manager.desire("mine", TaskState::Shutdown);
    manager.reached("mine", TaskState::Shutdown).await;
    assert!(!Path::new(&path).exists());
    manager.remove("mine");
    eventually("its directory is gone", || (!node.task_dir("mine").exists()).then_some(())).await;
}

#[tokio::test]
async fn no_link_leads_a_secret_to_where_the_host_would_see_it() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    manager.give(secret("key", DATA));
    let shared = tempfile::tempdir().unwrap();
    let (path, none) = (shared.path(), None::<&str>);
    mount(Some(path), path, none, MsFlags::MS_BIND, none).unwrap();
    mount(none, path, none, MsFlags::MS_SHARED, none).unwrap();
    // `/var/run` is a link to `/run`.
    manager.put(container("mine", "sleep 1000", |it| {
        it.secrets = vec![refer("key", "/var/run/shared/key")];
        it.mounts = vec![Mount {
            r#type: MountType::Bind.into(),
            source: path.to_str().unwrap().into(),
            target: "/run/shared".into(),
            propagation: Some(BindPropagation::Rshared.into()),
            ..Mount::default()
        }];
    }));
    manager.reached("mine", TaskState::Rejected).await;
    let (err, left) =
        (manager.last_status("mine").unwrap().err, fs::read_dir(path).unwrap().count());
    umount2(path, MntFlags::MNT_DETACH).unwrap();
    assert!(err.contains("which has shared mount propagation"), "{err}");
    assert_eq!(left, 0);
}

#[tokio::test]
async fn a_restarted_daemon_gets_secrets_anew_and_running_tasks_keep_theirs() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let agent = node.agent(&[&manager.addr]);
    manager.give(secret("key", DATA));
    let script =
        format!("trap '{TURN} </run/secrets/key; echo' USR1; echo up; while :; do sleep 0.1; done");
    let reading = |id: &str| container(id, &script, |it| it.secrets = vec![refer("key", "key")]);
    manager.put(reading("first"));
    manager.reached("first", TaskState::Running).await;
    printed(&node, "first", "up").await;
    agent.shutdown().await;

    // Assigned while no daemon was there, so the next one must have the secret before it starts it.
    manager.put(reading("second"));
    let _agent = node.agent(&[&manager.addr]);
    manager.reached("second", TaskState::Running).await;
    for id in ["first", "second"] {
        printed(&node, id, "up").await;
        let pid = manager.last_status(id).unwrap().pid;
        crate::common::node::signal(pid, nix::sys::signal::Signal::SIGUSR1);
        printed(&node, id, TURNED).await;
    }
    assert_eq!(holding(node.dir.path(), DATA), [""; 0], "nothing is on the disk");
}

#[tokio::test]
async fn placeholders_of_a_config_are_filled_in_for_each_task() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    manager.give(secret("key", "pass"));
    let text = "{{.Node.Hostname}} {{.Task.Slot}} {{env \"GREETING\"}} {{secret \"pw\"}}\n";
    manager.give(config("conf", text, "golang"));
    manager.give(config("plain", text, ""));
    manager.give(config("bad", "a\n{{.Foo}}", "golang"));
    let reading = |id: &str, conf: &str| {
        container(id, "cat /etc/app/conf", |it| {
            it.init = Some(true);
            it.secrets = vec![refer("key", "pw")];
            it.configs = vec![refer(conf, "/etc/app/conf")];
        })
    };
    manager.put(reading("filled", "conf"));
    manager.reached("filled", TaskState::Complete).await;
    assert_eq!(node.output("filled"), "n1 1 hello pass\n");
    manager.put(reading("same", "plain"));
    manager.reached("same", TaskState::Complete).await;
    assert_eq!(node.output("same"), text);
    for (conf, err) in [
        ("bad", "expanding config bad failed: line 2: unknown placeholder"),
        ("gone", "config not found: gone"),
    ] {
        manager.put(reading(conf, conf));
        let status = manager.reached(conf, TaskState::Complete).await;
        assert_eq!((status.state(), status.err.as_str()), (TaskState::Rejected, err));
    }
}
