//! The map of the host's IPsec policies.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Instant;

use aya::maps::MapData;
use aya::maps::lpm_trie::{Key, LpmTrie};
use parking_lot::Mutex;
use shoal_datapath::abi::{Address, IpsecRules, maps::IPSEC_POLICIES};
use shoal_routing::ipsec::Table;

use crate::bpf_maps::maps::{failed, gone, open_in};
use crate::bpf_maps::own_ports::Shortage;
use crate::error::Error;
use crate::host::ipsec::dropped_without_keys;
use crate::options::Options;

/// `IPSEC_POLICIES`, with a copy of what it holds.
pub(crate) struct IpsecPolicies {
    map: Mutex<LpmTrie<MapData, Address, IpsecRules>>,
    table: Mutex<Table>,
    /// The inbound policies, which only the kernel applies.
    inbound: Mutex<Table>,
    /// This node's end of the tunnel.
    own: SocketAddr,
    /// Watches what the guard has dropped, and what the kernel has.
    losses: Mutex<[Shortage; 2]>,
}

impl IpsecPolicies {
    pub(crate) fn open(pins: &Path, options: &Options) -> Result<Self, Error> {
        let own = SocketAddr::new(options.data_path_addr, options.vxlan_port);
        Ok(Self {
            map: Mutex::new(open_in(pins, IPSEC_POLICIES)?),
            table: Mutex::default(),
            inbound: Mutex::default(),
            own,
            losses: Mutex::default(),
        })
    }

    /// Writes the new entries before it removes the old ones, so that no network loses its rules.
    pub(crate) fn replace(&self, [table, inbound]: [Table; 2]) -> Result<(), Error> {
        let mut map = self.map.lock();
        let held: Vec<_> = map.keys().collect::<Result<_, _>>().map_err(failed(IPSEC_POLICIES))?;
        for ((length, address), rules) in table.entries() {
            map.insert(&Key::new(*length, *address), rules, 0).map_err(failed(IPSEC_POLICIES))?;
        }
        for key in
            held.iter().filter(|it| !table.entries().contains_key(&(it.prefix_len(), it.data())))
        {
            gone(map.remove(key), IPSEC_POLICIES)?;
        }
        *self.table.lock() = table;
        *self.inbound.lock() = inbound;
        Ok(())
    }

    /// What the policies have cost within the last ten minutes.
    ///
    /// * `guarded` - the packets that the guard has dropped.
    pub(crate) fn warnings(&self, guarded: u64) -> Vec<String> {
        const TEXTS: [&str; 2] = [
            "it has dropped packets that an IPsec policy of its host covers: `shoal trace --drops` \
             there shows them (ipsec_cleartext); exempt them, or use a VPN with its own interface",
            "its host has dropped packets because an IPsec policy had no security association, \
             which cuts off the nodes that it covers: check `ip xfrm state` and the IKE daemon",
        ];
        let (has_policies, now) = (self.need_guard(), Instant::now());
        let counts = [guarded, dropped_without_keys().unwrap_or(0)];
        let mut losses = self.losses.lock();
        let is_due = |at: &usize| losses[*at].is_recent(counts[*at], now) && has_policies;
        (0..TEXTS.len()).filter(is_due).map(|at| TEXTS[at].to_owned()).collect()
    }

    pub(crate) fn need_guard(&self) -> bool {
        !self.table.lock().is_empty()
    }

    /// Whether the tunnel to the node at this address must pass through the kernel's IPsec.
    pub(crate) fn cover(&self, peer: IpAddr) -> bool {
        self.table.lock().covers(self.own.ip(), SocketAddr::new(peer, self.own.port()))
    }

    /// Whether the kernel's IPsec checks the source of that node's packets, in place of the uplink.
    pub(crate) fn authenticate(&self, peer: IpAddr) -> bool {
        self.cover(peer) && self.inbound.lock().covers(peer, self.own)
    }
}
