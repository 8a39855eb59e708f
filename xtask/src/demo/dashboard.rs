//! `demo --dashboard`: three services under a load that rises and falls, until Ctrl-C.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::{CLIENT, Lab, http};

/// A service's name, published port and flags, and its mean connections per second and bytes per
/// response.
const SERVICES: [(&str, u16, &str, f64, u32); 3] = [
    (
        "web",
        8080,
        "--replicas-min 3 --replicas-max 9 --scale-on rate=30/s --scale-down-delay 1m",
        120.0,
        20_000,
    ),
    ("api", 8081, "--replicas 4 --update-delay 10s", 70.0, 2_000),
    ("assets", 8082, "--mode global", 25.0, 400_000),
];
/// For how long a client keeps its connection.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// From one peak of the load to the next.
const WAVE: Duration = Duration::from_secs(300);

/// Ends with the dashboard.
pub fn show(lab: &Lab) -> Result<ExitCode> {
    eprintln!("Forming a cluster of three hosts, with three services.");
    lab.form()?;
    let (image, binary) = lab.image()?;
    for (name, port, flags, ..) in SERVICES {
        let create = format!("service create --quiet --name {name} -p {port}:80 {flags}");
        let args = create.split(' ').chain([&image, &binary, "responder"]);
        lab.shoal("n1", &args.collect::<Vec<_>>())?;
    }
    for (index, (_, port, _, rate, bytes)) in (0..).zip(SERVICES) {
        let nodes = lab.nodes().into_iter();
        let targets: Vec<_> = nodes.map(|it| SocketAddr::new(lab.addr(&it).into(), port)).collect();
        // A thread inherits the network namespace, and ends with this process.
        let load = move || load(&targets, rate, bytes, 2.0 * f64::from(index));
        lab.inside(CLIENT, || drop(std::thread::spawn(load)))?;
    }
    let socket = lab.socket("n1");
    eprintln!(
        "To watch an update, run this in another terminal:\n  \
         sudo {} --socket {} service update --force api\n",
        lab.binary().display(),
        socket.display()
    );
    let mut shoal = lab.command("n1", "setpriv");
    shoal.args(["--pdeathsig", "KILL", "shoal", "dashboard"]);
    let status = shoal.status().context("cannot run shoal dashboard")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Asks the targets in turn, at a rate that swings by half around its mean.
fn load(targets: &[SocketAddr], mean: f64, bytes: u32, phase: f64) {
    let (begun, path) = (Instant::now(), format!("/bytes/{bytes}"));
    let (mut next, mut idle) = (begun, VecDeque::new());
    for target in targets.iter().cycle() {
        std::thread::sleep(next.saturating_duration_since(Instant::now()));
        // The dashboard shows what fails.
        if let Ok(mut stream) = TcpStream::connect_timeout(target, TIMEOUT) {
            let _ = http::get_on(&mut stream, &path, TIMEOUT, true);
            idle.push_back((next, stream));
        }
        idle.retain(|(since, _)| since.elapsed() < KEEP_ALIVE);
        let angle = std::f64::consts::TAU * begun.elapsed().div_duration_f64(WAVE) + phase;
        let pause = Duration::from_secs_f64(1.0 / (mean * (1.0 + angle.sin() / 2.0)));
        next = (next + pause).max(Instant::now());
    }
}
