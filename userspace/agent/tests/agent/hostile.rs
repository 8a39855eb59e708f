//! An image that was made to break out: its host and its neighbours go on, whoever runs it.

use std::fs;
use std::time::Duration;

use crate::common::disk::StateDisk;
use crate::common::manager::Manager;
use crate::common::node::{Node, alive, task};
use crate::common::{eventually, root};
use serde_json::json;
use shoal_api::TaskState;
use shoal_tests::images::{Layer, saved};
use tar::EntryType;
use tokio::time::{sleep, timeout};

/// All that follows together.
pub const TIME: Duration = Duration::from_secs(90);
/// Of the process that the agent runs in.
const MEMORY_KIB: u64 = 512 << 10;

/// Ends with 0 where the task is kept from what it tries, or may do it to itself alone.
const TRIES: [(&str, &str); 5] = [
    // Its working directory is another one, see below.
    ("directory", "test ! -e kernel -a ! -e fs"),
    ("device", "! head -c 1 /messages"),
    // Longer than a path may be, so piece by piece.
    (
        "deep",
        "way=$(printf 'd/%.0s' $(seq 1000)); mkdir /deep; for i in $(seq 5); do \
         mkdir -p /new/$way && mv /deep /new/$way && mv /new /deep || exit 1; done",
    ),
    ("sparse", "truncate -s 100G /sparse"),
    ("names", "mkdir /names && cd /names && for i in $(seq 20000); do : > $i || exit 1; done"),
];

/// The image `hostile:1`, as `docker save` writes it.
pub fn image() -> Vec<u8> {
    let layer = Layer::default()
        .busybox()
        .unwrap()
        .entry(EntryType::Symlink, "open", "/proc/self/fd", b"")
        // What the host's kernel says, as `/dev/kmsg`.
        .device("messages", 1, 11);
    saved("hostile:1", &json!({}), &[layer.bytes()])
}

/// This process never had much memory.
fn little_memory() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak: u64 = peak.trim().trim_end_matches(" kB").parse().unwrap();
    assert!(peak < MEMORY_KIB, "{peak} KiB");
}

async fn load(node: &Node) {
    let upload = node.images.upload().unwrap();
    let upload = upload.write(image().into()).await.unwrap();
    upload.load().await.unwrap();
}

/// Runs tasks of that image beside one that must not notice.
pub async fn check(node: &Node, manager: &Manager) {
    let begin = |id: &str, script: &str, dir: &str| {
        let mut task = task(id, "hostile:1", &["/bin/sh", "-c", script]);
        let container = task.spec.as_mut().unwrap().container.as_mut().unwrap();
        container.dir = dir.into();
        manager.put(task);
    };
    begin("neighbour", "while :; do sleep 0.05; done", "");
    let neighbour = manager.reached("neighbour", TaskState::Running).await.pid;
    let descriptors: Vec<String> = (3..12).map(|number| format!("directory{number}")).collect();
    for (number, id) in (3..12).zip(&descriptors) {
        begin(id, TRIES[0].1, &format!("/open/{number}"));
    }
    for (id, script) in &TRIES[1..] {
        begin(id, script, "");
    }
    for id in &descriptors {
        let status = manager.reached(id, TaskState::Complete).await;
        // A runtime may refuse the directory, and run nothing.
        let began = status.state() == TaskState::Complete || status.exit_code == Some(1);
        assert!(!began || status.state() == TaskState::Complete, "{id}: {status:?}");
    }
    for (id, _) in &TRIES[1..] {
        let status = manager.reached(id, TaskState::Complete).await;
        assert_eq!(status.state(), TaskState::Complete, "{id}: {status:?}");
    }
    let ended = descriptors.iter().map(String::as_str).chain(TRIES[1..].iter().map(|it| it.0));
    ended.clone().for_each(|id| manager.remove(id));
    for id in ended {
        while node.task_dir(id).exists() {
            sleep(Duration::from_millis(10)).await;
        }
    }
    assert!(alive(neighbour));
    little_memory();
}

/// Lets tasks of that image take all of a manager's disk, beside one that must not notice.
pub async fn fill(disk: &StateDisk, manager: &Manager) {
    fs::create_dir(disk.0.join("raft")).unwrap();
    let patient = "while :; do sleep 0.05; done";
    let begin = |id: &str, script: &str| {
        manager.put(task(id, "hostile:1", &["/bin/sh", "-c", &format!("{script}; {patient}")]));
    };
    begin("small", "head -c 1000000 /dev/zero > /x");
    let small = manager.reached("small", TaskState::Running).await.pid;
    let tries = [
        (
            "bytes",
            "cat /dev/zero > /x",
            "was nearly full, and the task had the highest disk usage: ",
        ),
        (
            "files",
            "i=0; while true > /tmp$i; do i=$((i+1)); done",
            "was nearly out of inodes, and the task had created the most files: ",
        ),
    ];
    for (id, script, expected) in tries {
        begin(id, script);
        let ended = manager.reached(id, TaskState::Complete).await;
        let expected = format!("the disk of this manager {expected}");
        assert!(ended.err.starts_with(&expected), "{ended:?}");
        eventually("there is room", || disk.free().iter().all(|free| *free > 10).then_some(()))
            .await;
        assert!(alive(small));
    }
    little_memory();
}

#[tokio::test]
async fn a_task_that_fills_its_managers_disk_is_ended_and_the_others_run_on() {
    if !root() {
        return;
    }
    let (node, manager) = (Node::new(), Manager::start().await);
    let disk = StateDisk::mount(&node, "size=64m,nr_inodes=20000");
    let _agent = node.agent(&[&manager.addr]);
    load(&node).await;
    timeout(TIME, fill(&disk, &manager)).await.expect("nothing takes long");
}

#[tokio::test]
async fn an_image_made_to_break_out_harms_neither_its_host_nor_its_neighbours() {
    if !root() {
        return;
    }
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    load(&node).await;
    timeout(TIME, check(&node, &manager)).await.expect("nothing takes long");
}
