//! A packet in TC as the datapath's socket buffer.
//!
//! `BPF_PROG_TEST_RUN` can neither put a packet in a tunnel nor show where a redirection leads. So
//! with [`TEST`] set to one by the test bed, what would come from the tunnel is read from the
//! control block, and what was decided is noted there besides being done. As the daemon loads the
//! programs, the verifier removes those branches.

mod control_block;
mod route_lookup;
mod socket_lookup;
mod test_bed;
mod tunnel_key;

use aya_ebpf::{
    bindings::{
        BPF_F_ADJ_ROOM_DECAP_L3_IPV4, BPF_F_ADJ_ROOM_DECAP_L3_IPV6, BPF_F_ADJ_ROOM_ENCAP_L2_ETH,
        BPF_F_ADJ_ROOM_ENCAP_L3_IPV4, BPF_F_ADJ_ROOM_ENCAP_L3_IPV6, BPF_F_ADJ_ROOM_ENCAP_L4_UDP,
        BPF_F_ADJ_ROOM_FIXED_GSO, BPF_F_INGRESS, BPF_TCP_ESTABLISHED, BPF_TCP_LISTEN, TC_ACT_SHOT,
        TC_ACT_UNSPEC,
        bpf_func_id::{BPF_FUNC_skb_adjust_room, BPF_FUNC_skb_change_tail},
    },
    helpers::{
        bpf_redirect, bpf_redirect_neigh, bpf_redirect_peer, bpf_set_hash, bpf_skb_adjust_room,
        bpf_skb_change_head, bpf_skb_change_tail, bpf_skb_change_type,
    },
    programs::TcContext,
};
use shoal_datapath::{
    Action, NO_ROUTE, Rewritable as _, RouteQuery, Skb as _, SocketState, Tunnel, Verdict,
    abi::{Address, Config, OVERHEAD},
    tunnel::outer::overhead,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6, mapped, unmapped},
    wire::{layout::eth, packet::ethertype},
};

pub use self::test_bed::TEST;
use self::{control_block::note, route_lookup::ask_routes, socket_lookup::Tuple};
pub use crate::socket_buffer::Skb;
use crate::{
    notes,
    opaque::is_zero,
    routes,
    routes::{route_to, route_to_node, words},
};

/// Bytes of a TCP header without options.
const TCP: u32 = 20;

/// Index of the loopback, the same in every network namespace.
const LOOPBACK: u32 = 1;

/// `BPF_ADJ_ROOM_MAC` of the kernel: room behind the frame's own header.
const BPF_ADJ_ROOM_MAC: u32 = 1;

/// What comes into that room: IP, UDP, and in VXLAN a frame with its own header. Segments stay as
/// large as they are, since there is room for them.
const IN_VXLAN: u64 = BPF_F_ADJ_ROOM_FIXED_GSO as u64
    | BPF_F_ADJ_ROOM_ENCAP_L4_UDP as u64
    | BPF_F_ADJ_ROOM_ENCAP_L2_ETH as u64
    | (eth::LEN as u64) << 56;

/// `BPF_F_ADJ_ROOM_DECAP_L4_UDP` of Linux 7.3: a GRO packet is no longer taken for one in a
/// tunnel. Older kernels refuse it.
const OUT_OF_UDP: u64 = 1 << 10;

/// `PACKET_HOST` of the kernel: addressed to this host.
const PACKET_HOST: u32 = 0;
/// `PACKET_OTHERHOST`: addressed to another one.
const PACKET_OTHERHOST: u32 = 3;

/// Bytes that `bpf_skb_change_proto` adds or removes: what IPv6's header has more than IPv4's.
const IPV6_MORE: i32 = 20;

impl Skb {
    /// Wraps the program's context and makes the headers readable.
    ///
    /// After GRO or out of a tunnel the first bytes may lie in a fragment of the buffer.
    #[inline(always)]
    pub fn new(ctx: TcContext) -> Self {
        let mut skb = Self { ctx };
        skb.reach(eth::BYTES + V4::HEADER + TCP);
        if ethertype(&skb) == ETHERTYPE_IPV6 {
            skb.reach(eth::BYTES + V6::HEADER + TCP);
        }
        skb
    }

    /// Wraps an IPv4 packet without an Ethernet header, and gives it one unless the kernel refuses.
    #[inline(always)]
    pub fn framed(ctx: TcContext) -> Self {
        let mut skb = Self { ctx };
        // A test run takes only frames.
        if TEST.load() != 1 && skb.push_ethernet() {
            skb.store(eth::TYPE as u32, &ETHERTYPE_IPV4.to_be_bytes());
        }
        skb
    }

