//! Takeover of the pins that an earlier daemon left, and cleanup after a failed start.
//!
//! Pinned maps of this ABI are used as they are; those of another are put aside while they forward,
//! and both releases share the flows. A first start that fails is undone; a restart that fails
//! leaves what forwards.

use std::fs;
use std::path::Path;

use aya::maps::{Array, MapData, MapInfo};
use shoal_datapath::abi::{
    ABI_VERSION, Account, Binding, Config, Connections, Flow, FlowKey, FlowSet, FlowShape,
    Forwarder, SnatEntry, SnatFlow, SnatKey, Splice, TaskKey, maps,
};
use tracing::warn;

use crate::attach::clsact::clsact_handle;
use crate::attach::links::release;
use crate::attach::xdp::{self, root::NATIVE};
use crate::bpf::pins::Pins;
use crate::bpf_maps::flow_growth;
use crate::error::{Error, LoadError};
use crate::host::host_link::HostLink;
use crate::host::loopback;
use crate::host::net::Net;
use crate::host::reserved_ports;
use crate::options::Options;

/// The maps of flows and their counters, with the bytes of a key and of a value. No plan could fill
/// them again, and a flow that has not the first port that it would get does not come back with its
/// next packet. So they pass from release to release, and one whose entries change their meaning
/// needs a new name.
const FLOW_MAPS: [(&str, [usize; 2]); 16] = [
    // The inner maps, which the next start puts into its own outer ones.
    ("BINDINGS_0", [size_of::<SnatKey>(), size_of::<Binding>()]),
    ("BINDING_KEYS_0", [size_of::<FlowKey>(), size_of::<SnatKey>()]),
    ("SPLICES_0", [size_of::<FlowKey>(), size_of::<Splice>()]),
    ("ACCOUNTS_0", [size_of::<FlowKey>(), size_of::<Account>()]),
    ("ENDED_FLOWS_0", [size_of::<u64>(), size_of::<Account>()]),
    (maps::FORWARDERS, [size_of::<TaskKey>(), size_of::<Forwarder>()]),
    (maps::CLIENTS, [size_of::<u32>(), size_of::<u64>()]),
    (maps::CONNECTIONS, [size_of::<TaskKey>(), size_of::<Connections>()]),
    (maps::FLOW_SETS, [size_of::<u32>(), size_of::<FlowSet>()]),
    (maps::FLOW_SHAPE, [size_of::<u32>(), size_of::<FlowShape>()]),
    (maps::FLOWS, [size_of::<FlowKey>(), size_of::<Flow>()]),
    (maps::FLOWS_UNCONFIRMED, [size_of::<FlowKey>(), size_of::<Flow>()]),
    (maps::SNAT, [size_of::<SnatKey>(), size_of::<SnatEntry>()]),
    (maps::SNAT_UNANSWERED, [size_of::<SnatKey>(), size_of::<SnatEntry>()]),
    (maps::SNAT_PORTS, [size_of::<SnatFlow>(), size_of::<u16>()]),
    (maps::PORT_MARKS, [size_of::<u32>(), size_of::<u64>()]),
];

/// What a start finds.
pub(crate) enum Before {
    /// No packet is forwarded.
    Nothing,
    /// Packets may be forwarded, with this configuration if it is of this release.
    Forwarding(Option<Config>),
}

impl Before {
    /// A clsact filter has no pin that would tell, so maps that were given a plan count as well.
    pub(crate) fn find(pins: &Pins) -> Result<Self, Error> {
        let path = pins.maps().join(maps::CONFIG);
        let config = pinned_config(&path);
        let planned = path.exists() && config.is_none_or(|config| config.node != 0);
        if planned || pins.has_old() || !pins.link_names()?.is_empty() {
            return Ok(Self::Forwarding(config.filter(|config| config.abi == ABI_VERSION)));
        }
        Ok(Self::Nothing)
    }
}

/// Gives the programs that stay their own configuration again.
pub(crate) fn put_back(pins: &Pins, config: Config) {
    let map = open_config(&pins.maps().join(maps::CONFIG));
    if let Some(Err(error)) = map.map(|mut map| map.set(0, &config, 0)) {
        warn!(%error, "failed to restore the running programs' configuration after a failed start");
    }
}

