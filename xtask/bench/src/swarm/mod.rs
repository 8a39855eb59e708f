//! `bench swarm`: Shoal beside Docker Swarm's own routing mesh, by instruction counts.
//!
//! Swarm needs IPVS, which this machine's kernel may lack, so all runs on Debian's kernel in QEMU.
//! The guest has one CPU, and its clock advances a nanosecond for each instruction: the time of an
//! exchange is its instruction count, however busy the host is. Cache misses are not counted.

pub mod guest;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use xtask::table::Table;
use xtask::{build, setup, shell};

use super::exchange::Exchange;
use super::report::Format;

/// When a guest that hangs is ended, as `timeout` takes it.
const DEADLINE: &str = "2h";

#[derive(clap::Args)]
pub struct Args {
    /// Rounds of exchanges; the lowest count is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Measure this `shoal` instead of building one. A debug build takes longer, and adds noise.
    #[arg(long)]
    binary: Option<PathBuf>,
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Boots the guest, and prints what it measured.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    let dir = shell::root().join("target/bench-swarm");
    fs::create_dir_all(&dir)?;
    let lock = fs::File::open(&dir)?;
    lock.try_lock().context("another `bench swarm` is running")?;
    let root = setup::for_swarm()?;
    make_disk(&dir, &root, &shoal)?;
    let report = boot(&dir, &root, args.rounds);
    fs::remove_file(dir.join("disk"))?;
    match args.format {
        Format::Table => print!("{}", tables(&report?)),
        Format::Json => println!("{}", report?),
    }
    Ok(ExitCode::SUCCESS)
}

fn make_disk(dir: &Path, root: &Path, shoal: &Path) -> Result<()> {
    let (copy, disk) = (dir.join("root"), dir.join("disk"));
    // An interrupted run left them.
    let _ = (fs::remove_dir_all(&copy), fs::remove_file(&disk));
    shell::run(Command::new("cp").args(["--archive", "--link"]).args([root, &copy]))?;
    let bin = copy.join("usr/local/bin");
    fs::copy(shoal, bin.join("shoal"))?;
    fs::copy("/proc/self/exe", bin.join("shoal-bench"))?;
    fs::write(bin.join("init"), include_str!("init.sh"))?;
    fs::set_permissions(bin.join("init"), fs::Permissions::from_mode(0o755))?;
    let mut make = Command::new("mke2fs");
    make.args(["-q", "-t", "ext4", "-d"]).args([&copy, &disk]).arg("4G");
    shell::run(make.stdout(Stdio::null()))?;
    Ok(fs::remove_dir_all(copy)?)
}

/// Runs the guest to its end, passes its progress on, and gives its report.
fn boot(dir: &Path, root: &Path, rounds: u32) -> Result<Value> {
    eprintln!("bench: booting the guest");
    let mut qemu = Command::new("setpriv");
    qemu.args(["--pdeathsig", "TERM", "timeout", "--foreground", DEADLINE, "qemu-system-x86_64"]);
    qemu.args(["-accel", "tcg", "-icount", "shift=0,sleep=off"]);
    // With ERMS or FSRM the kernel copies by `rep movsb`, which QEMU counts once for each byte.
    qemu.args(["-cpu", "max,-erms,-fsrm,-la57", "-m", "3G"]);
    qemu.args(["-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"]);
    qemu.args(["-serial", "file:console.log", "-serial", "stdio"]);
    qemu.args(["-drive", "file=disk,format=raw,if=virtio,cache=unsafe"]);
    qemu.arg("-kernel").arg(root.join("vmlinuz")).arg("-initrd").arg(root.join("initrd.img"));
    qemu.arg("-append").arg(format!(
        "root=/dev/vda rw console=ttyS0 panic=-1 mitigations=off tsc=reliable no_timer_check \
         cryptomgr.notests init=/usr/local/bin/init -- {rounds}"
    ));
    qemu.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut qemu = qemu.spawn().context("cannot run setpriv")?;
    let mut report = None;
    for line in BufReader::new(qemu.stdout.take().context("stdout is a pipe")?).lines() {
        let line = line?;
        match line.strip_prefix(guest::REPORT) {
            Some(json) => report = Some(serde_json::from_str(json)?),
            None => eprintln!("{line}"),
        }
    }
    let status = qemu.wait()?;
    ensure!(status.success(), "QEMU failed, or did not end within {DEADLINE}: {status}");
    report.with_context(|| format!("the guest failed; see also {}/console.log", dir.display()))
}

/// One table for each NIC model.
fn tables(report: &Value) -> String {
    let string = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut text = format!(
        "Instruction counts, not times: thousands for one exchange, client and server included.\n\
         Lower is better; in brackets the multiple of Shoal's. Linux {}, Docker {}, in QEMU.\n",
        string(&report["linux"]),
        string(&report["docker"])
    );
    let names = Exchange::ALL.map(Exchange::name);
    for model in guest::MODELS {
        let rows = report["rows"].as_array().into_iter().flatten();
        let rows = rows.filter(|row| row["nics"] == model.name());
        let shoal = rows.clone().find(|row| row["way"] == guest::SHOAL);
        let mut table = Table::new(&[&[""], &names[..]].concat());
        for row in rows {
            let cell = |name: &str| {
                let [own, shoal] = [row, shoal?].map(|it| it["instructions"][name].as_f64());
                Some(format!("{:.1} ({:.2})", own? / 1e3, own? / shoal?))
            };
            let cells = names.map(|name| cell(name).unwrap_or_else(|| "-".to_owned()));
            table.row(std::iter::once(string(&row["way"])).chain(cells).collect());
        }
        text += &format!("\n{}\n\n{}", model.title(), table.render());
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_count_is_compared_with_shoals_in_the_same_model() {
        let rows = [("lab", "shoal", 9000), ("cloud", "shoal", 2000), ("cloud", "swarm", 5000)];
        let rows = rows.map(
            |(nics, way, up)| json!({ "nics": nics, "way": way, "instructions": { "1 MB up": up } }),
        );
        let text = tables(&json!({ "rows": rows }));
        assert!(text.starts_with("Instruction counts") && text.contains("5.0 (2.50)"), "{text}");
    }
}
