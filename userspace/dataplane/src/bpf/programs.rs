//! Loads the object's programs into the kernel, a group at a time.
//!
//! The verifier needs seconds for all programs. So a node loads only the groups that it uses. It
//! also pins them beside their maps, and the next process of the same build takes them as they are.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, thread};

use aya::Ebpf;
use aya::maps::MapInfo;
use aya::programs::{Program, ProgramError, ProgramInfo, SchedClassifier, Xdp};
use aya_obj::programs::XdpAttachType;
use rustix::process::{getpriority_process, setpriority_process};
use shoal_datapath::abi::{Stage, XDP_STAGES, maps, programs};
use tracing::warn;

use crate::bpf::pins::Pins;
use crate::error::Error;

/// This digest differs for each compiled object.
const DIGEST: &str = env!("SHOAL_OBJECT_DIGEST");

/// The names of the maps that hold an object's constants begin with this.
const CONSTANTS: &str = ".rodata";

/// Programs that are loaded together. A packet reaches those of an optional group only after the
/// daemon has attached that group's hook or, for `External`, has written a forwarder. For
/// `Cookies`, it must have written a key, and for `Policy` a guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// Every node needs these.
    Core,
    /// These run on NICs with XDP.
    Xdp,
    /// These handle the packets of tasks on overlay networks.
    Overlay,
    /// These forward to external backends.
    External,
    /// These answer SYN floods.
    Cookies,
    /// These apply network policies.
    Policy,
    /// These send a packet in a task's name, for the two groups that [need](Self::needs) them.
    Forwarder,
}

impl Group {
    pub(crate) const ALL: [Self; 7] = [
        Self::Core,
        Self::Xdp,
        Self::Overlay,
        Self::External,
        Self::Cookies,
        Self::Policy,
        Self::Forwarder,
    ];

    /// Another optional group that its programs call.
    pub(crate) fn needs(self) -> Option<Self> {
        matches!(self, Self::External | Self::Policy).then_some(Self::Forwarder)
    }

    pub(crate) fn of_program(name: &str) -> Self {
        let is_named = |stage: &&Stage| stage.programs().iter().any(|(_, it)| *it == name);
        match (name, Stage::ALL.iter().find(is_named)) {
            _ if name == programs::INGRESS_XDP || XDP_STAGES.contains(&name) => Self::Xdp,
            (_, Some(Stage::Challenge | Stage::Admit)) => Self::Cookies,
            (_, Some(Stage::Guard | Stage::Review | Stage::Permit)) => Self::Policy,
            (_, Some(Stage::Forwarder)) => Self::Forwarder,
            (programs::OVERLAY_TC, _) | (_, Some(Stage::Overlay)) => Self::Overlay,
            (
                _,
                Some(
                    Stage::ToServer
                    | Stage::Bind
                    | Stage::FromServer
                    | Stage::SpliceUp
                    | Stage::SpliceDown,
                ),
            ) => Self::External,
            _ => Self::Core,
        }
    }
}

/// An opened object, of whose programs some may be in the kernel.
#[derive(Debug)]
pub(crate) struct Programs {
    /// The programs refer to its maps by file descriptor, so none may be taken out of it before all
    /// programs are loaded.
    pub(crate) ebpf: Ebpf,
    /// The groups that are in the kernel, and in the cache if there is one.
    loaded: Vec<Group>,
    cache: Option<Cache>,
}

/// The pinned programs of this build.
#[derive(Debug)]
struct Cache {
    dir: PathBuf,
    /// The ids of the maps that are pinned now.
    map_ids: BTreeSet<u32>,
}

impl Programs {
    pub(crate) fn new(ebpf: Ebpf) -> Self {
        Self { ebpf, loaded: Vec::new(), cache: None }
    }

    /// Reuses and writes pins from now on, and removes the pinned programs of other builds. The
    /// object's maps must be the pinned ones.
    pub(crate) fn cache_in(&mut self, pins: &Pins) {
        let dir = pins.programs().join(DIGEST);
        let others = fs::create_dir_all(&dir).and_then(|()| fs::read_dir(pins.programs()));
        let removed = others.and_then(|entries| {
            let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
            paths.filter(|path| *path != dir).try_for_each(fs::remove_dir_all)
        });
        if let Err(error) = removed {
            warn!(%error, "the next start will verify all programs again");
        }
        let pinned = maps::ALL.iter().map(|name| MapInfo::from_pin(pins.maps().join(name)));
        let map_ids = pinned.filter_map(|map| Some(map.ok()?.id())).collect();
        self.cache = Some(Cache { dir, map_ids });
        self.loaded.clear();
    }

    /// Loads the programs of these groups that are not loaded yet. The kernel verifies them in
    /// parallel.
    pub(crate) fn load(&mut self, groups: &[Group]) -> Result<(), Error> {
        let groups: Vec<_> =
            groups.iter().filter(|it| !self.loaded.contains(it)).copied().collect();
        let (programs, cache) = (self.ebpf.programs_mut(), self.cache.as_ref());
        thread::scope(|scope| {
            let threads: Vec<_> = programs
                .filter(|(name, _)| groups.contains(&Group::of_program(name)))
                .map(|(name, program)| (name, scope.spawn(move || load(name, program, cache))))
                .collect();
            threads.into_iter().try_for_each(|(name, thread)| {
                let result = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                result.map_err(|cause| Error::Program { name: name.to_owned(), cause })
            })
        })?;
        self.loaded.extend(groups);
        Ok(())
    }
}

fn load(name: &str, program: &mut Program, cache: Option<&Cache>) -> Result<(), ProgramError> {
    // Dozens of verifiers run at once, and must delay neither heartbeats nor tasks.
    if getpriority_process(None).is_ok_and(|nice| nice < 0) {
        let _ = setpriority_process(None, 0);
    }
    let pinned = cache.and_then(|cache| cache.find(name));
    if program.fd().is_err() {
        match (&mut *program, &pinned) {
            (Program::Xdp(it), Some(pin)) => *it = Xdp::from_pin(pin, XdpAttachType::Interface)?,
            (Program::SchedClassifier(it), Some(pin)) => *it = SchedClassifier::from_pin(pin)?,
            (Program::Xdp(it), None) => it.load()?,
            (Program::SchedClassifier(it), None) => it.load()?,
            _ => return Err(ProgramError::UnexpectedProgramType),
        }
    }
    if let (Some(cache), None) = (cache, pinned) {
        let pin = cache.dir.join(name);
        // A program that uses other maps may be there.
        let _ = fs::remove_file(&pin);
        if let Err(error) = program.pin(pin) {
            warn!(%error, name, "the next start will verify this program again");
        }
    }
    Ok(())
}

impl Cache {
    /// Returns the pin of a program, if there is one and the program uses the pinned maps.
    fn find(&self, name: &str) -> Option<PathBuf> {
        let pin = self.dir.join(name);
        let ids = ProgramInfo::from_pin(&pin).ok()?.map_ids().ok()??;
        let is_constants =
            |id| MapInfo::from_id(id).is_ok_and(|map| map.name().starts_with(CONSTANTS.as_bytes()));
        // Whoever removed a map's pin gets a new map, which this program would not see.
        ids.iter().all(|id| self.map_ids.contains(id) || is_constants(*id)).then_some(pin)
    }
}
