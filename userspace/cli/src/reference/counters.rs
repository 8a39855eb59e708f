//! The page of packet counters.

use shoal_datapath::Reason;
use shoal_datapath::trace::Hook;

use super::markdown::{sentence, table};

const BEGIN: &str = "# Packet counters

The verdicts of a node's BPF programs. `shoal network stats --reasons` shows the counters, and `shoal trace` shows the same names for single packets.

Each run of a program increments one counter, and sometimes a second. `ingress_xdp` and `ingress_tc` handle packets that arrive on an uplink, `mesh_tc` packets from a tunnel between nodes, `task_tc` and `overlay_tc` packets that tasks send, and `host_tc` packets that the host sends to itself. A frontend is the address that clients connect to, a backend is the task that serves them, and a flow is one client's connection to it.

";

/// How names of counters begin, by the programs that count them.
const PROGRAMS: [(&str, &[Hook]); 5] = [
    ("xdp_", &[Hook::IngressXdp]),
    // The host's own packets for published ports count as those of other clients.
    ("tc_", &[Hook::IngressTc, Hook::HostTc]),
    ("mesh_", &[Hook::MeshTc]),
    ("task_", &[Hook::TaskTc, Hook::OverlayTc]),
    ("host_", &[Hook::HostTc]),
];

/// The page.
pub(super) fn page() -> String {
    let place = |reason: &Reason| {
        let place = PROGRAMS.iter().position(|(begin, _)| reason.name().starts_with(*begin));
        place.unwrap_or(PROGRAMS.len())
    };
    let mut reasons = Reason::ALL.to_vec();
    reasons.sort_by_key(place);
    let rows: Vec<_> = reasons
        .iter()
        .map(|reason| {
            let programs = PROGRAMS.get(place(reason)).map(|(_, programs)| {
                let programs = programs.iter().map(|program| format!("`{}`", program.program()));
                programs.collect::<Vec<_>>().join(", ")
            });
            [
                format!("`{}`", reason.name()),
                programs.unwrap_or_else(|| "any".to_owned()),
                if reason.is_drop() { "yes" } else { "" }.to_owned(),
                sentence(reason.meaning()),
            ]
        })
        .collect();
    format!("{BEGIN}{}", table(["Counter", "Program", "Drops", "Meaning"], &rows))
}
