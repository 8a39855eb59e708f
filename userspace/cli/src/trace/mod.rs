//! `shoal trace`: what this node's programs do with packets, as it happens, or what they would do
//! with a client's.
//!
//! One line for each program that a packet passes. A packet that leaves for another node goes on
//! there, and so does its trace.

mod explain;
mod line;
mod nodes;

use std::net::{IpAddr, SocketAddr};

use anyhow::bail;
use ipnetwork::IpNetwork;
use shoal_api::{TraceRequest, escape};
use shoal_client::Client;
use shoal_terminal::listing::Format;
use shoal_terminal::output::json_line;

use self::line::{HEADER, json, text};
pub use self::nodes::Nodes;
use super::{Usage, say};

/// Flags of `shoal trace`.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  shoal trace --port 8080 --count 20
  shoal trace --client 10.0.0.9 --drops
  shoal trace --explain 10.0.0.9:40000 10.0.0.1:8080
  shoal trace --explain 10.0.0.9:40000 10.0.0.1:53/udp")]
pub struct Args {
    /// Show only packets from or to this IP address, address and port, or CIDR.
    #[arg(long, value_name = "ADDRESS[:PORT]")]
    client: Option<String>,
    /// Show only packets from or to this port: a published port or a task's own.
    #[arg(short, long, value_name = "PORT")]
    port: Option<u16>,
    /// Show only dropped packets.
    #[arg(long)]
    drops: bool,
    /// Sample one packet in N; every program and node picks the same packets.
    #[arg(long, value_name = "N")]
    sample: Option<u32>,
    /// Exit after N lines.
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<u64>,
    /// Output format: table, json, or a Go template such as '{{.Hook}} {{.Reason}}'.
    #[arg(long, default_value = "table", value_name = "FORMAT")]
    format: Format,
    /// Explain the path that a client's packet would take through this node, or why it would not be
    /// served. No traffic is needed, and none is sent.
    #[arg(
        long,
        num_args = 2,
        value_names = ["ADDRESS:PORT", "ADDRESS:PORT[/udp]"],
        conflicts_with_all = ["client", "port", "drops", "sample", "count"]
    )]
    explain: Option<Vec<String>>,
}

/// Prints what happens until the user ends it, or a way.
///
/// # Errors
/// A filter that means nothing, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    if let Some([from, to]) = args.explain.as_deref() {
        return explain::run(client, (from, to), &args.format).await;
    }
    let (address, client_port) = match &args.client {
        Some(text) => end(text)?,
        None => (String::new(), 0),
    };
    let request = TraceRequest {
        client: address,
        client_port: client_port.into(),
        port: args.port.unwrap_or_default().into(),
        drops: args.drops,
        sample: args.sample.unwrap_or_default(),
    };
    let nodes = Nodes::read(client).await?;
    let mut events = client.local().await?.trace(request).await?.into_inner();
    if args.format == Format::Table {
        say(HEADER);
    }
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0 {
        let Some(event) = events.message().await? else { bail!("the daemon ended the trace") };
        if event.lost > 0 {
            eprintln!(
                "{} packets were omitted because the rate is too high: use a filter",
                event.lost
            );
            continue;
        }
        left -= 1;
        let line = match &args.format {
            Format::Table => escape::terminal(&text(&event, &nodes)).into_owned(),
            Format::Json => json_line(&json(&event, &nodes)),
            Format::Template(template) | Format::Columns(template) => {
                template.render_row(&json(&event, &nodes))
            }
        };
        say(&format!("{line}\n"));
    }
    Ok(())
}

/// An address or network and a port, 0 for any.
fn end(text: &str) -> Result<(String, u16), Usage> {
    if let Ok(end) = text.parse::<SocketAddr>() {
        return Ok((end.ip().to_string(), end.port()));
    }
    let address = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let network = address.map_or_else(|_| text.parse::<IpNetwork>(), |it| Ok(it.into()));
    let network = network.map_err(|_| {
        Usage(format!(
            "invalid argument {text:?} for \"--client\": use ADDRESS, ADDRESS:PORT or a network \
             such as 10.0.0.0/8"
        ))
    })?;
    Ok((network.to_string(), 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_an_address_a_port_of_one_or_a_network() {
        let check = |text: &str, address: &str, port| {
            assert_eq!(end(text).unwrap(), (address.to_owned(), port), "{text}");
        };
        check("10.0.0.9", "10.0.0.9/32", 0);
        check("10.0.0.9:4000", "10.0.0.9", 4000);
        check("10.0.0.0/8", "10.0.0.0/8", 0);
        check("fd00::9", "fd00::9/128", 0);
        check("[fd00::9]:4000", "fd00::9", 4000);
        assert!(end("web").unwrap_err().to_string().contains("use ADDRESS"));
    }
}
