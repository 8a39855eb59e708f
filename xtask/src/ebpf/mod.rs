//! The programs for the kernel: the objects in `ebpf/objects`.
//!
//! They come with the source, so that only who changes `ebpf` needs their compiler: one whose
//! sysroot holds the library's source, since nobody ships `core` for the BPF target. Its version is
//! pinned in `setup/pinned.rs`. `made-from` beside the objects tells by a hash what they were built
//! from; where it is today's source, there is nothing to build.

mod stack;

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};

use self::stack::Stacks;
use crate::made_from;
use crate::setup::pinned::{Compiler, DEBIAN_RUSTC};
use crate::shell::{cargo, free, run, target};

/// Where the objects are.
const OBJECTS: &str = "ebpf/objects";
/// The datapath, the same programs that tell what they do, the XDP root program, the programs that
/// steer and accept a task's connections, and what benchmarks load beside them.
const NAMES: [&str; 6] = ["shoal", "traced", "root", "steer", "accept", "bench"];
/// What the objects were built from, and by whom.
const MADE_FROM: &str = "ebpf/objects/made-from";
/// How much stack the programs take.
const STACK: &str = "ebpf/objects/stack";
/// What makes a program what it is. Names in the symbols' table tell where the source lay.
const SECTIONS: [&str; 9] = [
    ".text",
    "classifier",
    "xdp.frags",
    "license",
    ".maps",
    ".rodata",
    ".rodata.cst4",
    ".BTF",
    ".BTF.ext",
];

/// The symbol that the panic handler of the programs calls.
const PANIC: &[u8] = b"a_panic_is_reachable";

const TARGET: &str = "bpfel-unknown-none";
/// Debian's cargo.
const DEBIAN_CARGO: &str = "/usr/share/cargo/bin/cargo";
/// Of Debian's package `llvm-22`.
const DEBIAN_OBJCOPY: &str = "/usr/lib/llvm-22/bin/llvm-objcopy";
/// Version 3 has 32-bit arithmetic, and Linux 6.1 takes it. A packet's fields lie at odd places:
/// the compiler may read them whole, as the kernel allows on the machines we support. With debug
/// information the verifier's complaints name source lines, and maps are described by BTF.
/// Without the fifth flag, small copies and fills become calls of a loop over bytes. Without the
/// last, a program that reads its packet's bounds over 100 times keeps pointers into its context,
/// which the verifier refuses.
const FLAGS: [&str; 6] = [
    "-Cdebuginfo=2",
    "-Ctarget-cpu=v3",
    "-Ctarget-feature=+allows-misaligned-mem-access",
    "-Clink-arg=--btf",
    "-Clink-arg=--disable-expand-memcpy-in-order",
    "-Clink-arg=--llvm-args=--cgp-max-address-users-to-scan=1000",
];

/// Builds the objects where the source is another than they were built from.
///
/// # Errors
/// No compiler or linker, a source that does not compile, or a program with too little free stack.
pub fn build(root: &Path) -> Result<()> {
    if is_current(root)? {
        return Ok(());
    }
    let compiler = Compiler::provide()?;
    lint(root, &compiler)?;
    let objects = root.join(OBJECTS);
    std::fs::create_dir_all(&objects).with_context(|| format!("cannot make {OBJECTS}"))?;
    for (name, new) in compile(root, &compiler)? {
        let object = objects.join(name).with_extension("o");
        std::fs::rename(&new, &object).with_context(|| format!("cannot replace {name}.o"))?;
    }
    // Before the hashes are written, so that objects without the margin never count as built.
    let stacks = stacks(root)?;
    stacks.check()?;
    std::fs::write(root.join(STACK), stacks.table())
        .with_context(|| format!("cannot write {STACK}"))?;
    let text = format!("{}{}\n", hashes(root)?, compiler.says("--version")?);
    std::fs::write(root.join(MADE_FROM), text).with_context(|| format!("cannot write {MADE_FROM}"))
}

/// Runs clippy on the programs, which are a workspace of their own.
fn lint(root: &Path, compiler: &Compiler) -> Result<()> {
    if *compiler == Compiler::Debian {
        eprintln!("ebpf: SKIPPED: clippy, which {compiler} does not include");
        return Ok(());
    }
    let mut clippy = compiler.cargo();
    clippy.current_dir(root.join("ebpf/programs"));
    clippy.args(["clippy", "--quiet", "--locked", "-Zbuild-std=core", "--features", "traced"]);
    clippy.args(["--target", TARGET, "--target-dir"]).arg(root.join("target/ebpf-build"));
    run(clippy.args(["--", "--deny=warnings"]))
}

/// Prints how much stack each program takes.
///
/// # Errors
/// One has too little free, or an object cannot be read.
pub fn print_stacks(root: &Path) -> Result<()> {
    let stacks = stacks(root)?;
    stacks.check()?;
    print!("{}", stacks.table());
    Ok(())
}

/// Of the objects that daemons load.
fn stacks(root: &Path) -> Result<Stacks> {
    let mut stacks = Stacks::default();
    for name in ["shoal", "traced"] {
        stacks.read(name, &object(root, name))?;
    }
    Ok(stacks)
}

