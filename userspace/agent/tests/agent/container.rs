//! Container settings of a service's spec, as real tasks find them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::common::disk::StateDisk;
use crate::common::manager::Manager;
use crate::common::node::{Node, alive, container, script, signal};
use crate::common::{eventually, root};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use rustix::fs::XattrFlags;
use shoal_api::{
    BindPropagation, ContainerSpec, Device, DnsConfig, HealthConfig, Mount, MountType, Obstacle,
    ResourceLimits, ResourceRequirements, Task, TaskState, TaskStatus, Ulimit,
};

macro_rules! need_root {
    () => {
        if !root() {
            return;
        }
    };
}

/// Runs a script to its end and gives its status and output.
async fn run(node: &Node, manager: &Manager, task: Task) -> (TaskStatus, String) {
    let id = task.id.clone();
    manager.put(task);
    let status = manager.reached(&id, TaskState::Complete).await;
    (status, node.output(&id))
}

/// Runs a script in a changed container and checks its output.
async fn check(
    (node, manager): (&Node, &Manager),
    (id, text): (&str, &str),
    change: impl FnOnce(&mut ContainerSpec),
    expected: &str,
) {
    let (status, output) = run(node, manager, container(id, text, change)).await;
    assert_eq!(output, expected, "{id}: {status:?}");
    assert_eq!(status.state(), TaskState::Complete, "{id}: {status:?}");
}

