//! The steps by which encryption is turned on and off, and keys are rotated.
//!
//! Nodes take a step at different moments, so each is one that works beside the step before it:
//! receivers learn a way before senders take it, and forget it after the last sender has left.

use shoal_api::Encryption;
use shoal_api::EncryptionPhase::{Enforce, Off, Prepare, Send};

/// What every node that is not down must have reported before a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    /// Nothing.
    Open,
    /// That it has taken the present step.
    Taken,
    /// That, and that it reaches all others through WireGuard.
    Reached,
    /// The same through the standby device, among the nodes that have WireGuard.
    ReachedByStandby,
    /// The same in the clear.
    ReachedInClear,
}

/// What users have asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal {
    pub(super) encrypts_all: bool,
    pub(super) has_encrypted_network: bool,
    pub(super) port: u32,
}

/// The next step towards the goal, if there is one.
pub(super) fn next(now: &Encryption, goal: Goal) -> Option<(Encryption, Gate)> {
    let next = Encryption { step: now.step + 1, ..*now };
    let is_needed = goal.encrypts_all || goal.has_encrypted_network || now.phase() != Off;
    if is_needed != (now.port != 0) {
        // Without devices there is no key left to rotate.
        let (port, generation) = (if is_needed { goal.port } else { 0 }, now.wanted_generation);
        return Some((Encryption { port, generation, standby: None, ..next }, Gate::Open));
    }
    let (phase, gate) = match (now.phase(), goal.encrypts_all) {
        (Off, true) => (Prepare, Gate::Open),
        (Prepare, true) => (Send, Gate::Reached),
        (Send, true) => (Enforce, Gate::Taken),
        (Enforce, false) => (Send, Gate::Open),
        (Send, false) => (Prepare, Gate::ReachedInClear),
        (Prepare, false) => (Off, Gate::Taken),
        (Enforce, true) | (Off, false) => return rotate(next),
    };
    Some((Encryption { phase: phase.into(), ..next }, gate))
}

fn rotate(next: Encryption) -> Option<(Encryption, Gate)> {
    let now = next.generation;
    let (generation, standby, gate) = match next.standby {
        None if now >= next.wanted_generation => return None,
        None => (now, Some(now + 1), Gate::Open),
        Some(newer) if newer > now => (newer, Some(now), Gate::ReachedByStandby),
        Some(_) => (now, None, Gate::Taken),
    };
    Some((Encryption { generation, standby, ..next }, gate))
}

/// Asks for keys that no node has yet.
pub(super) fn want_new_keys(encryption: &mut Encryption) {
    let newest = encryption.generation.max(encryption.standby.unwrap_or_default());
    encryption.wanted_generation = (newest | 1) + 1;
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Whether a node in one state accepts what a node in another sends.
    fn accepts(receiver: &Encryption, sender: &Encryption) -> bool {
        let generations = [Some(receiver.generation), receiver.standby];
        match sender.phase() {
            Off | Prepare => receiver.phase() != Enforce,
            Send | Enforce => receiver.port != 0 && generations.contains(&Some(sender.generation)),
        }
    }

    proptest! {
        /// Open steps wait for nobody, so nodes may be in any state since the last gate.
        #[test]
        fn any_two_states_that_nodes_can_be_in_at_once_exchange_packets(
            wishes in prop::collection::vec((any::<[bool; 3]>(), 0..8_usize), 1..20),
        ) {
            let mut in_use = vec![Encryption::default()];
            for ([encrypts_all, has_encrypted_network, rotates], steps) in wishes {
                let goal = Goal { encrypts_all, has_encrypted_network, port: 2377 };
                let mut now = *in_use.last().unwrap();
                if rotates && now.port != 0 {
                    want_new_keys(&mut now);
                }
                for _ in 0..steps {
                    let Some((next, gate)) = next(&now, goal) else {
                        prop_assert_eq!(now.generation % 2, 0, "it rests on the first port");
                        break;
                    };
                    if gate != Gate::Open {
                        in_use = vec![now];
                    }
                    for other in &in_use {
                        prop_assert!(accepts(&next, other) && accepts(other, &next), "{other:?} {next:?}");
                    }
                    in_use.push(next);
                    now = next;
                }
            }
        }
    }
}
