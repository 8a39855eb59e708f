//! Tasks that run from images, as real ones do.

use std::time::{Duration, Instant};

use crate::common::manager::Manager;
use crate::common::node::{Node, task};
use crate::common::{eventually, holding, root};
use nix::sys::statvfs::{FsFlags, statvfs};
use serde_json::{Value, json};
use shoal_api::{ContainerSpec, HealthConfig, PullOptions, Task, TaskState, TaskStatus};
use shoal_tests::images::{LOGIN, Layer, Registry, saved};
use tar::EntryType;

macro_rules! need_root {
    () => {
        if !root() {
            return;
        }
    };
}

/// A small system of two layers, the upper of which takes something away.
fn system(run: &Value) -> Vec<u8> {
    let lower = Layer::default()
        .busybox()
        .unwrap()
        .file("srv/gone", b"old")
        .file("srv/kept", b"kept")
        .file("data/seed", b"seed")
        .entry(EntryType::Symlink, "outside", "/../../../../../../etc", b"");
    let upper = Layer::default().file("srv/.wh.gone", b"").file("run/note", b"of the image").entry(
        EntryType::Block,
        "disk",
        "",
        b"",
    );
    saved("web:1", run, &[lower.bytes(), upper.bytes()])
}

async fn load(node: &Node, archive: &[u8]) {
    let upload = node.images.upload().unwrap();
    let upload = upload.write(archive.to_vec().into()).await.unwrap();
    upload.load().await.unwrap();
}

/// A task that leaves all to its image.
fn of(id: &str, image: &str, change: impl FnOnce(&mut ContainerSpec)) -> Task {
    let mut task = task(id, image, &[]);
    let container = task.spec.as_mut().unwrap().container.as_mut().unwrap();
    container.env.clear();
    change(container);
    task
}

async fn ended(node: &Node, manager: &Manager, task: Task) -> (TaskStatus, String) {
    let id = task.id.clone();
    manager.put(task);
    let status = manager.reached(&id, TaskState::Complete).await;
    (status, node.output(&id))
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

#[tokio::test]
async fn a_task_runs_as_its_image_says_where_its_service_does_not() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let script = "echo $0 $1 $A $B; id -u; pwd; ls /srv; cat /run/note /data/seed; echo; \
                  ls /outside; (head -c1 /disk) 2> /dev/null || echo no device; echo x > /srv/new";
    let run = json!({
        "Entrypoint": ["sh", "-c", script], "Cmd": ["zero", "one"], "Env": ["A=image", "B=image"],
        "User": "web", "WorkingDir": "/srv", "Volumes": { "/data": {} },
    });
    load(&node, &system(&run)).await;
    let (status, output) = ended(&node, &manager, of("all", "web:1", |_| {})).await;
    let files = "passwd\nhostname\nhosts\nmtab\nresolv.conf\n";
    let mut etc: Vec<&str> = files.lines().collect();
    etc.sort_unstable();
    let expected = format!(
        "zero one image image\n33\n/srv\nkept\nof the imageseed\n{}\nno device\n",
        etc.join("\n")
    );
    assert!(output.starts_with(&expected), "{output} {status:?}");
    let (_, output) = ended(
        &node,
        &manager,
        of("some", "web:1", |it| {
            it.args = words(&["null", "eins"]);
            it.env = words(&["B=own"]);
            it.user = "0".into();
            it.dir = "/".into();
        }),
    )
    .await;
    // What the first task wrote went with it.
    assert!(output.starts_with("null eins image own\n0\n/\nkept\nof the image"), "{output}");
    let echo = |it: &mut ContainerSpec| it.command = words(&["echo", "mine"]);
    let (status, output) = ended(&node, &manager, of("own", "web:1", echo)).await;
    assert_eq!((status.state(), output.as_str()), (TaskState::Complete, "mine\n"), "{status:?}");
}

#[tokio::test]
async fn no_working_directory_leads_to_what_the_shim_has_of_the_host() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let descriptors = 3..=30;
    let mut layer = Layer::default().busybox().unwrap();
    for number in descriptors.clone() {
        let target = format!("/proc/self/fd/{number}");
        layer = layer.entry(EntryType::Symlink, &format!("link{number}"), &target, b"");
    }
    let run = json!({ "Cmd": ["pwd"] });
    load(&node, &saved("web:1", &run, &[layer.bytes()])).await;
    let mut directories = vec!["/proc/self/fd/3/new".to_owned(), "/link3/new".to_owned()];
    for number in descriptors {
        directories.extend([format!("/proc/self/fd/{number}"), format!("/link{number}")]);
    }
    for (number, directory) in directories.iter().enumerate() {
        manager.put(of(&format!("t{number}"), "web:1", |it| it.dir.clone_from(directory)));
    }
    for (number, directory) in directories.iter().enumerate() {
        let id = format!("t{number}");
        let status = manager.reached(&id, TaskState::Complete).await;
        let begin = format!("starting container failed: chdir to cwd ({directory:?}) failed: ");
        assert!(status.err.starts_with(&begin), "{status:?} {}", node.output(&id));
        assert_eq!(node.output(&id), "");
    }
}

