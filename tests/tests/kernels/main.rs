//! Guests in QEMU: one that runs Shoal on Debian's own kernel, and what the host hears of those
//! that come to no good end.

mod dist;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use shoal_tests::qemu::{self, Guest};
use shoal_tests::{debian, needs_root};
use tempfile::TempDir;

/// Runs a program in a guest and checks what is told of its end.
fn check(command: &[&str], files: &[&Path], deadline_seconds: u64, told: &str) {
    if let Some(why) = qemu::why_not(qemu::OLDEST) {
        eprintln!("SKIPPED: {why}");
        return;
    }
    let guest = Guest {
        kernel: qemu::OLDEST,
        command,
        files,
        disk: None,
        deadline: Duration::from_secs(deadline_seconds),
    };
    let error = guest.run().expect_err("this ends badly").to_string();
    assert!(error.contains(told), "{error}");
}

#[test]
fn a_program_that_fails_in_a_guest_is_told_with_its_status_and_words() {
    let nowhere = ["/bin/ls", "/nowhere"];
    check(&nowhere, &[], 120, "/bin/ls: exit status: 2. Linux 6.1 wrote:");
    check(&nowhere, &[], 120, "cannot access '/nowhere'");
}

#[test]
fn a_kernel_that_panics_ends_its_guest() {
    let directory = tempfile::tempdir().unwrap();
    let crash = directory.path().join("crash");
    std::fs::write(&crash, "c").unwrap();
    let command = ["/bin/cp", crash.to_str().unwrap(), "/proc/sysrq-trigger"];
    check(&command, &[&crash], 120, "the kernel ended before the program");
}

#[test]
fn a_guest_that_hangs_is_stopped() {
    check(&["/bin/sleep", "1000"], &[], 5, "no end after 5s");
}

/// What somebody does who tries Shoal on a machine.
const TRY: &str = r#"
set -e
mount -t tmpfs tmpfs /run
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t bpf bpf /sys/fs/bpf
ip link set lo up
ip link add eth0 type veth peer name far
ip address add 192.0.2.1/24 dev eth0
ip link set far up
ip link set eth0 up
shoal daemon &
until shoal info >/dev/null 2>&1; do sleep 0.1; done
shoal init
shoal network create back
shoal service create --quiet --name web --network back --publish 8080:80 \
    rootfs:/ /usr/bin/shoal responder --port 80
curl --silent --fail --max-time 10 http://192.0.2.1:8080/
shoal network doctor
"#;

/// The host has a profile that denies `tac` everything. The second task's server listens only on
/// its hostname, so that the kernel also verifies the programs inside tasks.
const WITH_APPARMOR: &str = r#"
set -x
export PATH=$PATH:/apparmor/sbin:/apparmor/usr/sbin
mount -t securityfs securityfs /sys/kernel/security
echo 'profile host /usr/bin/tac {}' | apparmor_parser --replace --skip-cache
ip address add 2001:db8::1/64 dev eth0 nodad
shoal daemon &
until shoal info >/dev/null 2>&1; do sleep 1; done
shoal init
shoal network create back
shoal service create --detach --name control --security-opt apparmor=unconfined rootfs:/ sleep 999
shoal service create --quiet --name web --network back --publish 8080:8080 --init --user 7 \
    --security-opt no-new-privileges rootfs:/ sh -c \
    'exec shoal responder --port 8080 --address $(tac /etc/hosts | head -n 1 | cut -f 1)'
until shoal task exec control.1 true; do sleep 1; done
if shoal task exec control.1 tac /etc/passwd; then exit 1; fi
shoal task exec web.1 tac /etc/passwd
for host in 192.0.2.1 '[2001:db8::1]'; do
    until curl --silent --fail --max-time 10 "http://$host:8080/"; do sleep 1; done
done
"#;

