//! The map of the host's IPsec policies.

use std::net::{IpAddr, SocketAddr};

use aya::Ebpf;
use aya::maps::MapData;
use aya::maps::lpm_trie::{Key, LpmTrie};
use parking_lot::Mutex;
use shoal_datapath::abi::{Address, IpsecRules, maps::IPSEC_POLICIES};
use shoal_routing::ipsec::Table;

use crate::bpf_maps::maps::{failed, gone, take};
use crate::error::Error;
use crate::options::Options;

/// `IPSEC_POLICIES`, with a copy of what it holds.
pub(crate) struct IpsecPolicies {
    map: Mutex<LpmTrie<MapData, Address, IpsecRules>>,
    table: Mutex<Table>,
    /// The inbound policies, which only the kernel applies.
    inbound: Mutex<Table>,
    /// This node's end of the tunnel.
    own: SocketAddr,
}

impl IpsecPolicies {
    pub(crate) fn take(ebpf: &mut Ebpf, options: &Options) -> Result<Self, Error> {
        let own = SocketAddr::new(options.data_path_addr, options.vxlan_port);
        Ok(Self {
            map: Mutex::new(take(ebpf, IPSEC_POLICIES)?),
            table: Mutex::default(),
            inbound: Mutex::default(),
            own,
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
