//! The database writer: it appends numbers to a list in Redis, and reads them back after each step.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};

use anyhow::{Result, ensure};

use super::wire::{self, Source, TIMEOUT};
use super::{Client, Kind, Log};
use crate::cluster::{Cluster, Entry};

pub struct Writer {
    entries: Vec<Entry>,
    next: usize,
    acknowledged: BTreeSet<usize>,
}

impl Writer {
    pub fn new(entries: Vec<Entry>) -> Self {
        Self { entries, next: 0, acknowledged: BTreeSet::new() }
    }
}

impl Client for Writer {
    fn prepare(&mut self, log: &mut Log) {
        self.round(log);
    }

    fn round(&mut self, log: &mut Log) {
        let (row, entry) = (self.next, self.entries[self.next % self.entries.len()]);
        self.next += 1;
        self.acknowledged.extend(log.request(entry, || {
            let stream = Source::fresh().connect(entry.address, TIMEOUT)?;
            let response = wire::exchange(&stream, &format!("RPUSH rows {row}"))?;
            ensure!(response.starts_with(':'), "{response}");
            Ok(row)
        }));
    }

    fn verify(&mut self, _: &Cluster, log: &mut Log) {
        let (entry, written) = (self.entries[0], self.acknowledged.len());
        match rows(entry).map(|stored| self.acknowledged.difference(&stored).count()) {
            Ok(0) => {}
            Ok(lost) => log.add(
                entry,
                Kind::Lost,
                format!("{lost} of {written} acknowledged rows are lost"),
            ),
            Err(error) => log.add(entry, Kind::Lost, error.context("cannot read the rows")),
        }
    }
}

fn rows(entry: Entry) -> Result<BTreeSet<usize>> {
    let (mut stream, mut response) =
        (Source::fresh().connect(entry.address, TIMEOUT)?, String::new());
    stream.write_all(b"LRANGE rows 0 -1\r\nQUIT\r\n")?;
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with('*'), "{response}");
    // The other lines are lengths, which begin with `*` or `$`.
    Ok(response.lines().filter_map(|line| line.parse().ok()).collect())
}