    /// Does what the verdict says, and notes it.
    #[inline(always)]
    pub fn act(&mut self, verdict: Verdict) -> i32 {
        let Verdict { action, interface } = verdict;
        match action {
            // Not "ok", which would end the chain: others may have programs at this hook, too.
            Action::Pass => TC_ACT_UNSPEC,
            Action::Redirect => {
                // SAFETY: the helpers take numbers, and no pointer but a null one.
                let answer = unsafe { bpf_redirect(interface, 0) as i32 };
                self.note_way(action, interface);
                answer
            }
            Action::Peer => {
                // SAFETY: as above.
                let answer = unsafe { bpf_redirect_peer(interface, 0) as i32 };
                self.note_way(action, interface);
                answer
            }
            Action::Neighbour => {
                // SAFETY: as above.
                let answer =
                    unsafe { bpf_redirect_neigh(interface, core::ptr::null_mut(), 0, 0) as i32 };
                self.note_way(action, interface);
                answer
            }
            Action::Host => {
                // SAFETY: as above.
                let answer = unsafe { bpf_redirect(LOOPBACK, u64::from(BPF_F_INGRESS)) as i32 };
                self.note_way(action, LOOPBACK);
                answer
            }
            // With what is inside, the caller goes on to `mesh_tc`; without that, it is dropped.
            // Not "stolen" for what is consumed, which tcx takes for "go on".
            Action::Inside | Action::Consume => {
                self.note_way(action, 0);
                TC_ACT_SHOT
            }
            Action::Drop | Action::Transmit | Action::Stage | Action::Framed => {
                notes::verdict(Action::Drop, 0);
                TC_ACT_SHOT
            }
        }
    }
}

impl shoal_datapath::Skb for Skb {
    #[inline(always)]
    fn segments(&self) -> u32 {
        // SAFETY: the context is valid as long as the program runs.
        let known = unsafe { (*self.ctx.skb.skb).gso_segs };
        // The kernel forgets the number when outer headers are taken off.
        let noted =
            is_zero(known | self.noted(note::KIND) ^ note::INSIDE) * self.noted(note::SEGMENTS);
        known | noted | is_zero(known | noted)
    }

    #[inline(always)]
    fn is_for_this_host(&self) -> bool {
        if TEST.load() == 1 {
            return self.noted(note::FRAME) & note::OTHER_HOST == 0;
        }
        // SAFETY: the context is valid as long as the program runs.
        unsafe { (*self.ctx.skb.skb).pkt_type == PACKET_HOST }
    }

    #[inline(always)]
    fn vlan(&self) -> Option<u16> {
        if TEST.load() == 1 {
            let frame = self.noted(note::FRAME);
            let vlan = (frame >> note::VLAN) as u16;
            return if frame & note::TAGGED == 0 { None } else { Some(vlan) };
        }
        // SAFETY: the context is valid as long as the program runs.
        let (tagged, tag) =
            unsafe { ((*self.ctx.skb.skb).vlan_present, (*self.ctx.skb.skb).vlan_tci) };
        // Above the number are priority and eligibility.
        if tagged == 0 { None } else { Some(tag as u16 & 0x0fff) }
    }

    #[inline(always)]
    fn claim(&mut self) {
        if !self.is_for_this_host() {
            // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
            unsafe { bpf_skb_change_type(self.skb(), PACKET_HOST) };
        }
    }

    #[inline(always)]
    fn mark_verified(&mut self, node: u16) {
        if TEST.load() == 1 {
            self.note(note::FRAME, self.noted(note::FRAME) | u32::from(node) << note::VERIFIED);
        }
        // Not the packet's mark, by which the host's own rules and routes may go.
        // SAFETY: the context is valid as long as the program runs.
        unsafe { (&raw mut (*self.ctx.skb.skb).tc_index).write_volatile(node.into()) };
    }

    #[inline(always)]
    fn verified_node(&self) -> u16 {
        if TEST.load() == 1 {
            return ((self.noted(note::FRAME) % note::WAS_DECAPSULATED) >> note::VERIFIED) as u16;
        }
        // SAFETY: the context is valid as long as the program runs.
        unsafe { (&raw const (*self.ctx.skb.skb).tc_index).read_volatile() as u16 }
    }

    #[inline(always)]
    fn tunnel(&self) -> Option<Tunnel> {
        // On the way to the VXLAN device, the stack clears the control block.
        if TEST.load() == 1 || self.noted(note::KIND) | 3 == note::UNTAGGED {
            let (vni, remote) = (self.noted(note::VNI), self.noted(note::REMOTE));
            let tunnel = Tunnel { vni, remote: mapped(remote.to_be_bytes()) };
            return if vni == 0 { None } else { Some(tunnel) };
        }
        self.tunnel_key()
    }