/// Checks that a task comes to nothing, and why.
async fn check_refused(
    (node, manager): (&Node, &Manager),
    id: &str,
    change: impl FnOnce(&mut ContainerSpec),
    (state, err): (TaskState, &str),
) {
    let (status, _) = run(node, manager, container(id, "echo ran", change)).await;
    assert_eq!((status.state(), status.err.as_str()), (state, err), "{id}");
    assert_eq!(node.output(id), "", "{id}: nothing ran");
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

fn mount(kind: MountType, source: &str, target: &str) -> Mount {
    Mount { r#type: kind.into(), source: source.into(), target: target.into(), ..Mount::default() }
}

#[tokio::test]
async fn a_task_is_who_where_and_what_its_spec_says() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let bed = (&node, &manager);
    let who = "echo $(id -u) $(id -g) $(id -G) $HOME; grep CapEff /proc/self/status; \
               echo out > /dev/stdout; pwd";
    check(
        bed,
        ("user", who),
        |it| {
            it.user = "daemon:bin".into();
            it.groups = words(&["42", "tty"]);
            it.dir = "/made/for/me".into();
        },
        "1 2 2 5 42 /usr/sbin\nCapEff:\t0000000000000000\nout\n/made/for/me\n",
    )
    .await;
    assert!(!Path::new("/made").exists());
    let name = "cat /proc/sys/kernel/hostname /etc/hostname; tail -n 2 /etc/hosts; \
                cat /etc/resolv.conf; echo $GREETING";
    check(
        bed,
        ("name", name),
        |it| {
            it.hostname = "{{.Service.Name}}-{{.Task.Slot}}.{{.Node.Hostname}}".into();
            it.hosts = words(&["192.0.2.7 db"]);
            it.env = words(&["GREETING={{.Task.Name}}"]);
            let nameservers = words(&["192.0.2.53"]);
            it.dns = Some(DnsConfig { nameservers, ..DnsConfig::default() });
        },
        "web-1.n1\nweb-1.n1\n192.0.2.7\tdb\n10.0.0.5\tweb-1.n1\nnameserver 192.0.2.53\nweb.1.name\n",
    )
    .await;
    let no_user = "starting container failed: unable to find user nobody2: no matching entries in \
                   passwd file";
    let refused = (TaskState::Failed, no_user);
    check_refused(bed, "nobody", |it| it.user = "nobody2".into(), refused).await;
    let unknown = "expanding env failed: {{.Foo}}: unknown placeholder";
    let refused = (TaskState::Rejected, unknown);
    check_refused(bed, "foo", |it| it.env = words(&["A={{.Foo}}"]), refused).await;
    let json = fs::read_to_string(node.task_dir("name").join("config.json")).unwrap();
    assert!(json.contains("\"com.docker.swarm.task.name\": \"web.1.name\""), "{json}");
    assert_eq!(manager.last_status("name").unwrap().container_id, "name");
}

#[tokio::test]
async fn what_is_mounted_is_there_as_its_options_say() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let bed = (&node, &manager);
    let host = tempfile::tempdir_in("/var/lib").unwrap();
    fs::create_dir(host.path().join("below")).unwrap();
    fs::write(host.path().join("file"), "of the host\n").unwrap();
    let source = host.path().to_str().unwrap().to_owned();
    let text = "cat /in/file /one; echo new > /in/below/new; (echo x > /locked/x) 2> /dev/null || echo locked; \
                mknod /in/disk b 254 0 && head -c1 /in/disk 2> /dev/null || echo no devices; \
                stat -f -c %T /mem; stat -c %a /mem; grep -o ' /mem .*size=[0-9]*k' /proc/mounts";
    check(
        bed,
        ("binds", text),
        |it| {
            let locked = mount(MountType::Bind, &source, "/locked");
            let memory = mount(MountType::Tmpfs, "", "/mem");
            it.mounts = vec![
                mount(MountType::Bind, &source, "/in"),
                mount(MountType::Bind, &format!("{source}/file"), "/one"),
                Mount { read_only: true, ..locked },
                Mount { tmpfs_size_bytes: 1 << 20, tmpfs_mode: Some(0o750), ..memory },
            ];
        },
        "of the host\nof the host\nlocked\nno devices\ntmpfs\n\
         750\n /mem tmpfs rw,nosuid,nodev,noexec,relatime,size=1024k\n",
    )
    .await;
    assert_eq!(fs::read_to_string(host.path().join("below/new")).unwrap(), "new\n");
    let text = "echo > /dev/null && head -c3 /zero | wc -c; test -c /dev/kmsg && echo listed; \
                (true < /dev/kmsg) 2> /dev/null || echo closed";
    let devices = [("/dev", "/dev"), ("/dev/zero", "/zero")]
        .map(|(from, to)| Mount { read_only: true, ..mount(MountType::Bind, from, to) });
    check(bed, ("dev", text), |it| it.mounts = devices.into(), "3\nlisted\nclosed\n").await;
    let text = "(true < /dev/kmsg) && echo open";
    for (id, bound, given) in [("node", "/dev/kmsg", "/dev/kmsg"), ("all", "/dev", "/dev")] {
        let change = |it: &mut ContainerSpec| {
            it.mounts = vec![Mount { read_only: true, ..mount(MountType::Bind, bound, bound) }];
            it.devices = vec![Device { source: given.into(), ..Device::default() }];
            it.cap_add = vec!["SYSLOG".into()];
        };
        check(bed, (id, text), change, "open\n").await;
    }
    let missing =
        "invalid mount config for type \"bind\": bind source path does not exist: /no/such";
    let bind = mount(MountType::Bind, "/no/such", "/in");
    check_refused(bed, "missing", |it| it.mounts = vec![bind], (TaskState::Rejected, missing))
        .await;
}

