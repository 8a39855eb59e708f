//! Connectivity check after a join: whether the data path works in both directions. Connections to
//! the managers pass, or the node could not have joined, but a firewall may still block the tasks'
//! traffic.

use std::net::Ipv4Addr;
use std::time::Duration;

use shoal_api::constraint::abridged;
use shoal_api::escape::terminal;
use shoal_api::{
    InfoRequest, InfoResponse, PeerState, Way, WayState, WireguardInfo, WireguardPeer,
};
use shoal_client::Client;
use shoal_doctor::{firewall, tunnel};
use tokio::time::{Instant, sleep};

/// How long the others may take to answer. Where all is well they do within milliseconds; one whose
/// daemon restarts takes seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Says on stderr which nodes are not reached. That is no error of the command: the node is a
/// member, and its operator may open the port later.
pub async fn check(client: &Client) {
    let end = Instant::now() + PROBE_TIMEOUT;
    let info = loop {
        let Ok(mut local) = client.local().await else { return };
        let Ok(info) = local.info(InfoRequest {}).await else { return };
        let info = info.into_inner();
        if is_settled(&info) || Instant::now() >= end {
            break info;
        }
        sleep(POLL_INTERVAL).await;
    };
    for warning in warning(&info.ways).into_iter().chain(nat_advice(&info.addr, &info.ways)) {
        eprintln!("{warning}");
    }
    for failure in tunnel::failures(client, None).await {
        eprintln!("Warning: {failure}.");
    }
    if let Some(warning) = info.wireguard.as_ref().and_then(wireguard_warning) {
        eprintln!("{warning}");
    }
}

/// Whether the node knows the others, and hears them all.
fn is_settled(info: &InfoResponse) -> bool {
    let is_heard = |way: &Way| !matches!(way.state(), WayState::Unknown | WayState::Closed);
    info.held_index != 0
        && info.ways.iter().all(is_heard)
        && info.wireguard.iter().all(|it| unreached(it).next().is_none())
}

fn unreached(wireguard: &WireguardInfo) -> impl Iterator<Item = &WireguardPeer> {
    let is_due = |state: PeerState| !state.responds() && state != PeerState::NoWireguard;
    wireguard.peers.iter().filter(move |peer| is_due(peer.state()))
}

fn wireguard_warning(wireguard: &WireguardInfo) -> Option<String> {
    if !wireguard.error.is_empty() {
        return Some(format!("Warning: WireGuard setup failed: {}", wireguard.error));
    }
    let names: Vec<_> = unreached(wireguard).map(|it| terminal(&it.name).into_owned()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "Warning: no WireGuard handshake with {}, so no encrypted traffic passes. This is \
             expected for a node that is down.\n{}",
            abridged(names.into_iter()),
            firewall::advice(wireguard.port, "udp")
        )
    })
}

fn warning(ways: &[Way]) -> Option<String> {
    let those = |state: WayState| {
        let ways = ways.iter().filter(|way| way.state() == state);
        ways.map(|way| way.addr.as_str()).collect::<Vec<_>>()
    };
    let (closed, narrow) = (those(WayState::Closed), those(WayState::Narrow));
    if let Some(first) = closed.first() {
        let port = first.rsplit(':').next().unwrap_or_default();
        return Some(format!(
            "Warning: no response to VXLAN probes from {}. This is expected for a node that is \
             down.\n{}",
            closed.join(", "),
            firewall::advice(port, "udp")
        ));
    }
    (!narrow.is_empty()).then(|| {
        format!(
            "Warning: full-size packets are dropped on the path to {}: check the path MTU",
            narrow.join(", ")
        )
    })
}

/// A node with a private address that cannot reach public ones is probably behind NAT.
fn nat_advice(own: &str, ways: &[Way]) -> Option<String> {
    let ip = |addr: &str| addr.split(':').next()?.parse::<Ipv4Addr>().ok();
    let own = ip(own).filter(Ipv4Addr::is_private)?;
    let mut closed = ways.iter().filter(|way| way.state() == WayState::Closed);
    closed.any(|way| ip(&way.addr).is_some_and(|it| !it.is_private())).then(|| {
        format!(
            "This node is probably behind NAT: it advertises the private address {own} to nodes \
             with public ones. If so, run `shoal leave`, and join again with --advertise-addr and \
             its public address."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn way(addr: &str, state: WayState) -> Way {
        Way { addr: addr.into(), state: state.into() }
    }

    #[test]
    fn a_closed_port_is_told_with_the_rule_that_opens_it() {
        let closed = way("10.0.0.2:4790", WayState::Closed);
        let told = warning(&[closed, way("10.0.0.3:4790", WayState::Narrow)]).unwrap();
        assert!(told.contains("from 10.0.0.2:4790. "), "{told}");
        assert!(told.contains("--add-port 4790/udp"), "{told}");
        let told = warning(&[way("10.0.0.3:4790", WayState::Narrow)]).unwrap();
        assert!(told.contains("are dropped on the path to 10.0.0.3:4790"), "{told}");
        assert_eq!(warning(&[]), None);
        assert_eq!(warning(&[way("10.0.0.3:4790", WayState::Unknown)]), None);
    }

    #[test]
    fn nat_is_named_only_between_a_private_and_a_public_address() {
        let advice = |own, other, state| nat_advice(own, &[way(other, state)]);
        let (private, public) = ("10.0.0.2:2377", "198.51.100.1:4789");
        assert!(advice(private, public, WayState::Closed).unwrap().contains("--advertise-addr"));
        assert_eq!(advice(private, public, WayState::Narrow), None);
        assert_eq!(advice(private, "10.0.0.1:4789", WayState::Closed), None);
        assert_eq!(advice("198.51.100.2:2377", public, WayState::Closed), None);
    }

    #[test]
    fn nothing_is_said_before_the_others_are_known() {
        let info = |held_index, ways: &[Way]| InfoResponse {
            held_index,
            ways: ways.to_vec(),
            ..InfoResponse::default()
        };
        assert!(!is_settled(&info(0, &[])));
        assert!(!is_settled(&info(1, &[way("a", WayState::Unknown)])));
        assert!(!is_settled(&info(1, &[way("a", WayState::Closed)])), "its daemon may start");
        assert!(is_settled(&info(1, &[way("a", WayState::Narrow)])));
        assert!(is_settled(&info(1, &[])));
    }
}
