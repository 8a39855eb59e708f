//! The Debian package, installed on a machine that systemd runs: what it starts, restarts and
//! leaves.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_tests::debian::{Machine, package};
use shoal_tests::lab::wait_for;

/// A client beside the machine: what comes from itself would prove less.
const CLIENT: &str = "ip netns add client
    ip link add eth0 type veth peer name eth0 netns client
    ip addr add 192.0.2.1/24 dev eth0
    ip -n client addr add 192.0.2.2/24 dev eth0
    ip link set eth0 up
    ip -n client link set eth0 up";
const ASK: &str = "ip netns exec client curl -sS --fail --max-time 5 http://192.0.2.1:8080/";

/// A machine with the package in `/root`; `None`, and said so, where there is no package.
fn boot() -> Option<(Machine, PathBuf)> {
    let package = package().inspect_err(|missing| eprintln!("SKIPPED: {missing}")).ok()?;
    Some((Machine::boot(&package).expect("a machine boots"), package))
}

/// What must be another's after a restart.
fn daemon(machine: &Machine) -> Result<String> {
    machine.run("systemctl show --property MainPID --value shoal")
}

/// What must not.
fn task(machine: &Machine) -> Result<String> {
    let tasks = machine.run("cat /sys/fs/cgroup/shoal/*/cgroup.procs")?;
    ensure!(!tasks.is_empty(), "no task runs");
    Ok(tasks)
}

/// Does something while the client asks again and again; tells how many answers it got.
///
/// # Errors
/// The first request that failed.
fn under_load(machine: &Machine, work: impl FnOnce()) -> Result<usize> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let mut answered = 0;
            while !is_done.load(Ordering::Relaxed) {
                machine.run(ASK)?;
                answered += 1;
            }
            Ok(answered)
        });
        work();
        is_done.store(true, Ordering::Relaxed);
        asking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[test]
fn the_package_starts_nothing_unasked_and_tasks_outlive_its_upgrade_and_removal() {
    shoal_tests::needs_root!();
    let Some((machine, package)) = boot() else { return };
    let run = |line: &str| machine.run(line).unwrap();
    let install = format!("dpkg --install /root/{}", package.file_name().unwrap().display());
    run(CLIENT);

    // Asked for or not.
    run(&install);
    assert!(machine.run("systemctl is-active shoal").is_err());
    assert!(machine.run("systemctl is-enabled shoal").is_err());
    assert_eq!(run("ss --no-header --listening --tcp --udp"), "");
    run("systemctl enable --now shoal");
    // It says that it serves before systemd says so.
    run("shoal init");
    run("shoal service create --name web -p 8080:80 rootfs:/ /usr/bin/shoal responder");
    run(ASK);

    // Restarted, upgraded.
    let (first, tasks) = (daemon(&machine).unwrap(), task(&machine).unwrap());
    run("systemctl restart shoal");
    let second = daemon(&machine).unwrap();
    run(ASK);
    let answered = under_load(&machine, || drop(run(&install))).unwrap();
    let third = daemon(&machine).unwrap();
    assert!(answered > 10, "{answered} requests");
    assert!(first != second && second != third, "{first}, {second}, {third}");
    assert_eq!(task(&machine).unwrap(), tasks);

    // Removed, while a task runs.
    let said = run("dpkg --remove shoal");
    assert!(said.contains("shoal: /var/lib/shoal stays until a purge"), "{said}");
    let said = run("dpkg --purge shoal");
    assert!(said.contains("shoal: tasks still run, so /var/lib/shoal stays."), "{said}");
    assert_eq!(task(&machine).unwrap(), tasks);
    run(ASK);

    // It is the same node again, until it leaves.
    run(&install);
    assert!(machine.run("systemctl is-active shoal").is_err());
    run("systemctl start shoal");
    let service = || {
        let listed = machine.run("shoal service ps web")?;
        listed.contains("Running").then_some(()).context(listed)
    };
    wait_for("the service is known", Duration::from_secs(20), service).unwrap();
    assert_eq!(task(&machine).unwrap(), tasks);

    // A task on the host's network has no interface of its own.
    run("shoal service rm web");
    run("shoal service create --name own --network host rootfs:/ /usr/bin/sleep infinity");
    let no_interface = || machine.run("! grep '^shoal:' /sys/class/net/*/ifalias");
    wait_for("the first task is gone", Duration::from_secs(30), no_interface).unwrap();
    let said = run("dpkg --purge shoal");
    assert!(said.contains("shoal: tasks still run, so /var/lib/shoal stays."), "{said}");
    run(&install);
    run("systemctl start shoal");

    run("shoal leave --force");
    run("dpkg --purge shoal");
    for path in ["/var/lib/shoal", "/etc/shoal", "/usr/bin/shoal"] {
        assert!(machine.run(&format!("ls {path}")).is_err(), "{path} is left");
    }
}

/// The commands under the README's heading "Install", without their comments.
fn install_commands() -> Vec<String> {
    let readme =
        std::fs::read_to_string(shoal_tests::root().join("README.md")).expect("it is text");
    let section = readme.split_once("\n## Install\n").expect("the README has that heading").1;
    let block = section.split("```").nth(1).expect("with a block of commands").lines().skip(1);
    block.map(|line| line.split('#').next().unwrap_or_default().trim().to_owned()).collect()
}

#[test]
fn the_readmes_install_commands_work_beside_a_docker_engine_with_its_default_bridge() {
    shoal_tests::needs_root!();
    let Some((machine, _)) = boot() else { return };
    let run = |line: &str| machine.run(line).unwrap();
    run(CLIENT);
    machine.install_engine().unwrap();
    assert!(run("ip -brief address show docker0").contains("172.17.0.1/16"));
    assert!(run("iptables --list-rules FORWARD").contains("-j DOCKER"));

    let commands = install_commands();
    assert_eq!(commands.len(), 3, "{commands:?}");
    let said: Vec<String> = commands.iter().map(|it| run(&format!("cd /root; {it}"))).collect();
    assert!(said[2].contains(" 192.0.2.1:2377"), "{}", said[2]);

    // The node takes the engine by itself, and the engine's firewall lets clients through.
    run("tar -C / -ch usr/bin/shoal $(ldd /usr/bin/shoal | grep -o '/[^ ]*') \
         | docker import - localhost:1/responder");
    run("shoal service create --name web -p 8080:80 --update-monitor 0s \
         localhost:1/responder /usr/bin/shoal responder");
    assert!(run("docker ps --format '{{.Names}}'").starts_with("web.1."));
    assert!(run(ASK).contains("192.0.2.2:"));

    // A restart of the daemon is no reason for a load balancer to leave; a shutdown is.
    run("shoal update --health-port 8099");
    let check = ASK.replace("8080", "8099");
    wait_for("the node is healthy", Duration::from_secs(10), || machine.run(&check)).unwrap();
    run("systemctl stop shoal");
    run(&check);
    run("systemctl start shoal");
    run("systemctl poweroff --no-block");
    let is_refused = || ensure_refused(machine.run(&check));
    wait_for("the node is unhealthy", Duration::from_secs(10), is_refused).unwrap();
    run(ASK);
}

fn ensure_refused(response: Result<String>) -> Result<()> {
    let error = response.err().context("it responds")?.to_string();
    ensure!(error.contains("Failed to connect"), "{error}");
    Ok(())
}