#[tokio::test]
async fn later_mounts_of_the_host_reach_a_task_only_if_it_asks() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let host = tempfile::tempdir_in("/var/lib").unwrap();
    let path = host.path();
    let none = None::<&str>;
    use nix::mount::{MntFlags, MsFlags, mount as sys_mount, umount2};
    sys_mount(Some(path), path, none, MsFlags::MS_BIND, none).unwrap();
    sys_mount(none, path, none, MsFlags::MS_SHARED, none).unwrap();
    fs::create_dir(path.join("later")).unwrap();
    for (id, propagation) in
        [("deaf", BindPropagation::Rprivate), ("hears", BindPropagation::Rslave)]
    {
        let text = "echo up; while [ ! -e /go/go ]; do sleep 0.02; done; ls /in/later";
        fs::create_dir(node.dir.path().join(id)).unwrap();
        let go = node.dir.path().join(id).to_str().unwrap().to_owned();
        manager.put(container(id, text, |it| {
            let bind = mount(MountType::Bind, path.to_str().unwrap(), "/in");
            it.mounts = vec![
                Mount { propagation: Some(propagation.into()), ..bind },
                mount(MountType::Bind, &go, "/go"),
            ];
        }));
        eventually("it is up", || node.output(id).contains("up").then_some(())).await;
    }
    let later = path.join("later");
    sys_mount(Some("tmpfs"), &later, Some("tmpfs"), MsFlags::empty(), none).unwrap();
    fs::write(later.join("seen"), "").unwrap();
    for id in ["deaf", "hears"] {
        fs::write(node.dir.path().join(id).join("go"), "").unwrap();
        manager.reached(id, TaskState::Complete).await;
    }
    umount2(path, MntFlags::MNT_DETACH).unwrap();
    assert_eq!(
        (node.output("deaf").as_str(), node.output("hears").as_str()),
        ("up\n", "up\nseen\n")
    );
}

#[tokio::test]
async fn a_named_volume_begins_as_the_image_has_it_and_outlives_its_tasks() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let bed = (&node, &manager);
    let named = |target: &str| mount(MountType::Volume, "data", target);
    let text = "cmp /etc/passwd /etc/skel/../passwd; ls -A /etc/skel | head -n 1; \
                echo kept > /etc/skel/mine; ln -s /etc /etc/skel/out; mkdir /etc/skel/sub";
    check(bed, ("first", text), |it| it.mounts = vec![named("/etc/skel")], ".bash_logout\n").await;
    let text = "cat /data/mine; echo $(ls /sub); (echo x > /data/x) 2> /dev/null || echo locked";
    check(
        bed,
        ("second", text),
        |it| {
            let sub = Mount { subpath: "sub".into(), ..named("/sub") };
            it.mounts = vec![Mount { read_only: true, ..named("/data") }, sub];
        },
        "kept\n\nlocked\n",
    )
    .await;
    for (id, subpath, reason) in [
        ("out", "out", "it resolves to a path outside the volume"),
        ("up", "../..", "it resolves to a path outside the volume"),
        ("none", "none", "no such file or directory"),
    ] {
        let err = format!("preparing container failed: cannot access path {subpath}: {reason}");
        let volume = Mount { subpath: subpath.into(), ..named("/sub") };
        let refused = (TaskState::Rejected, err.as_str());
        check_refused(bed, id, |it| it.mounts = vec![volume], refused).await;
    }
    let own = mount(MountType::Volume, "", "/own");
    check(bed, ("own", "echo x > /own/x; ls /own"), |it| it.mounts = vec![own], "x\n").await;
    assert!(node.task_dir("own").join("volumes/0/_data/x").exists());
    manager.remove("own");
    eventually("its own volume goes", || {
        (!node.task_dir("own").join("volumes").exists()).then_some(())
    })
    .await;
    let state = node.dir.path().join("state");
    assert_eq!(fs::read_to_string(state.join("volumes/data/_data/mine")).unwrap(), "kept\n");

    // The image lacks the path, so it has no owner or mode to give to the empty volume.
    let empty = || vec![mount(MountType::Volume, "empty", "/not-in-the-image")];
    let text = "chmod 750 /not-in-the-image; chown 7:8 /not-in-the-image; echo done";
    check(bed, ("owner", text), |it| it.mounts = empty(), "done\n").await;
    let text = "stat -c '%u:%g %a' /not-in-the-image";
    check(bed, ("later", text), |it| it.mounts = empty(), "7:8 750\n").await;

    // An inner volume is populated from the image, not from the outer mount.
    let outer = mount(MountType::Tmpfs, "", "/etc/apt");
    let nested = vec![outer, mount(MountType::Volume, "inner", "/etc/apt/apt.conf.d")];
    let text = "ls /etc/apt; test -n \"$(ls /etc/apt/apt.conf.d)\" && echo populated";
    check(bed, ("nested", text), |it| it.mounts = nested, "apt.conf.d\npopulated\n").await;
}

