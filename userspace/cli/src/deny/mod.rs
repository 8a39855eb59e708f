//! `shoal deny add|rm|replace|clear|ls`: the cluster's deny list.

mod enforcement;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use ipnetwork::IpNetwork;
use shoal_api::deny_list::Lists;
use shoal_api::limits::MOST_DENIED;
use shoal_api::{UpdateDenyListRequest, deny_list, suggest, text};
use shoal_client::Client;
use shoal_terminal::listing::{Listing, Output};
use shoal_terminal::{say, sentence};

use crate::warn;

/// Shards that one request changes at most: all of them would not fit in a Raft entry.
const SHARDS_TOGETHER: u8 = 32;
/// Largest file that is read.
const FILE_BYTES: u64 = 64 << 20;

/// Verbs of `shoal deny`.
#[derive(Subcommand)]
pub enum Verb {
    /// Drop all packets from these clients to published ports, including established connections.
    Add {
        /// Add them to this named list instead of the default one.
        #[arg(long, value_name = "NAME", value_parser = deny_list::name)]
        list: Option<String>,
        #[command(flatten)]
        networks: Networks,
    },
    /// Remove entries from the deny list. Missing entries are ignored.
    #[command(visible_alias = "remove")]
    Rm {
        /// Remove them from this named list instead of the default one.
        #[arg(long, value_name = "NAME", value_parser = deny_list::name)]
        list: Option<String>,
        /// Remove them from all lists.
        #[arg(long, conflicts_with = "list")]
        all: bool,
        #[command(flatten)]
        networks: Networks,
    },
    /// Create a named list, or replace its entries. Other lists stay as they are.
    Replace {
        /// Name of the list.
        #[arg(value_name = "NAME", value_parser = deny_list::name)]
        list: String,
        #[command(flatten)]
        networks: Networks,
    },
    /// Remove a named list.
    Clear {
        /// Name of the list.
        #[arg(value_name = "NAME", value_parser = deny_list::name)]
        list: String,
    },
    /// List the entries.
    #[command(visible_alias = "list")]
    Ls(Output),
}

/// What is added or removed.
#[derive(clap::Args)]
#[group(required = true, multiple = true)]
pub struct Networks {
    /// Read them from a file, or from standard input with -: one per line, in the first column or
    /// in the JSON field "cidr"; # and ; begin comments.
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
    let none = &BTreeSet::new();
    match verb {
        Verb::Add { list, networks } => {
            let networks = networks.read()?;
            let (added, _) = update(client, &list.unwrap_or_default(), &networks, none).await?;
            say(&format!("{added} added, {} already denied\n", networks.len() - added));
        }
        Verb::Rm { list, all, networks } => {
            let networks = networks.read()?;
            let removed = match all {
                true => remove_from_all(client, &networks).await?,
                false => remove(client, &list.unwrap_or_default(), &networks).await?,
            };
            say(&format!("{removed} removed, {} not on the list\n", networks.len() - removed));
        }
        Verb::Replace { list, networks } => replace(client, &list, &networks.read()?).await?,
        Verb::Clear { list } => {
            let lists = client.deny_lists().await?;
            let hint = || {
                suggest::hint(&list, lists.keys().map(String::as_str).filter(|it| !it.is_empty()))
            };
            let networks =
                lists.get(&list).with_context(|| format!("no such deny list: {list}{}", hint()))?;
            say(&format!("{} removed\n", update(client, &list, none, networks).await?.1));
        }
        Verb::Ls(output) => say(&listing(&client.deny_lists().await?).render(&output)),
    }
    Ok(())
}

/// Removes entries from one list, and returns how many it had. Warns of those that stay denied.
async fn remove(
    client: &Client,
    list: &str,
    networks: &BTreeSet<IpNetwork>,
) -> anyhow::Result<usize> {
    let (_, removed) = update(client, list, &BTreeSet::new(), networks).await?;
    warn::print(client.deny_lists().await?.iter().filter_map(|(name, entries)| {
        let kept = entries.intersection(networks).next()?;
        let name = if name.is_empty() { "the default list".into() } else { format!("list {name}") };
        Some(format!("{name} still denies {kept}: `shoal deny rm --all` changes all lists"))
    }));
    Ok(removed)
}

/// Returns how many of the entries any list had.
async fn remove_from_all(client: &Client, networks: &BTreeSet<IpNetwork>) -> anyhow::Result<usize> {
    let mut removed = BTreeSet::new();
    for (name, entries) in client.deny_lists().await? {
        let listed = &entries & networks;
        if !listed.is_empty() {
            update(client, &name, &BTreeSet::new(), &listed).await?;
        }
        removed.extend(listed);
    }
    Ok(removed.len())
}

fn listing(lists: &Lists) -> Listing {
    let mut listing = Listing::new(&[("NETWORK", "Network"), ("LISTS", "Lists")]).optional_from(1);
    for network in BTreeSet::from_iter(lists.values().flatten()) {
        let having = lists.iter().filter(|(name, it)| !name.is_empty() && it.contains(network));
        let names = Vec::from_iter(having.map(|(name, _)| name.as_str())).join(",");
        listing.push(&network.to_string(), vec![network.to_string(), names], Vec::new());
    }
    listing
}