    #[inline(always)]
    fn set_tunnel(&mut self, vni: u32, node: &Address, local: &Address) -> bool {
        self.alias().set_tunnel_key(vni, node, local)
    }

    #[inline(always)]
    fn push_outer<O: Family>(&mut self, vni: u32, remote: &Address) -> bool {
        self.note_tunnel(vni, remote);
        let ip =
            if O::IS_IPV6 { BPF_F_ADJ_ROOM_ENCAP_L3_IPV6 } else { BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 };
        self.adjust_room(overhead::<O>() as i32, IN_VXLAN | u64::from(ip))
    }

    #[inline(always)]
    fn pop_outer<O: Family>(&mut self, tunnel: &Tunnel, ethertype: u16) -> bool {
        let segments = self.segments();
        // Else the kernel would go on taking the packet for the outer one's kind.
        let mut flags = u64::from(match ethertype {
            ETHERTYPE_IPV6 => BPF_F_ADJ_ROOM_DECAP_L3_IPV6,
            _ if O::IS_IPV6 => BPF_F_ADJ_ROOM_DECAP_L3_IPV4,
            _ => 0,
        });
        if self.segment_size() > 0 {
            flags |= u64::from(BPF_F_ADJ_ROOM_FIXED_GSO) | OUT_OF_UDP;
        }
        let less = -(overhead::<O>() as i32);
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        let rc = unsafe { bpf_skb_adjust_room(self.skb(), less, BPF_ADJ_ROOM_MAC, flags) };
        if rc != 0 {
            if TEST.load() == 1 {
                self.note(note::FRAME, self.noted(note::FRAME) | note::DECAP_REFUSED);
            }
            return false;
        }
        self.note(note::KIND, note::INSIDE);
        self.note(note::VNI, tunnel.vni);
        self.note(note::REMOTE, u32::from_be_bytes(unmapped(&tunnel.remote)));
        self.note(note::SEGMENTS, segments);
        true
    }

    #[inline(always)]
    fn is_decapsulated(&self) -> bool {
        if TEST.load() == 1 {
            return self.noted(note::FRAME) & note::WAS_DECAPSULATED != 0;
        }
        self.noted(note::KIND) | 2 == note::UNTAGGED
    }

    #[inline(always)]
    fn note_tagged(&mut self, tunnel: &Tunnel) {
        notes::tunnel(tunnel.vni, u32::from_be_bytes(unmapped(&tunnel.remote)));
        notes::frame(self);
    }

    #[inline(always)]
    fn note_untagged(&mut self, tunnel: &Tunnel) {
        self.note(note::KIND, note::UNTAGGED);
        self.note(note::VNI, tunnel.vni);
        self.note(note::REMOTE, u32::from_be_bytes(unmapped(&tunnel.remote)));
    }

    #[inline(always)]
    fn is_untagged(&self) -> bool {
        self.noted(note::KIND) == note::UNTAGGED
    }

    #[inline(always)]
    fn set_hash(&mut self, hash: u32) {
        // SAFETY: the helper takes a number.
        unsafe { bpf_set_hash(self.skb(), hash) };
    }

    #[inline(always)]
    fn neighbour(&self, from: u32, way: &RouteQuery, interface: u32) -> Option<[u32; 3]> {
        routes::next_hop(self.alias().ctx, from, way, interface)
    }

    #[inline(always)]
    fn note_departure(&mut self, vni: u32, remote: u32) {
        self.note(note::VNI, vni);
        self.note(note::REMOTE, remote);
    }

    #[inline(always)]
    fn noted_departure(&self) -> (u32, u32) {
        (self.noted(note::VNI), self.noted(note::REMOTE))
    }

    #[inline(always)]
    fn push_for_wireguard(&mut self, ethertype: u16) -> bool {
        notes::tunnel(self.noted(note::VNI), self.noted(note::REMOTE));
        let room = OVERHEAD as i32;
        // Only GSO needs to know of the tunnel. Told of it, the kernel refuses a packet that is in
        // one already, such as a task's own.
        let is_pushed = if self.segment_size() != 0 {
            self.adjust_room(room, IN_VXLAN | u64::from(BPF_F_ADJ_ROOM_ENCAP_L3_IPV4))
        } else if ethertype == ETHERTYPE_IPV6 {
            self.adjust_room(room + IPV6_MORE, 0) && self.change_family(ETHERTYPE_IPV4)
        } else {
            self.adjust_room(room, 0)
        };
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        is_pushed && unsafe { bpf_skb_change_type(self.skb(), PACKET_OTHERHOST) } == 0
    }

