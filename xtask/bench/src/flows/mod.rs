//! Small packets through one node, at up to a million flows.
//!
//! A packet socket at the switch sends TCP segments without data into a node's uplink, each of a
//! flow chosen at random. They are counted and dropped right behind the node, where they must have
//! the expected form. Sender, node and sink share one core, so the sender's time is part of every
//! figure: nodes differ more than the ratios.

mod rig;
mod template;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use shoal_datapath::wire::protocol::{ACK, SYN};
use xtask::build;
use xtask::table::Table;

use self::rig::{Rig, Role, Way};
use super::exchange::stay_on_one_core;
use super::lab::with_lab;
use super::report::{Format, median, quantile};

#[derive(clap::Args)]
pub struct Args {
    /// Rounds; each measures every way once.
    #[arg(long, default_value_t = 41)]
    rounds: u32,
    /// Packets of one measurement.
    #[arg(long, default_value_t = 10_000)]
    packets: u32,
    /// Numbers of open flows at the task's node.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 65_536, 400_000, 1_000_000])]
    flows: Vec<u32>,
    /// Measure this `shoal` instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Flows at the ingress node.
const INGRESS_FLOWS: u32 = 65_536;
/// Flows of each client address.
const PER_CLIENT: u32 = 64;

/// The packets of one row.
#[derive(Clone, Copy)]
enum Load {
    /// Of so many open flows, each so many flows after the last.
    Open { flows: u32, step: u32 },
    /// A SYN each, from this flow on.
    New { first: u32 },
}

/// Packets a second of each way in each round; none for a way that was left out.
struct Row {
    name: String,
    rates: Vec<Vec<f64>>,
}

/// Measures and prints.
pub fn run(args: &Args) -> Result<ExitCode> {
    let shoal = match &args.binary {
        Some(binary) => binary.canonicalize().context("no such binary")?,
        None => build::shoal(true)?,
    };
    let most = args.flows.iter().copied().max().unwrap_or_default().max(INGRESS_FLOWS);
    let new = u64::from(args.rounds) * u64::from(args.packets);
    ensure!(
        most <= 4_000_000 && (1..=4_000_000).contains(&new),
        "at most 4 million flows of each kind"
    );
    with_lab(rig::HOSTS, shoal, |mut lab| {
        let mut rig = Rig::build(&mut lab, (2 * most).max(1 << 21))?;
        stay_on_one_core()?;
        let mut rows = Vec::new();
        let mut row = |name: String, role, load| {
            eprintln!("bench: {name}");
            measure(&mut rig, role, load, args).map(|rates| rows.push(Row { name, rates }))
        };
        let open = |flows| Load::Open { flows, step: 1 };
        for flows in &args.flows {
            row(format!("task's node, {flows} flows"), Role::Backend, open(*flows))?;
        }
        row("task's node, new flows".into(), Role::Backend, Load::New { first: most })?;
        row("ingress node, requests".into(), Role::Ingress, open(INGRESS_FLOWS))?;
        for step in [1, PER_CLIENT] {
            let name =
                format!("ingress node, responses to {} clients", INGRESS_FLOWS / PER_CLIENT * step);
            row(name, Role::Return, Load::Open { flows: INGRESS_FLOWS, step })?;
        }
        rig::add_filters(&lab)?;
        let clients = Load::Open { flows: 16_384, step: PER_CLIENT };
        row("ingress node, all filters and 100,000 bans".into(), Role::Ingress, clients)?;
        match args.format {
            Format::Table => print!("{}", table(&rows, rig.idle_memory)),
            Format::Json => println!("{}", to_json(&rows, rig.idle_memory)),
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// All rounds of one row.
fn measure(rig: &mut Rig, role: Role, load: Load, args: &Args) -> Result<Vec<Vec<f64>>> {
    let needed = match load {
        Load::Open { flows, .. } => flows,
        Load::New { first } => first + args.rounds * args.packets,
    };
    let has_room = conntrack_has_room(needed);
    let ways = || Way::ALL.into_iter().filter(|way| *way != Way::Nftables || has_room);
    if let Load::Open { flows, step } = load {
        // A flow is confirmed by its second packet. Responses need their requests.
        let role = if role == Role::Return { Role::Ingress } else { role };
        let twice = || (0..flows).flat_map(|flow| [flow * step; 2]);
        for way in ways().filter(|way| way.tracks(role)) {
            // Shoal would search for a flow that begins without a SYN, and never open it. After a
            // SYN without a response, conntrack would take ACKs for invalid.
            if way != Way::Nftables {
                let each = (0..flows).map(|flow| flow * step);
                rig.send(way, role, SYN, each).with_context(|| way.name())?;
            }
            rig.send(way, role, ACK, twice()).with_context(|| way.name())?;
        }
    }
    let mut rates = vec![Vec::new(); Way::ALL.len()];
    let mut random = 0x2545_f491_4f6c_dd1d_u64;
    for round in 0..args.rounds {
        for way in ways() {
            let flow = |nth| match load {
                Load::New { first } => first + round * args.packets + nth,
                Load::Open { flows, step } => {
                    random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                    (((random >> 32) * u64::from(flows)) >> 32) as u32 * step
                }
            };
            let flags = if matches!(load, Load::New { .. }) { SYN } else { ACK };
            let rate = rig.send(way, role, flags, (0..args.packets).map(flow));
            rates[way as usize].push(rate.with_context(|| way.name())?);
        }
    }
    Ok(rates)
}

/// The limit is the whole machine's, so it is not ours to raise.
fn conntrack_has_room(flows: u32) -> bool {
    let read = |name| std::fs::read_to_string(format!("/proc/sys/net/netfilter/{name}")).ok();
    let number = |name| read(name).and_then(|text| text.trim().parse::<u32>().ok());
    let room = number("nf_conntrack_max").min(number("nf_conntrack_buckets")).unwrap_or_default();
    if room < flows + 2 * INGRESS_FLOWS {
        eprintln!(
            "bench: nftables is left out; set net.netfilter.nf_conntrack_max and \
             nf_conntrack_buckets to {} or more",
            flows + 2 * INGRESS_FLOWS
        );
        return false;
    }
    true
}

impl Row {
    /// A way's ratios to plain forwarding, round by round.
    fn ratios(&self, way: Way) -> Vec<f64> {
        let plain = &self.rates[Way::Plain as usize];
        self.rates[way as usize].iter().zip(plain).map(|(own, plain)| own / plain).collect()
    }

    fn cell(&self, way: Way) -> String {
        match [25, 50, 75].map(|percent| quantile(self.ratios(way), percent)) {
            _ if way == Way::Plain => {
                format!("{:.0}", median(self.rates[0].clone()).unwrap_or(0.0))
            }
            [Some(low), Some(ratio), Some(high)] => format!("{ratio:.2} ({low:.2}-{high:.2})"),
            _ => "-".to_owned(),
        }
    }
}

fn table(rows: &[Row], idle_memory: u64) -> String {
    let head: Vec<&str> = std::iter::once("").chain(Way::ALL.map(Way::name)).collect();
    let mut table = Table::new(&head);
    for row in rows {
        table.row(
            std::iter::once(row.name.clone()).chain(Way::ALL.map(|way| row.cell(way))).collect(),
        );
    }
    format!(
        "Packets a second by plain forwarding, then ratios to that (median of the rounds, and their \
         middle half)\n\n{}\nAn idle node with default settings has {} MiB of maps.\n",
        table.render(),
        idle_memory >> 20
    )
}

fn to_json(rows: &[Row], idle_memory: u64) -> serde_json::Value {
    let figure = |row: &Row, way: Way| {
        let (rounds, ratio) = (&row.rates[way as usize], median(row.ratios(way)));
        json!({ "row": row.name, "way": way.name(), "rounds": rounds, "ratio": ratio })
    };
    let figures: Vec<_> =
        rows.iter().flat_map(|row| Way::ALL.map(|way| figure(row, way))).collect();
    json!({ "flows": figures, "idle_map_bytes": idle_memory })
}