/// Whether the objects were built from today's source.
///
/// # Errors
/// The source cannot be read.
pub fn is_current(root: &Path) -> Result<bool> {
    let Ok(recorded) = std::fs::read_to_string(root.join(MADE_FROM)) else { return Ok(false) };
    let are_there = NAMES.iter().all(|name| object(root, name).exists());
    Ok(are_there && recorded.starts_with(&hashes(root)?))
}

/// Of the source, and of the objects: a commit or a merge may bring only one of them.
fn hashes(root: &Path) -> Result<String> {
    let mut objects = made_from::FNV_OFFSET;
    for name in NAMES {
        objects = made_from::fnv(objects, &std::fs::read(object(root, name))?);
    }
    Ok(format!("source {:016x}\nobjects {objects:016x}\n", source(root)?))
}

/// Builds the objects anew and compares: what is loaded into kernels must be what the source says.
///
/// # Errors
/// They differ, or cannot be built.
pub fn verify(root: &Path) -> Result<()> {
    let recorded = std::fs::read_to_string(root.join(MADE_FROM))?;
    let recorded = recorded.lines().last().unwrap_or_default();
    let is_theirs = |it: &Compiler| it.says("--version").is_ok_and(|version| version == recorded);
    let Some(compiler) = Compiler::find().filter(is_theirs) else {
        eprintln!("ebpf: SKIPPED: {recorded} is not set up; tidy has compared the hashes");
        return Ok(());
    };
    for (name, new) in compile(root, &compiler)? {
        for section in SECTIONS {
            let [old, new] = [object(root, name), new.clone()];
            ensure!(
                dumped(&compiler, &old, section)? == dumped(&compiler, &new, section)?,
                "{OBJECTS}/{name}.o is not what {compiler} makes of the source (section {section}): \
                 remove {MADE_FROM} and run `cargo xtask build-ebpf`"
            );
        }
    }
    Ok(())
}

fn object(root: &Path, name: &str) -> PathBuf {
    root.join(OBJECTS).join(name).with_extension("o")
}

/// What is in a section; nothing where there is none.
fn dumped(compiler: &Compiler, object: &Path, section: &str) -> Result<Vec<u8>> {
    let dump = target().join("ebpf-section");
    let mut objcopy = compiler.objcopy()?;
    let mut argument = OsString::from(format!("{section}="));
    argument.push(&dump);
    objcopy.arg("--dump-section").arg(argument).arg(object).arg("/dev/null");
    let done = objcopy.output().context("cannot run objcopy")?;
    if !done.status.success() {
        return Ok(Vec::new());
    }
    let bytes = std::fs::read(&dump)?;
    std::fs::remove_file(&dump)?;
    Ok(bytes)
}

/// Loads the programs, prints what the verifier and the compiler made of them, and compares with
/// `ebpf/sizes`.
///
/// # Errors
/// A program that grew by more than a fifth, or does not load.
pub fn sizes() -> Result<()> {
    run(cargo().args(["run", "--package", "shoal-tests", "--bin", "programs", "sizes"]))
}

impl Compiler {
    fn cargo(&self) -> Command {
        let mut command = match self {
            Self::Rustup(toolchain) => {
                let mut command = free("rustup");
                command.args(["run", toolchain, "cargo"]);
                command
            }
            Self::Debian => {
                let mut command = free(DEBIAN_CARGO);
                // Building the library is a nightly's feature.
                command.env("RUSTC", DEBIAN_RUSTC).env("RUSTC_BOOTSTRAP", "1");
                command
            }
        };
        command.env_remove("CARGO_ENCODED_RUSTFLAGS").env_remove("CARGO_TARGET_DIR");
        command
    }

    /// What it answers to a question about itself.
    fn says(&self, question: &str) -> Result<String> {
        let mut rustc = match self {
            Self::Rustup(toolchain) => {
                let mut rustup = free("rustup");
                rustup.args(["run", toolchain, "rustc"]);
                rustup
            }
            Self::Debian => free(DEBIAN_RUSTC),
        };
        let output = rustc.arg(question).output().context("cannot run rustc")?;
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Where it has its libraries.
    fn sysroot(&self) -> Result<PathBuf> {
        self.says("--print=sysroot").map(PathBuf::from)
    }

    /// The program that takes sections from objects; of the same LLVM.
    fn objcopy(&self) -> Result<Command> {
        match self {
            Self::Rustup(toolchain) => {
                let own = "lib/rustlib/x86_64-unknown-linux-gnu/bin/rust-objcopy";
                let mut rustup = free("rustup");
                // It finds its libraries by rustup.
                rustup.args(["run", toolchain]).arg(self.sysroot()?.join(own));
                Ok(rustup)
            }
            Self::Debian => Ok(free(DEBIAN_OBJCOPY)),
        }
    }
}

impl fmt::Display for Compiler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rustup(toolchain) => write!(f, "rustup's {toolchain}"),
            Self::Debian => write!(f, "Debian's {DEBIAN_RUSTC}"),
        }
    }
}

