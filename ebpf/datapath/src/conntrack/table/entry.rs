//! Keys and values as the words in which CPUs share them.

use super::set::{Set, Way};
use crate::{
    abi::{Address, Flow, FlowEntry, FlowKey},
    conntrack::state::FlowState,
    hash::halves,
    word::Word,
};

/// The word of a value that has its ports, its ingress node and its state.
pub(super) const STATE: usize = 2;

const _: () = assert!(cfg!(target_endian = "little"));

/// A change of a flow's state or ingress node, as the operands of a compare-and-swap.
#[derive(Clone, Copy, Debug)]
pub struct Change {
    /// The word before.
    pub old: u64,
    /// The word after.
    pub new: u64,
}

impl Change {
    /// From one copy of a flow to another.
    #[inline(always)]
    #[must_use]
    pub fn between(old: &Flow, new: &Flow) -> Self {
        Self { old: value_words(old)[STATE], new: value_words(new)[STATE] }
    }
}

#[inline(always)]
pub(super) fn key_words(key: &FlowKey) -> [u64; 5] {
    let ([a, b], [c, d]) = (halves(&key.client), halves(&key.task));
    let ports = u64::from(key.client_port) | u64::from(key.task_port) << 16;
    [a, b, c, d, ports | u64::from(key.protocol) << 32]
}

#[inline(always)]
fn value_words(flow: &Flow) -> [u64; 3] {
    let [high, low] = halves(&flow.frontend);
    let rest = u64::from(flow.frontend_port)
        | u64::from(flow.node) << 16
        | u64::from(flow.client_port) << 32
        | u64::from(flow.client_end) << 48
        | u64::from(flow.task_end) << 56;
    [high, low, rest]
}

#[inline(always)]
pub(super) const fn state_in(word: u64) -> FlowState {
    FlowState::from_bytes(quarter(word, 3).to_le_bytes())
}

/// The same word with another state.
#[inline(always)]
pub(super) const fn with_state(word: u64, state: FlowState) -> u64 {
    word << 16 >> 16 | (u16::from_le_bytes(state.to_bytes()) as u64) << 48
}

/// Copies a value. The result depends on every load, for [`Set::after`].
#[inline(always)]
pub(super) fn load([high, low, rest]: &[impl Word<u64>; 3], into: &mut Flow) -> u64 {
    let (high, low, rest) = (high.get(), low.get(), rest.get());
    let [client_end, task_end] = state_in(rest).to_bytes();
    *into = Flow {
        frontend: address(high, low),
        frontend_port: quarter(rest, 0),
        node: quarter(rest, 1),
        client_port: quarter(rest, 2),
        client_end,
        task_end,
    };
    high | low | rest
}

/// Copies an entry, which another CPU may be writing.
#[inline(always)]
pub(super) fn read<S: Set>(set: &S, way: Way, into: &mut FlowEntry) {
    let (value, [a, b, c, d, rest]) = set.entry(way);
    load(value, &mut into.flow);
    into.key.client = address(a.get(), b.get());
    into.key.task = address(c.get(), d.get());
    let rest = rest.get();
    (into.key.client_port, into.key.task_port) = (quarter(rest, 0), quarter(rest, 1));
    into.key.protocol = (rest >> 32) as u32;
}

/// Writes an entry, which must be hidden.
#[inline(always)]
pub(super) fn write<S: Set>(set: &S, way: Way, key: &FlowKey, flow: &Flow) {
    let (value, held) = set.entry(way);
    value.iter().zip(value_words(flow)).for_each(|(word, new)| word.set(new));
    held.iter().zip(key_words(key)).for_each(|(word, new)| word.set(new));
}

#[inline(always)]
const fn quarter(word: u64, which: u32) -> u16 {
    (word >> (16 * which) & 0xffff) as u16
}

#[inline(always)]
fn address(first: u64, second: u64) -> Address {
    (u128::from(second) << 64 | u128::from(first)).to_le_bytes()
}
