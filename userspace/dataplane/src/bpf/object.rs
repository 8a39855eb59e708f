//! Opens the compiled object, and creates its maps or finds them by their pins.

use std::io;
use std::num::NonZero;
use std::path::Path;

use aya::maps::MapInfo;
use aya::util::nr_cpus;
use aya::{Ebpf, EbpfLoader};
use shoal_datapath::abi::{FRAGMENTS_MAX, SNAT_MAX, maps};

use crate::bpf::pins::Pins;
use crate::bpf::programs::{Group, Programs};
use crate::bpf_maps::flow_growth;
use crate::bpf_maps::flow_table::{self, Sizes};
use crate::error::{Error, LoadError};
use crate::options::Options;

/// Compressed with zstd, as is [`TRACED`].
static OBJECT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shoal.o"));
/// The same programs, which tell what they do.
static TRACED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/traced.o"));

/// Opens the object with the pinned maps, and loads the programs that every node needs.
///
/// * `preloaded` - used only if no map is pinned yet.
pub(crate) fn load(
    pins: &Pins,
    options: &Options,
    preloaded: Option<Programs>,
) -> Result<Programs, LoadError> {
    let dir = pins.maps();
    let mut programs = match preloaded {
        Some(programs) if !pins.has_maps() => {
            for name in maps::ALL {
                let map = programs.ebpf.map(name).ok_or(Error::Object { what: "map", name })?;
                let pinned = map.pin(dir.join(name)).map_err(io::Error::other);
                pinned.map_err(Error::io(format!("pin the map {name}")))?;
            }
            programs
        }
        _ => {
            flow_growth::put_aside_if_smaller(
                &dir,
                Sizes::new(Some(&dir), options.flows_max).open,
            )?;
            Programs::new(open(OBJECT, Some(&dir), options.flows_max)?)
        }
    };
    programs.cache_in(pins);
    load_core(programs)
}

/// The same as [`load`] with new maps, but it pins nothing.
pub(crate) fn preload(flows_max: Option<u32>) -> Result<Programs, LoadError> {
    load_core(Programs::new(open(OBJECT, None, flows_max)?))
}

fn load_core(mut programs: Programs) -> Result<Programs, LoadError> {
    let refused =
        |error| LoadError::Feature { feature: "run the programs", cause: Box::new(error) };
    programs.load(&[Group::Core]).map_err(refused)?;
    Ok(programs)
}

/// Opens the traced object with the maps that are pinned.
pub(crate) fn open_traced(pins: &Pins, options: &Options) -> io::Result<Ebpf> {
    // Its programs would get a new, empty map in place of the one that the daemon writes.
    let missing = maps::ALL.iter().map(|name| pins.maps().join(name)).find(|pin| !pin.exists());
    if let Some(pin) = missing {
        return Err(io::Error::other(format!("{} was removed: restart the daemon", pin.display())));
    }
    open(TRACED, Some(&pins.maps()), options.flows_max).map_err(io::Error::other)
}

/// Loads all programs of the traced object. It needs no pin, and makes none.
pub(crate) fn load_traced(ebpf: Ebpf) -> io::Result<Programs> {
    let mut programs = Programs::new(ebpf);
    programs.load(&Group::ALL).map_err(io::Error::other)?;
    Ok(programs)
}

/// * `dir` - where the maps are pinned, if they are.
fn open(compressed: &[u8], dir: Option<&Path>, flows_max: Option<u32>) -> Result<Ebpf, LoadError> {
    let object = zstd::decode_all(compressed).expect("the build script compressed it");
    let mut loader = EbpfLoader::new();
    let processors = nr_cpus().map_or(1, NonZero::get);
    let Sizes { sets, open, weak } = Sizes::new(dir, flows_max);
    loader.map_max_entries(maps::FLOW_SETS, sets).map_max_entries(maps::FLOWS, open);
    let egress = flow_table::default_capacity().min(SNAT_MAX);
    let lru_maps = [
        (maps::FLOWS_UNCONFIRMED, weak),
        (maps::SNAT, egress),
        (maps::SNAT_UNANSWERED, egress / 2),
        (maps::SNAT_PORTS, egress / 2),
        (maps::FRAGMENTS, FRAGMENTS_MAX),
    ];
    for (name, entries) in lru_maps {
        loader.map_max_entries(name, lru_entries(entries, processors));
    }
    for (name, pin) in maps::ALL.iter().filter_map(|name| Some((name, dir?.join(name)))) {
        // A pinned map keeps its size, although settings, memory or CPUs may have changed since.
        if let Ok(pinned) = MapInfo::from_pin(&pin) {
            loader.map_max_entries(name, pinned.max_entries());
        }
        loader.map_pin_path(name, pin);
    }
    loader
        .load(&object)
        .map_err(|error| LoadError::Feature { feature: "create the BPF maps", cause: error.into() })
}

/// Before Linux 6.16, each CPU sets 128 entries of an LRU map aside: of a small one, none would be
/// left for all.
fn lru_entries(wanted: u32, processors: u32) -> u32 {
    wanted.max(processors.saturating_mul(512))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_lru_map_has_entries_left_beyond_what_processors_set_aside() {
        for processors in [1, 32, 128, 1_024] {
            let max = lru_entries(FRAGMENTS_MAX, processors);
            assert!(max >= FRAGMENTS_MAX);
            assert!(max >= 4 * 128 * processors, "{processors} processors");
        }
    }
}
