//! Puts the eBPF objects into the library, the large ones compressed.
//!
//! They come with the source. Whoever changes that builds them anew by `cargo xtask build-ebpf`,
//! which needs another compiler.

use std::hash::{DefaultHasher, Hasher as _};
use std::path::Path;
use std::{env, fs};

/// Higher levels save little more, and slow every build.
const ZSTD_LEVEL: i32 = 9;

fn main() {
    let here = env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it");
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    let mut digest = DefaultHasher::new();
    for name in ["shoal.o", "traced.o", "root.o", "steer.o", "accept.o"] {
        let object = Path::new(&here).join("../../ebpf/objects").join(name);
        println!("cargo::rerun-if-changed={}", object.display());
        match fs::read(&object) {
            Ok(mut bytes) => {
                digest.write(&bytes);
                if matches!(name, "shoal.o" | "traced.o") {
                    bytes = zstd::bulk::compress(&bytes, ZSTD_LEVEL).expect("any bytes compress");
                }
                fs::write(Path::new(&out).join(name), bytes).expect("cargo made the directory");
            }
            Err(error) => println!(
                "cargo::error=no ebpf/objects/{name} ({error}): run `cargo xtask build-ebpf`"
            ),
        }
    }
    println!("cargo::rustc-env=SHOAL_OBJECT_DIGEST={:016x}", digest.finish());
}
