//! The program inside a flooded task, which has its kernel create a connection from a cookie.
//!
//! It runs last on the task's side of the ingress veth, and trusts the host's
//! [mark](crate::abi::COOKIE_MARK). A server whose accept queue is full drops the segment, and the
//! retransmission has a flow and so no mark. Marked segments are therefore remembered.
//!
//! On another CPU, a client's first data can overtake the marked ACK that has opened its flow. The
//! listener would reset it. Unmarked data for a listener is therefore dropped once. When it is
//! retransmitted, the connection exists, or the reset is right.

use crate::{
    Rewritable,
    cookie::format::offer_in,
    hash::flow_hash,
    respond::segment,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6},
    wire::options::{Offer, Options, Stamps},
    wire::packet::ethertype,
    wire::protocol::{ACK, FIN, Protocol, RST, SYN},
};

/// The program calls a helper of this number in place of the kernel function
/// `bpf_sk_assign_tcp_reqsk`, which the BPF linker cannot declare.
pub const ASSIGN_PLACEHOLDER: u32 = 0x00c0_0c1e;

/// The smallest MSS that the kernel takes for a connection of IPv6.
const IPV6_MSS: u16 = 1_220;

/// The task that a packet is in.
pub trait Acceptor {
    /// A key that only this node knows.
    fn secret(&self) -> u64;

    /// Remembers a segment's hash, until another takes its place.
    fn remember(&self, hash: u64);

    /// Whether it is remembered.
    fn remembers(&self, hash: u64) -> bool;

    /// See [`Options::parse`].
    fn parse_options(&self, options: &mut Options);

    /// Whether the segment has no connection, and its port has a listener.
    fn is_for_listener<F: Family>(&self, ip: &Ip<F>) -> bool;

    /// Has the segment complete a handshake with its port's listener, unless it has a connection.
    fn accept<F: Family>(&self, ip: &Ip<F>, offer: Offer, stamps: Stamps);
}

/// Looks at a packet for a task, and changes none of its bytes. Returns whether it may pass.
#[inline(always)]
pub fn accept_tc<P: Rewritable, T: Acceptor>(packet: &mut P, is_marked: bool, task: &T) -> bool {
    match ethertype(packet) {
        ETHERTYPE_IPV4 => look::<V4, _, _>(packet, is_marked, task),
        ETHERTYPE_IPV6 => look::<V6, _, _>(packet, is_marked, task),
        _ => true,
    }
}

#[inline(always)]
fn look<F: Family, P: Rewritable, T: Acceptor>(packet: &P, is_marked: bool, task: &T) -> bool {
    let Ok(ip @ Ip { protocol: Protocol::Tcp, .. }) = F::parse(packet) else { return true };
    let (header, header_bytes) = segment::read::<F, _>(packet);
    let numbers = u64::from(header.sequence) << 32 | u64::from(header.acknowledged);
    let keyed = u128::from(task.secret()) << 64 | u128::from(numbers);
    let hash = flow_hash([&keyed.to_le_bytes(), &F::wide(ip.source)], ip.ports().into());
    if is_marked {
        task.remember(hash);
    } else if !task.remembers(hash) {
        let has_data = ip.length > F::HEADER + header_bytes || header.flags & FIN != 0;
        let may_be_early = has_data
            && header.flags & (SYN | ACK | RST) == ACK
            && task.is_for_listener(&ip)
            && !task.remembers(!hash);
        if may_be_early {
            // Under another hash, so that its retransmission does not pass for a marked one's.
            task.remember(!hash);
        }
        return !may_be_early;
    }
    let mut options = Options::NONE;
    if options.load::<F, _>(packet) {
        task.parse_options(&mut options);
    }
    let offer = offer_in(header.acknowledged);
    let mss = if F::IS_IPV6 { offer.mss.max(IPV6_MSS) } else { offer.mss };
    task.accept(&ip, Offer { mss, ..offer }, options.stamps);
    true
}