/// Removes what a failed first start made. Tasks' interfaces are none of it: they may be those of a
/// daemon whose pins were lost.
pub(crate) async fn undo(pins: &Pins, options: &Options) {
    let undone = async {
        let net = Net::open().map_err(Error::io("open a netlink socket"))?;
        release_all(&net, pins, options).await?;
        HostLink::remove(&net, options).await?;
        match net.by_name(&options.vxlan_name()).await? {
            Some(device) if device.vxlan.is_some() => Ok(net.remove(device.index).await?),
            _ => Ok(()),
        }
    };
    let undone: Result<(), LoadError> = undone.await;
    if let Err(error) = undone {
        warn!(%error, "failed to clean up after a failed start");
    }
}

/// Removes the pins, and takes from the host's own interfaces what no pin holds.
///
/// A NIC that would lose its link keeps XDP's root program, which then passes every packet.
pub(crate) async fn release_all(net: &Net, pins: &Pins, options: &Options) -> Result<(), Error> {
    let mut interfaces = net.interfaces().await?;
    interfaces.retain(|it| !options.is_own(it));
    let keeps_xdp = xdp::unload(pins, &interfaces)?;
    interfaces.iter().for_each(|interface| release(pins, interface, clsact_handle(options)));
    loopback::close(pins);
    reserved_ports::release(pins);
    if keeps_xdp { pins.remove_all_but_xdp(NATIVE) } else { pins.remove_all() }
}

/// Decides about pinned maps. True: those of another release are put aside and still forward.
pub(crate) fn make_room(pins: &Pins) -> Result<bool, LoadError> {
    let is_changing_over = put_others_aside(pins)?;
    if is_changing_over {
        share_flows(pins)?;
    }
    Ok(is_changing_over)
}

/// Pins the other release's flows among this one's maps, where an earlier start has not.
fn share_flows(pins: &Pins) -> Result<(), Error> {
    // Release 0.3.0 keeps overflowed connections in an LRU map, whose entries are copied.
    let lru = ("FLOWS", flow_growth::FORMER, [size_of::<FlowKey>(), size_of::<Flow>()]);
    let shared = FLOW_MAPS.into_iter().map(|(name, sizes)| (name, name, sizes));
    for (name, new_name, sizes) in shared.chain([lru]) {
        let (old, new) = (pins.old_maps().join(name), pins.maps().join(new_name));
        let fits = |map: MapInfo| [map.key_size(), map.value_size()].map(|n| n as usize) == sizes;
        if !new.exists() && MapInfo::from_pin(&old).is_ok_and(fits) {
            fs::hard_link(old, new).map_err(Error::io(format!("take over the map {name}")))?;
        }
    }
    Ok(())
}

/// Leaves no maps but this release's in their directory. True: others wait for the first plan.
fn put_others_aside(pins: &Pins) -> Result<bool, LoadError> {
    let pinned = pins.maps().join(maps::CONFIG);
    if !pinned.exists() {
        if pins.link_names()?.iter().all(|link| link.starts_with(NATIVE)) {
            // XDP may be there since the boot. A start that was killed among the first maps left
            // them: they may be of any release.
            pins.remove_maps()?;
        }
        return Ok(pins.has_old());
    }
    match pinned_config(&pinned).map(|config| config.abi) {
        Some(ABI_VERSION) => Ok(pins.has_old()),
        // Made and never filled in: nothing was attached to them.
        Some(0) => {
            pins.remove_maps()?;
            Ok(pins.has_old())
        }
        abi => {
            warn!(
                ?abi,
                own = ABI_VERSION,
                "found BPF maps of another release; replacing them at the first assignment"
            );
            pins.put_aside()?;
            Ok(true)
        }
    }
}

/// Configuration in pinned maps; `None` if there is none or it has another form.
fn pinned_config(path: &Path) -> Option<Config> {
    open_config(path)?.get(&0, 0).ok()
}

fn open_config(path: &Path) -> Option<Array<MapData, Config>> {
    let data = MapData::from_pin(path).ok()?;
    aya::maps::Map::from_map_data(data).ok()?.try_into().ok()
}
