//! Makes a fresh Debian 12 machine ready, and says nothing when it is.
//!
//! Each chore names what it needs; a need is a file to be found on the disk, so that checking
//! costs microseconds. What is missing is installed by the way that is known to work: packages by
//! apt, the kernel programs' compiler by rustup or, where that fails, from Debian's packages.

mod apt;
mod emulator;
mod kernels;
mod traefik;

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::{debian, qemu};

pub use self::traefik::traefik;
use crate::shell::{free, is_root, run, which};

/// Version that loads the LLVM of the nightly toolchain.
const LINKER: &str = "0.10.4";
/// Version that links Debian's LLVM 22.
const LINKER_DEBIAN: &str = "0.13.0";
/// Debian's compiler for way B of building kernel programs.
const DEBIAN_COMPILER: [&str; 5] =
    ["rustc-web", "cargo-web", "rust-web-src", "libstd-rust-web-dev", "llvm-22-dev"];

/// A program and the Debian package that has it.
type Tool = (&'static str, &'static str);

/// What a lab is made with.
const LAB: [Tool; 3] = [("ip", "iproute2"), ("ethtool", "ethtool"), ("setsid", "util-linux")];
/// What a lab's partitions, latency and NAT router are made with.
const NFT: Tool = ("nft", "nftables");
/// WireGuard without a kernel module: for its VPN, for benchmarks, and for virtual machines.
const WIREGUARD: [Tool; 2] = [("wireguard-go", "wireguard-go"), ("wg", "wireguard-tools")];
/// What tests ask and listen with, beside a lab's tools.
const TEST: [Tool; 18] = [
    NFT,
    WIREGUARD[0],
    WIREGUARD[1],
    ("tcpdump", "tcpdump"),
    ("curl", "curl"),
    ("wrk", "wrk"),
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
    // Brings docker-py.
    ("pip3", "python3-pip"),
    // A load balancer in front of the nodes.
    ("haproxy", "haproxy"),
    // A BGP speaker.
    ("bird", "bird2"),
    // A Docker Engine.
    ("dockerd", "docker.io"),
];
/// Programs that tests run as services. The manual's image `nginx` is made of the first.
const PROGRAMS: [Tool; 4] = [
    ("nginx", "nginx"),
    ("redis-server", "redis-server"),
    ("pg_ctlcluster", "postgresql"),
    ("pgbouncer", "pgbouncer"),
];
/// Packages that would run a server from now on, and its unit.
const SERVERS: [(&str, &str); 12] = [
    ("bird2", "bird"),
    ("docker-registry", "docker-registry"),
    ("docker.io", "docker"),
    ("docker.io", "docker.socket"),
    ("docker.io", "containerd"),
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

/// What packages are made with.
const DIST: [Tool; 2] = [("dpkg-shlibdeps", "dpkg-dev"), ("strip", "binutils")];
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
const BENCH: [Tool; 5] =
    [NFT, ("haproxy", "haproxy"), ("wrk", "wrk"), ("iperf3", "iperf3"), ("dnsperf", "dnsperf")];

/// Everything that any chore needs.
pub fn all() -> Result<()> {
    compiler()?;
    packages(&[LAB.as_slice(), &TEST, &PROGRAMS, &BENCH].concat())?;
    if let Err(error) = for_kernels() {
        eprintln!("setup: no tests on other kernels: {error:#}");
    }
    nextest()
}

/// What the programs for the kernel are built with.
pub fn for_ebpf() -> Result<()> {
    compiler()
}

/// Whether that is there.
pub fn has_ebpf_compiler() -> bool {
    compiler_is_ready()
}

/// What a lab needs.
pub fn for_lab() -> Result<()> {
    packages(&LAB)
}

/// What a lab with this underlay needs.
pub(crate) fn for_underlay(underlay: Underlay) -> Result<()> {
    let more: &[Tool] = match underlay {
        Underlay::Nat => &[NFT],
        Underlay::Vpn => &WIREGUARD,
        Underlay::Lan | Underlay::Ipv6Only | Underlay::SecondNic | Underlay::TwoSubnets => &[],
    };
    packages(&[&LAB, more].concat())
}

/// What a lab's partitions and latency need.
pub(crate) fn for_faults() -> Result<()> {
    packages(&[NFT])
}

/// What tests need.
pub fn for_test() -> Result<()> {
    packages(&[LAB.as_slice(), &TEST, &PROGRAMS].concat())?;
    nextest()
}

/// What tests on other kernels need. Nothing of the kernels' packages is installed: that would
/// change how this machine boots.
pub fn for_kernels() -> Result<()> {
    packages(&QEMU)?;
    kernels::fetch(qemu::OLDEST)?;
    kernels::fetch(qemu::NEWEST)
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
    packages(&DIST)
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

/// A Debian root for containers and virtual machines.
pub(crate) fn debian_root() -> Result<()> {
    packages(&DEBIAN)?;
    let base = debian::base();
    if base.exists() {
        return Ok(());
    }
    step("making a Debian root (a minute)", || {
        let (mirror, release) = apt_source()?;
        let begun = base.with_extension("begun");
        // One that was interrupted left its directory.
        let _ = std::fs::remove_dir_all(&begun);
        std::fs::create_dir_all(&begun)?;
        let mut make = Command::new("debootstrap");
        make.arg("--variant=minbase").arg(format!("--include={ON_DEBIAN}"));
        make.arg(release).arg(&begun).arg(mirror).stdout(std::process::Stdio::null());
        run(&mut make)?;
        Ok(std::fs::rename(begun, &base)?)
    })
}

/// What virtual machines need.
pub fn for_machines() -> Result<()> {
    packages(&[LAB.as_slice(), &QEMU, &WIREGUARD].concat())?;
    emulator::fetch()?;
    debian_root()
}

/// Where apt has this machine's own packages from, and the name of their release.
fn apt_source() -> Result<(String, String)> {
    let mut list = Command::new("apt-get");
    list.args(["indextargets", "--format", "$(REPO_URI) $(RELEASE)", "Created-By: Packages"]);
    let found = String::from_utf8(list.output().context("cannot run apt-get")?.stdout)?;
    let first = found.lines().next().and_then(|line| line.split_once(' '));
    let (mirror, release) = first.context("apt has no packages: run `apt-get update`")?;
    Ok((mirror.to_owned(), release.to_owned()))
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

fn nextest() -> Result<()> {
    if which("cargo-nextest").is_some() {
        return Ok(());
    }
    step("installing cargo-nextest (a few minutes)", || {
        let mut cargo = free("cargo");
        cargo.args(["install", "--quiet", "--locked", "cargo-nextest"]);
        // It waits for tests most of the time: what counts is how soon it is here.
        run(cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1"))
    })
}

/// A compiler with its library source, and the linker that fits its LLVM.
fn compiler() -> Result<()> {
    if compiler_is_ready() {
        return Ok(());
    }
    let Err(first) = by_rustup() else { return Ok(()) };
    eprintln!("setup: {first:#}; trying Debian's compiler instead");
    by_debian()
        .with_context(|| format!("no compiler for kernel programs: by rustup: {first:#}"))?;
    ensure!(compiler_is_ready(), "the compiler is installed but not where it was expected");
    Ok(())
}

fn compiler_is_ready() -> bool {
    let linker = which("bpf-linker").is_some();
    linker && (nightly_source().is_some() || debian_source().exists())
}

/// The library source of a nightly toolchain.
fn nightly_source() -> Option<PathBuf> {
    let toolchains = rustup_home()?.join("toolchains");
    std::fs::read_dir(toolchains)
        .ok()?
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("nightly"))
        .map(|entry| entry.path().join("lib/rustlib/src/rust/library/core"))
        .find(|source| source.is_dir())
}

fn rustup_home() -> Option<PathBuf> {
    std::env::var_os("RUSTUP_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".rustup")))
}

fn debian_source() -> PathBuf {
    PathBuf::from("/usr/lib/rustlib/src/rust/library/core")
}

fn has_nightly() -> bool {
    rustup_home().and_then(|home| std::fs::read_dir(home.join("toolchains")).ok()).is_some_and(
        |mut entries| {
            entries.any(|entry| {
                entry.is_ok_and(|entry| entry.file_name().to_string_lossy().starts_with("nightly"))
            })
        },
    )
}

/// Way A: rustup's nightly and the linker that loads its LLVM.
fn by_rustup() -> Result<()> {
    if nightly_source().is_none() {
        if which("rustup").is_none() {
            bail!("no rustup on this machine");
        }
        step("adding the library source to the nightly toolchain", || {
            let mut rustup = free("rustup");
            if has_nightly() {
                rustup.args(["--quiet", "component", "add", "rust-src", "--toolchain", "nightly"]);
            } else {
                rustup.args(["--quiet", "toolchain", "install", "nightly", "--no-self-update"]);
                rustup.args(["--profile", "minimal", "--component", "rust-src"]);
            }
            run(&mut rustup)
        })?;
    }
    if which("bpf-linker").is_some() {
        return Ok(());
    }
    step(&format!("installing bpf-linker {LINKER} (about a minute)"), || {
        let mut cargo = free("cargo");
        cargo.args(["install", "--quiet", "--locked", "bpf-linker", "--version", LINKER]);
        run(&mut cargo)
    })
}

/// Way B: Debian's compiler and LLVM, and the linker built against that.
fn by_debian() -> Result<()> {
    if !debian_source().exists() {
        apt(&DEBIAN_COMPILER)?;
    }
    step(&format!("installing bpf-linker {LINKER_DEBIAN} (about a minute)"), || {
        let mut cargo = free("cargo");
        cargo.args(["install", "--quiet", "--force", "bpf-linker", "--version", LINKER_DEBIAN]);
        cargo.args(["--no-default-features", "--features", "llvm-22"]);
        run(cargo.env("LLVM_PREFIX", "/usr/lib/llvm-22"))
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
    fn only_what_is_missing_is_asked_for_and_once() {
        let tools = [("a", "one"), ("b", "one"), ("c", "two"), ("d", "three")];
        assert_eq!(missing_packages(&tools, |program| program == "c"), ["one", "three"]);
        assert!(missing_packages(&tools, |_| true).is_empty());
    }
}
