//! Parses the lines of the socket tables in `/proc/net`: `tcp`, `udp` and those for IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The state of a TCP socket that listens.
pub const TCP_LISTEN: &str = "0A";
/// The state of a UDP socket without a peer.
pub const UDP_OPEN: &str = "07";

/// Returns the local address and port of a line's socket, if it is in this state.
#[must_use]
pub fn local_end(line: &str, state: &str) -> Option<(IpAddr, u16)> {
    let mut fields = line.split_whitespace().skip(1);
    let (address, port) = fields.next()?.rsplit_once(':')?;
    fields.nth(1).filter(|found| *found == state)?;
    Some((parse_address(address)?, u16::from_str_radix(port, 16).ok()?))
}

/// The kernel prints an address as words of 32 bits, each in the host's byte order.
fn parse_address(hex: &str) -> Option<IpAddr> {
    let word = |at: usize| u32::from_str_radix(hex.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    if hex.len() == 8 {
        return Some(Ipv4Addr::from(word(0)?).into());
    }
    let bytes: [u8; 16] = [word(0)?, word(8)?, word(16)?, word(24)?].concat().try_into().ok()?;
    Some(Ipv6Addr::from(bytes).to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_told_by_its_state() {
        let check = |local: &str, state: &str, expected: Option<(&str, u16)>| {
            let line = format!("  0: {local} 00000000:0000 {state} 0:0");
            let expected = expected.map(|(address, port)| (address.parse().unwrap(), port));
            assert_eq!(local_end(&line, TCP_LISTEN), expected, "{local} {state}");
        };
        check("00000000:0016", TCP_LISTEN, Some(("0.0.0.0", 22)));
        check("3500007F:0035", TCP_LISTEN, Some(("127.0.0.53", 53)));
        check("00000000:0016", "01", None);
        check("00000000000000000000000000000000:1F90", TCP_LISTEN, Some(("::", 8080)));
        check("000088FD000000000000000001000000:1F90", TCP_LISTEN, Some(("fd88::1", 8080)));
        check("00000000000000000000000001000000:0050", TCP_LISTEN, Some(("::1", 80)));
        check("0000000000000000FFFF00000100007F:0050", TCP_LISTEN, Some(("127.0.0.1", 80)));
        let link_local = Some(("fe80::5054:ff:fe0b:bdb6", 80));
        check("000080FE00000000FF005450B6BD0BFE:0050", TCP_LISTEN, link_local);
        check("0100:0050", TCP_LISTEN, None);
        check("nonsense", TCP_LISTEN, None);
    }
}
