//! Keeps the host's own connections off SNAT ports and published UDP ports, whose responses the
//! programs would give to tasks.
//!
//! Those in the ephemeral range are added to `ip_local_reserved_ports`, which holds while no daemon
//! runs. Notes beside the pins tell them from the administrator's own.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;

use shoal_datapath::abi::SNAT_PORT_MIN;
use shoal_datapath::wire::protocol::{Protocol, frontend_index};
use shoal_routing::Plan;
use tracing::{info, warn};

use crate::bpf::pins::Pins;
use crate::bpf_maps::own_ports::{parse, settings};

const NOTE: &str = "reserved_ports-";
/// Ephemeral ports that the host keeps in any case, unless that is over half of them.
const KEPT_MIN: usize = 10_000;

type Ports = BTreeSet<u16>;

/// The last reservation.
#[derive(Debug, Default)]
pub(crate) struct ReservedPorts {
    /// The published ports and the host's settings that it was for.
    inputs: (Ports, [String; 2]),
    trouble: Option<String>,
}

impl ReservedPorts {
    pub(crate) fn follow(&mut self, plan: &Plan, pins: &Pins) {
        let udp = plan.frontends.range(frontend_index(Protocol::Udp, 0)..);
        let udp = udp.filter(|(_, it)| !it.is_host_network()).map(|(key, _)| (key & 0xffff) as u16);
        let inputs = (udp.collect(), settings());
        if self.inputs == inputs {
            return;
        }
        let wanted = inputs.0.iter().copied().chain(SNAT_PORT_MIN..=u16::MAX).collect();
        self.trouble = reserve(&wanted, pins).err().map(|error| {
            format!(
                "its ephemeral ports overlap SNAT ports or published UDP ports, which cannot be \
                 reserved: {error}. Set net.ipv4.ip_local_port_range below {SNAT_PORT_MIN}, and \
                 clear of published ranges"
            )
        });
        self.inputs = inputs;
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        self.trouble.clone()
    }
}

/// Leaves only the administrator's ports reserved.
pub(crate) fn release(pins: &Pins) {
    if let Err(error) = reserve(&Ports::new(), pins) {
        warn!(%error, "cannot restore net.ipv4.ip_local_reserved_ports");
    }
}

fn reserve(wanted: &Ports, pins: &Pins) -> io::Result<()> {
    let ([range, reserved], notes) = (settings(), pins.notes(NOTE));
    let ports =
        |text: &str| parse(&range, text).map(|(_, it)| it.into_iter().flatten().collect::<Ports>());
    let (Some((ephemeral, _)), Some(reserved), Some(noted)) =
        (parse(&range, ""), ports(&reserved), ports(&notes.join(",")))
    else {
        return Ok(());
    };
    let foreign = &reserved - &noted;
    let own = needed(wanted, &ephemeral, &foreign)
        .ok_or_else(|| io::Error::other("too few ephemeral ports would remain"))?;
    let (all, own) = (&own | &foreign, ranges(&own));
    own.iter().try_for_each(|range| pins.note(&format!("{NOTE}{range}")))?;
    if all != reserved {
        std::fs::write(
            "/proc/sys/net/ipv4/ip_local_reserved_ports",
            ranges(&all).join(",") + "\n",
        )?;
        info!(ports = own.join(","), "updated net.ipv4.ip_local_reserved_ports");
    }
    for old in notes.iter().filter(|it| !own.contains(it)) {
        pins.take_note(&format!("{NOTE}{old}"));
    }
    Ok(())
}

/// The ports to reserve; `None` if that would starve the host.
fn needed(wanted: &Ports, ephemeral: &RangeInclusive<u16>, foreign: &Ports) -> Option<Ports> {
    let free = ephemeral.len() - foreign.range(ephemeral.clone()).count();
    let own: Ports =
        wanted.range(ephemeral.clone()).filter(|it| !foreign.contains(it)).copied().collect();
    (free - own.len() >= KEPT_MIN.min(free.div_ceil(2))).then_some(own)
}

fn ranges(ports: &Ports) -> Vec<String> {
    let ports: Vec<u16> = ports.iter().copied().collect();
    let runs = ports.chunk_by(|one, next| one + 1 == *next);
    runs.map(|run| format!("{}-{}", run[0], run[run.len() - 1])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ephemeral_ports_are_reserved_and_never_most_of_them() {
        let wanted = [53, 51_820].into_iter().chain(SNAT_PORT_MIN..=u16::MAX).collect();
        let own = |range, foreign: &[u16]| {
            needed(&wanted, &range, &foreign.iter().copied().collect())
                .map(|it| ranges(&it).join(","))
        };
        assert_eq!(own(32_768..=60_999, &[]).unwrap(), "51820-51820");
        assert_eq!(own(1_024..=65_535, &[51_820]).unwrap(), "61000-65535");
        assert_eq!(own(60_000..=65_535, &[]), None);
    }
}
