//! Makes a fresh Debian 12 machine ready, and says nothing when it is.
//!
//! Each chore names what it needs; a need is a file to be found on the disk, so that checking
//! costs microseconds. What is missing is installed by the way that is known to work: packages by
//! apt, the kernel programs' compiler by rustup or, where that fails, from Debian's packages.

mod apt;
mod conda;
mod emulator;
mod ingress;
mod kernels;
pub(crate) mod pinned;
mod swarm;
mod sysroot;

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::{debian, qemu};

pub use self::conda::{docker_clients, traefik};
pub use self::ingress::for_ingress;
pub use self::swarm::for_swarm;
pub use self::sysroot::{cargo_for, glibc_version};
use crate::arch::Arch;
use crate::shell::{free, is_root, run, which};

/// A program and the Debian package that has it.
type Tool = (&'static str, &'static str);

/// What a lab is made with.
const LAB: [Tool; 4] =
    [("ip", "iproute2"), ("ethtool", "ethtool"), ("setsid", "util-linux"), ("nft", "nftables")];
const CURL: Tool = ("curl", "curl");
const REDIS: Tool = ("redis-server", "redis-server");
/// WireGuard without a kernel module: for its VPN, for benchmarks, and for virtual machines.
const WIREGUARD: [Tool; 2] = [("wireguard-go", "wireguard-go"), ("wg", "wireguard-tools")];
/// What unit tests compare with.
const UNIT: [Tool; 10] = [
    CURL,
    ("python3", "python3"),
    ("openssl", "openssl"),
    // An external CA, as an operator would run it.
    ("cfssl", "golang-cfssl"),
    // A registry, a client that fills it, and what images are made of.
    ("docker-registry", "docker-registry"),
    ("skopeo", "skopeo"),
    ("busybox", "busybox-static"),
    ("strip", "binutils"),
    // A volume plugin.
    ("rclone", "rclone"),
    ("fusermount", "fuse3"),
];
const FAKETIME: Tool = ("faketime", "faketime");
/// What tests of clusters ask and listen with, beside those and a lab's tools.
const TEST: [Tool; 12] = [
    FAKETIME,
    ("ssh", "openssh-client"),
    // An SSH server without a system service.
    ("dropbear", "dropbear-bin"),
    WIREGUARD[0],
    WIREGUARD[1],
    ("tcpdump", "tcpdump"),
    ("wrk", "wrk"),
    // Brings docker-py.
    ("pip3", "python3-pip"),
    // A load balancer in front of the nodes.
    ("haproxy", "haproxy"),
    // A DNS server as an external backend.
    ("dnsmasq", "dnsmasq-base"),
    // A BGP speaker.
    ("bird", "bird2"),
    // A Docker Engine.
    ("dockerd", "docker.io"),
];
/// Programs that tests run as services. The manual's image `nginx` is made of the first.
const PROGRAMS: [Tool; 4] =
    [("nginx", "nginx"), REDIS, ("pg_ctlcluster", "postgresql"), ("pgbouncer", "pgbouncer")];
/// Further programs that run under both runtimes for comparison.
const COMPARED: &[Tool] = &[
    ("/usr/bin/javac", "default-jdk-headless"),
    ("/usr/bin/node", "nodejs"),
    ("musl-ldd", "musl-tools"),
    #[cfg(target_arch = "x86_64")]
    ("/usr/lib32/libc.so.6", "libc6-i386"),
];
/// The clustered service of the suite `examples`.
const ETCD: [Tool; 2] = [("etcd", "etcd-server"), ("etcdctl", "etcd-client")];
/// Packages that would run a server from now on, and its unit.
const SERVERS: [(&str, &str); 13] = [
    ("bird2", "bird"),
    ("docker-registry", "docker-registry"),
    ("docker.io", "docker"),
    ("docker.io", "docker.socket"),
    ("docker.io", "containerd"),
    ("etcd-server", "etcd"),
    ("haproxy", "haproxy"),
    ("keepalived", "keepalived"),
    ("nginx", "nginx"),
    ("pgbouncer", "pgbouncer"),
    ("postgresql", "postgresql"),
    ("prometheus", "prometheus"),
    ("redis-server", "redis-server"),
];
/// What the audit of the lock files needs.
pub fn for_audit() -> Result<()> {
    if which("cargo-audit").is_some() {
        return Ok(());
    }
    step("installing cargo-audit (a few minutes)", || {
        run(free("cargo").args(["install", "--quiet", "--locked", "cargo-audit"]))
    })
}

