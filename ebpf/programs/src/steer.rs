//! The entry points of the programs inside tasks. They bind [`shoal_datapath::steering`] to the
//! task's sockets and to two maps. No decision is made here.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

mod panic;
mod socket_buffer;

use core::ptr::{from_ref, null_mut};

use aya_ebpf::{
    Global,
    bindings::{
        __sk_buff, BPF_NOEXIST, BPF_SK_STORAGE_GET_F_CREATE, BPF_TCP_LISTEN, TC_ACT_SHOT,
        TC_ACT_UNSPEC, bpf_sock_tuple,
    },
    btf_maps::{LruHashMap, SkStorage},
    helpers::{
        bpf_sk_lookup_tcp, bpf_sk_lookup_udp, bpf_sk_release, bpf_sk_storage_get,
        bpf_skc_lookup_tcp,
    },
    macros::{btf_map, classifier},
    programs::TcContext,
};
use shoal_datapath::{
    Verdict,
    abi::Address,
    steering::nat64::{self, Clients, PseudoFlow, RealEnds},
    steering::{Receiver, Sockets, TaskAddresses, redirect},
    wire::ip::{Family, unmapped},
    wire::protocol::Protocol,
};
use socket_buffer::{CURRENT_NETNS, Skb};

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

/// The daemon sets it. Each constant has a value of its own, or the compiler would merge them.
#[unsafe(no_mangle)]
static SECRET: Global<u64> = Global::new(1);
/// The daemon sets them for each task.
#[unsafe(no_mangle)]
static ADDRESSES: Global<TaskAddresses> =
    Global::new(TaskAddresses { ipv6: [0; 16], hostname6: [0; 16], ipv4: 2, hostname: 3 });

#[btf_map]
static NAT64_RECENT: LruHashMap<PseudoFlow, RealEnds, 32_768> = LruHashMap::new();
#[btf_map]
static NAT64_SOCKETS: SkStorage<RealEnds> = SkStorage::new();

/// The bytes of a lookup's tuple: two addresses and two ports.
const TUPLE_V4: u32 = 12;
const TUPLE_V6: u32 = 36;

/// The task that a packet is in.
struct Task(*mut __sk_buff);

#[repr(C, align(8))]
struct Tuple<A> {
    ends: [A; 2],
    ports: u32,
}

impl Task {
    #[inline(always)]
    fn look_up<A>(&self, protocol: Protocol, tuple: &Tuple<A>, bytes: u32) -> Receiver {
        let (skb, tuple) = (self.0.cast(), from_ref(tuple).cast_mut().cast::<bpf_sock_tuple>());
        // SAFETY: the helpers only read so many bytes of the tuple, and the reference is released.
        unsafe {
            let (socket, is_connection) = if protocol == Protocol::Tcp {
                let socket = bpf_skc_lookup_tcp(skb, tuple, bytes, CURRENT_NETNS, 0);
                (socket, !socket.is_null() && (*socket).state != BPF_TCP_LISTEN)
            } else {
                (bpf_sk_lookup_udp(skb, tuple, bytes, CURRENT_NETNS, 0), false)
            };
            if socket.is_null() {
                return Receiver::None;
            }
            bpf_sk_release(socket.cast());
            if is_connection { Receiver::Connection } else { Receiver::Listener }
        }
    }
}

impl Sockets for Task {
    #[inline(always)]
    fn receiver<F: Family>(&self, protocol: Protocol, ends: [&Address; 2], ports: u32) -> Receiver {
        let ([source, destination], ports) = (ends, ports.to_be());
        if F::IS_IPV6 {
            self.look_up(protocol, &Tuple { ends: [*source, *destination], ports }, TUPLE_V6)
        } else {
            let ends = [unmapped(source), unmapped(destination)];
            self.look_up(protocol, &Tuple { ends, ports }, TUPLE_V4)
        }
    }
}

impl Clients for Task {
    #[inline(always)]
    fn secret(&self) -> u64 {
        SECRET.load()
    }

    #[inline(always)]
    fn recent(&self, flow: &PseudoFlow) -> Option<&RealEnds> {
        // SAFETY: an entry is never changed.
        unsafe { NAT64_RECENT.get(flow) }
    }

    #[inline(always)]
    fn remember(&self, flow: &PseudoFlow, ends: &RealEnds) {
        // The caller reads the entry again.
        let _ = NAT64_RECENT.insert(flow, ends, BPF_NOEXIST.into());
    }

    #[inline(always)]
    fn of_connection(&self, flow: &PseudoFlow, new: Option<&RealEnds>) -> Option<&RealEnds> {
        let (map, tuple) = (from_ref(&NAT64_SOCKETS).cast_mut(), from_ref(flow).cast_mut());
        // SAFETY: the helpers only read the tuple and the value, and the reference is released. The
        // kernel frees a socket's storage only after the program has ended.
        unsafe {
            let socket = bpf_sk_lookup_tcp(self.0.cast(), tuple.cast(), TUPLE_V4, CURRENT_NETNS, 0);
            if socket.is_null() {
                return None;
            }
            let stored = match new {
                _ if (*socket).state == BPF_TCP_LISTEN => null_mut(),
                Some(new) => {
                    let (new, flags) = (from_ref(new).cast_mut(), BPF_SK_STORAGE_GET_F_CREATE);
                    bpf_sk_storage_get(map.cast(), socket.cast(), new.cast(), flags.into())
                }
                None => bpf_sk_storage_get(map.cast(), socket.cast(), null_mut(), 0),
            };
            bpf_sk_release(socket.cast());
            stored.cast::<RealEnds>().as_ref()
        }
    }
}

#[inline(always)]
fn run(ctx: TcContext, decide: impl FnOnce(&mut Skb, &TaskAddresses, &Task) -> Verdict) -> i32 {
    let mut skb = Skb { ctx };
    let task = Task(skb.skb());
    if decide(&mut skb, &ADDRESSES.load(), &task) == Verdict::DROP {
        TC_ACT_SHOT
    } else {
        TC_ACT_UNSPEC
    }
}

#[classifier]
pub fn nat64_in_tc(ctx: TcContext) -> i32 {
    run(ctx, nat64::nat64_in_tc)
}

#[classifier]
pub fn nat64_out_tc(ctx: TcContext) -> i32 {
    run(ctx, nat64::nat64_out_tc)
}

#[classifier]
pub fn steer_in_tc(ctx: TcContext) -> i32 {
    run(ctx, redirect::steer_in_tc)
}

#[classifier]
pub fn steer_out_tc(ctx: TcContext) -> i32 {
    run(ctx, |skb, own, _| redirect::steer_out_tc(skb, own))
}
