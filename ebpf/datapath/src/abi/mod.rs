//! The bytes that kernel and user share: map keys, map values and their fixed sizes.
//!
//! Everything here is `repr(C)`, has no implicit padding and has its size asserted at compile
//! time. Addresses are 16 bytes in network order, IPv4 as `::ffff:a.b.c.d`. A field is in host
//! order unless its doc says otherwise. What this module does not hold: any decision.
//!
//! `tidy` keeps a hash of this module beside [`ABI_VERSION`]: whoever edits one looks at the other.

mod bypass;
mod connections;
mod cookies;
mod destinations;
mod encryption;
mod external;
mod flow_sets;
mod flows;
mod frontends;
mod ipsec;
mod limits;
mod names;
mod own_node;
mod policy;
mod rings;
mod runs;
mod search;
mod sizes;
mod stages;
mod wire;

pub use self::{
    bypass::*, connections::*, cookies::*, destinations::*, encryption::*, external::*,
    flow_sets::*, flows::*, frontends::*, ipsec::*, limits::*, names::*, own_node::*, policy::*,
    rings::*, runs::*, search::*, sizes::*, stages::*, wire::*,
};

/// Grows with every change to this module; kept in [`Config::abi`] so that a daemon recognises the
/// maps of another release.
pub const ABI_VERSION: u32 = 63;

const _: () = {
    assert!(size_of::<Frontend>() == 12);
    assert!(size_of::<BoundKey>() == 24);
    assert!(size_of::<Limit>() == 24);
    assert!(size_of::<AddressLink>() == 40);
    assert!(size_of::<Published>() == 40);
    assert!(size_of::<Uplink>() == 40);
    assert!(8 * size_of::<Client>() == Client::BITS as usize);
    assert!(size_of::<Slot>() == 8);
    assert!((1 + PREVIOUS_OWNERS) * BACKEND_BITS as usize <= Slot::FLAG_SHIFT as usize);
    assert!(size_of::<Backend>() == 40);
    assert!(size_of::<Message>() == 16);
    assert!(size_of::<Node>() == 44);
    assert!(size_of::<NextHop>() == 56);
    assert!(size_of::<Run>() == 160);
    assert!(size_of::<Endpoint>() == 48);
    assert!(size_of::<CachedEndpoint>() == 56);
    assert!(size_of::<PeerKey>() == 24);
    assert!(size_of::<Peer>() == 8);
    assert!(size_of::<EndpointKey>() == 8);
    assert!(size_of::<FlowKey>() == 40);
    assert!(size_of::<Flow>() == 24);
    assert!(size_of::<FlowEntry>() == 64);
    assert!(size_of::<FlowSet>() == 1_024);
    assert!(size_of::<FlowShape>() == 88);
    assert!(size_of::<FragmentKey>() == 40);
    assert!(size_of::<SnatKey>() == 24);
    assert!(size_of::<SnatEntry>() == 32);
    assert!(size_of::<SnatFlow>() == 32);
    assert!(size_of::<Forwarder>() == 72);
    assert!(size_of::<Binding>() == 80);
    assert!(size_of::<Account>() == 144);
    assert!(size_of::<Splice>() == 40);
    assert!(size_of::<Cookies>() == 40);
    assert!(size_of::<IpsecRules>() == 1_728);
    assert!(size_of::<Rejection>() == 8);
    assert!(crate::Reason::ALL.len() <= COUNTERS_MAX as usize);
    assert!(size_of::<Config>() == 96);
    assert!(size_of::<Request>() == 20);
    assert!(size_of::<Counter>() == 16);
    assert!(size_of::<Connections>() == 160);
    assert!(size_of::<FlowRecord>() == 80);
    assert!(size_of::<FlowLogState>() == 8);
    assert!(size_of::<Guard>() == 24);
    assert!(size_of::<RuleKey>() == 32);
    assert!(size_of::<CallKey>() == 32);
};
