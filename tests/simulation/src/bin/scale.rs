//! Measures what one size of a cluster costs, and prints it as one line of JSON.

use std::process::ExitCode;

use shoal_simulation::scale::{self, Size};

const USAGE: &str = "usage: scale --nodes N --tasks T";

/// As in the daemon.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn size() -> Option<Size> {
    let mut size = Size { nodes: 1_000, tasks: 1_000 };
    let mut given = std::env::args().skip(1);
    while let Some(name) = given.next() {
        let value = given.next()?.parse().ok()?;
        match name.as_str() {
            "--nodes" => size.nodes = value,
            "--tasks" => size.tasks = value,
            _ => return None,
        }
    }
    Some(size)
}

fn main() -> ExitCode {
    let Some(size) = size() else {
        eprintln!("{USAGE}");
        return ExitCode::from(125);
    };
    let measured = scale::run(size).and_then(|row| Ok(serde_json::to_string(&row)?));
    match measured {
        Ok(row) => {
            println!("{row}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("scale: {error:#}");
            ExitCode::FAILURE
        }
    }
}