async fn replace(client: &Client, name: &str, new: &BTreeSet<IpNetwork>) -> anyhow::Result<()> {
    // As after a failed download.
    ensure!(
        !new.is_empty(),
        "the file has no entries: to remove the list, run `shoal deny clear {name}`"
    );
    let mut lists = client.deny_lists().await?;
    let entries: usize = lists.values().map(BTreeSet::len).sum();
    let old = lists.remove(name).unwrap_or_default();
    let (add, remove, none) = (&(new - &old), &(&old - new), &BTreeSet::new());
    check_size(entries + add.len() - remove.len())?;
    // Additions come first if they fit, so that a client whose prefix changes stays blocked.
    let mut steps = [(add, none), (none, remove)];
    if entries + add.len() > MOST_DENIED {
        steps.reverse();
    }
    for (add, remove) in steps {
        update(client, name, add, remove).await?;
    }
    say(&format!(
        "{} added, {} removed, {} unchanged\n",
        add.len(),
        remove.len(),
        new.len() - add.len()
    ));
    Ok(())
}

fn check_size(count: usize) -> anyhow::Result<()> {
    ensure!(
        count <= MOST_DENIED,
        "the deny list would have {count} entries, which exceeds the limit of {MOST_DENIED}: \
         remove some, or merge them into larger networks"
    );
    Ok(())
}

/// Changes the list, and returns how many entries were added and removed. Warns of nodes that
/// do not enforce the added ones.
///
/// # Errors
/// The list would be too long, or what the daemon answered.
pub async fn update(
    client: &Client,
    list: &str,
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
        let mut lists = client.deny_lists().await?;
        lists.entry(list.into()).or_default().extend(add);
        check_size(lists.values().flatten().filter(|it| !remove.contains(it)).count())?;
    }
    let (mut control, mut counts) = (client.control().await?, (0, 0));
    for request in requests.into_values() {
        let request = UpdateDenyListRequest { list: list.into(), ..request };
        let done = control.update_deny_list(request).await.map_err(anyhow::Error::from);
        let done = match counts {
            (0, 0) => done,
            _ => done.context("the list was only partially updated: run the command again"),
        }?;
        counts.0 += done.get_ref().added as usize;
        counts.1 += done.get_ref().removed as usize;
    }
    if !add.is_empty() {
        // The ban is stored, so this is no reason to fail.
        let unknown = |error| {
            vec![format!("cannot determine which nodes have applied the ban: {}", sentence(&error))]
        };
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

/// Reads a list as Spamhaus, FireHOL, `IPsum` or `DShield` publish theirs.
fn lines(bytes: &[u8]) -> anyhow::Result<Vec<IpNetwork>> {
    let mut networks = Vec::new();
    for (number, line) in text::lines(&text::decode_lossy(bytes)) {
        networks.extend(entry(line.trim()).with_context(|| format!("line {number}"))?);
    }
    Ok(networks)
}

fn entry(line: &str) -> anyhow::Result<Option<IpNetwork>> {
    if line.starts_with('{') {
        let record: serde_json::Value = serde_json::from_str(line)?;
        let cidr = record["cidr"].as_str();
        ensure!(cidr.is_some() || record["type"] == "metadata", "the record has no field \"cidr\"");
        return Ok(cidr.map(deny_list::network).transpose()?);
    }
    let data = line.split(['#', ';']).next().unwrap_or_default();
    let columns = Vec::from_iter(data.split([' ', '\t', ',']).filter(|it| !it.is_empty()));
    let [first, rest @ ..] = &columns[..] else { return Ok(None) };
    // First address, last address and prefix length.
    if let [last, prefix, ..] = rest
        && let Ok(range) = deny_list::network(&format!("{first}/{prefix}"))
        && last.parse() == Ok(range.broadcast())
    {
        return Ok(Some(range));
    }
    let is_network = |word: &&str| word.parse::<IpNetwork>().is_ok() && word.contains(['.', ':']);
    // A semicolon begins a comment, unless only addresses follow it.
    let uncommented = line.split('#').next().unwrap_or_default();
    let mut words = uncommented[data.len()..]
        .split([' ', '\t', ',', ';'])
        .filter(|it| !it.is_empty())
        .peekable();
    let is_list = words.peek().is_some() && words.all(|word| is_network(&word));
    ensure!(
        !is_list && !rest.iter().any(is_network),
        "it has several addresses: use one network per line"
    );
    Ok(Some(deny_list::network(first)?))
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
        for list in [
            "{\"cidr\":\"192.0.2.0/24\",\"rir\":\"arin\"}\n{\"type\":\"metadata\"}",
            "192.0.2.0/24\t4",
            "192.0.2.0\t192.0.2.255\t24\t310\tExample",
        ] {
            assert_eq!(lines(list.as_bytes()).unwrap(), ["192.0.2.0/24".parse().unwrap()]);
        }
        assert!(lines(b"192.0.2.1 - 192.0.2.9").is_err(), "half of a range would be lost");
        assert!(lines(b"192.0.2.1;192.0.2.9").is_err(), "the second address would be lost");
        assert_eq!(lines(b"192.0.2.1 ; attacked 192.0.2.9\n; 192.0.2.7").unwrap().len(), 1);
        let wrong = lines(b"192.0.2.1\n<html>\n").unwrap_err();
        assert!(format!("{wrong:#}").starts_with("line 2: invalid network \"<html>\""));
    }
}
