//! Writes each target's seeds into a directory of its name: `seeds DIRECTORY`.

use std::io;
use std::path::PathBuf;

fn main() -> io::Result<()> {
    let usage = || io::Error::other("seeds DIRECTORY");
    let root = PathBuf::from(std::env::args_os().nth(1).ok_or_else(usage)?);
    for target in shoal_fuzz::TARGETS {
        let directory = root.join(target.name);
        std::fs::create_dir_all(&directory)?;
        for (number, seed) in (target.seeds)().into_iter().enumerate() {
            std::fs::write(directory.join(format!("seed-{number}")), seed)?;
        }
    }
    Ok(())
}
