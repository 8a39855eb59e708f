//! The compiled object: its maps by their pins, and its programs in the kernel.
//!
//! The verifier walks for one to three seconds through all programs. A daemon that restarts would
//! be silent meanwhile, and on a busy host be taken for lost; so programs are pinned beside their
//! maps, and the next process of the same build takes them as they are.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use aya::maps::MapInfo;
use aya::pin::PinError;
use aya::programs::{Program, ProgramError, ProgramInfo, SchedClassifier, Xdp};
use aya::util::nr_cpus;
use aya::{Ebpf, EbpfLoader};
use aya_obj::programs::XdpAttachType;
use rustix::process::{getpriority_process, setpriority_process};
use shoal_datapath::abi::{FRAGMENTS_MAX, SNAT_MAX, maps};
use tracing::{debug, warn};

use crate::bpf::pins::Pins;
use crate::bpf_maps::flow_growth;
use crate::bpf_maps::flow_table::{self, Sizes};
use crate::error::{Error, LoadError};
use crate::options::Options;

/// Compressed with zstd, as is [`TRACED`].
static OBJECT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shoal.o"));
/// The same programs, which tell what they do.
static TRACED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/traced.o"));
/// Another one for each object.
const DIGEST: &str = env!("SHOAL_OBJECT_DIGEST");

/// How the names of the maps begin that hold an object's constants, one for each section.
const CONSTANTS: &str = ".rodata";

/// Programs that an earlier process of this build left, with the maps that they use.
#[derive(Clone, Debug)]
struct Kept {
    dir: PathBuf,
    /// Of the maps that are pinned now.
    map_ids: BTreeSet<u32>,
}

/// Opens the object with the maps that are pinned.
pub(crate) fn load(pins: &Pins, options: &Options) -> Result<Ebpf, LoadError> {
    flow_growth::put_aside_if_smaller(&pins.maps(), flow_sizes(pins, options).open)?;
    let mut ebpf = open(pins, options, OBJECT)?;
    let dir = pins.programs().join(DIGEST);
    if let Err(error) = make_only(&pins.programs(), &dir) {
        warn!(%error, "the next start will verify all programs again");
    }
    let pinned = maps::ALL.iter().map(|name| MapInfo::from_pin(pins.maps().join(name)));
    let map_ids = pinned.filter_map(|map| Some(map.ok()?.id())).collect();
    put_all(&mut ebpf, Some(&Kept { dir, map_ids }))?;
    Ok(ebpf)
}

/// Opens the traced object with the maps that are pinned.
pub(crate) fn open_traced(pins: &Pins, options: &Options) -> io::Result<Ebpf> {
    // Its programs would get a new, empty map in place of the one that the daemon writes.
    let missing = maps::ALL.iter().map(|name| pins.maps().join(name)).find(|pin| !pin.exists());
    if let Some(pin) = missing {
        return Err(io::Error::other(format!("{} was removed: restart the daemon", pin.display())));
    }
    open(pins, options, TRACED).map_err(io::Error::other)
}

/// Loads the programs of the traced object. It needs no pin, and makes none.
pub(crate) fn load_traced(mut ebpf: Ebpf) -> io::Result<Ebpf> {
    put_all(&mut ebpf, None).map_err(io::Error::other)?;
    Ok(ebpf)
}

fn open(pins: &Pins, options: &Options, compressed: &[u8]) -> Result<Ebpf, LoadError> {
    let object = zstd::decode_all(compressed).expect("the build script compressed it");
    let mut loader = EbpfLoader::new();
    let processors = nr_cpus().map_or(1, NonZero::get);
    let Sizes { sets, open, weak } = flow_sizes(pins, options);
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
    for name in maps::ALL {
        let pin = pins.maps().join(name);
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

fn flow_sizes(pins: &Pins, options: &Options) -> Sizes {
    Sizes::in_dir(&pins.maps(), options.flows_max.unwrap_or_else(flow_table::default_capacity))
}

/// Before Linux 6.16, each CPU sets 128 entries of an LRU map aside: of a small one, none would be
/// left for all.
fn lru_entries(wanted: u32, processors: u32) -> u32 {
    wanted.max(processors.saturating_mul(512))
}

/// Makes the directory for this build's programs, and forgets those of others.
fn make_only(all: &Path, own: &Path) -> io::Result<()> {
    fs::create_dir_all(own)?;
    for entry in fs::read_dir(all)? {
        let path = entry?.path();
        if path != own {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

/// Puts the programs into the kernel, which verifies them side by side.
fn put_all(ebpf: &mut Ebpf, kept: Option<&Kept>) -> Result<(), LoadError> {
    thread::scope(|scope| {
        let put = |(name, program)| scope.spawn(move || (name, put(name, program, kept)));
        let threads: Vec<_> = ebpf.programs_mut().map(put).collect();
        for thread in threads {
            let done = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let (name, result): (&str, _) = done;
            result.map_err(|cause| LoadError::Feature {
                feature: "run the programs",
                cause: Box::new(Error::Program { name: name.to_owned(), cause }),
            })?;
        }
        Ok(())
    })
}

fn put(name: &str, program: &mut Program, kept: Option<&Kept>) -> Result<(), ProgramError> {
    // Dozens of verifiers run at once, and must delay neither heartbeats nor tasks.
    if getpriority_process(None).is_ok_and(|nice| nice < 0) {
        let _ = setpriority_process(None, 0);
    }
    let left = kept.and_then(|kept| kept.find(name));
    match (&mut *program, &left) {
        (Program::Xdp(program), Some(pin)) => {
            *program = Xdp::from_pin(pin, XdpAttachType::Interface)?;
        }
        (Program::SchedClassifier(program), Some(pin)) => {
            *program = SchedClassifier::from_pin(pin)?;
        }
        (Program::Xdp(program), None) => program.load()?,
        (Program::SchedClassifier(program), None) => program.load()?,
        _ => {
            debug!(name, "skipping an unrecognized BPF program");
            return Ok(());
        }
    }
    if let (Some(kept), None) = (kept, left)
        && let Err(error) = kept.keep(name, program)
    {
        warn!(%error, name, "the next start will verify this program again");
    }
    Ok(())
}

impl Kept {
    /// Where the program of that name is, if it was left and uses the maps that are pinned.
    fn find(&self, name: &str) -> Option<PathBuf> {
        let pin = self.dir.join(name);
        let ids = ProgramInfo::from_pin(&pin).ok()?.map_ids().ok()??;
        let is_constants =
            |id| MapInfo::from_id(id).is_ok_and(|map| map.name().starts_with(CONSTANTS.as_bytes()));
        // Whoever removed a map's pin gets a new map, which this program would not see.
        ids.iter().all(|id| self.map_ids.contains(id) || is_constants(*id)).then_some(pin)
    }

    fn keep(&self, name: &str, program: &mut Program) -> Result<(), PinError> {
        let pin = self.dir.join(name);
        // One that could not be used may be there.
        let _ = fs::remove_file(&pin);
        program.pin(pin)
    }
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
