//! TC behind the tunnel: what is for local tasks, and replies on their way out to clients.
//!
//! Only nodes of the cluster are believed, as [`sender`] tells them; of a packet that a node has
//! sent on, also in what they say of its ingress node. A request carries all that is needed to
//! deliver and to answer it, so a forgotten flow comes back if its port is free. A reply leaves
//! only with an address of this node as its source: nothing foreign comes from here.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Caller, Config, Counter, NamedBy, Request, Stage, VNI_DAISY_CHAIN, VNI_INGRESS,
        VNI_OVERLAY_MAX, VNI_OVERLAY_MIN, VNI_RETURN,
    },
    handover::{Within, conclude, leave_to},
    nat::headers::read,
    stages::delivery::deliver,
    stages::direct,
    tunnel::exit::to_client,
    tunnel::source_check,
    wire::bytes::mac_words,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, V4, V6},
    wire::packet::{ethertype, macs, macs_in_words, put_macs},
    wire::previous_owners::PreviousOwners,
    wire::protocol::frontend_index,
};

/// Decides on a packet out of a tunnel.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn mesh_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = Counter { packets: packet.segments_inside().into(), bytes: packet.length().into() };
    let decided = match ethertype(packet) {
        ETHERTYPE_IPV4 => decide::<V4, _, _>(packet, tables, add),
        ETHERTYPE_IPV6 => decide::<V6, _, _>(packet, tables, add),
        _ => Err(Reason::MeshMalformed),
    };
    conclude(decided.unwrap_or_else(|reason| (Verdict::DROP, reason)), tables, add)
}

/// Where a request out of a tunnel comes from.
struct Arrival {
    /// Its network; 0 for the ingress network.
    vni: u32,
    /// The ingress node's number; 0 on an overlay network.
    ingress: u16,
    /// Whether its VNI says that another task's node has sent it on.
    is_daisy_chained: bool,
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    add: Counter,
) -> Result<(Verdict, Reason), Reason> {
    if packet.vlan().is_some_and(|vlan| vlan != 0) {
        return Err(Reason::MeshMalformed);
    }
    let tunnel = packet.tunnel().ok_or(Reason::MeshNoTunnel)?;
    let config = tables.config().ok_or(Reason::NotReady)?;
    let node = u32::from(source_check::behind_tunnel(packet, &tunnel, config, tables)?);
    // One call for all ways in: more would be more copies of all that follows.
    let (vni, ingress, is_daisy_chained) = match tunnel.vni {
        VNI_INGRESS => (0, node, false),
        VNI_RETURN => return reply_to_client::<F, _, _>(packet, tables, config),
        vni if vni & !0xffff == VNI_DAISY_CHAIN => (0, vni & 0xffff, true),
        vni if is_overlay(vni) => match to_own_address::<F, _, _>(packet, vni, tables)? {
            Some(delivered) => return Ok(delivered),
            None => (vni, 0, false),
        },
        _ => return Err(Reason::MeshUnknownVni),
    };
    let ingress = u16::try_from(ingress).map_err(|_| Reason::MeshStranger)?;
    if is_daisy_chained {
        // The outer source is a node's that sent it on. The one that it names must be one, too.
        let node = tables.node(ingress).ok_or(Reason::MeshStranger)?;
        if node.address == [0; 16] {
            return Err(Reason::MeshStranger);
        }
    }
    let arrival = Arrival { vni, ingress, is_daisy_chained };
    request_to_task::<F, _, _>(packet, tables, config, &arrival, add)
}

/// Whether a VNI is an overlay network's.
#[inline(always)]
const fn is_overlay(vni: u32) -> bool {
    VNI_OVERLAY_MIN <= vni && vni <= VNI_OVERLAY_MAX
}

