//! The program inside a flooded task, which has its kernel create a connection from a cookie.
//!
//! It runs last on the task's side of the ingress veth, and trusts the host's
//! [mark](crate::abi::COOKIE_MARK). A server whose accept queue is full drops the segment, and the
//! retransmission has a flow and so no mark. Marked segments are therefore remembered.

use crate::{
    Rewritable,
    cookie::format::offer_in,
    hash::flow_hash,
    respond::segment,
    wire::ip::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Family, Ip, V4, V6},
    wire::options::{Offer, Options, Stamps},
    wire::packet::ethertype,
    wire::protocol::Protocol,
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

    /// Has the segment complete a handshake with its port's listener, unless it has a connection.
    fn accept<F: Family>(&self, ip: &Ip<F>, offer: Offer, stamps: Stamps);
}

/// Looks at a packet for a task, and changes none of its bytes.
#[inline(always)]
pub fn accept_tc<P: Rewritable, T: Acceptor>(packet: &mut P, is_marked: bool, task: &T) {
    match ethertype(packet) {
        ETHERTYPE_IPV4 => look::<V4, _, _>(packet, is_marked, task),
        ETHERTYPE_IPV6 => look::<V6, _, _>(packet, is_marked, task),
        _ => {}
    }
}

#[inline(always)]
fn look<F: Family, P: Rewritable, T: Acceptor>(packet: &P, is_marked: bool, task: &T) {
    let Ok(ip @ Ip { protocol: Protocol::Tcp, .. }) = F::parse(packet) else { return };
    let (header, _) = segment::read::<F, _>(packet);
    let numbers = u64::from(header.sequence) << 32 | u64::from(header.acknowledged);
    let keyed = u128::from(task.secret()) << 64 | u128::from(numbers);
    let hash = flow_hash([&keyed.to_le_bytes(), &F::wide(ip.source)], ip.ports().into());
    if is_marked {
        task.remember(hash);
    } else if !task.remembers(hash) {
        return;
    }
    let mut options = Options::NONE;
    if options.load::<F, _>(packet) {
        task.parse_options(&mut options);
    }
    let offer = offer_in(header.acknowledged);
    let mss = if F::IS_IPV6 { offer.mss.max(IPV6_MSS) } else { offer.mss };
    task.accept(&ip, Offer { mss, ..offer }, options.stamps);
}
