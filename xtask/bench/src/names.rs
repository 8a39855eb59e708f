//! `bench names`: how fast a task's name server answers.
//!
//! `dnsperf` asks it from inside the task, as the task's own programs would. Beside it stands a
//! server in the same place that does nothing but send the question back: what the machine and
//! `dnsperf` itself cost. On a busy machine only the CPU time of an answer means something:
//! the server waits for its turn like all others.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use shoal_tests::lab::{Lab, checked, netns};
use xtask::build;
use xtask::table::Table;

use super::lab::with_lab;
use super::measure::percentile;
use super::report::median;

/// Where a task asks for names.
const SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// Tasks of the service that is asked for.
const REPLICAS: &str = "10";

/// How long and how often.
#[derive(clap::Args)]
pub struct Args {
    /// Rounds; each measures every way once.
    #[arg(long, default_value_t = 5)]
    rounds: u32,
    /// Seconds per measurement.
    #[arg(long, default_value_t = 2)]
    seconds: u32,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<std::path::PathBuf>,
}

/// What is measured on each way, in the order of the table.
const FIGURES: [&str; 4] = ["answers/s", "processor time, us", "p50, us", "p99, us"];

/// What is asked, and whom.
struct Way {
    name: &'static str,
    question: &'static str,
    server: SocketAddr,
    /// The process that answers.
    process: i32,
    /// By figure and round.
    figures: [Vec<f64>; FIGURES.len()],
}

impl Way {
    fn new(name: &'static str, question: &'static str, server: SocketAddr, process: i32) -> Self {
        Self { name, question, server, process, figures: Default::default() }
    }
}

/// Measures all ways in turn and prints what each reaches of the echo.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    with_lab(1, shoal, |lab| {
        lab.form()?;
        create_service(&lab, "n1")?;
        let task = lab.tasks().into_iter().next().context("web has no tasks")?;
        let (echo, own) = (task.inside(echo)?, i32::try_from(std::process::id())?);
        let process = lab.name_servers("n1").pop();
        let (server, process) = ((SERVER, 53).into(), process.context("no name server")?);
        let mut ways = [
            Way::new("an echo", "web A", echo, own),
            Way::new("a service's name", "web A", server, process),
            Way::new("its ten tasks' addresses", "tasks.web A", server, process),
        ];
        for round in 1..=args.rounds {
            eprintln!("bench: round {round} of {}", args.rounds);
            for way in &mut ways {
                let figures = measure(&lab, &task.netns(), way, args.seconds);
                let figures = figures.with_context(|| format!("{} failed", way.name))?;
                way.figures.iter_mut().zip(figures).for_each(|(all, figure)| all.push(figure));
            }
        }
        print!("{}", table(&ways));
        Ok(ExitCode::SUCCESS)
    })
}

/// Creates the service whose name is looked up.
pub fn create_service(lab: &Lab, host: &str) -> Result<()> {
    lab.shoal(host, &["network", "create", "back"])?;
    let create = ["service", "create", "--name", "web", "--network", "back"];
    let task = ["--replicas", REPLICAS, "--update-monitor", "0s", "rootfs:/", "sleep", "1d"];
    lab.shoal(host, &[&create[..], &task].concat())?;
    Ok(())
}

/// Responses per second to one of that service's tasks.
pub fn rate(lab: &Lab, host: &str) -> Result<f64> {
    let task = lab.tasks().into_iter().find(|it| it.host == host && it.name.starts_with("web."));
    let process = lab.name_servers(host).pop().context("no name server")?;
    let way = Way::new("", "tasks.web A", (SERVER, 53).into(), process);
    measure(lab, &task.context("web has no tasks")?.netns(), &way, 1).map(|[rate, ..]| rate)
}

/// Sends every question back as its own answer, until this process ends.
fn echo() -> Result<SocketAddr> {
    const IS_ANSWER: u8 = 0x80;
    let socket = UdpSocket::bind((SERVER, 0))?;
    let address = socket.local_addr()?;
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            buffer[2] |= IS_ANSWER;
            // Who is gone hears nothing.
            let _ = socket.send_to(&buffer[..length], client);
        }
    });
    Ok(address)
}

