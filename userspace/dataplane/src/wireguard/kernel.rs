//! Configures the kernel's WireGuard over generic netlink. Calls block.

use std::io;
use std::net::IpAddr;

use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily as _, GenlMessage};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr as Allowed,
    WireguardAttribute as Attribute, WireguardCmd, WireguardDeviceFlags, WireguardMessage,
    WireguardPeer, WireguardPeerAttribute as OfPeer, WireguardPeerFlags,
};
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_DUMP};
use rtnetlink::sys::{Socket, SocketAddr, protocols::NETLINK_GENERIC};

use super::config::{Change, Held, KEEPALIVE, NewPeer};
use crate::host::netlink::exchange;

/// Peers in one message, whose list may have 64 KiB.
const PEERS_MAX: usize = 200;

pub(super) fn is_available() -> bool {
    Family::open().is_ok()
}

pub(super) fn get(name: &str) -> io::Result<Option<Held>> {
    let request = vec![Attribute::IfName(name.to_owned())];
    let messages = match Family::open()?.call(WireguardCmd::GetDevice, request, NLM_F_DUMP) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENODEV)) => {
            return Ok(None);
        }
        messages => messages?,
    };
    let mut held = Held::default();
    for attribute in messages.into_iter().flat_map(|message| message.attributes) {
        match attribute {
            Attribute::PublicKey(key) => held.public_key = Some(key),
            Attribute::ListenPort(port) => held.port = port,
            Attribute::Peers(peers) => peers.iter().for_each(|peer| add_peer(&mut held, &peer.0)),
            _ => {}
        }
    }
    Ok(Some(held))
}

/// A peer may be split between two messages.
fn add_peer(held: &mut Held, attributes: &[OfPeer]) {
    let Some(OfPeer::PublicKey(key)) = attributes.first() else { return };
    let peer = held.peers.entry(*key).or_default();
    let network = |allowed: &WireguardAllowedIp| {
        let (mut address, mut prefix) = (None, None);
        for attribute in &allowed.0 {
            match attribute {
                Allowed::IpAddr(IpAddr::V4(it)) => address = Some(*it),
                Allowed::Cidr(it) => prefix = Some(*it),
                _ => {}
            }
        }
        address.zip(prefix)
    };
    for attribute in attributes {
        match attribute {
            OfPeer::Endpoint(endpoint) => peer.endpoint = Some(*endpoint),
            OfPeer::AllowedIps(all) => peer.allowed.extend(all.iter().filter_map(network)),
            OfPeer::LastHandshake(time) => {
                let nanos = time.seconds.saturating_mul(1_000_000_000) + time.nano_seconds;
                peer.last_handshake_ns = nanos.try_into().unwrap_or_default();
            }
            _ => {}
        }
    }
}

pub(super) fn set(name: &str, change: &Change) -> io::Result<()> {
    let family = Family::open()?;
    let set = |mut attributes: Vec<Attribute>| {
        attributes.push(Attribute::IfName(name.to_owned()));
        family.call(WireguardCmd::SetDevice, attributes, NLM_F_ACK).map(drop)
    };
    if let Some((key, port)) = &change.identity {
        let without_peers = Attribute::Flags(WireguardDeviceFlags::ReplacePeers);
        set(vec![Attribute::PrivateKey(**key), Attribute::ListenPort(*port), without_peers])?;
    }
    let removed = change.removed.iter().map(|key| {
        WireguardPeer(vec![OfPeer::PublicKey(*key), OfPeer::Flags(WireguardPeerFlags::RemoveMe)])
    });
    let peers: Vec<_> = removed.chain(change.put.iter().map(peer)).collect();
    peers.chunks(PEERS_MAX).try_for_each(|peers| set(vec![Attribute::Peers(peers.to_vec())]))
}

fn peer(peer: &NewPeer) -> WireguardPeer {
    let family = Allowed::Family(WireguardAddressFamily::Ipv4);
    let allowed = vec![family, Allowed::IpAddr(peer.address.into()), Allowed::Cidr(32)];
    WireguardPeer(vec![
        OfPeer::PublicKey(peer.key),
        OfPeer::Flags(WireguardPeerFlags::ReplaceAllowedIps),
        OfPeer::Endpoint(peer.endpoint),
        OfPeer::PersistentKeepalive(KEEPALIVE),
        OfPeer::AllowedIps(vec![WireguardAllowedIp(allowed)]),
    ])
}

/// A socket, and the number that this kernel has given WireGuard's messages.
struct Family {
    socket: Socket,
    id: u16,
}

impl Family {
    fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_GENERIC)?;
        socket.connect(&SocketAddr::new(0, 0))?;
        let nlas = vec![GenlCtrlAttrs::FamilyName(WireguardMessage::family_name().to_owned())];
        let request = GenlMessage::from_payload(GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas });
        let mut found =
            exchange(&socket, request, NLM_F_ACK)?.into_iter().flat_map(|it| it.payload.nlas);
        let id = found.find_map(|attribute| match attribute {
            GenlCtrlAttrs::FamilyId(id) => Some(id),
            _ => None,
        });
        Ok(Self { socket, id: id.ok_or(io::ErrorKind::Unsupported)? })
    }

    fn call(
        &self,
        cmd: WireguardCmd,
        attributes: Vec<Attribute>,
        flags: u16,
    ) -> io::Result<Vec<WireguardMessage>> {
        let mut request = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
        request.set_resolved_family_id(self.id);
        Ok(exchange(&self.socket, request, flags)?.into_iter().map(|it| it.payload).collect())
    }
}
