//! The programs that a hook ends in by a tail call.

use super::names::programs;

/// Index into `STAGES`. Each stage has its own 512 bytes of stack.
///
/// While links are switched, one build's hook meets another's stage, so what they expect of each
/// other belongs to the ABI.
#[repr(u32)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Gets what `ingress_tc` has decapsulated.
    Mesh,
    /// Gets unchanged what may be a probe, and TCP segments for the health endpoint.
    Answer,
}

impl Stage {
    /// All of them, by number.
    pub const ALL: [Self; 2] = [Self::Mesh, Self::Answer];

    /// Name of its program.
    #[must_use]
    pub const fn program(self) -> &'static str {
        match self {
            Self::Mesh => programs::MESH_TC,
            Self::Answer => programs::ANSWER_TC,
        }
    }
}
