//! `shoal deny add|rm|ls`: the cluster's deny list.

mod enforcement;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use ipnetwork::IpNetwork;
use shoal_api::limits::MOST_DENIED;
use shoal_api::{DenyList, ListRequest, UpdateDenyListRequest, deny_list, text};

use crate::client::{Client, needs_upgrade};
use crate::listing::{Listing, Output};
use crate::{say, sentence, warn};

/// Shards that one request changes at most: all of them would not fit in a Raft entry.
const SHARDS_TOGETHER: u8 = 32;
/// Largest file that is read.
const FILE_BYTES: u64 = 64 << 20;

/// Verbs of `shoal deny`.
#[derive(Subcommand)]
pub enum Verb {
    /// Drop all packets from these clients to published ports, also of open connections.
    Add(Networks),
    /// Remove entries of the list. One that is not there is no error.
    #[command(visible_alias = "remove")]
    Rm(Networks),
    /// List the entries.
    #[command(visible_alias = "list")]
    Ls(Output),
}

/// What is added or removed.
#[derive(clap::Args)]
#[group(required = true, multiple = true)]
pub struct Networks {
    /// Read them from a file, or from standard input with -: one per line; # and ; begin comments.
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Addresses or networks, such as 203.0.113.7 or 2001:db8::/32.
    #[arg(value_name = "NETWORK", value_parser = deny_list::network)]
    networks: Vec<IpNetwork>,
}

/// Does what the verb says.
///
/// # Errors
/// A file that cannot be read, or what the daemon answered.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Add(given) => {
            let networks = given.read()?;
            let (added, _) = update(client, &networks, &BTreeSet::new()).await?;
            say(&format!("{added} added, {} already denied\n", networks.len() - added));
        }
        Verb::Rm(given) => {
            let networks = given.read()?;
            let (_, removed) = update(client, &BTreeSet::new(), &networks).await?;
            say(&format!("{removed} removed, {} not on the list\n", networks.len() - removed));
        }
        Verb::Ls(output) => {
            let mut listing = Listing::new(&[("NETWORK", "Network")]);
            for network in stored(client).await?.iter().map(IpNetwork::to_string) {
                listing.push(&network.clone(), vec![network], Vec::new());
            }
            say(&listing.render(&output));
        }
    }
    Ok(())
}

/// The entries of the list.
///
/// # Errors
/// What the daemon answered.
pub async fn stored(client: &Client) -> anyhow::Result<BTreeSet<IpNetwork>> {
    let list =
        client.control().await?.get_deny_list(ListRequest {}).await.map_err(needs_upgrade)?;
    Ok(list.get_ref().shards.iter().flat_map(DenyList::networks).collect())
}

/// Changes the list, and returns how many entries were added and removed. Warns of nodes that
/// do not enforce the added ones.
///
/// # Errors
/// The list would be too long, or what the daemon answered.
pub async fn update(
    client: &Client,
    add: &BTreeSet<IpNetwork>,
    remove: &BTreeSet<IpNetwork>,
) -> anyhow::Result<(usize, usize)> {
    let mut requests: BTreeMap<u8, UpdateDenyListRequest> = BTreeMap::new();
    let part = |network: &IpNetwork| deny_list::shard(*network) / SHARDS_TOGETHER;
    for network in add {
        requests.entry(part(network)).or_default().add.push(network.to_string());
    }
    for network in remove {
        requests.entry(part(network)).or_default().remove.push(network.to_string());
    }
    // The managers would refuse only the part that reaches the limit.
    if requests.len() > 1 && !add.is_empty() {
        let count = stored(client)
            .await?
            .iter()
            .filter(|it| !add.contains(it) && !remove.contains(it))
            .count()
            + add.len();
        ensure!(
            count <= MOST_DENIED,
            "the deny list would have {count} entries, and {MOST_DENIED} are the most: remove \
             some, or merge them into larger networks"
        );
    }
    let (mut control, mut counts) = (client.control().await?, (0, 0));
    for request in requests.into_values() {
        let done = control.update_deny_list(request).await.map_err(needs_upgrade);
        let done = match counts {
            (0, 0) => done,
            _ => done.context("only a part of the list is changed: run the command again"),
        }?;
        counts.0 += done.get_ref().added as usize;
        counts.1 += done.get_ref().removed as usize;
    }
    if !add.is_empty() {
        // The ban is stored, so this is no reason to fail.
        let unknown =
            |error| vec![format!("cannot tell which nodes have the ban: {}", sentence(&error))];
        warn::print(enforcement::warnings(client, add).await.unwrap_or_else(unknown));
    }
    Ok(counts)
}

impl Networks {
    fn read(self) -> anyhow::Result<BTreeSet<IpNetwork>> {
        let mut networks = BTreeSet::from_iter(self.networks);
        if let Some(path) = &self.file {
            let bytes = read(path).with_context(|| format!("cannot read {}", path.display()))?;
            networks.extend(lines(&bytes).with_context(|| path.display().to_string())?);
        }
        Ok(networks)
    }
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let source: Box<dyn std::io::Read> = match path == Path::new("-") {
        true => Box::new(std::io::stdin()),
        false => Box::new(std::fs::File::open(path)?),
    };
    let mut bytes = Vec::new();
    source.take(FILE_BYTES + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= FILE_BYTES, "it has more than {} MiB", FILE_BYTES >> 20);
    Ok(bytes)
}

/// Reads a list as Spamhaus and FireHOL publish theirs.
fn lines(bytes: &[u8]) -> anyhow::Result<Vec<IpNetwork>> {
    let mut networks = Vec::new();
    for (number, line) in (1..).zip(text::decode_ascii(bytes).lines()) {
        let entry = line.split(['#', ';']).next().unwrap_or_default().trim();
        if !entry.is_empty() {
            networks.push(deny_list::network(entry).with_context(|| format!("line {number}"))?);
        }
    }
    Ok(networks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_network_on_each_line_and_comments_in_any_encoding() {
        let list = "\u{feff}; DROP\r\n192.0.2.0/24 ; SBL1\r\n\r\n 2001:db8::1 # ssh\r\n";
        let utf16: Vec<u8> = list.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [list.as_bytes(), &utf16, b"# caf\xe9\n192.0.2.0/24\n2001:db8::1"] {
            let read: Vec<_> = lines(bytes).unwrap().iter().map(IpNetwork::to_string).collect();
            assert_eq!(read, ["192.0.2.0/24", "2001:db8::1/128"]);
        }
        let wrong = lines(b"192.0.2.1\n<html>\n").unwrap_err();
        assert!(format!("{wrong:#}").starts_with("line 2: invalid network \"<html>\""));
    }
}