/// Debian 12, which has the oldest supported kernel and C library.
const OLDEST_DEBIAN: &str = "bookworm";
const DEFAULT_MIRROR: &str = "https://deb.debian.org/debian";
/// What a Debian machine is made with, to install a package in.
const DEBIAN: [Tool; 2] = [("debootstrap", "debootstrap"), ("systemd-nspawn", "systemd-container")];
/// What that machine has beside the least.
const ON_DEBIAN: &str = "systemd-sysv,dbus,iproute2,curl,linux-image-amd64";
/// What a test installs on it: a Docker Engine, and what any host that pulls images has.
const ENGINE: [&str; 2] = ["docker.io", "ca-certificates"];
/// What boots other kernels.
const QEMU: [Tool; 4] = [
    ("qemu-system-x86_64", "qemu-system-x86"),
    ("busybox", "busybox-static"),
    // Kernel modules come packed, and a guest may have a disk.
    ("xz", "xz-utils"),
    ("mke2fs", "e2fsprogs"),
];
/// What benchmarks compare with and measure by.
const BENCH: [Tool; 4] =
    [("haproxy", "haproxy"), ("wrk", "wrk"), ("iperf3", "iperf3"), ("dnsperf", "dnsperf")];

/// Everything that any chore needs.
pub fn all() -> Result<()> {
    pinned::Compiler::provide()?.linker()?;
    packages(&[LAB.as_slice(), &UNIT, &TEST, &PROGRAMS, COMPARED, &ETCD, &BENCH].concat())?;
    if let Err(error) = for_kernels() {
        eprintln!("setup: no tests on other kernels: {error:#}");
    }
    pinned::nextest().map(drop)
}

/// What a lab needs.
pub fn for_lab() -> Result<()> {
    packages(&LAB)
}

/// What a lab with this underlay needs.
pub(crate) fn for_underlay(underlay: Underlay) -> Result<()> {
    let more: &[Tool] = if underlay == Underlay::Vpn { &WIREGUARD } else { &[] };
    packages(&[&LAB, more].concat())
}

/// What the default tier of tests needs.
pub fn for_default_tests() -> Result<()> {
    packages(&[LAB.as_slice(), &[CURL, ("wrk", "wrk"), ("ps", "procps")]].concat())
}

/// What all unit tests need.
pub fn for_unit_tests() -> Result<()> {
    for_default_tests().and_then(|()| packages(&UNIT))
}

/// What chaos runs need.
pub fn for_chaos() -> Result<()> {
    packages(&[LAB.as_slice(), &WIREGUARD, &[REDIS, FAKETIME]].concat())
}

/// What tests of nodes and clusters need.
pub fn for_test() -> Result<()> {
    packages(&[LAB.as_slice(), &UNIT, &TEST, &PROGRAMS, COMPARED].concat())
}

/// What tests on other kernels need. Nothing of the kernels' packages is installed: that would
/// change how this machine boots.
pub fn for_kernels() -> Result<()> {
    packages(&QEMU)?;
    kernels::fetch(qemu::OLDEST)?;
    kernels::fetch(qemu::NEWEST)
}

/// The servers that the examples run.
pub fn for_examples() -> Result<()> {
    packages(&ETCD).and_then(|()| traefik().map(drop))
}

/// What scrapes a lab, and what opens its dashboard.
pub fn for_monitoring() -> Result<()> {
    packages(&[("prometheus", "prometheus"), ("chromedriver", "chromium-driver")])
}

/// What fuzzing needs, beside a nightly compiler.
pub fn for_fuzz() -> Result<()> {
    if which("cargo-fuzz").is_some() {
        return Ok(());
    }
    step("installing cargo-fuzz (a minute)", || {
        run(free("cargo").args(["install", "--quiet", "--locked", "cargo-fuzz"]))
    })
}