#[tokio::test]
async fn a_read_only_root_is_read_only_and_its_mounts_are_not() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let text = "(echo x > /x) 2> /dev/null || echo locked; echo x > /data/x && echo open; cat /proc/1/mountinfo | \
                grep -c ' / / ro,'; hostname > /etc/hostname && echo names are open";
    let volume = mount(MountType::Volume, "", "/data");
    check(
        (&node, &manager),
        ("t1", text),
        |it| (it.read_only, it.mounts) = (true, vec![volume]),
        "locked\nopen\n1\nnames are open\n",
    )
    .await;
    // The image is the host's own root: it is as it was.
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let own = table.lines().find(|line| line.split(' ').nth(4) == Some("/")).unwrap();
    assert!(own.split(' ').nth(5).unwrap().starts_with("rw"), "{own}");
}

#[tokio::test]
async fn an_init_reaps_orphans_passes_signals_on_and_cannot_be_looked_into() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let text = "trap 'echo term; exit 5' TERM; echo pid $$; \
                (sleep 0.01 & exec true); readlink /proc/1/exe || echo hidden; \
                cp /proc/1/exe /tmp/x 2> /dev/null || echo closed; sleep 0.1; \
                echo zombies $(grep -l 'State:.Z' /proc/[0-9]*/status); echo up; \
                while :; do sleep 0.02; done";
    manager.put(container("t1", text, |it| it.init = Some(true)));
    eventually("it is up", || node.output("t1").contains("up").then_some(())).await;
    let output = node.output("t1");
    assert!(output.contains("pid 2\n"), "{output}");
    assert!(output.contains("hidden\n") && output.contains("closed\n"), "{output}");
    assert!(output.contains("zombies\n"), "{output}");
    manager.desire("t1", TaskState::Shutdown);
    let status = manager.reached("t1", TaskState::Complete).await;
    assert_eq!((status.state(), status.exit_code), (TaskState::Shutdown, Some(5)), "{status:?}");
    assert!(node.output("t1").ends_with("term\n"));

    let failed = container("t2", "x", |it| {
        it.init = Some(true);
        it.command = words(&["/no/such"]);
    });
    let (status, _) = run(&node, &manager, failed).await;
    let err =
        "starting container failed: exec: \"/no/such\": stat /no/such: no such file or directory";
    assert_eq!((status.state(), status.err.as_str()), (TaskState::Failed, err));
    let text = "readlink /proc/1/exe; (echo >> /proc/1/exe) 2> /dev/null || echo sealed";
    let tracer = container("t4", text, |it| (it.init, it.cap_add) = (Some(true), words(&["ALL"])));
    run(&node, &manager, tracer).await;
    assert_eq!(node.output("t4"), "/init\nsealed\n");
    // Killed from inside: the code is the command's.
    let killed = container("t3", "kill -9 $$", |it| it.init = Some(true));
    let (status, _) = run(&node, &manager, killed).await;
    assert_eq!(status.err, "task: non-zero exit (137)");
}

#[tokio::test]
async fn a_task_with_a_terminal_has_one_of_its_own() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let bed = (&node, &manager);
    let text = "tty; test -t 0 && test -t 2 && echo $TERM; id -u; echo err >&2; echo /dev/pts/*; \
                test -c /dev/console && echo console";
    let change = |it: &mut ContainerSpec| (it.tty, it.user) = (true, "daemon".into());
    let expected = "/dev/pts/0\r\nxterm\r\n1\r\nerr\r\n/dev/pts/0 /dev/pts/ptmx\r\nconsole\r\n";
    check(bed, ("t1", text), change, expected).await;
    let both = |it: &mut ContainerSpec| (it.tty, it.init) = (true, Some(true));
    check(bed, ("t2", "tty; echo $$"), both, "/dev/pts/0\r\n2\r\n").await;
}

