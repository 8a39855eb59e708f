//! A node's tunnel bypass and each peer's form, as text and as JSON.

use std::fmt::Write as _;

use serde_json::{Value, json};
use shoal_api::bypass::Received;
use shoal_api::escape::terminal;
use shoal_api::{BypassInfo, BypassPeer, BypassState, InfoResponse};
use shoal_doctor::firewall::bypass_advice;

pub(super) fn write(out: &mut String, info: &InfoResponse) -> std::fmt::Result {
    let Some(bypass) = &info.bypass else { return Ok(()) };
    writeln!(out, "Tunnel Bypass: {}", bypass.mode)?;
    writeln!(out, " Port: {}/tcp", bypass.port)?;
    let received = received(info);
    if let Some((tagged, slow)) = received.tagged_percent().zip(received.slow_path_percent()) {
        writeln!(out, " Packets From Nodes: {tagged}% tagged, {slow}% by the slow path")?;
    }
    writeln!(out, " Peers: {}", bypass.peers.len())?;
    for peer in &bypass.peers {
        let reason = peer.state().reason().map(|it| format!(" ({it})")).unwrap_or_default();
        writeln!(out, "  {}: {}{reason}", terminal(&peer.name), peer.state().form())?;
    }
    advice(bypass, info).map_or(Ok(()), |advice| writeln!(out, " Advice: {advice}"))
}

/// The field `TunnelBypass`.
pub(super) fn document(info: &InfoResponse) -> Option<Value> {
    let (bypass, received) = (info.bypass.as_ref()?, received(info));
    let peer = |peer: &BypassPeer| {
        json!({
            "NodeID": peer.node_id,
            "Name": peer.name,
            "Addr": peer.addr,
            "Form": peer.state().form(),
            "State": peer.state().word(),
            "Reason": peer.state().reason().unwrap_or_default(),
        })
    };
    Some(json!({
        "Mode": bypass.mode,
        "Port": bypass.port,
        "Peers": bypass.peers.iter().map(peer).collect::<Vec<_>>(),
        "ReceivedPackets": received.total,
        "SlowPathPercent": received.slow_path_percent(),
        "TaggedPercent": received.tagged_percent(),
        "Advice": advice(bypass, info).unwrap_or_default(),
    }))
}

fn received(info: &InfoResponse) -> Received {
    Received::of(info.counters.iter().map(|counter| (counter.name.as_str(), counter.packets)))
}

fn advice(bypass: &BypassInfo, info: &InfoResponse) -> Option<String> {
    let mut blocked = bypass.peers.iter().filter(|peer| peer.state() == BypassState::Blocked);
    blocked.any(|it| !info.unreachable_nodes.contains(&it.name)).then(|| bypass_advice(bypass.port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_peer_has_a_reason_and_a_rule_unless_it_is_unreachable() {
        let peers =
            [("n2", BypassState::Open), ("n3", BypassState::Blocked)].map(|(name, state)| {
                BypassPeer { name: name.into(), state: state.into(), ..BypassPeer::default() }
            });
        let bypass = Some(BypassInfo { mode: "on".into(), port: 4790, peers: peers.into() });
        let (mut info, mut text) = (InfoResponse { bypass, ..<_>::default() }, String::new());
        write(&mut text, &info).unwrap();
        assert!(
            text.contains("n2: tagged\n  n3: vxlan (bypass probes get no response)\n"),
            "{text}"
        );
        assert!(text.contains("allow 4790/tcp"), "{text}");
        info.unreachable_nodes.push("n3".into());
        assert_eq!(document(&info).unwrap()["Advice"], "");
    }
}