/// A packet out of the tunnel of an overlay network, where it is for a task's own address; `None`
/// for one to a service's.
///
/// # Errors
/// The reason to drop it for.
#[inline(always)] // one caller
fn to_own_address<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    vni: u32,
    tables: &T,
) -> Result<Option<(Verdict, Reason)>, Reason> {
    let [_, destination] = F::addresses(packet).ok_or(Reason::MeshMalformed)?;
    let [mac, _] = macs_in_words(packet).ok_or(Reason::MeshMalformed)?;
    let Some(endpoint) = tables.endpoint(mac) else {
        return Ok(None);
    };
    if endpoint.vni != vni || F::address_of(endpoint) != Some(destination) {
        return Ok(None);
    }
    let (interface, gateway) = (endpoint.ifindex, mac_words(&endpoint.gateway));
    if !put_macs(packet, [mac, gateway]) {
        return Err(Reason::MeshRefused);
    }
    if direct::is_needed::<F, _, _>(packet, vni, tables) {
        return Ok(Some(leave_to(Stage::Direct)));
    }
    // The frame was addressed to the task, not to the VXLAN device.
    packet.claim();
    Ok(Some((Verdict::peer(interface), Reason::MeshDelivered)))
}

/// A request to a published port or a service's address: to the task that the inner destination MAC
/// names, or to who knows its flow.
#[inline(always)]
fn request_to_task<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    config: &Config,
    arrival: &Arrival,
    add: Counter,
) -> Result<(Verdict, Reason), Reason> {
    let Arrival { vni, ingress, is_daisy_chained } = *arrival;
    let (ip, error) = read::<F, _, _>(packet, vni, tables);
    if error.is_some() {
        return Err(Reason::MeshMalformed);
    }
    let [(mac_start, mac_end), _] = macs_in_words(packet).ok_or(Reason::MeshMalformed)?;
    let [_, source] = macs(packet).ok_or(Reason::MeshMalformed)?;
    let previous_owners = PreviousOwners::from_mac(&source);
    let (service, target_port, is_daisy_chained) = if vni == 0 {
        // Without its frontend the task's port is not known: the flow ends with the publication. A
        // frontend with a backend of its own answers at its own node alone.
        let index = frontend_index(ip.protocol, ip.destination_port);
        let port = *tables.frontend(index).ok_or(Reason::MeshNotPublished)?;
        let frontend = tables.frontend_on(port, index, &F::wide(ip.destination));
        if frontend.service == 0 || frontend.backend != 0 {
            return Err(Reason::MeshNotPublished);
        }
        (frontend.service, frontend.target_port, is_daisy_chained)
    } else {
        match tables.peer(&F::peer(ip.destination, vni)) {
            Some(peer) if peer.ring != 0 => {
                (peer.ring, ip.destination_port, previous_owners.is_daisy_chained)
            }
            Some(_) => return Err(Reason::MeshNoEndpoint),
            None => return Err(Reason::MeshNoPeer),
        }
    };
    let request = Request {
        mac_start,
        mac_end,
        service,
        previous_owners: previous_owners.backends,
        vni,
        target_port,
        ingress,
        caller: Caller::Mesh,
        named_by: if is_daisy_chained { NamedBy::DaisyChain } else { NamedBy::Ring },
        open_only: previous_owners.open_only,
        marks: previous_owners.ingress_marks,
    };
    Ok(deliver(packet, &ip, (&request, Within::Hook), config, tables, add))
}

/// A reply: to its client, from the address that the client asked.
#[inline(always)]
fn reply_to_client<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    tables: &T,
    config: &Config,
) -> Result<(Verdict, Reason), Reason> {
    let addresses = F::addresses(packet).ok_or(Reason::MeshMalformed)?;
    if !tables.serves(&F::wide(addresses[0])) {
        return Err(Reason::MeshForeignSource);
    }
    if config.uplink == 0 {
        return Err(Reason::NotReady);
    }
    Ok((to_client::<F, _>(packet, addresses, config), Reason::MeshReturned))
}
