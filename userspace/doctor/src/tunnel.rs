//! Has the daemon send TCP data through the tunnel, and explains what has failed.

use shoal_api::CheckTunnelRequest;
use shoal_api::constraint::abridged;
use shoal_api::escape::terminal;
use shoal_client::Client;

/// The failures between this node and the others, each with its remedy.
///
/// * `expected` - the host names of the nodes that should respond; `None` means all.
pub async fn failures(client: &Client, expected: Option<&[&str]>) -> Vec<String> {
    let Ok(mut local) = client.local().await else { return Vec::new() };
    let Ok(tested) = local.check_tunnel(CheckTunnelRequest {}).await else { return Vec::new() };
    let tested = tested.into_inner();
    let names = |mut names: Vec<String>| {
        names.retain(|name| expected.is_none_or(|it| it.contains(&name.as_str())));
        (!names.is_empty()).then(|| abridged(names.iter().map(|it| terminal(it).into_owned())))
    };
    let unconnected = names(tested.unconnected).map(|names| {
        format!(
            "probes reach {names}, but TCP through the tunnel does not connect: the network drops \
             VXLAN, as VMware NSX does, or a NIC corrupts its checksums. Try `ethtool -K NIC tx off` \
             at both ends, `shoal update --encrypt all`, or a cluster with another --data-path-port"
        )
    });
    let stalled = names(tested.stalled).map(|names| {
        format!(
            "TCP through the tunnel connects to {names}, but its data is lost or corrupted: a \
             NIC's tunnel offload may be faulty, as that of vmxnet3 can be. Try `ethtool -K NIC \
             tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off` at both ends"
        )
    });
    unconnected.into_iter().chain(stalled).collect()
}
