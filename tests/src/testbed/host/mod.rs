//! Runs a case on the library: a packet in a vector, tables in collections.

#[cfg(test)]
mod accept;
mod buffer;
mod external;
mod memory;
mod node;
mod policy;
#[cfg(test)]
mod steering;

use std::net::Ipv4Addr;
use std::sync::atomic::AtomicU64;

use shoal_datapath::abi::{Runs, Stage};
use shoal_datapath::bypass::context::Context;
use shoal_datapath::wire::ip::{ETHERTYPE_IPV6, Family, V4, V6, unmapped};
use shoal_datapath::{Action, Reason, Skb as _, Verdict, stages, wire::packet::ethertype};

use self::buffer::Buffer;
pub use self::buffer::{FIRST_PART, SEGMENT};
use self::memory::Memory;
pub use self::node::{Clients, Node, Sent};
use super::policy::Caches;
use super::world::OTHER_MACS;
use super::{Case, Hook, Outcome};

/// The kernel's limit.
const TAIL_CALLS: usize = 33;

/// Runs a case.
pub fn run(case: &Case) -> Outcome {
    let tables = Memory::new(&case.world);
    let mut packet = Buffer::of(case);
    let verdict = run_programs(case.hook, &mut packet, &tables);
    // A policy judges a frame that has been claimed for its task already.
    let is_denied = tables.reasons.borrow().contains_key(&Reason::PolicyDenied);
    // Only the kernel's stack behind the VXLAN device would refuse the task's frame.
    assert_eq!(
        packet.claimed && verdict != Verdict::DROP && !is_denied,
        (case.hook == Hook::MeshTc || case.hook == Hook::HostTc && case.context.other_host)
            && verdict.action == Action::Peer,
        "{}: a frame out of a tunnel or the host link is claimed for the task, and no other",
        case.name
    );
    let redirected = matches!(verdict.action, Action::Redirect | Action::Inside);
    let inside = packet.tunnel().filter(|_| verdict == Verdict::INSIDE);
    let tunnel = packet.leaves.or(inside).filter(|_| redirected);
    Outcome {
        verdict,
        packet: packet.bytes,
        tunnel: tunnel.map(|t| (t.vni, Ipv4Addr::from(unmapped(&t.remote)))),
        verified: packet.context.verified,
        decap_refused: packet.decap_refused,
        reasons: tables.reasons.into_inner(),
        services: tables.services.into_inner(),
        flows: tables.flows.into_inner().into_iter().map(|(key, flow)| (key, *flow)).collect(),
        fragments: tables.fragments.into_inner(),
        slow_paths: tables
            .slow_paths
            .into_inner()
            .into_iter()
            .filter(|(_, until)| *until != 0)
            .collect(),
        snat: tables.snat.into_inner().into_iter().map(|(key, flow)| (key, *flow)).collect(),
        snat_ports: tables.snat_ports.into_inner(),
        marks: tables.marks.into_inner(),
        other_macs: OTHER_MACS
            .zip(tables.other_macs.into_iter().map(|words| words.map(AtomicU64::into_inner)))
            .filter(|(_, words)| *words != [0; 2])
            .collect(),
        ceded: tables.ceded.into_inner(),
        probes: tables.probes.into_inner(),
        observed: tables.connections.observed(),
        charged: tables.rates.charged(&case.world),
        kept: tables.clients.kept(&case.world),
        searches: tables.searches.tables.into_inner(),
        bypass: tables.bypass.finish(),
        external: tables.external.into_inner(),
        policy: tables.policy.noted(&case.world.policy),
    }
}

/// The runs that XDP has after a case.
pub fn runs(case: &Case) -> Runs {
    let tables = Memory::new(&case.world);
    run_programs(case.hook, &mut Buffer::of(case), &tables);
    *tables.runs.into_inner()
}

/// The caches of network policies after a case.
pub fn caches(case: &Case) -> Caches {
    let tables = Memory::new(&case.world);
    run_programs(case.hook, &mut Buffer::of(case), &tables);
    tables.policy.caches.into_inner()
}

/// The stage that a case's hook leaves its packet to.
pub fn stage(case: &Case) -> Option<Stage> {
    stage_in(run_hook(case.hook, &mut Buffer::of(case), &Memory::new(&case.world)))
}

