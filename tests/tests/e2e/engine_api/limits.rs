//! Oversized input is refused at once, with the reason, and takes no memory.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

/// How long a refusal may take.
const PROMISED: Duration = Duration::from_secs(1);
/// The same for a binary that is not optimized.
const SOON: Duration = Duration::from_secs(5);
/// Kilobytes that the command may ask for, most of them its own program.
const COMMAND_MAX: u32 = 400_000;
/// Kilobytes that the daemon may grow by.
const DAEMON_MAX: u64 = 16_000;
/// Kilobytes that an idle daemon may hold. Parsing the BPF object takes more for a moment.
const IDLE_MAX: u64 = 40_000;

/// How long the lab's binary may take to refuse. Cargo names its directory after its profile.
fn allowed(cluster: &Cluster) -> Duration {
    let is_release = cluster.lab.binary().parent().is_some_and(|it| it.ends_with("release"));
    if is_release { PROMISED } else { SOON }
}

/// Returns a field of a process's status, in kilobytes.
fn memory(pid: i32, name: &'static str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name)).context(name)?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

/// The most that a process has ever held, in kilobytes, without the pages of its executable: a
/// debug build maps megabytes of them while it starts and for its first request.
fn peak(pid: i32) -> Result<u64> {
    Ok(memory(pid, "VmHWM:")? - memory(pid, "RssFile:")?)
}

/// Starts a daemon, waits until it has preloaded its BPF programs, and resets its peak memory.
fn start_idle_daemon(cluster: &Cluster) -> i32 {
    cluster.must(cluster.lab.start("n1"));
    let pid = cluster.lab.daemon_pid("n1").unwrap();
    cluster.wait("the end of the preload", 60, || {
        let mut files = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
        let is_program = |target: PathBuf| target.as_os_str() == "anon_inode:bpf-prog";
        let has_begun = files.any(|file| fs::read_link(file.path()).is_ok_and(is_program));
        ensure!(has_begun, "no program is loaded");
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let name = fs::read_to_string(thread?.path().join("comm"))?;
            ensure!(name.trim() != "preload", "its thread still runs");
        }
        Ok(())
    });
    let held = cluster.must(memory(pid, "RssAnon:"));
    assert!(held < IDLE_MAX, "the idle daemon holds {held} kB");
    fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
    pid
}

/// Sends a head and a hundred megabytes, and gives what comes back.
fn send(cluster: &Cluster, head: &str, piece: &[u8], end: &[u8]) -> Result<String> {
    let mut stream = UnixStream::connect(cluster.lab.api_socket("n1"))?;
    stream.set_read_timeout(Some(SOON))?;
    let mut writer = stream.try_clone()?;
    let kind = "Host: docker\r\nConnection: close\r\nContent-Type: application/json";
    write!(writer, "POST /configs/create HTTP/1.1\r\n{kind}\r\n{head}\r\n\r\n")?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (0..100).try_for_each(|_| writer.write_all(piece))?;
            writer.write_all(end)
        });
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer)?;
        Ok(String::from_utf8_lossy(&answer).into_owned())
    })
}

#[test]
fn what_is_far_too_large_is_refused_at_once_and_held_by_nobody() {
    needs_root!();
    let cluster = Cluster::hosts("el", 1);
    let pid = start_idle_daemon(&cluster);
    let before = cluster.must(peak(pid));
    let plain = vec![b'x'; 1 << 20];
    let chunk = [b"100000\r\n", plain.as_slice(), b"\r\n"].concat();
    for (head, piece, end) in [
        ("Content-Length: 104857600", &plain, b"".as_slice()),
        ("Transfer-Encoding: chunked", &chunk, b"0\r\n\r\n"),
    ] {
        let started = Instant::now();
        let answer = cluster.must(send(&cluster, head, piece, end));
        assert!(answer.starts_with("HTTP/1.1 413 "), "{head}: {answer}");
        assert!(answer.contains("too large: the limit is 4194304 bytes"), "{head}: {answer}");
        println!("{head}: refused after {:?}", started.elapsed());
        assert!(started.elapsed() < allowed(&cluster), "{head}: {:?}", started.elapsed());
    }
    let grown = cluster.must(peak(pid)).saturating_sub(before);
    assert!(grown < DAEMON_MAX, "the daemon grew by {grown} kB");

    let services = (0..10_000).map(|number| format!("  s{number}: {{image: a}}\n"));
    let many = format!("services:\n{}", services.collect::<String>());
    // Nine times the one before, nine times over.
    let aliases = ('b'..='i').zip('a'..).map(|(name, of)| {
        format!("x-{name}: &{name} [{}]\n", vec![format!("*{of}"); 9].join(", "))
    });
    let bomb = format!(
        "x-a: &a [x]\n{}services:\n  web: {{image: a, labels: *i}}\n",
        aliases.collect::<String>()
    );
    for (text, expected) in [
        (many, "there are 10000 services, and a stack can have at most 1000"),
        (bomb, "expanded, the stack exceeds 64 MiB"),
    ] {
        let file = cluster.lab.dir().join("large.yml").display().to_string();
        fs::write(&file, text).unwrap();
        let started = Instant::now();
        let limited = format!("ulimit -v {COMMAND_MAX}; exec shoal stack deploy -c {file} large");
        let mut shell = cluster.lab.command("n1", "sh");
        let output = cluster.must(cluster.lab.output("n1", shell.args(["-c", &limited])));
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(expected), "{said}");
        println!("{expected}: refused after {:?}", started.elapsed());
        assert!(started.elapsed() < allowed(&cluster), "{expected}: {:?}", started.elapsed());
    }
}

#[test]
fn thousands_of_idle_clients_hold_up_nobody_and_take_little_memory() {
    const CLIENTS: usize = 5_000;
    needs_root!();
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let cluster = Cluster::hosts("ej", 1);
    let pid = start_idle_daemon(&cluster);
    let before = cluster.must(peak(pid));
    let connect = || UnixStream::connect(cluster.lab.api_socket("n1")).unwrap();
    let _idle: Vec<UnixStream> = (0..CLIENTS).map(|_| connect()).collect();

    let mut client = connect();
    client.set_read_timeout(Some(4 * SOON)).unwrap();
    client.write_all(b"GET /_ping HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    let grown = cluster.must(peak(pid)).saturating_sub(before);
    println!("{CLIENTS} idle clients: {grown} kB");
    assert!(grown < 4 * DAEMON_MAX, "the daemon grew by {grown} kB");
}
