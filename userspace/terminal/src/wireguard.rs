//! A node's WireGuard device and peers, as text and as JSON.

use std::fmt::Write as _;

use serde_json::{Value, json};
use shoal_api::escape::terminal;
use shoal_api::{EncryptionPhase, WireguardInfo, WireguardPeer};
use shoal_docker_model::human::rfc3339;

/// Writes the section of `shoal info`.
///
/// # Errors
/// None: writing to a string does not fail.
pub fn write(out: &mut String, info: &WireguardInfo) -> std::fmt::Result {
    let WireguardInfo { device, implementation, port, generation, .. } = info;
    match info.phase() {
        EncryptionPhase::Off => writeln!(out, "Encryption: encrypted networks only")?,
        EncryptionPhase::Enforce => writeln!(out, "Encryption: all traffic between nodes")?,
        phase => writeln!(out, "Encryption: changing; {}", phase.meaning())?,
    }
    if implementation.is_empty() {
        return writeln!(out, " WireGuard: none on this node");
    }
    writeln!(out, " WireGuard: {implementation}, port {port}/udp")?;
    if !device.is_empty() {
        writeln!(out, " Device: {device}")?;
    }
    if !info.error.is_empty() {
        writeln!(out, " Error: {}", info.error)?;
    }
    writeln!(
        out,
        " Key Generation: {generation}{}",
        if info.rotating { ", rotating" } else { "" }
    )?;
    writeln!(out, " Peers: {}", info.peers.len())?;
    for peer in &info.peers {
        write!(out, "  {}: {}", terminal(&peer.name), peer.state().word())?;
        if !peer.endpoint.is_empty() {
            let handshake = handshake(peer).unwrap_or_else(|| "never".to_owned());
            write!(out, ", {}, last handshake {handshake}", peer.endpoint)?;
        }
        writeln!(
            out,
            "{}",
            peer.state().problem().map(|it| format!(" ({it})")).unwrap_or_default()
        )?;
    }
    Ok(())
}

/// The field `Swarm.Encryption`.
pub fn document(info: &WireguardInfo) -> Value {
    let peer = |peer: &WireguardPeer| {
        json!({
            "NodeID": peer.node_id,
            "Name": peer.name,
            "State": peer.state().word(),
            "Problem": peer.state().problem().unwrap_or_default(),
            "Endpoint": peer.endpoint,
            "LastHandshake": handshake(peer),
        })
    };
    json!({
        "Phase": info.phase().word(),
        "Implementation": info.implementation,
        "Device": info.device,
        "Port": info.port,
        "KeyGeneration": info.generation,
        "Rotating": info.rotating,
        "Error": info.error,
        "Peers": info.peers.iter().map(peer).collect::<Vec<_>>(),
    })
}

fn handshake(peer: &WireguardPeer) -> Option<String> {
    (peer.last_handshake_ns != 0).then(|| rfc3339(peer.last_handshake_ns))
}
