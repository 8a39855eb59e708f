//! What encryption asks of nodes and ports, checked before a write or a session.

use shoal_api::{Cluster, ClusterSpec, NodeDescription, NodeState, PortConfig, Protocol};

use super::steps::want_new_keys;
use crate::refusal::Refusal;
use crate::store::Store;

/// WireGuard's two UDP ports, while anything needs them.
pub(crate) fn reserved_ports(store: &Store) -> Option<[u32; 2]> {
    let port = store.cluster()?.encryption?.port;
    (port != 0).then_some([port, port + 1])
}

/// Checks a node that joins or opens a session.
pub(crate) fn check_node(store: &Store, node: Option<&NodeDescription>) -> Result<(), Refusal> {
    let spec = store.cluster().and_then(|cluster| cluster.spec.as_ref());
    if spec.is_some_and(ClusterSpec::encrypts_all)
        && !node.is_some_and(NodeDescription::has_wireguard)
    {
        return Err(Refusal::CannotEncrypt {
            lacks: "lacks WireGuard support: use a kernel that has it, or install wireguard-go and \
                    set wireguard = \"userspace\" in shoal.toml, then restart the daemon",
        });
    }
    Ok(())
}

/// Checks that WireGuard can have the spec's ports.
pub(crate) fn check_ports(store: &Store, spec: &ClusterSpec) -> Result<(), Refusal> {
    let first = spec.wireguard_port_or_default();
    for port in [first, first + 1] {
        let is_it = |it: &PortConfig| it.protocol() == Protocol::Udp && it.is_published_as(port);
        let mut services = store.services().filter(|service| !service.pending_delete);
        let service = services.find(|service| service.ports.iter().any(is_it));
        let service = service.map(|it| format!("published by service '{}'", it.name()));
        let is_vxlan = store.nodes().any(|node| node.data_path_port() == port);
        if let Some(user) = service.or_else(|| is_vxlan.then(|| "the data path port".to_owned())) {
            return Err(Refusal::WireguardPortTaken { port, user });
        }
    }
    Ok(())
}

/// Checks an update of the cluster, completes its spec, and notes a wish for new keys.
pub(crate) fn update(
    store: &Store,
    cluster: &mut Cluster,
    spec: &mut ClusterSpec,
    rotates: bool,
) -> Result<(), Refusal> {
    let old = cluster.spec.clone().unwrap_or_default();
    spec.encrypt = spec.encrypt.or(old.encrypt);
    spec.wireguard_port = spec.wireguard_port.or(old.wireguard_port);
    let in_use = cluster.encryption.as_mut().filter(|encryption| encryption.port != 0);
    if in_use.as_ref().is_some_and(|it| it.port != spec.wireguard_port_or_default()) {
        return Err(Refusal::WireguardPortInUse);
    }
    if spec.encrypts_all() && !old.encrypts_all() {
        check_ports(store, spec)?;
        let mut live = store.nodes().filter(|node| node.state() != NodeState::Down);
        if let Some(node) = live.find(|node| !node.has_wireguard()) {
            return Err(Refusal::NoWireguard { node: node.hostname().to_owned() });
        }
    }
    if rotates {
        want_new_keys(in_use.ok_or(Refusal::NothingEncrypted)?);
    }
    Ok(())
}