/// What packages are made with.
pub fn for_dist() -> Result<()> {
    packages(&[("rpmbuild", "rpm"), ("objcopy", "binutils")])
}

/// The systems on which the suite `dist` runs the packages.
pub fn for_dist_tests() -> Result<()> {
    for_kernels()?;
    packages(&[("qemu-system-aarch64", "qemu-system-arm")])?;
    kernels::fetch(qemu::arm64::KERNEL)?;
    for release in [OLDEST_DEBIAN, "trixie"] {
        debootstrap(&debian::minimal(release), release, "iproute2,curl")?;
    }
    let root = qemu::arm64::root();
    if root.exists() {
        return Ok(());
    }
    step("fetching a root for arm64", || {
        let begun = root.with_extension("begun");
        let _ = std::fs::remove_dir_all(&begun);
        let apt = apt::Apt::for_arch(begun.clone(), OLDEST_DEBIAN, Arch::Arm64)?;
        let tools = ["busybox", "curl", "iproute2", "libgcc-s1"];
        std::fs::rename(apt.unpack_with_dependencies(&tools)?, &root)?;
        Ok(std::fs::remove_dir_all(begun)?)
    })
}

/// What a test of the package needs.
pub fn for_package() -> Result<()> {
    debian_root()?;
    let engine = debian::engine_packages();
    if engine.exists() {
        return Ok(());
    }
    step("fetching a Docker Engine for that root", || {
        let (_, release) = apt_source()?;
        let begun = engine.with_extension("begun");
        let _ = std::fs::remove_dir_all(&begun);
        let fetched =
            apt::Apt::new(begun.clone(), &release)?.fetch_for(&debian::base(), &ENGINE)?;
        std::fs::rename(fetched, &engine)?;
        Ok(std::fs::remove_dir_all(begun)?)
    })
}

/// A Debian root for guests on other kernels, and the tools with which they load AppArmor profiles.
pub fn for_guests() -> Result<()> {
    debian_root()?;
    let tools = debian::apparmor();
    if tools.exists() {
        return Ok(());
    }
    let begun = tools.with_extension("begun");
    let _ = std::fs::remove_dir_all(&begun);
    let apt = apt::Apt::new(begun.clone(), &apt_source()?.1)?;
    std::fs::rename(apt.unpack(&["apparmor"])?, &tools)?;
    Ok(std::fs::remove_dir_all(begun)?)
}

/// A Debian root for containers and virtual machines.
fn debian_root() -> Result<()> {
    packages(&DEBIAN)?;
    debootstrap(&debian::base(), &apt_source()?.1, ON_DEBIAN)
}

fn debootstrap(base: &Path, release: &str, include: &str) -> Result<()> {
    packages(&DEBIAN)?;
    if base.exists() {
        return Ok(());
    }
    step("making a Debian root (a minute)", || {
        let (mirror, _) = apt_source()?;
        let begun = base.with_extension("begun");
        // One that was interrupted left its directory.
        let _ = std::fs::remove_dir_all(&begun);
        std::fs::create_dir_all(&begun)?;
        let mut make = Command::new("debootstrap");
        make.arg("--variant=minbase").arg(format!("--include={include}"));
        make.arg(release).arg(&begun).arg(mirror).stdout(std::process::Stdio::null());
        run(&mut make)?;
        Ok(std::fs::rename(begun, base)?)
    })
}

/// What virtual machines need.
pub fn for_machines() -> Result<()> {
    packages(&[LAB.as_slice(), &QEMU, &WIREGUARD].concat())?;
    emulator::fetch()?;
    debian_root()
}

/// A Debian mirror and release: those of this machine, if it runs Debian.
fn apt_source() -> Result<(String, String)> {
    let system = std::fs::read_to_string("/etc/os-release")?;
    if !system.lines().any(|line| line == "ID=debian") {
        if !Path::new(apt::KEYRING).exists() {
            apt(&["debian-archive-keyring"])?;
        }
        return Ok((DEFAULT_MIRROR.to_owned(), "trixie".to_owned()));
    }
    let release = system.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let mut list = Command::new("apt-get");
    list.args(["indextargets", "--format", "$(REPO_URI) $(LABEL)", "Created-By: Packages"]);
    let found = String::from_utf8(list.output().context("cannot run apt-get")?.stdout)?;
    Ok((debian_mirror(&found).to_owned(), release.unwrap_or("trixie").to_owned()))
}

