//! TC behind the tunnel: what is for local tasks, and replies on their way out to clients.
//!
//! Only nodes of the cluster are believed, as the [source check](crate::tunnel::source_check) tells
//! them; of a relayed packet, also in what they say of its ingress node. A request carries all that
//! is needed to deliver and to answer it, so a forgotten flow comes back if its port is free. A
//! reply leaves only with an address of this node as its source: nothing foreign comes from here.

use crate::{
    Reason, Skb, Tables, Verdict,
    abi::{
        Caller, Config, CookieCheck, Counter, Endpoint, HAS_BOUND, MAY_BE_ELSEWHERE, Mac, RELAYED,
        Request, Stage, TAG_OFFER, VNI_INGRESS, VNI_OVERLAY_MAX, VNI_OVERLAY_MIN, VNI_RELAY,
        VNI_RETURN,
    },
    handover::{Decision, conclude, leave_to, or_drop, weight},
    hooks::fast_path::{deliver_request, send_response},
    hooks::own_address,
    tunnel::source_check::arrival,
    wire::inner_source::InnerSource,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6},
    wire::layout::eth,
    wire::packet::{ethertype, macs, macs_in_words},
    wire::protocol::frontend_index,
};

/// Decides on a packet out of a tunnel.
#[inline(always)] // the program's body: a call would cost and gain nothing
pub fn mesh_tc<P: Skb, T: Tables>(packet: &mut P, tables: &T) -> Verdict {
    let add = weight(packet);
    let decided = match ethertype(packet) {
        ETHERTYPE_IPV4 => decide::<V4, _, _>(packet, tables, add),
        ETHERTYPE_IPV6 => decide::<V6, _, _>(packet, tables, add),
        _ => Err(Reason::MeshMalformed),
    };
    conclude(or_drop(decided), tables, add)
}

#[inline(always)]
fn decide<F: Family, P: Skb, T: Tables>(packet: &mut P, tables: &T, add: Counter) -> Decision {
    if packet.head::<{ eth::LEN }>().is_some_and(|head| head[eth::SOURCE] & TAG_OFFER != 0) {
        return Ok(leave_to(Stage::Offer));
    }
    let config = tables.config().ok_or(Reason::NotReady)?;
    let (vni, node) = arrival(packet, config, tables)?;
    if vni == VNI_RETURN {
        return send_response::<F, _, _>(packet, config, tables);
    }
    if is_overlay(vni)
        && let Some(endpoint) = addressed_task::<F, _, _>(packet, vni, tables)
    {
        let reasons = [Reason::MeshDelivered, Reason::MeshRefused];
        let [task, _] = macs_in_words(packet).ok_or(Reason::MeshMalformed)?;
        // The frame was addressed to the task, not to the VXLAN device.
        packet.claim();
        return own_address::deliver::<F, _, _>(packet, (task, endpoint), reasons, tables);
    }
    let Ok(route) = Route::of(vni, node, tables) else { return Ok(leave_to(Stage::Mesh)) };
    let Ok(ip) = F::parse(packet) else { return Ok(leave_to(Stage::Mesh)) };
    request_to_task(packet, &ip, route, config, tables, add)
}

/// What its VNI says of a request.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    /// Its network; 0 for the ingress network.
    pub vni: u32,
    /// The ingress node's number; 0 on an overlay network.
    ingress: u16,
    /// Whether a search has relayed it.
    is_relayed: bool,
}

impl Route {
    #[inline(always)]
    pub(crate) fn of<T: Tables>(vni: u32, sender: u16, tables: &T) -> Result<Self, Reason> {
        if vni == VNI_INGRESS {
            return Ok(Self { vni: 0, ingress: sender, is_relayed: false });
        }
        if is_overlay(vni) {
            return Ok(Self { vni, ingress: 0, is_relayed: false });
        }
        if vni & !0xffff != VNI_RELAY {
            return Err(Reason::MeshUnknownVni);
        }
        // The outer source is a node's that sent it on. The one that it names must be one, too.
        let ingress = (vni & 0xffff) as u16;
        tables.live_node(ingress).ok_or(Reason::MeshStranger)?;
        Ok(Self { vni: 0, ingress, is_relayed: true })
    }
}

/// Whether a VNI is an overlay network's.
#[inline(always)]
const fn is_overlay(vni: u32) -> bool {
    VNI_OVERLAY_MIN <= vni && vni <= VNI_OVERLAY_MAX
}

/// The local task whose own address on an overlay network a packet is for.
#[inline(always)]
fn addressed_task<'t, F: Family, P: Skb, T: Tables>(
    packet: &P,
    vni: u32,
    tables: &'t T,
) -> Option<&'t Endpoint> {
    let endpoint = tables.endpoint_on(vni, macs_in_words(packet)?[0])?;
    (F::address_of(endpoint)? == F::addresses(packet)?[1]).then_some(endpoint)
}

/// A request to a published port or a service's address: to the task that the inner destination MAC
/// names, or to who knows its flow.
#[inline(always)]
pub(crate) fn request_to_task<F: Family, P: Skb, T: Tables>(
    packet: &mut P,
    ip: &Ip<F>,
    Route { vni, ingress, is_relayed }: Route,
    config: &Config,
    tables: &T,
    add: Counter,
) -> Decision {
    let [(mac_start, mac_end), _] = macs_in_words(packet).ok_or(Reason::MeshMalformed)?;
    let [_, source] = macs(packet).ok_or(Reason::MeshMalformed)?;
    let (service, target_port) = if vni == 0 {
        // Without its frontend the task's port is not known: the flow ends with the publication. A
        // frontend with a backend of its own answers at its own node alone.
        let index = frontend_index(ip.protocol, ip.destination_port);
        let port = *tables.frontend(index).ok_or(Reason::MeshNotPublished)?;
        let frontend = match port.flags & HAS_BOUND {
            0 => port,
            _ => tables.frontend_on(port, index, &F::wide(ip.destination)),
        };
        if frontend.service == 0 || frontend.backend != 0 {
            return Err(Reason::MeshNotPublished);
        }
        (frontend.service, frontend.target_port)
    } else {
        match tables.peer(&F::peer(ip.destination, vni)) {
            Some(peer) if peer.ring != 0 => (peer.ring, ip.destination_port),
            Some(_) => return Err(Reason::MeshNoEndpoint),
            None => return Err(Reason::MeshNoPeer),
        }
    };
    let decode = |mac: &Mac| {
        let source = InnerSource::from_mac(mac);
        let is_relayed = is_relayed || vni != 0 && source.is_relayed;
        (InnerSource { is_relayed, ..source }.delivery(), source.ingress_marks)
    };
    // Most requests have no mark, and then the backends in their MAC need not be decoded.
    let (delivery, marks) = if source[1] & (MAY_BE_ELSEWHERE | RELAYED) == 0 {
        decode(&[source[0], 0, 0, 0, 0, 0])
    } else {
        core::hint::cold_path();
        decode(&source)
    };
    let request = Request {
        mac_start,
        mac_end,
        service,
        vni,
        target_port,
        ingress,
        caller: Caller::Mesh,
        delivery,
        marks,
        cookie: CookieCheck::Pending,
    };
    deliver_request(packet, ip, &request, config, tables, add)
}
