//! The data of an image's `VOLUME`, whichever runtime has it.

use std::fs;
use std::path::{Path, PathBuf};
use std::slice;

use prost::Message as _;
use serde_json::json;
use shoal_agent::Agent;
use shoal_api::{Meta, Mount, MountType, Task, TaskState};
use shoal_runtime::host::Runtimes;
use shoal_tests::images::{Layer, saved};
use shoal_tests::needs_root;

use crate::common::disk::StateDisk;
use crate::common::eventually;
use crate::common::manager::Manager;
use crate::common::node::{Node, task};

const WRITE: &str = "test -e /db/data/seed; echo 1 >/db/data/rows; echo 2 >/db/data/log/rows";
const READ: &str = "test $(cat /db/data/rows)$(cat /db/data/log/rows) = 12";

/// The image `db:1`, as `docker save` writes it.
pub fn image() -> Vec<u8> {
    let layer = Layer::default().busybox().unwrap().file("db/data/seed", b"seed");
    let run = json!({ "Volumes": { "/db/data/": {}, "/db/data/log": {} } });
    saved("db:1", &run, &[layer.bytes()])
}

fn mount(kind: MountType, source: &str, target: &str) -> Mount {
    Mount { r#type: kind.into(), source: source.into(), target: target.into(), ..Mount::default() }
}

/// * `number` - makes its id, and orders it among the others.
fn database(number: u64, script: &str, mounts: &[Mount]) -> Task {
    let mut task = task(&format!("t{number}"), "db:1", &["/bin/sh", "-ec", script]);
    task.meta = Some(Meta { created_at_ns: number, ..Meta::default() });
    task.spec.as_mut().unwrap().container.as_mut().unwrap().mounts = mounts.to_vec();
    task
}

async fn succeeds(manager: &Manager, task: Task) {
    let id = task.id.clone();
    manager.put(task);
    let status = manager.reached(&id, TaskState::Complete).await;
    assert_eq!(status.state(), TaskState::Complete, "{id}: {status:?}");
}

async fn forget(node: &Node, manager: &Manager, id: &str) {
    manager.remove(id);
    eventually("the task is forgotten", || (!node.task_dir(id).exists()).then_some(())).await;
}

/// The directories of the anonymous volumes that hold `rows`.
async fn anonymous(runtimes: &Runtimes) -> Vec<PathBuf> {
    let volumes = runtimes.volumes(false).await.unwrap().into_iter().filter(|it| it.anonymous);
    volumes.map(|it| PathBuf::from(it.mountpoint)).filter(|it| it.join("rows").exists()).collect()
}

/// Runs tasks of [`image`] with all kinds of mounts around its volumes.
pub async fn check(node: &Node, manager: &Manager, runtimes: &Runtimes, start: impl Fn() -> Agent) {
    let agent = start();

    // A named volume and a bind mount get the data, and a mount below the `VOLUME` stays.
    let [host, conf] = ["host", "conf"].map(|name| node.dir.path().join(name));
    fs::create_dir_all(host.join("other")).and_then(|()| fs::write(&conf, "set")).unwrap();
    let bind = |source: &Path, target| mount(MountType::Bind, source.to_str().unwrap(), target);
    let named = |name| mount(MountType::Volume, name, "/db/");
    let conf = bind(&conf, "/db/data/conf");
    for (number, outer) in [(10, named("data")), (20, bind(&host, "/db"))] {
        let script = format!("{WRITE}; test $(cat /db/data/conf) = set");
        succeeds(manager, database(number, &script, &[outer.clone(), conf.clone()])).await;
        assert_eq!(anonymous(runtimes).await.len(), 0);
        forget(node, manager, &format!("t{number}")).await;
        succeeds(manager, database(number + 1, READ, &[outer])).await;
    }
    assert!(host.join("data/rows").exists());

    // Below a read-only mount, the volumes are anonymous, and stay with their task.
    let read_only = Mount { read_only: true, ..named("data") };
    let script = format!("test ! -e /db/data/rows; {WRITE}");
    succeeds(manager, database(30, &script, &[read_only])).await;
    drop(agent);
    let agent = start();
    succeeds(manager, database(31, "true", &[])).await;
    assert_eq!(anonymous(runtimes).await.len(), 2);
    forget(node, manager, "t30").await;
    assert_eq!(anonymous(runtimes).await.len(), 0);
    drop(agent);

    // A plain volume, and one that is a file system of its own.
    let layers = ["lowerdir", "upperdir", "workdir"].map(|name| {
        let dir = node.dir.path().join(name);
        fs::create_dir(&dir).unwrap();
        format!("{name}={}", dir.display())
    });
    let options = [("type", "overlay"), ("device", "overlay"), ("o", &layers.join(","))];
    let driver_options = options.map(|(key, value)| (key.into(), value.into())).into();
    for (first, outer) in [(40, named("old")), (50, Mount { driver_options, ..named("share") })] {
        upgrade((node, manager, runtimes), &start, first, [outer, conf.clone()]).await;
    }
}

/// Replaces a task that 0.3.0 has started, and that has an older one in its history.
async fn upgrade(
    (node, manager, runtimes): (&Node, &Manager, &Runtimes),
    start: impl Fn() -> Agent,
    first: u64,
    [outer, conf]: [Mount; 2],
) {
    let agent = start();
    let [older, running, successor] = [first, first + 1, first + 2];
    let inner = ["/db/data", "/db/data/log"].map(|target| mount(MountType::Volume, "", target));
    let covering = [slice::from_ref(&outer), &inner].concat();
    succeeds(manager, database(older, "echo 0 >/db/data/rows", &covering)).await;
    manager.put(database(running, &format!("{WRITE}; sleep 1000"), &covering));
    manager.reached(&format!("t{running}"), TaskState::Running).await;
    let volumes = runtimes.volumes(false).await.unwrap();
    let rows = volumes.iter().filter(|it| it.anonymous && it.is_mounted());
    let rows: Vec<_> = rows.map(|it| Path::new(&it.mountpoint).join("rows")).collect();
    let is_last = |path: &PathBuf| fs::read(path).is_ok_and(|rows| rows == b"2\n");
    eventually("it has written", || rows.iter().any(is_last).then_some(())).await;
    drop(agent);
    // That release added the anonymous volumes by itself.
    for number in [older, running] {
        let task = database(number, "", slice::from_ref(&outer));
        fs::write(node.task_dir(&task.id).join("task.pb"), task.encode_to_vec()).unwrap();
        fs::remove_file(node.task_dir(&task.id).join("settled")).unwrap();
        manager.put(task);
    }
    let _agent = start();
    // As without a task history.
    manager.remove(&format!("t{running}"));
    let script = format!("{READ}; test $(cat /db/data/conf) = set");
    succeeds(manager, database(successor, &script, &[outer, conf])).await;
    let [left] = &anonymous(runtimes).await[..] else { panic!("only the older task's data stays") };
    assert_eq!(fs::read_to_string(left.join("rows")).unwrap(), "0\n");
    for number in [older, successor] {
        forget(node, manager, &format!("t{number}")).await;
    }
}

async fn load(node: &Node) {
    let upload = node.images.upload().unwrap();
    let upload = upload.write(image().into()).await.unwrap();
    upload.load().await.unwrap();
}

fn native(node: &Node) -> Runtimes {
    let config = node.config(&[]);
    Runtimes::new(&config.state_dir, config.runtime, config.docker_socket, None)
}

#[tokio::test]
async fn the_data_of_an_images_volume_outlives_its_task() {
    needs_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    load(&node).await;
    check(&node, &manager, &native(&node), || node.agent(&[&manager.addr])).await;
}

#[tokio::test]
async fn an_ended_tasks_volume_that_fills_a_disk_is_evicted_only_on_a_manager() {
    needs_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let disk = StateDisk::mount(&node, "size=64m");
    let _agent = node.agent(&[&manager.addr]);
    load(&node).await;
    manager.put(database(1, "cat /dev/zero >/db/data/rows", &[]));
    manager.reached("t1", TaskState::Complete).await;
    let rows = node.task_dir("t1").join("volumes/0/_data/rows");
    let empty = node.task_dir("t1").join("volumes/1");
    eventually("its empty volume goes", || (!empty.exists()).then_some(())).await;
    assert!(rows.exists());
    fs::create_dir(disk.0.join("raft")).unwrap();
    eventually("there is room", || (disk.free()[0] > 50).then_some(())).await;
    assert!(!rows.exists() && node.task_dir("t1").exists());
}