/// Whether XDP's first program decides on a case's packet by itself.
pub fn takes_shortcut(case: &Case) -> bool {
    run_hook(case.hook, &mut Buffer::of(case), &Memory::new(&case.world)) != Verdict::GENERAL_XDP
}

/// The verdict and the bytes that XDP's second program makes of a case's packet.
pub fn by_general_xdp(case: &Case) -> (Verdict, Vec<u8>) {
    let mut packet = Buffer::of(case);
    (run_xdp_stages(Verdict::GENERAL_XDP, &mut packet, &Memory::new(&case.world)), packet.bytes)
}

/// How often a case's hook reads a table, and how often it calls a search or writes a flow.
pub fn cost(case: &Case) -> [u32; 2] {
    let tables = Memory::new(&case.world);
    run_hook(case.hook, &mut Buffer::of(case), &tables);
    tables.cost.get()
}

/// What the tag of a TCP frame stands for, in the tunnel to or from a node.
///
/// # Panics
/// It is no such frame.
pub fn context(frame: Vec<u8>, vni: u32, node: u16) -> Context {
    let packet = Buffer::new(frame, Hook::MeshTc, super::Context::default());
    let of = if ethertype(&packet) == ETHERTYPE_IPV6 {
        Context::of::<V6, _>
    } else {
        Context::of::<V4, _>
    };
    of(&packet, vni, node).expect("it has ports")
}

/// Runs a hook and the stages that follow.
fn run_programs(hook: Hook, packet: &mut Buffer, tables: &Memory<'_>) -> Verdict {
    let mut verdict = run_hook(hook, packet, tables);
    if verdict == Verdict::FRAMED {
        verdict = shoal_datapath::ingress_tc(packet, tables);
    }
    if hook == Hook::IngressXdp {
        return run_xdp_stages(verdict, packet, tables);
    }
    for _ in 0..TAIL_CALLS {
        let Some(stage) = stage_in(verdict) else { return verdict };
        verdict = match ethertype(packet) {
            ETHERTYPE_IPV6 => run_stage::<V6>(stage, packet, tables),
            _ => run_stage::<V4>(stage, packet, tables),
        };
    }
    panic!("more than {TAIL_CALLS} tail calls");
}

fn run_xdp_stages(verdict: Verdict, packet: &mut Buffer, tables: &Memory<'_>) -> Verdict {
    let stage = match verdict {
        Verdict::GENERAL_XDP => shoal_datapath::general_xdp,
        Verdict::COOKIE_XDP => shoal_datapath::cookie_xdp,
        Verdict::TO_SERVER_XDP => shoal_datapath::to_server_xdp,
        Verdict::FROM_SERVER_XDP => shoal_datapath::from_server_xdp,
        _ => return verdict,
    };
    run_xdp_stages(stage(packet, tables), packet, tables)
}

fn stage_in(verdict: Verdict) -> Option<Stage> {
    Stage::ALL.iter().copied().find(|stage| verdict == Verdict::stage(*stage))
}

fn run_stage<F: Family>(stage: Stage, packet: &mut Buffer, tables: &Memory<'_>) -> Verdict {
    macro_rules! dispatch {
        ($($(#[$doc:meta])+ $stage:ident: $module:ident, $v4:ident, $v6:ident;)+) => {
            match stage {
                $(Stage::$stage => stages::$module::run::<F, _, _>(packet, tables),)+
            }
        };
    }
    shoal_datapath::with_stages!(dispatch)
}

fn run_hook(hook: Hook, packet: &mut Buffer, tables: &Memory<'_>) -> Verdict {
    match hook {
        Hook::IngressXdp => shoal_datapath::ingress_xdp(packet, tables),
        Hook::IngressTc => shoal_datapath::ingress_tc(packet, tables),
        Hook::MeshTc => shoal_datapath::mesh_tc(packet, tables),
        Hook::TaskTc => shoal_datapath::task_tc(packet, tables),
        Hook::OverlayTc => shoal_datapath::overlay_tc(packet, tables),
        Hook::HostTc => shoal_datapath::host_tc(packet, tables),
        Hook::NamesTc => shoal_datapath::names_tc(packet),
        Hook::L3Tc => shoal_datapath::l3_tc(packet, tables),
        Hook::DecryptedTc => shoal_datapath::decrypted_tc(packet, tables),
    }
}
