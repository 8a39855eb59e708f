//! Netlink dumps: the kernel's lists of routes and links.

use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_ROUTE;

/// All objects of a kind. The kernel responds at once, so this needs no runtime.
pub fn dump(request: RouteNetlinkMessage) -> std::io::Result<Vec<RouteNetlinkMessage>> {
    let mut request = NetlinkMessage::from(request);
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let socket = Socket::new(NETLINK_ROUTE)?;
    socket.send(&bytes, 0)?;
    let mut found = Vec::new();
    loop {
        let (responses, _) = socket.recv_from_full()?;
        let mut rest = &responses[..];
        while let Some(length) = rest.first_chunk().map(|bytes| u32::from_ne_bytes(*bytes)) {
            let response = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest);
            rest = rest.get((length as usize).max(1).next_multiple_of(4)..).unwrap_or_default();
            // An object with something that only a newer kernel knows must not hide the others.
            let Ok(response) = response else { continue };
            match response.payload {
                NetlinkPayload::InnerMessage(message) => found.push(message),
                NetlinkPayload::Done(_) => return Ok(found),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                _ => {}
            }
        }
    }
}