#[tokio::test]
async fn a_task_is_asked_to_stop_by_the_signal_of_its_spec() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    for (id, name, trap, code) in [("quit", "SIGQUIT", "QUIT", 6), ("rt", "RTMIN+3", "37", 7)] {
        let text = format!("trap 'exit {code}' {trap}; echo up; while :; do sleep 0.02; done");
        manager.put(container(id, &text, |it| it.stop_signal = name.into()));
        eventually("it is up", || node.output(id).contains("up").then_some(())).await;
        manager.desire(id, TaskState::Shutdown);
        let status = manager.reached(id, TaskState::Complete).await;
        assert_eq!((status.state(), status.exit_code), (TaskState::Shutdown, Some(code)), "{id}");
    }
}

#[tokio::test]
async fn a_task_may_open_as_many_files_as_the_daemon_could_when_it_was_started() {
    need_root!();
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 1_000, hard).unwrap();
    shoal_runtime::file_limit::allow_many();
    assert!(getrlimit(Resource::RLIMIT_NOFILE).unwrap().0 >= hard);
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let text = "ulimit -n; ulimit -Hn";
    check((&node, &manager), ("files", text), |_| {}, &format!("1000\n{hard}\n")).await;
}

#[tokio::test]
async fn settings_of_the_kernel_are_those_of_the_spec() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let bed = (&node, &manager);
    let text = "ulimit -n; ulimit -Hn; ulimit -c; cat /proc/self/oom_score_adj; \
                cat /proc/sys/net/ipv4/ip_forward /proc/sys/kernel/shmmni \
                /proc/sys/net/ipv4/ip_unprivileged_port_start; grep CapBnd /proc/self/status";
    check(
        bed,
        ("set", text),
        |it| {
            let limit = |name: &str, soft, hard| Ulimit { name: name.into(), soft, hard };
            it.ulimits = vec![limit("nofile", 100, 200), limit("core", -1, -1)];
            it.oom_score_adj = 321;
            it.sysctls = [("net.ipv4.ip_forward", "1"), ("kernel.shmmni", "77")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into();
            (it.cap_add, it.cap_drop) = (words(&["NET_ADMIN"]), words(&["ALL"]));
        },
        "100\n200\nunlimited\n321\n1\n77\n0\nCapBnd:\t0000000000001000\n",
    )
    .await;
    let text = "cat /proc/self/oom_score_adj; grep CapEff /proc/self/status";
    let expected = "0\nCapEff:\t00000000a80425fb\n";
    check(bed, ("default", text), |_| {}, expected).await;
    let sysctls = [("net.no.such".to_owned(), "1".to_owned())].into();
    let (status, _) =
        run(&node, &manager, container("bad", "echo ran", |it| it.sysctls = sysctls)).await;
    assert_eq!(status.state(), TaskState::Failed);
    let err = "starting container failed: write sysctl key net.no.such: No such file or directory \
               (os error 2)";
    assert_eq!(status.err, err);
}

fn limited(id: &str, text: &str, limits: ResourceLimits) -> Task {
    let mut task = script(id, text);
    let resources =
        ResourceRequirements { limits: Some(limits), ..ResourceRequirements::default() };
    task.spec.as_mut().unwrap().resources = Some(resources);
    task
}