#[tokio::test]
async fn a_task_begins_with_these_descriptors_variables_and_mounts_alone() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    // What covers parts of the kernel's own file systems depends on the kernel, and so do queues.
    let script = "ls /proc/1/fd; env | sort; cut -d' ' -f 5,6 /proc/self/mountinfo | sed 's/,.*//' | \
                  grep -v '^/proc/.* ro$\\|^/sys/.* ro$\\|^/dev/mqueue' | sort";
    load(&node, &system(&json!({ "Cmd": ["sh", "-c", script] }))).await;
    let (status, output) = ended(&node, &manager, of("all", "web:1", |_| {})).await;
    let descriptors = "0 1 2";
    let variables = "HOME=/root HOSTNAME=all PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
                     PWD=/ SHLVL=1 SHOAL_NODE_ID=node1 SHOAL_NODE_NAME=n1 SHOAL_TASK_ID=all \
                     SHOAL_TASK_NAME=web.1";
    // The first `/dev` has the devices, and is covered by the second.
    let mounts = "/ rw /dev ro /dev rw /dev/full ro /dev/null ro /dev/pts rw /dev/random ro \
                  /dev/shm rw /dev/tty ro /dev/urandom ro /dev/zero ro /etc/hostname rw \
                  /etc/hosts rw /etc/resolv.conf rw /proc rw /sys ro";
    let found = output.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(found, format!("{descriptors} {variables} {mounts}"), "{status:?}");
}

#[tokio::test]
async fn no_right_suffices_to_write_to_the_file_that_shims_run_from() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    load(&node, &system(&json!({ "Cmd": ["sleep", "60"] }))).await;
    manager.put(of("t", "web:1", |_| {}));
    let pid = manager.reached("t", TaskState::Running).await.pid;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap();
    // While it runs, the kernel refuses for that reason before it looks at the mount.
    let file = statvfs(format!("/proc/{shim}/exe").as_str()).unwrap();
    assert!(file.flags().contains(FsFlags::ST_RDONLY));
}

