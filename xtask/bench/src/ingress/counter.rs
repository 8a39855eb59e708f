//! The client of the QEMU plugin in `xtask/counter`, and the guest kernel's symbols.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, Result};
use shoal_tests::machines::control;

use super::guest::{Guest, TIMEOUT};

/// The kernel's functions, by their first address.
pub struct Symbols(BTreeMap<u64, String>);

/// Instructions, by the address of their block.
pub struct Counts(Vec<(u64, u64)>);

pub struct Counter(UnixStream);

impl Symbols {
    /// Reads them, with those of the BPF programs that are loaded now.
    pub fn read(guest: &Guest) -> Result<Self> {
        Ok(Self::parse(&guest.sh("cat /proc/kallsyms")?))
    }

    fn parse(kallsyms: &str) -> Self {
        let function = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [address, "t" | "T", name, ..] => {
                Some((u64::from_str_radix(address, 16).ok()?, name.to_owned()))
            }
            _ => None,
        };
        Self(kallsyms.lines().filter_map(function).collect())
    }

    /// The first address of a function, and that of the next.
    fn span(&self, function: &str) -> Result<[u64; 2]> {
        let mut from = self.0.iter().skip_while(|(_, name)| *name != function).map(|(at, _)| *at);
        let span = from.next().zip(from.next());
        span.map(Into::into).with_context(|| format!("the guest's kernel has no {function}"))
    }
}

impl Counts {
    pub fn total(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }

    /// The instructions of each function, the most first.
    pub fn by_function(&self, symbols: &Symbols) -> Vec<(String, u64)> {
        let mut functions = BTreeMap::<&str, u64>::new();
        for (address, count) in &self.0 {
            let name = symbols.0.range(..=address).next_back().map_or("?", |(_, name)| name);
            *functions.entry(name).or_default() += count;
        }
        let mut functions: Vec<_> =
            functions.into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
        functions.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        functions
    }
}

impl Counter {
    /// Connects to the guest's plugin, and starts the count.
    pub fn start(guest: &Guest) -> Result<Self> {
        let (counter, symbols) =
            (Self(control::connect(&guest.dir, "counter", TIMEOUT)?), Symbols::read(guest)?);
        let [receive, _] = symbols.span("net_rx_action")?;
        let [transmit, _] = symbols.span("net_tx_action")?;
        let [loop_start, loop_end] = symbols.span("handle_softirqs")?;
        let [timer, _] = symbols.span("__sysvec_apic_timer_interrupt")?;
        let [caller_start, caller_end] = symbols.span("sysvec_apic_timer_interrupt")?;
        counter.ask(&format!(
            "watch {receive} {transmit} {loop_start} {loop_end} {timer} {caller_start} {caller_end}"
        ))?;
        Ok(counter)
    }

    /// Keeps the guest from polling its NIC until `fill` returns.
    pub fn hold(&self, fill: impl FnOnce() -> Result<()>) -> Result<()> {
        self.ask("hold")?;
        let filled = fill();
        self.ask("release").and(filled)
    }

    /// The instructions since the last call.
    pub fn take(&self) -> Result<Counts> {
        let block = |word: &str| {
            let (address, count) = word.split_once(':')?;
            address.parse().ok().zip(count.parse().ok())
        };
        let blocks: Option<_> = self.ask("take")?.split_whitespace().map(block).collect();
        blocks.map(Counts).context("the plugin's counts cannot be read")
    }

    fn ask(&self, command: &str) -> Result<String> {
        writeln!(&self.0, "{command}")?;
        BufReader::new(&self.0).lines().next().context("QEMU has ended")?.map_err(Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_count_for_the_function_that_contains_their_block() {
        let symbols = Symbols::parse("10 T poll\n18 D table\n20 t clean\t[igb]\n30 T end");
        assert_eq!(symbols.span("poll").unwrap(), [0x10, 0x20]);
        let counts = Counts(vec![(0x10, 1), (0x1f, 2), (0x20, 5)]);
        assert_eq!(counts.by_function(&symbols), [("clean".into(), 5), ("poll".into(), 3)]);
    }
}