#[tokio::test]
async fn a_task_that_takes_more_than_its_limits_harms_nobody_else() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    if ["cpu", "memory", "pids"].iter().any(|one| node.controller(one, "x").is_none()) {
        eprintln!("SKIPPED: no cgroup controllers for limits");
        return;
    }
    let patient = "trap 'exit 7' USR1; echo up; while :; do sleep 0.02; done";
    manager.put(script("neighbour", patient));
    let neighbour = manager.reached("neighbour", TaskState::Running).await;

    // Memory, by a file in memory and by the process itself.
    let memory = ResourceLimits { memory_bytes: 32 << 20, ..ResourceLimits::default() };
    let text = "head -c 200m /dev/zero | tail -c 190m | wc -c; exit 137";
    let (status, output) = run(&node, &manager, limited("greedy", text, memory)).await;
    assert_eq!(status.err, "task: non-zero exit (137): out of memory", "{output}");
    eventually("its cgroups go", || {
        let gone = |one| node.controller(one, "greedy").is_none_or(|path| !path.exists());
        ["cpu", "memory", "pids"].into_iter().all(gone).then_some(())
    })
    .await;

    // Processes: a fork bomb, which the kernel stops.
    let pids = ResourceLimits { pids: 20, ..ResourceLimits::default() };
    let bomb = "trap 'exit 7' USR1; echo up; b() { b | b & }; b 2> /dev/null; \
                while :; do read x < /dev/null; done";
    manager.put(limited("bomb", bomb, pids));
    eventually("it is up", || node.output("bomb").contains("up").then_some(())).await;
    let directory = node.controller("pids", "bomb").unwrap();
    assert_eq!(fs::read_to_string(directory.join("pids.max")).unwrap(), "20\n");
    let now: u32 =
        fs::read_to_string(directory.join("pids.current")).unwrap().trim().parse().unwrap();
    assert!(now <= 20, "{now}");
    manager.desire("bomb", TaskState::Shutdown);
    manager.reached("bomb", TaskState::Complete).await;
    eventually("all of it goes", || (!directory.exists()).then_some(())).await;

    // CPUs.
    let cpus = ResourceLimits { nano_cpus: 250_000_000, ..ResourceLimits::default() };
    manager.put(limited("slow", patient, cpus));
    eventually("it is up", || node.output("slow").contains("up").then_some(())).await;
    let directory = node.controller("cpu", "slow").unwrap();
    let read = |file: &str| fs::read_to_string(directory.join(file)).unwrap_or_default();
    assert!(read("cpu.max") == "25000 100000\n" || read("cpu.cfs_quota_us") == "25000\n");

    assert!(alive(neighbour.pid));
    signal(neighbour.pid, Signal::SIGUSR1);
    assert_eq!(manager.reached("neighbour", TaskState::Complete).await.exit_code, Some(7));
}

/// Writes a file of some size into an anonymous volume, and then does what the text says.
fn writes(id: &str, size: &str, then: &str) -> Task {
    let text = format!("head -c {size} /dev/zero > /data/x; {then}");
    container(id, &text, |it| it.mounts = vec![mount(MountType::Volume, "", "/data")])
}

#[tokio::test]
async fn a_full_disk_ends_no_task_whose_output_it_does_not_take() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _disk = StateDisk::mount(&node, "size=64m");
    let _agent = node.agent(&[&manager.addr]);
    manager.put(writes("t", "80m", "seq 10000; exit 7"));
    let ended = manager.reached("t", TaskState::Complete).await;
    assert_eq!(ended.err, "task: non-zero exit (7)");
}

#[tokio::test]
async fn a_task_that_comes_to_a_disk_that_has_just_filled_is_refused_by_its_node() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let disk = StateDisk::mount(&node, "size=64m");
    let _agent = node.agent(&[&manager.addr]);
    manager.held(1).await;
    disk.fill();
    manager.put(script("t", "true"));
    let refused = manager.reached("t", TaskState::Rejected).await;
    assert_eq!(refused.obstacle(), Obstacle::DiskFull, "{refused:?}");
}