    #[inline(always)]
    fn pop_decrypted(&mut self, tunnel: &Tunnel, ethertype: u16) -> bool {
        let room = OVERHEAD as i32;
        // Before Linux 6.3, no flag of `bpf_skb_adjust_room` changes the packet's family.
        let is_popped = match ethertype {
            ETHERTYPE_IPV6 => {
                self.change_family(ETHERTYPE_IPV6) && self.adjust_room(-room - IPV6_MORE, 0)
            }
            _ => self.adjust_room(-room, 0),
        };
        if is_popped {
            self.note(note::KIND, note::DECRYPTED);
            self.note(note::VNI, tunnel.vni);
            self.note(note::REMOTE, u32::from_be_bytes(unmapped(&tunnel.remote)));
        }
        is_popped
    }

    #[inline(always)]
    fn is_decrypted(&self) -> bool {
        if TEST.load() == 1 {
            return self.noted(note::FRAME) & note::WAS_DECRYPTED != 0;
        }
        self.noted(note::KIND) == note::DECRYPTED
    }

    #[inline(always)]
    fn segment_size(&self) -> u32 {
        // SAFETY: the context is valid as long as the program runs.
        unsafe { (*self.ctx.skb.skb).gso_size }
    }

    #[inline(always)]
    fn reply_route<F: Family>(&self, from: u32) -> u32 {
        if TEST.load() == 1 {
            return self.noted(note::INTERFACE);
        }
        if self.has_other_routes::<F>() { ask_routes::<F>(self.alias(), from, true) } else { 0 }
    }

    #[inline(always)]
    fn egress_route<F: Family>(&self, from: u32) -> u32 {
        if TEST.load() == 1 {
            return self.noted(note::INTERFACE);
        }
        match ask_routes::<F>(self.alias(), from, false) {
            0 if self.has_other_routes::<F>() => NO_ROUTE,
            interface => interface,
        }
    }

    #[inline(always)]
    fn route_to(&self, destination: &Address, from: u32) -> u32 {
        if TEST.load() == 1 {
            return self.noted(note::INTERFACE);
        }
        route_to(self.alias().ctx, destination, from)
    }

    #[inline(always)]
    fn tunnel_route(&self, node: &Address, config: &Config) -> u32 {
        if TEST.load() == 1 {
            return self.noted(note::INTERFACE);
        }
        route_to_node(self.alias().ctx, node, config)
    }

    #[inline(always)]
    fn push_ethernet(&mut self) -> bool {
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        unsafe { bpf_skb_change_head(self.skb(), eth::BYTES, 0) == 0 }
    }

    #[inline(always)]
    fn resize(&mut self, bytes: u32) -> bool {
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        is_done(BPF_FUNC_skb_change_tail, unsafe { bpf_skb_change_tail(self.skb(), bytes, 0) })
    }

    #[inline(always)]
    fn has_tcp_socket<F: Family>(&self) -> bool {
        // Addresses and ports are adjacent in the packet, as in `struct bpf_sock_tuple`.
        match F::IS_IPV6 {
            true => self.finds_socket::<36>(V6::TRANSPORT - 32),
            false => self.finds_socket::<12>(V4::TRANSPORT - 8),
        }
    }

    #[inline(always)]
    fn has_socket_in<F: Family>(&self, namespace: i32, ip: &Ip<F>, state: SocketState) -> bool {
        let ports = (u32::from(ip.source_port) << 16 | u32::from(ip.destination_port)).to_be();
        let ends = [F::wide(ip.source), F::wide(ip.destination)];
        let found = if F::IS_IPV6 {
            self.socket_state(namespace, Tuple { ends: [words(&ends[0]), words(&ends[1])], ports })
        } else {
            let ends = [unmapped(&ends[0]), unmapped(&ends[1])].map(u32::from_ne_bytes);
            self.socket_state(namespace, Tuple { ends, ports })
        };
        match state {
            SocketState::Listening => found == BPF_TCP_LISTEN,
            SocketState::Established => found == BPF_TCP_ESTABLISHED,
        }
    }
}

impl Skb {
    /// Adds or removes bytes behind the Ethernet header.
    #[inline(always)]
    fn adjust_room(&mut self, bytes: i32, flags: u64) -> bool {
        // SAFETY: no reference into the packet outlives the exclusive borrow of `self`.
        let rc = unsafe { bpf_skb_adjust_room(self.skb(), bytes, BPF_ADJ_ROOM_MAC, flags) };
        is_done(BPF_FUNC_skb_adjust_room, rc)
    }

    /// The same packet, by value: a reference would keep this one on the stack.
    #[inline(always)]
    pub fn alias(&self) -> Self {
        Self { ctx: TcContext::new(self.skb()) }
    }
}

/// Whether a helper did what it was asked; a refusal is noted.
#[inline(always)]
fn is_done(helper: u32, rc: i64) -> bool {
    if rc != 0 {
        notes::refused(helper, rc as i32);
    }
    rc == 0
}
