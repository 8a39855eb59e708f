//! The flags of `shoal network create`, and the spec that they make.

use std::collections::BTreeMap;

use shoal_api::{CreateNetworkRequest, NetworkSpec, validate};
use shoal_client::Client;
use shoal_terminal::{Usage, say};

use crate::parse;

/// Flags and arguments of `shoal network create`.
#[derive(clap::Args)]
pub struct Create {
    /// Network driver; only overlay is supported.
    #[arg(short, long, value_parser = ["overlay"], default_value = "overlay",
        hide_default_value = true, hide_possible_values = true)]
    driver: String,
    /// Subnet in CIDR notation, such as 10.1.0.0/24; with --ipv6, also one such as fd00:1::/64
    /// [default: allocated automatically].
    #[arg(long, value_name = "CIDR")]
    subnet: Vec<String>,
    /// Gateway address of the subnet [default: its first address]. The IPv6 gateway is derived from
    /// the IPv4 one and is best omitted.
    #[arg(long, value_name = "IP")]
    gateway: Vec<String>,
    /// Allocate addresses only from this range of the subnet.
    #[arg(long, value_name = "CIDR")]
    ip_range: Option<String>,
    /// Reserve this address of the subnet, so that it is never allocated.
    #[arg(long, value_name = "NAME=IP", value_parser = parse::option)]
    aux_address: Vec<(String, String)>,
    /// Enable dual-stack: every endpoint also gets an IPv6 address, which ends in its IPv4 address.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    ipv6: bool,
    /// Set a driver option. `encrypted` sends the network's traffic through WireGuard.
    /// com.docker.network.driver.mtu=1400 sets the MTU of the path between nodes; the tasks' MTU is
    /// 50 bytes less, or 110 with encryption.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse::option)]
    opt: Vec<(String, String)>,
    /// Block egress for tasks that are attached only to internal networks.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    internal: bool,
    /// Allow standalone containers (`docker run`) on a node to attach.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    attachable: bool,
    /// Create the ingress network of the routing mesh, if there is none. It always has IPv6.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", default_value = "false", hide_default_value = true,
        value_parser = parse::truth, action = clap::ArgAction::Set)]
    ingress: bool,
    /// Set a label on the network.
    #[arg(short, long, value_name = "KEY[=VALUE]", value_parser = parse::label)]
    label: Vec<(String, String)>,
    /// Name of the network.
    #[arg(value_name = "NETWORK")]
    name: String,
}

impl TryFrom<Create> for NetworkSpec {
    type Error = Usage;

    fn try_from(args: Create) -> Result<Self, Usage> {
        let [subnet, subnet6] = families("--subnet", args.subnet)?;
        let [gateway, gateway6] = families("--gateway", args.gateway)?;
        Ok(Self {
            name: args.name,
            subnet,
            gateway,
            ip_range: args.ip_range.unwrap_or_default(),
            aux_addresses: BTreeMap::from_iter(args.aux_address),
            ipv6: args.ipv6,
            subnet6,
            gateway6,
            options: BTreeMap::from_iter(args.opt),
            internal: args.internal,
            ingress: args.ingress,
            attachable: args.attachable,
            labels: BTreeMap::from_iter(args.label),
        })
    }
}

/// What was given of IPv4 and of IPv6; empty where nothing was.
fn families(flag: &str, given: Vec<String>) -> Result<[String; 2], Usage> {
    let (six, four): (Vec<_>, Vec<_>) = given.into_iter().partition(|text| text.contains(':'));
    if six.len() > 1 || four.len() > 1 {
        return Err(Usage(format!("{flag} can be given once for IPv4 and once for IPv6")));
    }
    Ok([four, six].map(|mut given| given.pop().unwrap_or_default()))
}

/// Creates the network and prints its id.
///
/// # Errors
/// What is wrong with the spec, or what the daemon answered.
pub async fn run(client: &Client, args: Create) -> anyhow::Result<()> {
    let spec = NetworkSpec::try_from(args)?;
    // Said here too, so that a wrong spec is told even where no daemon runs.
    validate::network_spec(&spec)?;
    for warning in validate::network_warnings(&spec) {
        eprintln!("WARNING: {warning}.");
    }
    let request = CreateNetworkRequest { spec: Some(spec) };
    let answer = client.control().await?.create_network(request).await?.into_inner();
    crate::warn::print(answer.warnings);
    say(&format!("{}\n", answer.network.unwrap_or_default().id));
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: Create,
    }

    fn parsed(line: &str) -> Result<NetworkSpec, String> {
        let words = std::iter::once("create").chain(line.split(' '));
        let command = Command::try_parse_from(words).map_err(|error| error.to_string())?;
        NetworkSpec::try_from(command.args).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_become_the_spec() {
        let spec = parsed(
            "-d overlay --subnet 10.1.0.0/24 --gateway 10.1.0.9 --ip-range 10.1.0.128/25 \
             --aux-address router=10.1.0.2 --internal --label tier=back \
             -o com.docker.network.driver.mtu=1400 back",
        );
        let spec = spec.unwrap();
        assert_eq!((spec.name.as_str(), spec.subnet.as_str()), ("back", "10.1.0.0/24"));
        assert_eq!((spec.gateway.as_str(), spec.internal), ("10.1.0.9", true));
        assert_eq!(spec.ip_range, "10.1.0.128/25");
        assert_eq!(spec.aux_addresses["router"], "10.1.0.2");
        assert_eq!((spec.labels["tier"].as_str(), spec.mtu()), ("back", Some(1400)));
        validate::network_spec(&spec).unwrap();
        assert_eq!(parsed("front"), Ok(NetworkSpec { name: "front".into(), ..<_>::default() }));
        assert!(parsed("-d bridge front").is_err());
    }

    #[test]
    fn a_subnet_can_be_given_for_each_family() {
        let spec = parsed("--ipv6 --subnet fd00:1::/64 --subnet 10.1.0.0/24 back").unwrap();
        assert_eq!((spec.subnet.as_str(), spec.subnet6.as_str()), ("10.1.0.0/24", "fd00:1::/64"));
        assert!(spec.ipv6 && spec.gateway.is_empty());
        let twice = parsed("--subnet 10.1.0.0/24 --subnet 10.2.0.0/24 back").unwrap_err();
        assert_eq!(twice, "--subnet can be given once for IPv4 and once for IPv6");
    }
}
