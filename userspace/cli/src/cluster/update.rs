//! `shoal update`: changes what the cluster was told at its beginning.

use ipnetwork::IpNetwork;
use shoal_api::deny_list;
use shoal_client::Client;
use shoal_terminal::{Usage, say};

use super::spec::SpecFlags;
use super::{addrs, change, encryption, key, unlock_key};
use crate::deny;

/// Flags of `shoal update`.
#[derive(clap::Args)]
pub struct Args {
    /// Require an unlock key to start a manager.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_name = "true|false", hide_possible_values = true)]
    autolock: Option<bool>,
    /// Add an address or network to the cluster's deny list, as `shoal deny add` does. Repeatable.
    #[arg(long, value_name = "NETWORK", value_parser = deny_list::network)]
    deny_from: Vec<IpNetwork>,
    /// Remove an entry of the cluster's deny list. Repeatable.
    #[arg(long, value_name = "NETWORK", value_parser = deny_list::network)]
    deny_from_rm: Vec<IpNetwork>,
    /// Replace the pools from which subnets are allocated; existing networks keep theirs.
    /// Repeatable.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = addrs::pool)]
    default_addr_pool: Vec<String>,
    /// Prefix length of the subnets that are allocated from now on.
    #[arg(long, value_name = "BITS", value_parser = clap::value_parser!(u32).range(1..=32))]
    default_addr_pool_mask_length: Option<u32>,
    /// Replace every node's WireGuard key.
    #[arg(long)]
    rotate_node_keys: bool,
    /// Exit immediately instead of waiting for --egress, --encrypt or --rotate-node-keys to finish.
    #[arg(short, long)]
    detach: bool,
    #[command(flatten)]
    spec: SpecFlags,
}

/// Changes the spec, and shows the unlock key when autolock was turned on by this.
///
/// # Errors
/// No flag at all, or what the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let any = args.autolock.is_some()
        || args.rotate_node_keys
        || !args.default_addr_pool.is_empty()
        || args.default_addr_pool_mask_length.is_some()
        || args.spec.merge(&mut shoal_api::ClusterSpec::default());
    let [add, remove] =
        [&args.deny_from, &args.deny_from_rm].map(|it| it.iter().copied().collect());
    if !(args.deny_from.is_empty() && args.deny_from_rm.is_empty()) {
        deny::update(client, "", &add, &remove).await?;
        if !any {
            say("Swarm updated.\n");
            return Ok(());
        }
    }
    if !any {
        let text = "\"shoal update\" requires at least 1 flag.\nSee 'shoal update --help'.";
        return Err(Usage(text.to_owned()).into());
    }
    let before = change::update(client, |_, request| {
        request.rotate_node_keys = args.rotate_node_keys;
        request.address_pools.clone_from(&args.default_addr_pool);
        request.subnet_size = args.default_addr_pool_mask_length.unwrap_or_default();
        let spec = change::spec(request);
        args.spec.merge(spec);
        spec.autolock = args.autolock.unwrap_or(spec.autolock);
        Ok(())
    })
    .await?;
    say("Swarm updated.\n");
    let was_on = before.spec.is_some_and(|spec| spec.autolock);
    if args.autolock == Some(true) && !was_on {
        say(&key::unlock_text(&unlock_key::fetch(client).await?));
    }
    if !args.spec.egress.is_empty() && !args.detach {
        shoal_client::propagation::confirm_rules(client, &[]).await?;
    }
    if (args.spec.encrypt.is_some() || args.rotate_node_keys) && !args.detach {
        encryption::wait(client, args.rotate_node_keys).await?;
    }
    Ok(())
}
