//! `shoal address create`.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::bail;
use shoal_api::{
    AddressSpec, Announce, CreateAddressRequest, RemoveAddressRequest, Words as _, address,
    validate,
};
use shoal_client::Client;
use shoal_doctor::floating::Reports;
use shoal_terminal::say;
use tokio::time::{Instant, sleep};

use crate::parse;

/// Nodes probe for two seconds, and report every two.
const TIMEOUT: Duration = Duration::from_secs(8);
/// They begin with one IP after another.
const TIMEOUT_PER_IP: Duration = Duration::from_millis(350);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags and arguments of `shoal address create`.
#[derive(clap::Args)]
pub struct Args {
    /// How the IPs are announced: arp (one node answers ARP or NDP), route (BIRD or FRR exports
    /// each node's route), or none (they are routed to a node externally).
    #[arg(long, value_name = "MODE", default_value = "arp", value_parser = announce)]
    announce: Announce,
    /// Announce only from nodes that meet this constraint, such as node.labels.edge==true.
    /// Repeatable.
    #[arg(long, value_name = "EXPRESSION")]
    constraint: Vec<String>,
    /// With arp: the interface to announce on [default: the one whose subnet contains the IP].
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,
    /// Set a label.
    #[arg(short, long, value_name = "KEY[=VALUE]", value_parser = parse::label)]
    label: Vec<(String, String)>,
    /// Exit immediately instead of waiting until the IPs are announced.
    #[arg(short, long)]
    detach: bool,
    /// Name of the address.
    name: String,
    /// IPv4 or IPv6 addresses that are not assigned to any host.
    #[arg(required = true, value_name = "IP", value_parser = address::parse)]
    ips: Vec<IpAddr>,
}

fn announce(word: &str) -> Result<Announce, String> {
    Announce::from_word(word).ok_or_else(|| "use arp, route or none".to_owned())
}

/// Creates the address, prints its id and waits until it is announced.
///
/// # Errors
/// What the spec breaks, what the daemon answered, or why nobody announces an IP.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let spec = AddressSpec {
        name: args.name,
        labels: args.label.into_iter().collect(),
        ips: args.ips.iter().map(IpAddr::to_string).collect(),
        announce: args.announce.into(),
        constraints: args.constraint,
        interface: args.interface.unwrap_or_default(),
    };
    anyhow::ensure!(
        address::parse(&spec.name).is_err(),
        "the first argument is the address's name: shoal address create NAME IP..."
    );
    validate::address_spec(&spec)?;
    let request = CreateAddressRequest { spec: Some(spec) };
    let created = client.control().await?.create_address(request).await?;
    let address = created.into_inner().address.unwrap_or_default();
    say(&format!("{}\n", address.id));
    if args.detach {
        return Ok(());
    }
    let deadline = Instant::now() + TIMEOUT + TIMEOUT_PER_IP * u32::try_from(args.ips.len())?;
    loop {
        let reports = Reports::fetch(client).await?;
        let problems = reports.problems(&address).join("\n");
        if problems.is_empty() {
            return Ok(());
        }
        let is_taken =
            address.ips().any(|ip| reports.announcement(ip, args.announce).is_conflict());
        let is_certain = is_taken && address.ips().all(|ip| reports.is_settled(ip, args.announce));
        if !is_certain && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        // The nodes would go on serving another host's IP to the clients that they route.
        if is_taken {
            let request = RemoveAddressRequest { address_id: address.id };
            client.control().await?.remove_address(request).await?;
            bail!(
                "{problems}\nThe address was rolled back. Use --detach to keep it until its \
                 IPs can be announced."
            );
        }
        bail!(problems);
    }
}