/// Answers a second with many questions under way, and the latency of one after the other.
fn measure(lab: &Lab, from: &Path, way: &Way, seconds: u32) -> Result<[f64; FIGURES.len()]> {
    let questions = lab.dir().join("questions");
    std::fs::write(&questions, format!("{}\n", way.question))?;
    let ask = |more: &[&str]| {
        let mut dnsperf = Command::new("dnsperf");
        dnsperf.args(["-s", &way.server.ip().to_string(), "-p", &way.server.port().to_string()]);
        dnsperf.arg("-d").arg(&questions).args(["-l", &seconds.to_string()]).args(more);
        let output = netns::inside(from, || dnsperf.output())?.context("cannot run dnsperf")?;
        checked("dnsperf", &output)
    };
    let before = processor_time(way.process)?;
    let (answers, rate) = answers(&ask(&["-q", "32"])?)?;
    let spent = processor_time(way.process)?.saturating_sub(before);
    let times = latencies(&ask(&["-q", "1", "-v"])?);
    ensure!(!times.is_empty(), "dnsperf got no answer");
    let each = spent.as_secs_f64() * 1e6 / answers;
    Ok([rate, each, percentile(&times, 50), percentile(&times, 99)])
}

/// What a process has had of the CPUs since it began.
fn processor_time(process: i32) -> Result<Duration> {
    let text =
        std::fs::read_to_string(format!("/proc/{process}/stat")).context("no such process")?;
    // Behind the name, which may have spaces: for itself and in the kernel, in hundredths of a
    // second.
    let fields = text.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
    let ticks = fields.map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(Duration::from_millis(10 * ticks))
}

/// How many answers came, and how many a second, if all came and were good.
fn answers(text: &str) -> Result<(f64, f64)> {
    let after = |label: &str| text.lines().find_map(|line| line.trim().strip_prefix(label));
    let lost = after("Queries lost:").context("dnsperf printed no count")?;
    let codes = after("Response codes:").unwrap_or_default();
    ensure!(lost.trim().starts_with("0 "), "questions were lost: {lost}");
    ensure!(codes.trim().starts_with("NOERROR") && !codes.contains(','), "answers: {codes}");
    let rate = after("Queries per second:").context("dnsperf printed no rate")?;
    let sent = after("Queries sent:").context("dnsperf printed no count")?;
    Ok((sent.trim().parse()?, rate.trim().parse()?))
}

/// How long each good answer took, the shortest first: `> NOERROR web A 0.000182`.
fn latencies(text: &str) -> Vec<Duration> {
    let answers = text.lines().filter_map(|line| line.strip_prefix("> NOERROR "));
    let seconds = answers.filter_map(|line| line.rsplit(' ').next()?.parse().ok());
    let mut times: Vec<_> = seconds.map(Duration::from_secs_f64).collect();
    times.sort_unstable();
    times
}

fn table(ways: &[Way]) -> String {
    let mut table = Table::new(&[&[""], &FIGURES[..]].concat());
    for way in ways {
        let cell = |figure: usize| {
            let (own, echo) = (&way.figures[figure], &ways[0].figures[figure]);
            let ratios = own.iter().zip(echo).map(|(own, echo)| own / echo);
            let median = |values| median(values).unwrap_or_default();
            format!("{:.0} ({:.2})", median(own.clone()), median(ratios.collect()))
        };
        let cells = (0..FIGURES.len()).map(cell);
        table.row(std::iter::once(way.name.to_owned()).chain(cells).collect());
    }
    format!("\nMedians; in brackets the ratio to the echo\n\n{}", table.render())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_that_of_good_answers() {
        let text = |lost: &str, codes: &str| {
            format!(
                "  Queries sent:         9\n  Queries lost:         {lost}\n  \
                 Response codes:       {codes}\n  Queries per second:   29705.5\n"
            )
        };
        let good = "NOERROR 9 (100.00%)";
        assert_eq!(answers(&text("0 (0.00%)", good)).unwrap(), (9.0, 29705.5));
        assert!(answers(&text("3 (1.00%)", good)).is_err());
        assert!(answers(&text("0 (0.00%)", "NOERROR 9 (90.00%), SERVFAIL 1 (10.00%)")).is_err());
        assert!(answers("").is_err());
    }

    #[test]
    fn latencies_are_those_of_good_answers() {
        let text =
            "> T web A\n> NOERROR web A 0.000182\n> SERVFAIL web A 0.1\n> NOERROR a A 0.00002\n";
        assert_eq!(latencies(text), [Duration::from_micros(20), Duration::from_micros(182)]);
    }
}