/// Two nodes whose policies require ESP for each other's data path, and a task on the second. A
/// packet in the clear would be counted by its receiver, or dropped and counted by its sender.
const WITH_IPSEC: &str = r#"
set -ex
mount -t tmpfs tmpfs /run
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t bpf bpf /sys/fs/bpf
ip netns add n2
n1() { "$@"; }
n2() {
    SHOAL_STATE_DIR=/var/lib/n2 SHOAL_SOCKET=/run/n2.sock SHOAL_API_SOCKET=/run/n2-api.sock     SHOAL_PIN_DIR=/sys/fs/bpf/n2 SHOAL_CGROUP_ROOT=/sys/fs/cgroup/n2 nsenter --net=/run/netns/n2 "$@"
}
ip link add eth0 type veth peer name eth0 netns n2
for n in 1 2; do
    own=192.0.2.$n peer=192.0.2.$((3 - n))
    n$n ip link set lo up
    n$n ip address add $own/24 dev eth0
    n$n ip link set eth0 up
    for way in "src $own dst $peer" "src $peer dst $own"; do
        n$n ip xfrm state add $way proto esp spi 1 mode transport             enc 'ecb(cipher_null)' '' auth 'hmac(sha256)' 0x0123456789abcdef
    done
    esp='tmpl proto esp mode transport'
    n$n ip xfrm policy add src $own dst $peer proto udp dport 4789 dir out $esp
    n$n ip xfrm policy add src $peer dst $own proto udp dport 4789 dir in $esp
done
mkdir -p /etc/shoal
echo 'data_path_allow = ["none"]' >/etc/shoal/shoal.toml
shoal daemon &
n2 unshare --uts sh -c 'hostname n2; exec shoal daemon' &
set +x
until shoal info >/dev/null 2>&1 && n2 shoal info >/dev/null 2>&1; do sleep 1; done
set -x
shoal init
n2 shoal join --token "$(shoal join-token --quiet worker)" 192.0.2.1:2377
shoal service create --quiet --name web --publish 8080:80 --constraint node.hostname==n2     rootfs:/ /usr/bin/shoal responder --port 80
packets() { ip -s xfrm state list src 192.0.2.2 | sed -n 's/.*(bytes), \([0-9]*\)(packets).*//p'; }
before=$(packets)
for i in $(seq 20); do curl --silent --fail --max-time 10 http://192.0.2.1:8080/; done
[ $(($(packets) - before)) -ge 60 ]
shoal network doctor
shoal doctor
for n in 1 2; do n$n grep -E '^XfrmIn(TmplMismatch|NoPols)\s+0$' /proc/net/xfrm_stat | wc -l | grep 2; done
"#;

#[test]
fn the_oldest_kernel_runs_a_service() {
    check_a_service(qemu::OLDEST, TRY);
}

#[test]
fn the_oldest_kernel_passes_with_apparmor_in_force() {
    let (host, _) = TRY.split_once("shoal daemon").expect("it starts one");
    check_a_service(qemu::OLDEST, &[host, WITH_APPARMOR].concat());
}

#[test]
fn the_newest_kernel_runs_a_service() {
    check_a_service(qemu::NEWEST, TRY);
}

#[test]
fn the_newest_kernel_carries_the_data_path_through_ipsec() {
    check_a_service(qemu::NEWEST, WITH_IPSEC);
}

fn check_a_service(version: &str, script: &str) {
    needs_root!();
    let missing = qemu::why_not(version);
    let package = match (debian::package(), missing) {
        (Ok(package), None) => package,
        (package, missing) => {
            let missing = missing.or_else(|| package.err().map(|error| error.to_string()));
            eprintln!("SKIPPED: {}", missing.unwrap_or_default());
            return;
        }
    };
    let root = copy_of(&debian::base());
    output(Command::new("dpkg-deb").arg("--extract").arg(package).arg(root.path()));
    output(Command::new("cp").arg("--archive").arg(debian::apparmor()).arg(root.path()));
    check_serves(version, root.path(), script);
}

fn output(command: &mut Command) -> String {
    let output = command.output().expect("the program is installed");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn copy_of(root: &Path) -> TempDir {
    let copy = tempfile::tempdir_in(shoal_tests::root().join("target"))
        .expect("there is a directory for what is built");
    output(
        Command::new("cp").args(["-T", "--archive", "--reflink=auto"]).arg(root).arg(copy.path()),
    );
    copy
}

fn check_serves(version: &str, root: &Path, script: &str) {
    std::fs::write(root.join("root/try"), script).expect("the root was just made");
    let guest = Guest {
        kernel: version,
        command: &["/bin/bash", "/root/try"],
        files: &[],
        disk: Some(root),
        deadline: Duration::from_secs(300),
    };
    let log = guest.run().unwrap_or_else(|error| panic!("{error:#}"));
    assert!(log.contains(r#""task":"web.1""#), "{log}");
}
