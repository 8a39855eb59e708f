//! `cargo xtask`. The chores are a library, because the benchmarks use some of them.

fn main() -> std::process::ExitCode {
    xtask::main()
}