/// Builds all objects in the target directory.
fn compile(root: &Path, compiler: &Compiler) -> Result<Vec<(&'static str, PathBuf)>> {
    let started = Instant::now();
    let intermediate = root.join("target/ebpf-build");
    let release = intermediate.join(TARGET).join("release");
    let mut made = Vec::new();
    let mut keep = |built: &str, name| -> Result<()> {
        let object = intermediate.join(name).with_extension("o");
        let mut objcopy = compiler.objcopy()?;
        run(objcopy.arg("--strip-debug").arg(release.join(built)).arg(&object))?;
        ensure!(
            !std::fs::read(&object)?.windows(PANIC.len()).any(|it| it == PANIC),
            "a panic is reachable in {name}.o: use `get` where the compiler cannot prove a bound. \
             `llvm-objdump -dlr {}` shows the call",
            release.join(built).display()
        );
        if let Some(mangled) = mangled_name(&dumped(compiler, &object, ".BTF")?) {
            bail!(
                "the BTF of {name}.o holds {mangled}, which differs from checkout to checkout: \
                 mark that item `#[unsafe(no_mangle)]`"
            );
        }
        made.push((name, object));
        Ok(())
    };
    // First: the flags name the directories that crates lie in.
    let mut fetch = compiler.cargo();
    run(fetch.current_dir(root.join("ebpf/programs")).args(["fetch", "--quiet", "--locked"]))?;
    let traced = ["--bin", "shoal", "--features", "traced"];
    build_programs(root, &intermediate, compiler, &traced)?;
    keep("shoal", "traced")?;
    build_programs(root, &intermediate, compiler, &[])?;
    keep("shoal", "shoal")?;
    keep("root", "root")?;
    keep("steer", "steer")?;
    keep("accept", "accept")?;
    keep("bench", "bench")?;
    let seconds = started.elapsed().as_secs_f32();
    eprintln!("ebpf: programs built by {compiler} in {seconds:.1} s");
    Ok(made)
}

/// The first mangled symbol among the strings of a BTF section. It has a hash of its crate's path,
/// so [`verify`] would pass in this checkout and fail in every other.
fn mangled_name(btf: &[u8]) -> Option<&str> {
    let mut strings = btf.split(|byte| *byte == 0).filter_map(|it| str::from_utf8(it).ok());
    strings.find(|it| it.starts_with("_RN") || it.starts_with("_ZN"))
}

fn build_programs(
    root: &Path,
    intermediate: &Path,
    compiler: &Compiler,
    selection: &[&str],
) -> Result<()> {
    let linker = compiler.linker()?;
    let output = compiler
        .cargo()
        .current_dir(root.join("ebpf/programs"))
        .args(["build", "--quiet", "--locked", "--release", "-Zbuild-std=core"])
        .args(["--target", TARGET, "--target-dir"])
        .arg(intermediate)
        .args(selection)
        .env("CARGO_ENCODED_RUSTFLAGS", flags(root, compiler)?)
        .env("CARGO_TARGET_BPFEL_UNKNOWN_NONE_LINKER", linker)
        .output()
        .with_context(|| format!("cannot run {compiler}"))?;
    if !output.status.success() {
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        bail!("{compiler} could not build the programs for the kernel");
    }
    Ok(())
}

/// The compiler's flags, with the places of sources on this machine taken out of what it writes.
fn flags(root: &Path, compiler: &Compiler) -> Result<OsString> {
    let mut places =
        vec![(root.join(""), ""), (compiler.sysroot()?.join("lib/rustlib/src/rust"), "/rust")];
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let registries = home.and_then(|home| std::fs::read_dir(home.join("registry/src")).ok());
    places.extend(registries.into_iter().flatten().flatten().map(|it| (it.path(), "/crates")));
    let mut flags = OsString::from(FLAGS.join("\x1f"));
    for (from, to) in places {
        flags.push("\x1f--remap-path-prefix=");
        flags.push(from);
        flags.push(format!("={to}"));
    }
    Ok(flags)
}

/// A hash of all that the objects depend on but the compiler: every source under `ebpf`, and the
/// flags.
fn source(root: &Path) -> Result<u64> {
    made_from::hash(root, &["ebpf"], FLAGS.concat().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mangled_name_in_the_btf_is_found() {
        let name = "_RNvNvNtNtCsj1begwqRWWt_5shoal4maps5flows5value4KEYS";
        assert_eq!(mangled_name(format!("\0FLOWS\0{name}\0").as_bytes()), Some(name));
        assert_eq!(mangled_name(b"\0FLOWS\0ARRAY_KEYS\0"), None);
    }

    #[test]
    fn the_programs_have_the_stack_that_is_recorded_and_leave_the_margin() {
        let root = crate::shell::root();
        let stacks = stacks(&root).unwrap();
        stacks.check().unwrap();
        assert_eq!(stacks.table(), std::fs::read_to_string(root.join(STACK)).unwrap());
    }
}
