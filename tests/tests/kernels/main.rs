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

#[test]
fn the_oldest_kernel_runs_a_service() {
    check_a_service(qemu::OLDEST);
}

#[test]
fn the_newest_kernel_runs_a_service() {
    check_a_service(qemu::NEWEST);
}

fn check_a_service(version: &str) {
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
    check_serves(version, root.path(), TRY);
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
