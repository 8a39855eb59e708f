//! Lets aya copy the map keys and values as plain bytes; only with the feature `user`.
#![allow(unsafe_code, reason = "aya's marker for plain bytes is an unsafe trait")]

use aya::maps::lpm_trie::Key;

use crate::abi::{
    Account, AddressLink, Backend, Binding, BoundKey, CachedEndpoint, CallKey, Client, Config,
    Connections, Cookies, Counter, Endpoint, EndpointKey, Flow, FlowKey, FlowLogState, FlowRecord,
    FlowSet, FlowShape, Forwarder, FragmentKey, Frontend, Guard, InterfaceKey, IpsecRules, Limit,
    NextHop, Node, Peer, PeerKey, Published, Ring, RuleBytes, RuleKey, Run, Slot, SnatEntry,
    SnatFlow, SnatKey, Splice, TaskKey, Uplink,
};
use crate::steering::TaskAddresses;
use crate::trace::Filter;

macro_rules! plain_bytes {
    ($($type:ty),+ $(,)?) => {
        $(
            // SAFETY: `repr(C)` of integers and byte arrays; the size asserted beside the type
            // leaves no room for implicit padding, and every bit pattern is a value.
            unsafe impl aya::Pod for $type {}
        )+
    };
}

// SAFETY: as above: nothing but slots.
unsafe impl<const SIZE: usize> aya::Pod for Ring<SIZE> {}

plain_bytes!(
    Account,
    AddressLink,
    Backend,
    Binding,
    BoundKey,
    CachedEndpoint,
    CallKey,
    Client,
    Config,
    Connections,
    Cookies,
    Counter,
    Endpoint,
    EndpointKey,
    Filter,
    Flow,
    FlowKey,
    FlowLogState,
    FlowRecord,
    FlowSet,
    FlowShape,
    Forwarder,
    FragmentKey,
    Frontend,
    Guard,
    InterfaceKey,
    IpsecRules,
    Limit,
    NextHop,
    Node,
    RuleKey,
    Run,
    SnatEntry,
    SnatFlow,
    SnatKey,
    Peer,
    PeerKey,
    Published,
    Slot,
    Splice,
    TaskAddresses,
    TaskKey,
    Uplink,
);

impl FlowRecord {
    /// Reads an item of the ring buffer; `None` if it has another size.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        // SAFETY: there are enough bytes, and every bit pattern is a value.
        (bytes.len() == size_of::<Self>())
            .then(|| unsafe { bytes.as_ptr().cast::<Self>().read_unaligned() })
    }
}

impl RuleKey {
    /// The key as aya's tries take it.
    #[must_use]
    pub fn in_trie(self) -> Key<RuleBytes> {
        let mut data = [0; _];
        data[4..12].copy_from_slice(&self.set.to_ne_bytes());
        data[12..].copy_from_slice(&self.prefix);
        Key::new(self.bits, data)
    }

    /// The reverse.
    #[must_use]
    pub fn from_trie(key: &Key<RuleBytes>) -> Self {
        let [_, _, _, _, a, b, c, d, e, f, g, h, prefix @ ..] = key.data();
        let set = u64::from_ne_bytes([a, b, c, d, e, f, g, h]);
        Self { bits: key.prefix_len(), pad: 0, set, prefix }
    }
}
