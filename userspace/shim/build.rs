//! Builds the programs that run inside tasks. They are linked statically, to work in any image.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

fn main() {
    build("starter");
    build("init");
}

fn build(name: &str) {
    let source = format!("src/bin/shoal-{name}.rs");
    println!("cargo::rerun-if-changed={source}");
    let set = |name: &str| env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"));
    let program = Path::new(&set("OUT_DIR")).join(name);
    let mut rustc = Command::new(set("RUSTC"));
    rustc.args(["--edition", "2024", "--crate-name", name, "--target", &set("TARGET")]);
    for option in ["target-feature=+crt-static", "opt-level=s", "panic=abort", "strip=symbols"] {
        rustc.args(["-C", option]);
    }
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg("-C").arg(format!("linker={linker}"));
    }
    // What an earlier compiler left is not taken for this one's.
    let _ = fs::remove_file(&program);
    let built = rustc.arg("-o").arg(&program).arg(&source).status();
    if !built.is_ok_and(|status| status.success()) {
        println!(
            "cargo::error=cannot link {source} without shared libraries: \
             the C library's archives are missing (`libc6-dev` on Debian, `glibc-static` on Fedora)"
        );
    }
}
