//! Time in the store only passes, and a reader never sees an older store than before, whichever
//! managers it asks.
//!
//! Source: ARCHITECTURE.md, invariant 4; Terry et al., "Session guarantees", PDIS 1994, "Monotonic
//! Reads".

use std::collections::BTreeMap;

use openraft::EntryPayload;

use super::{Event, Invariant};

/// How far the time and each reader have come.
#[derive(Default)]
pub(super) struct Monotonic {
    readers: BTreeMap<u64, u64>,
    now_ns: u64,
}

impl Invariant for Monotonic {
    fn observe(&mut self, event: &Event<'_>) -> Result<(), String> {
        match event {
            Event::Chosen { entry, .. } => {
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    let (was, is) = (self.now_ns, proposal.0.now_ns);
                    self.now_ns = is;
                    if is.max(proposal.0.rewound_from_ns) < was {
                        let ms = (was - is) / 1_000_000;
                        return Err(format!("time went back {ms} ms at {}", entry.log_id));
                    }
                }
                Ok(())
            }
            Event::Read { reader, index } => {
                let was = self.readers.insert(*reader, *index).unwrap_or(0);
                if *index < was {
                    return Err(format!("reader {reader} saw {was} and then {index}"));
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