#[tokio::test]
async fn what_a_task_writes_goes_with_it_and_never_reaches_its_image() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let bed = (&node, &manager);
    let text = "rm /etc/debconf.conf; echo changed > /etc/passwd; mkdir /new; echo x > /new/x; \
                mknod /disk b 254 0 && head -c1 /disk 2> /dev/null || echo no devices; cat /etc/passwd /new/x";
    let expected = "no devices\nchanged\nx\n";
    check(bed, ("writer", text), |_| {}, expected).await;
    assert!(fs::read_to_string("/etc/passwd").unwrap().starts_with("root:"));
    assert!(!Path::new("/new").exists() && Path::new("/etc/debconf.conf").exists());
    check(
        bed,
        ("reader", "head -c 5 /etc/passwd; ls /new 2> /dev/null || true"),
        |_| {},
        "root:\n",
    )
    .await;
    // An image in a directory of its own: what is written goes to disk, and goes.
    let image = tempfile::tempdir_in("/var/lib").unwrap();
    for directory in ["bin", "lib", "lib64", "usr", "data"] {
        fs::create_dir(image.path().join(directory)).unwrap();
    }
    let reference = format!("rootfs:{}", image.path().display());
    check(
        bed,
        ("disk", "echo x > /data/x; while [ ! -e /flag/go ]; do sleep 0.02; done; ls /data"),
        |it| {
            it.image = reference;
            let system = |directory: &str| Mount {
                read_only: true,
                ..mount(MountType::Bind, directory, directory)
            };
            it.mounts = ["/bin", "/lib", "/lib64", "/usr"].map(system).to_vec();
            it.mounts.push(mount(MountType::Bind, image.path().to_str().unwrap(), "/flag"));
            fs::write(image.path().join("go"), "").unwrap();
        },
        "x\n",
    )
    .await;
    assert_eq!(image.path().join("data").read_dir().unwrap().count(), 0);
    eventually("the layer goes", || (!node.task_dir("disk").join("layer").exists()).then_some(()))
        .await;
}

#[tokio::test]
async fn a_task_runs_once_its_check_succeeds_and_fails_when_it_does_so_no_more() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    // The check is as the task itself: its user, directory, names, processes and environment.
    let check = "test -e ready && test $(id -u) = 1 && test $(hostname) = checked && \
                 test $A = b && kill -0 1 || { echo no; exit 3; }";
    let text = "while [ ! -e go ]; do sleep 0.02; done; touch ready; \
                trap 'rm ready' USR1; while :; do sleep 0.02; done";
    let health = HealthConfig {
        test: words(&["CMD-SHELL", check]),
        interval_ns: 200_000_000,
        retries: 2,
        start_period_ns: 60_000_000_000,
        ..HealthConfig::default()
    };
    manager.put(container("checked", text, |it| {
        it.healthcheck = Some(health);
        (it.user, it.hostname) = ("daemon".into(), "checked".into());
        (it.dir, it.env) = ("/tmp".into(), words(&["A=b"]));
        it.stop_grace_period_ns = Some(0);
    }));
    let starting = manager.reached("checked", TaskState::Starting).await;
    let pid = eventually("its process is there", || {
        let directory = node.task_cgroup("checked")?;
        fs::read_to_string(directory.join("cgroup.procs")).ok()?.lines().next()?.parse::<u32>().ok()
    })
    .await;
    assert_eq!(
        manager.last_status("checked").unwrap().state(),
        TaskState::Starting,
        "{starting:?}"
    );
    fs::write(format!("/proc/{pid}/root/tmp/go"), "").unwrap();
    assert_eq!(manager.reached("checked", TaskState::Running).await.pid, pid);

    signal(pid, Signal::SIGUSR1);
    let failed = manager.reached("checked", TaskState::Failed).await;
    assert_eq!(failed.err, "unhealthy container: health check exited with code 3: no");
    eventually("it is stopped", || (!alive(pid)).then_some(())).await;

    // One that cannot be made is a failure, too.
    let health = HealthConfig {
        test: words(&["CMD", "/no/such/check"]),
        interval_ns: 1_000_000,
        retries: 1,
        ..HealthConfig::default()
    };
    manager.put(container("unchecked", "sleep 60", |it| {
        it.healthcheck = Some(health);
        it.stop_grace_period_ns = Some(0);
    }));
    let failed = manager.reached("unchecked", TaskState::Failed).await;
    let reason = "exec: \"/no/such/check\": stat /no/such/check: no such file or directory";
    assert_eq!(
        failed.err,
        format!("unhealthy container: health check exited with code 126: {reason}")
    );
}

