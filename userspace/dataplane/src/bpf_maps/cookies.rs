//! The keys of the services that are under a SYN flood. A node that has seen none has no page.

use std::collections::BTreeMap;
use std::path::Path;

use aya::maps::{IterableMap as _, MapData, PerCpuArray, PerCpuValues};
use aya::util::nr_cpus;
use shoal_datapath::abi::{Cookies, SERVICES_PAGE, maps};

use crate::bpf_maps::inner_maps::Outer;
use crate::bpf_maps::maps::{failed, io_failed};
use crate::error::Error;

/// `COOKIES`.
pub(crate) struct CookieTable(Outer<PerCpuArray<MapData, Cookies>>);

/// A service's page, and its index there.
fn place(service: u16) -> (u32, u32) {
    (u32::from(service) / SERVICES_PAGE, u32::from(service) % SERVICES_PAGE)
}

impl CookieTable {
    /// Opens it only to read.
    pub(crate) fn open(dir: &Path) -> Result<Self, Error> {
        Outer::open(dir, maps::COOKIES).map(Self)
    }

    pub(crate) fn take_over(dir: &Path) -> Result<Self, Error> {
        Outer::take_over(dir, maps::COOKIES).map(Self)
    }

    /// Its counts begin at zero.
    pub(crate) fn put(&mut self, service: u16, cookies: Cookies) -> Result<(), Error> {
        let (index, at) = place(service);
        if self.0.find(index)?.is_none() {
            let page = PerCpuArray::<_, Cookies>::create(SERVICES_PAGE, 0);
            self.0.put(index, page.map_err(failed(maps::COOKIES))?.map())?;
        }
        let cpus = nr_cpus().map_err(|(_, error)| io_failed(maps::COOKIES)(error))?;
        let values = PerCpuValues::try_from(vec![cookies; cpus.get() as usize]);
        let page = self.0.find(index)?.expect("it was just created");
        page.set(at, values.map_err(io_failed(maps::COOKIES))?, 0).map_err(failed(maps::COOKIES))
    }

    /// The entries as a plan has them.
    pub(crate) fn read(&self) -> Result<BTreeMap<u16, Cookies>, Error> {
        let mut all = BTreeMap::new();
        for (index, page) in &self.0.inner {
            for (service, cpus) in (index * SERVICES_PAGE..).zip(page.iter()) {
                let Cookies { key, holds_data, .. } = cpus.map_err(failed(maps::COOKIES))?[0];
                let planned = Cookies { key, holds_data, ..Cookies::default() };
                let service = u16::try_from(service).ok().filter(|_| planned.has_key());
                all.extend(service.map(|service| (service, planned)));
            }
        }
        Ok(all)
    }

    /// A service's [counts](Cookies::counts), over all CPUs.
    pub(crate) fn counts(&mut self, service: u16) -> Option<[u64; 2]> {
        let (index, at) = place(service);
        let cpus = self.0.find(index).ok()??.get(&at, 0).ok()?;
        Some(
            [Cookies::SENT, Cookies::ACCEPTED]
                .map(|it| cpus.iter().map(|cpu| cpu.counts[it]).sum()),
        )
    }
}
