//! `shoal address config`: a configuration for BIRD or FRR, the same on every node.
//!
//! Both export the routes of [`ROUTE_TABLE`] and import nothing. A peer gets the routes of its own
//! IP family.

use std::fmt::Write as _;
use std::net::IpAddr;

use clap::ValueEnum;
use shoal_api::address::{self, ROUTE_TABLE};

/// Flags and arguments of `shoal address config`.
#[derive(clap::Args)]
pub struct Args {
    /// The routing daemon.
    #[arg(value_enum)]
    daemon: Daemon,
    /// Address of a BGP peer on a link of the node. It gets the IPs of its own family. Repeatable.
    #[arg(long, required = true, value_name = "IP", value_parser = address::parse)]
    peer: Vec<IpAddr>,
    /// The peers' AS number.
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    peer_as: u32,
    /// The nodes' AS number.
    #[arg(long = "as", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    own_as: u32,
    /// Disable BFD, which detects a dead node in 300 ms, for peers that lack it.
    #[arg(long)]
    no_bfd: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Daemon {
    /// BIRD 2 or 3: /etc/bird/bird.conf.
    Bird,
    /// FRR: /etc/frr/frr.conf.
    Frr,
}

/// The configuration.
pub fn text(args: &Args) -> Result<String, std::fmt::Error> {
    let mut out = String::new();
    match args.daemon {
        Daemon::Bird => bird(args, &mut out)?,
        Daemon::Frr => frr(args, &mut out)?,
    }
    Ok(out)
}

fn family(peer: IpAddr) -> &'static str {
    if peer.is_ipv4() { "ipv4" } else { "ipv6" }
}

/// The families of the peers, each once.
fn families(args: &Args) -> impl Iterator<Item = &'static str> {
    ["ipv4", "ipv6"].into_iter().filter(|it| args.peer.iter().any(|peer| family(*peer) == *it))
}

fn bird(args: &Args, out: &mut String) -> std::fmt::Result {
    let Args { peer: peers, peer_as, own_as, no_bfd, .. } = args;
    writeln!(out, "# Exports Shoal's floating IPs. A host without IPv4 also needs `router id`.")?;
    writeln!(out, "protocol device {{}}")?;
    if !no_bfd {
        writeln!(
            out,
            "protocol bfd {{\n  interface \"*\" {{ interval 100 ms; multiplier 3; }};\n}}"
        )?;
    }
    for family in families(args) {
        writeln!(
            out,
            "protocol kernel shoal_{family} {{\n  kernel table {ROUTE_TABLE};\n  learn;"
        )?;
        writeln!(out, "  {family} {{ import all; export none; }};\n}}")?;
    }
    for (number, peer) in (1..).zip(peers) {
        writeln!(out, "protocol bgp peer{number} {{\n  local as {own_as};")?;
        writeln!(out, "  neighbor {peer} as {peer_as};\n  direct;")?;
        if !no_bfd {
            writeln!(out, "  bfd on;")?;
        }
        writeln!(out, "  {} {{ import none; export all; next hop self; }};\n}}", family(*peer))?;
    }
    Ok(())
}

fn frr(args: &Args, out: &mut String) -> std::fmt::Result {
    let Args { peer: peers, peer_as, own_as, no_bfd, .. } = args;
    let daemons = if *no_bfd { "bgpd" } else { "bgpd and bfdd" };
    writeln!(
        out,
        "! Exports Shoal's floating IPs. Needs FRR 9.1, with {daemons} on in /etc/frr/daemons."
    )?;
    if !no_bfd {
        writeln!(
            out,
            "bfd\n profile shoal\n  receive-interval 100\n  transmit-interval 100\n exit\nexit"
        )?;
    }
    writeln!(out, "route-map SHOAL-IN deny 10\nexit\nroute-map SHOAL-OUT permit 10\nexit")?;
    writeln!(out, "router bgp {own_as}\n no bgp default ipv4-unicast")?;
    for peer in peers {
        writeln!(out, " neighbor {peer} remote-as {peer_as}")?;
        if !no_bfd {
            writeln!(out, " neighbor {peer} bfd profile shoal")?;
        }
    }
    for of in families(args) {
        writeln!(out, " address-family {of} unicast\n  redistribute table-direct {ROUTE_TABLE}")?;
        for peer in peers.iter().filter(|peer| family(**peer) == of) {
            writeln!(out, "  neighbor {peer} activate\n  neighbor {peer} route-map SHOAL-IN in")?;
            writeln!(out, "  neighbor {peer} route-map SHOAL-OUT out")?;
        }
        writeln!(out, " exit-address-family")?;
    }
    writeln!(out, "exit")
}