#[tokio::test]
async fn a_task_cannot_make_the_calls_that_are_for_capabilities_it_lacks() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    // Namespaces of its own would give it every capability there.
    let text = "unshare --user true 2>&1 | tail -c 24; echo made";
    let bed = (&node, &manager);
    check(bed, ("closed", text), |_| {}, "Operation not permitted\nmade\n").await;
    check(bed, ("open", text), |it| it.cap_add = words(&["SYS_ADMIN"]), "made\n").await;
}

#[tokio::test]
async fn a_tmpfs_has_its_owner_and_runs_programs_only_with_exec() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let text = "for dir in /a /b; do stat -c %u:%g $dir; cp /bin/true $dir; \
                $dir/true 2> /dev/null && echo runs || echo refused; done";
    let [plain, owned] = ["/a", "/b"].map(|target| mount(MountType::Tmpfs, "", target));
    let owned = Mount { tmpfs_exec: true, tmpfs_uid: 9, tmpfs_gid: 8, ..owned };
    let expected = "0:0\nrefused\n9:8\nruns\n";
    check((&node, &manager), ("tmpfs", text), |it| it.mounts = vec![plain, owned], expected).await;
}

#[tokio::test]
async fn an_entrypoint_that_drops_root_keeps_its_output_and_file_capabilities() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    let bed = (&node, &manager);
    let text = "setpriv --reuid 1 --regid 1 --clear-groups sh -c 'echo out > /dev/stdout'";
    check(bed, ("stdout", text), |_| {}, "out\n").await;

    let dir = tempfile::tempdir_in("/var/lib").unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
    let grep = dir.path().join("grep");
    fs::copy("/bin/grep", &grep).unwrap();
    // This is `cap_net_admin=ep`, as `struct vfs_cap_data` of revision 2.
    let value = [0x0200_0001_u32, 1 << 12, 0, 0, 0].map(u32::to_le_bytes).concat();
    rustix::fs::setxattr(&grep, "security.capability", &value, XattrFlags::empty()).unwrap();
    for (id, program, bits) in [("capable", "/in/grep", 0x1000), ("plain", "/bin/grep", 0)] {
        let harden = |it: &mut ContainerSpec| {
            it.command = words(&[program, "CapPrm", "/proc/self/status"]);
            it.args.clear();
            it.mounts = vec![mount(MountType::Bind, dir.path().to_str().unwrap(), "/in")];
            (it.user, it.cap_add) = ("daemon".into(), words(&["NET_ADMIN"]));
            it.privileges.get_or_insert_default().no_new_privileges = true;
        };
        check(bed, (id, ""), harden, &format!("CapPrm:\t{bits:016x}\n")).await;
    }
}

#[tokio::test]
async fn a_check_has_its_own_process_group_which_a_timeout_kills() {
    need_root!();
    let (node, manager) = (Node::new(), Manager::start().await);
    let _agent = node.agent(&[&manager.addr]);
    // The first check signals its group, the next three hang, and the later ones pass.
    let check = "echo >> /tmp/runs; case $(wc -l < /tmp/runs) in \
                 1) kill -KILL 0;; [234]) trap '' TERM; sleep 777 || exit 1;; esac";
    let health = HealthConfig {
        test: words(&["CMD-SHELL", check]),
        interval_ns: 50_000_000,
        timeout_ns: 500_000_000,
        retries: 1_000,
        ..HealthConfig::default()
    };
    manager.put(container("checked", "sleep 600", |it| it.healthcheck = Some(health)));
    manager.reached("checked", TaskState::Running).await;
    let procs = node.task_cgroup("checked").unwrap().join("cgroup.procs");
    eventually("no hung check is left", || {
        let command = |pid| fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let procs = fs::read_to_string(&procs).unwrap();
        procs.lines().all(|pid| command(pid) != "sleep\x00777\0").then_some(())
    })
    .await;
}
