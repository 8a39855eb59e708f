//! Puts the eBPF objects into the library.
//!
//! They come with the source. Whoever changes that builds them anew by `cargo xtask build-ebpf`,
//! which needs another compiler.

use std::hash::{DefaultHasher, Hasher as _};
use std::path::Path;
use std::{env, fs};

fn main() {
    let here = env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it");
    let out = env::var_os("OUT_DIR").expect("cargo sets it");
    let mut digest = DefaultHasher::new();
    for name in ["shoal.o", "traced.o", "root.o"] {
        let object = Path::new(&here).join("../../ebpf/objects").join(name);
        println!("cargo::rerun-if-changed={}", object.display());
        match fs::read(&object) {
            Ok(bytes) => {
                digest.write(&bytes);
                fs::write(Path::new(&out).join(name), bytes).expect("cargo made the directory");
            }
            Err(error) => println!(
                "cargo::error=no ebpf/objects/{name} ({error}): run `cargo xtask build-ebpf`"
            ),
        }
    }
    println!("cargo::rustc-env=SHOAL_OBJECT_DIGEST={:016x}", digest.finish());
}
