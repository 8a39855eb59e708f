//! The entry point of the program inside a flooded task. It binds
//! [`shoal_datapath::cookie::accept`] to the task's sockets. No decision is made here.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

mod panic;
mod socket_buffer;
mod tcp_options;

use core::ffi::c_void;

use aya_ebpf::{
    Global,
    bindings::{__sk_buff, BPF_TCP_LISTEN, TC_ACT_SHOT, TC_ACT_UNSPEC},
    btf_maps::Array,
    helpers::{bpf_sk_release, bpf_skc_lookup_tcp, bpf_skc_to_tcp_sock},
    macros::{btf_map, classifier},
    programs::TcContext,
};
use shoal_datapath::{
    abi::COOKIE_MARK,
    cookie::SCALE,
    cookie::accept::{self, ASSIGN_PLACEHOLDER, Acceptor},
    wire::ip::{Family, Ip, unmapped},
    wire::options::{Offer, Options, Stamps},
};
use socket_buffer::{CURRENT_NETNS, Skb};

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

/// The daemon sets it.
#[unsafe(no_mangle)]
static SECRET: Global<u64> = Global::new(1);

const ADMITTED_MAX: usize = 4_096;

#[btf_map]
static ADMITTED: Array<u64, ADMITTED_MAX> = Array::new();

/// The kernel's `struct bpf_tcp_req_attrs`.
#[repr(C, align(4))]
struct Attributes {
    rcv_tsval: u32,
    rcv_tsecr: u32,
    mss: u16,
    rcv_wscale: u8,
    snd_wscale: u8,
    ecn_ok: u8,
    wscale_ok: u8,
    sack_ok: u8,
    tstamp_ok: u8,
    /// `usec_ts_ok` and three reserved bytes.
    rest: u32,
}

/// The type of `bpf_sk_assign_tcp_reqsk`.
type Assign = unsafe extern "C" fn(*mut __sk_buff, *mut c_void, *const Attributes, u32) -> i32;

/// The kernel's `struct bpf_sock_tuple`.
#[repr(C, align(8))]
struct Tuple<A> {
    ends: [A; 2],
    ports: u32,
}

/// The task that a packet is in.
struct Task(*mut __sk_buff);

impl Task {
    /// Calls `then` with the segment's socket, if that is a listener. Returns whether it is.
    #[inline(always)]
    fn with_listener<F: Family>(&self, ip: &Ip<F>, then: impl FnOnce(*mut c_void)) -> bool {
        let ports = (u32::from(ip.source_port) << 16 | u32::from(ip.destination_port)).to_be();
        let (source, destination) = (F::wide(ip.source), F::wide(ip.destination));
        if F::IS_IPV6 {
            self.look_up(Tuple { ends: [source, destination], ports }, then)
        } else {
            self.look_up(Tuple { ends: [unmapped(&source), unmapped(&destination)], ports }, then)
        }
    }

    #[inline(always)]
    fn look_up<A>(&self, mut tuple: Tuple<A>, then: impl FnOnce(*mut c_void)) -> bool {
        let (bytes, tuple) = (2 * size_of::<A>() as u32 + 4, (&raw mut tuple).cast());
        // SAFETY: the helpers only read the tuple, and the reference is released.
        unsafe {
            let socket = bpf_skc_lookup_tcp(self.0.cast(), tuple, bytes, CURRENT_NETNS, 0);
            if socket.is_null() {
                return false;
            }
            let is_listener = (*socket).state == BPF_TCP_LISTEN;
            if is_listener {
                then(socket.cast());
            }
            bpf_sk_release(socket.cast());
            is_listener
        }
    }
}

#[inline(always)]
fn index_of(hash: u64) -> u32 {
    (hash % ADMITTED_MAX as u64) as u32
}

impl Acceptor for Task {
    #[inline(always)]
    fn secret(&self) -> u64 {
        SECRET.load()
    }

    #[inline(always)]
    fn remember(&self, hash: u64) {
        if let Some(entry) = ADMITTED.get_ptr_mut(index_of(hash)) {
            // SAFETY: an array's memory stays, and a word is written whole.
            unsafe { *entry = hash };
        }
    }

    #[inline(always)]
    fn remembers(&self, hash: u64) -> bool {
        ADMITTED.get(index_of(hash)) == Some(&hash)
    }

    #[inline(always)]
    fn parse_options(&self, options: &mut Options) {
        tcp_options::parse(options);
    }

    #[inline(always)]
    fn is_for_listener<F: Family>(&self, ip: &Ip<F>) -> bool {
        self.with_listener(ip, |_| {})
    }

    #[inline(always)]
    fn accept<F: Family>(&self, ip: &Ip<F>, offer: Offer, stamps: Stamps) {
        let attributes = Attributes {
            rcv_tsval: stamps.value,
            rcv_tsecr: stamps.echo,
            mss: offer.mss,
            rcv_wscale: if offer.has_scale() { SCALE } else { 0 },
            snd_wscale: if offer.has_scale() { offer.scale } else { 0 },
            ecn_ok: 0,
            wscale_ok: offer.has_scale().into(),
            sack_ok: offer.has_sack.into(),
            tstamp_ok: (stamps.at != 0).into(),
            rest: 0,
        };
        // SAFETY: the socket is held during the call, which only reads the attributes. The daemon
        // replaces the placeholder before it loads the program.
        self.with_listener(ip, |socket| unsafe {
            let listener = bpf_skc_to_tcp_sock(socket.cast());
            if !listener.is_null() {
                let assign = core::mem::transmute::<usize, Assign>(ASSIGN_PLACEHOLDER as usize);
                let bytes = size_of::<Attributes>() as u32;
                assign(self.0, listener.cast(), &raw const attributes, bytes);
            }
        });
    }
}

#[classifier]
pub fn accept_tc(ctx: TcContext) -> i32 {
    let mut skb = Skb { ctx };
    let task = Task(skb.skb());
    // SAFETY: the context is valid as long as the program runs.
    let mark = unsafe { (&raw const (*task.0).tc_index).read_volatile() };
    let passes = accept::accept_tc(&mut skb, mark == u32::from(COOKIE_MARK), &task);
    if passes { TC_ACT_UNSPEC } else { TC_ACT_SHOT }
}