/// The first of apt's sources that is Debian's main archive, at a URL that debootstrap accepts.
fn debian_mirror(sources: &str) -> &str {
    let mut mirrors = sources.lines().filter_map(|line| line.strip_suffix(" Debian"));
    mirrors.find(|url| url.starts_with("http") && !url.contains(' ')).unwrap_or(DEFAULT_MIRROR)
}

/// What benchmarks need.
pub fn for_bench() -> Result<()> {
    packages(&[LAB.as_slice(), &BENCH, &WIREGUARD].concat())
}

/// What `bench failover` compares with.
pub fn for_failover() -> Result<()> {
    packages(&[("keepalived", "keepalived")])
}

/// Installs the Debian packages of the tools that are not there, in one go.
fn packages(tools: &[Tool]) -> Result<()> {
    let missing = missing_packages(tools, |program| which(program).is_some());
    if missing.is_empty() {
        return Ok(());
    }
    apt(&missing)
}

fn missing_packages(tools: &[Tool], has: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let mut missing: Vec<&str> =
        tools.iter().filter(|(program, _)| !has(program)).map(|(_, package)| *package).collect();
    missing.sort_unstable();
    missing.dedup();
    missing
}

fn apt(packages: &[&str]) -> Result<()> {
    let list = packages.join(" ");
    ensure!(
        is_root(),
        "these Debian packages are missing: {list}. Run `cargo xtask setup` as root once"
    );
    ensure!(
        which("apt-get").is_some(),
        "no apt-get on this machine: install the equivalents of {list} by its own means"
    );
    step(&format!("installing {list}"), || {
        run(Command::new("apt-get").args(["-qq", "update"]))?;
        let mut install = Command::new("apt-get");
        install.args(["-qq", "-y", "install", "--no-install-recommends"]).args(packages);
        // dpkg's progress is of no use to whoever waits for a demo.
        install.env("DEBIAN_FRONTEND", "noninteractive").stdout(std::process::Stdio::null());
        // Tests start what they need. Nothing else may run on this machine, now or after a boot.
        run(install.env("SYSTEMD_OFFLINE", "1"))?;
        let new = SERVERS.iter().filter(|(package, _)| packages.contains(package));
        let units: Vec<&str> = new.map(|(_, unit)| *unit).collect();
        if !units.is_empty() && which("systemctl").is_some() {
            let mut disable = Command::new("systemctl");
            disable.args(["--quiet", "disable"]).args(units).env("SYSTEMD_OFFLINE", "1");
            if let Err(error) = run(&mut disable) {
                eprintln!("setup: servers may run after the next boot: {error:#}");
            }
        }
        Ok(())
    })
}

/// Says what is done before it is done, and how long it took after.
fn step(what: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    eprintln!("setup: {what}");
    let started = Instant::now();
    work().with_context(|| format!("failed at: {what}"))?;
    eprintln!("setup: done in {:.1} s", started.elapsed().as_secs_f32());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mirror_is_neither_a_vendors_repository_nor_a_cloud_images_mirror_list() {
        let others = "https://vendor.example/ Tools for Debian\n\
                      http://mirror.example/security/ Debian-Security\n\
                      mirror+file:/etc/apt/mirrors/debian.list/ Debian\n";
        assert_eq!(debian_mirror(others), DEFAULT_MIRROR);
        let all = format!("{others}http://mirror.example/debian/ Debian\n");
        assert_eq!(debian_mirror(&all), "http://mirror.example/debian/");
    }

    #[test]
    fn only_what_is_missing_is_asked_for_and_once() {
        let tools = [("a", "one"), ("b", "one"), ("c", "two"), ("d", "three")];
        assert_eq!(missing_packages(&tools, |program| program == "c"), ["one", "three"]);
        assert!(missing_packages(&tools, |_| true).is_empty());
    }
}
