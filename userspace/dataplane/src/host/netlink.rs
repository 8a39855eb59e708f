//! A blocking request on a netlink socket, for the families that `rtnetlink` does not cover.

use std::io;

use rtnetlink::packet_core::{
    NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use rtnetlink::sys::Socket;

/// Sends a request, and reads up to its acknowledgement or the end of its dump. Messages may hold
/// keys, so their buffers are erased.
pub(crate) fn exchange<M>(socket: &Socket, request: M, flags: u16) -> io::Result<Vec<M>>
where
    M: NetlinkSerializable + NetlinkDeserializable,
{
    let mut request =
        NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(request));
    request.header.flags = NLM_F_REQUEST | flags;
    request.finalize();
    let mut bytes = zeroize::Zeroizing::new(vec![0; request.buffer_len()]);
    request.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let mut responses = Vec::new();
    loop {
        let bytes = zeroize::Zeroizing::new(socket.recv_from_full()?.0);
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            // The parser's error would quote the message, and so a private key.
            let message = NetlinkMessage::<M>::deserialize(rest);
            let message = message.map_err(|_| io::Error::other("invalid netlink response"))?;
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or(&[]);
            match message.payload {
                NetlinkPayload::InnerMessage(inner) => responses.push(inner),
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::Done(done) if done.code < 0 => {
                    return Err(io::Error::from_raw_os_error(-done.code));
                }
                NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(responses),
                _ => {}
            }
        }
    }
}
