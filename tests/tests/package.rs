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
    // Each daemon replaces the name server.
    let tasks = machine.run(
        "for pid in $(cat /sys/fs/cgroup/shoal/*/cgroup.procs); do \
         if grep -qsvx shoal-dns /proc/$pid/comm; then echo $pid; fi; done",
    )?;
    ensure!(!tasks.is_empty(), "no task runs");
    Ok(tasks)
}

/// Waits until only these processes run. A new name server looks like one more until it has named
/// itself.
fn keeps(machine: &Machine, tasks: &str) -> Result<()> {
    wait_for("the tasks' processes to be the same", Duration::from_secs(10), || {
        let now = task(machine)?;
        ensure!(now == tasks, "they are {now:?} instead of {tasks:?}");
        Ok(())
    })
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
    keeps(&machine, &tasks).unwrap();

    // Removed, while a task runs.
    let said = run("dpkg --remove shoal");
    assert!(said.contains("shoal: only a purge deletes /var/lib/shoal"), "{said}");
    let said = run("dpkg --purge shoal");
    assert!(said.contains("shoal: tasks still run, so /var/lib/shoal stays."), "{said}");
    keeps(&machine, &tasks).unwrap();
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
    keeps(&machine, &tasks).unwrap();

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

#[test]
fn a_purge_keeps_volumes_and_leaves_nothing_of_a_member_in_the_network() {
    shoal_tests::needs_root!();
    let Some((machine, _)) = boot() else { return };
    let run = |line: &str| machine.run(line).unwrap();
    let until = |line: &str| wait_for(line, Duration::from_secs(30), || machine.run(line)).unwrap();
    run(CLIENT);
    run("ip address add 2001:db8::1/64 dev eth0 nodad");
    let network = || {
        until("ip address show dev eth0 | grep fe80 && ! ip address | grep tentative");
        run("ip -brief address; ip route show table all; tc filter show dev eth0 ingress
             grep -r . /proc/sys/net/ipv4/conf/lo /proc/sys/net/ipv4/ip_local_reserved_ports")
    };
    run("cd /proc/sys/net/ipv4; echo 32768 65535 >ip_local_port_range
         echo 8000,60990-61010 >ip_local_reserved_ports");
    let before = network();
    let install = "dpkg --install /root/*.deb && systemctl start shoal &&
                   shoal init --advertise-addr 192.0.2.1";
    let job = "shoal service create --quiet --mode replicated-job --restart-condition none \
               --mount type=volume,src=data,dst=/srv rootfs:/ /bin/sh -c";
    run(install);
    run(&format!("{job} 'echo kept >/srv/file'"));
    run("shoal address create front 192.0.2.80 2001:db8::80");
    run("shoal address create --announce route routed 203.0.113.1 2001:db8:1::1");
    until("test $(ip address | grep -c 'metric 2377') = 4");
    until("! grep '^shoal:' /sys/class/net/*/ifalias");
    until("grep 60990-65535 /proc/sys/net/ipv4/ip_local_reserved_ports");

    let said = run("dpkg --purge shoal");
    assert!(said.contains("volumes are kept in /var/lib/shoal/volumes"), "{said}");
    assert_eq!(run("ls -A /var/lib/shoal; test ! -e /sys/fs/bpf/shoal"), "volumes");
    assert_eq!(network(), before);
    run("test ! -e /sys/fs/cgroup/shoal");
    run(install);
    run(&format!("{job} 'grep kept /srv/file'"));
}

#[test]
fn a_purge_spares_mounts_a_links_target_and_a_running_daemon() {
    shoal_tests::needs_root!();
    let Some((machine, _)) = boot() else { return };
    let run = |line: &str| machine.run(line).unwrap();
    run(CLIENT);
    run("mkdir -p '/var/lib/shoal/my backups/daily' /srv/own && echo kept >/srv/own/file");
    run("mount --bind /srv/own '/var/lib/shoal/my backups/daily'");
    run("dpkg --install /root/*.deb && systemctl start shoal");
    run("shoal init --advertise-addr 192.0.2.1");

    run("printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d");
    let said = run("dpkg --purge shoal");
    assert!(said.contains("the daemon still runs, so /var/lib/shoal stays"), "{said}");
    run("test -s /var/lib/shoal/raft/raft.redb && ip link show shoal-vx");

    run("rm /usr/sbin/policy-rc.d && dpkg --install /root/*.deb");
    let said = run("dpkg --purge shoal");
    assert!(said.contains("shoal/my backups stays, because it contains a mount"), "{said}");
    assert_eq!(run("ls -A /var/lib/shoal"), "my backups");
    assert_eq!(run("cat /srv/own/file"), "kept");

    run("umount /var/lib/shoal/*/daily && rm -r /var/lib/shoal && ln -s /srv/own /var/lib/shoal");
    let said = run("dpkg --install /root/*.deb && dpkg --purge shoal");
    assert!(said.contains("/var/lib/shoal is a link, so /srv/own stays"), "{said}");
    assert_eq!(run("cat /srv/own/file"), "kept");

    run("rm /var/lib/shoal && mkdir /var/lib/shoal && mount --bind /srv/own /var/lib/shoal");
    let said = run("dpkg --install /root/*.deb && dpkg --purge shoal");
    assert_eq!(run("cat /srv/own/file"), "kept");
    assert!(said.contains("/var/lib/shoal is a mount point, so its files stay"), "{said}");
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

/// Writes its start and its clean stop to the file `$0`. It needs SIGUSR1, and then 3 s.
const SLOW_TO_STOP: &str = r#"trap "sleep 3; echo stop >>$0; exit 0" USR1
    echo start >>$0; sleep 1d & wait"#;

#[test]
fn tasks_stop_gracefully_at_a_shutdown_with_and_without_a_daemon_and_come_back() {
    shoal_tests::needs_root!();
    let Some((mut machine, _)) = boot() else { return };
    let run = |line: &str| machine.run(line).unwrap();
    run(CLIENT);
    machine.install_engine().unwrap();
    // A grace period may be longer than the unit's timeout.
    run("dpkg --install /root/*.deb && mkdir /run/systemd/system/shoal.service.d &&
         printf '[Service]\\nTimeoutStopSec=3\\n' >/run/systemd/system/shoal.service.d/stop.conf &&
         systemctl daemon-reload && systemctl start shoal && shoal init");
    run("tar -C / -ch bin/sh bin/sleep $(ldd /bin/sh | grep -o '/[^ ]*') \
         | docker import - localhost:1/shell");
    for (name, image, flags) in [
        ("native", "rootfs:/", "--stop-signal USR1"),
        ("docker", "localhost:1/shell", "--stop-signal USR1 --mode global"),
        ("killed", "localhost:1/shell", "--stop-signal CONT --stop-grace-period 1s"),
    ] {
        run(&format!(
            "shoal service create --quiet --name {name} {flags} --update-monitor 0s \
             --restart-condition on-failure --restart-max-attempts 1 --restart-delay 0s \
             --mount type=bind,src=/srv,dst=/srv {image} /bin/sh -c '{SLOW_TO_STOP}' /srv/{name}"
        ));
    }
    let has_run = |machine: &Machine, reboots: usize| {
        let clean = "start stop ".repeat(reboots) + "start";
        let expected = format!("{clean}, {clean}, {}start", "start ".repeat(reboots));
        wait_for(&expected, Duration::from_secs(60), || {
            let found = machine.run("cd /srv; echo $(cat native), $(cat docker), $(cat killed)")?;
            ensure!(
                found == expected,
                "{found}\n{}",
                machine.run("journalctl -u 'shoal*' -o cat")?
            );
            Ok(())
        })
        .unwrap();
    };
    run("systemctl stop shoal && systemctl restart shoal-tasks && systemctl start shoal");
    has_run(&machine, 0);

    let broken = "systemctl stop shoal; echo mistake >/etc/shoal/shoal.toml";
    for (reboots, before, by_unit) in [(1, "true", 0), (2, broken, 3)] {
        machine.run(before).unwrap();
        machine.reboot().unwrap();
        machine.run(CLIENT).unwrap();
        machine.run(": >/etc/shoal/shoal.toml; systemctl start shoal").unwrap();
        has_run(&machine, reboots);
        let log = machine.run("journalctl -u shoal-tasks -o cat").unwrap();
        assert_eq!(log.matches("stopping the task").count(), by_unit, "{log}");
    }
}