#[tokio::test]
async fn an_image_says_how_its_tasks_are_stopped_also_to_the_next_daemon() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let agent = node.agent(&[&manager.addr]);
    let script = "trap 'echo quit; exit 0' QUIT; trap 'echo term; exit 0' TERM; echo up; \
                  while :; do sleep 0.01; done";
    let run = json!({ "Cmd": ["sh", "-c", script], "StopSignal": "SIGQUIT" });
    load(&node, &system(&run)).await;
    manager.put(of("t", "web:1", |it| it.stop_grace_period_ns = Some(9_000_000_000)));
    manager.reached("t", TaskState::Running).await;
    eventually("the task is up", || node.output("t").contains("up").then_some(())).await;
    assert!(node.images.remove("web:1", false).await.is_err(), "it is in use");
    agent.shutdown().await;
    let _agent = node.agent(&[&manager.addr]);
    manager.desire("t", TaskState::Shutdown);
    manager.reached("t", TaskState::Shutdown).await;
    assert_eq!(node.output("t"), "up\nquit\n");
    eventually("the task lets go of its image", || {
        node.images.list().unwrap()[0].tasks.is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_images_own_check_counts_unless_the_service_has_another_or_none() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let ill =
        json!({ "Test": ["CMD-SHELL", "echo ill; exit 3"], "Interval": 1_000_000, "Retries": 1 });
    load(&node, &system(&json!({ "Cmd": ["sleep", "60"], "Healthcheck": ill }))).await;
    let put = |id: &str, test: Option<&str>| {
        manager.put(of(id, "web:1", |it| {
            let check = |test| HealthConfig { test: words(&[test]), ..HealthConfig::default() };
            it.healthcheck = test.map(check);
            it.stop_grace_period_ns = Some(0);
        }));
    };
    put("own", None);
    put("none", Some("NONE"));
    let failed = manager.reached("own", TaskState::Failed).await;
    assert_eq!(failed.err, "unhealthy container: health check exited with code 3: ill");
    manager.reached("none", TaskState::Running).await;
}

#[tokio::test]
async fn an_image_that_cannot_run_is_one_sentence_in_the_tasks_error() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    load(&node, &system(&json!({ "Entrypoint": ["/no/such"] }))).await;
    let (status, _) = ended(&node, &manager, of("entry", "web:1", |_| {})).await;
    let text =
        "starting container failed: exec: \"/no/such\": stat /no/such: no such file or directory";
    assert_eq!((status.state(), &*status.err), (TaskState::Failed, text));
    load(&node, &system(&json!({}))).await;
    let (status, _) = ended(&node, &manager, of("none", "web:1", |_| {})).await;
    let text = "no command specified";
    assert_eq!((status.state(), &*status.err), (TaskState::Rejected, text));
    // Nobody listens at the loopback's port 1.
    let (status, _) = ended(&node, &manager, of("away", "127.0.0.1:1/web", |_| {})).await;
    let begin = "No such image: 127.0.0.1:1/web:latest: registry 127.0.0.1:1 does not respond: ";
    assert!(status.err.starts_with(begin), "{status:?}");
    assert_eq!(status.state(), TaskState::Rejected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tasks_image_comes_from_its_registry_and_a_removed_task_does_not_wait_for_it() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let registry = Registry::start().unwrap();
    registry.push(&system(&json!({ "Cmd": ["echo", "pulled"] })), "team/web:1").unwrap();
    let name = registry.name("team/web:1");
    let (status, output) = ended(&node, &manager, of("t1", &name, |_| {})).await;
    assert_eq!((status.state(), output.as_str()), (TaskState::Complete, "pulled\n"), "{status:?}");
    // Takes connections and says nothing.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let name = format!("{}/web", silent.local_addr().unwrap());
    manager.put(of("t2", &name, |_| {}));
    manager.reached("t2", TaskState::Preparing).await;
    let begun = Instant::now();
    manager.desire("t2", TaskState::Shutdown);
    let status = manager.reached("t2", TaskState::Shutdown).await;
    assert_eq!(status.state(), TaskState::Shutdown);
    assert!(begun.elapsed() < Duration::from_secs(5));
}

/// [`LOGIN`] as Docker's clients encode it.
const AUTH: &str = "eyJ1c2VybmFtZSI6InJvYm90IiwicGFzc3dvcmQiOiJzZWNyZXQifQ==";

#[tokio::test(flavor = "multi_thread")]
async fn a_login_is_not_on_the_disk_and_the_next_daemon_gets_it_anew() {
    need_root!();
    assert_eq!(LOGIN, ("robot", "secret"));
    let (node, manager) = (Node::new(), Manager::start().await);
    let agent = node.agent(&[&manager.addr]);
    // Takes connections and says nothing, until there is a registry.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = silent.local_addr().unwrap();
    manager.put(of("t", &format!("{addr}/web:1"), |it| {
        it.pull_options = Some(PullOptions { registry_auth: AUTH.into() });
    }));
    manager.reached("t", TaskState::Preparing).await;
    agent.shutdown().await;
    assert_eq!(holding(node.dir.path(), AUTH), [""; 0]);
    drop(silent);
    let registry = Registry::start_at(addr, true).unwrap();
    registry.push(&system(&json!({ "Cmd": ["echo", "pulled"] })), "web:1").unwrap();
    let _agent = node.agent(&[&manager.addr]);
    let status = manager.reached("t", TaskState::Complete).await;
    assert_eq!(
        (status.state(), &*node.output("t")),
        (TaskState::Complete, "pulled\n"),
        "{status:?}"
    );
    assert_eq!(holding(node.dir.path(), AUTH), [""; 0]);
}

#[tokio::test]
async fn an_image_with_repeated_layers_and_keys_in_any_case_runs() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let (base, empty) = (Layer::default().busybox().unwrap().bytes(), Layer::default().bytes());
    let [one, two] = [b"1\n", b"2\n"].map(|text| Layer::default().file("note", text).bytes());
    let layers = [base, empty.clone(), one.clone(), empty.clone(), two, one, empty];
    let run = json!({ "EntryPoint": ["sh", "-c", "cat /note; id -u"], "user": "web" });
    load(&node, &saved("web:1", &run, &layers)).await;
    let (status, output) = ended(&node, &manager, of("odd", "web:1", |_| {})).await;
    assert_eq!(output, "1\n33\n", "{status:?}");
}

#[cfg(target_arch = "x86_64")]
#[tokio::test]
async fn a_32_bit_program_runs_under_the_same_restrictions() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    // It calls `unshare(0)`, which only a filter refuses, and exits with the error number.
    let code = b"\xb8\x36\x01\0\0\x31\xdb\xcd\x80\x29\xc3\xb8\x01\0\0\0\xcd\x80";
    let (base, headers) = (0x0804_8000_u32, 52 + 32);
    let size = headers + u32::try_from(code.len()).unwrap();
    // The ELF header for the i386, and one segment with the whole file.
    let header = [0x0003_0002, 1, base + headers, 52, 0, 0, 0x0020_0034, 1, 0];
    let segment = [1, 0, base, base, size, size, 5, 0x1000];
    let mut program = b"\x7fELF\x01\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    program.extend(header.into_iter().chain(segment).flat_map(u32::to_le_bytes));
    program.extend(code);
    let layer = Layer::default().busybox().unwrap().file("old", &program).bytes();
    load(&node, &saved("web:1", &json!({ "Cmd": ["sh", "-c", "/old; echo $?"] }), &[layer])).await;
    let (status, output) = ended(&node, &manager, of("default", "web:1", |_| {})).await;
    assert_eq!(output, format!("{}\n", libc::EPERM), "{status:?}");
    let admin = |it: &mut ContainerSpec| it.cap_add = words(&["SYS_ADMIN"]);
    assert_eq!(ended(&node, &manager, of("admin", "web:1", admin)).await.1, "0\n");
}
