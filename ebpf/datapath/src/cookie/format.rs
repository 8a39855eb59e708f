//! A cookie has 24 bits of a keyed hash, above 8 bits for what the client's SYN has offered.
//!
//! The options are not kept in the timestamp as Linux does it, because Windows sends none. The hash
//! leaves the destination address out, so that the cookie is valid through every node.

use crate::{
    abi::Cookies,
    cookie::tables::{CookieTables, read_options},
    hash::halves,
    respond::segment::{self, Data, Header, Shape},
    siphash::siphash,
    wire::ip::{Family, Ip, V4},
    wire::options::{Offer, Options, Stamps},
    wire::packet::Packet,
    wire::protocol::{ACK, RST, SYN},
};

/// The window scale that a cookie's SYN-ACK announces. It allows for windows of 8 MiB.
pub const SCALE: u8 = 7;
/// A client's MSS is rounded down to one of these, which take the lowest three bits.
const SIZES: [u16; 8] = [536, 1_220, 1_300, 1_360, 1_400, 1_440, 1_460, 8_940];
/// The next four bits are its window scale, and the last says whether it takes SACK.
const SCALE_SHIFT: u32 = 3;
const SACK_SHIFT: u32 = 7;

/// The cookie for a SYN with this sequence number.
#[inline(always)]
#[must_use]
pub fn cookie_of<F: Family>(ip: &Ip<F>, sequence: u32, offer: Offer, key: [u64; 2]) -> u32 {
    let rest = u32::from(offer.scale) << SCALE_SHIFT | u32::from(offer.has_sack) << SACK_SHIFT;
    signed(ip, sequence, size_index(offer.mss) | rest, key)
}

/// Four of the sizes in one word, because a program has no table of constants.
const fn packed(from: usize) -> u64 {
    let low = SIZES[from] as u64 | (SIZES[from + 1] as u64) << 16;
    low | (SIZES[from + 2] as u64) << 32 | (SIZES[from + 3] as u64) << 48
}

/// The index of the largest size that does not exceed this one, or 0.
///
/// It compares four sizes with one subtraction: a lane keeps its highest bit unless its size is
/// larger. Branches would multiply what the verifier follows.
#[inline(always)]
const fn size_index(mss: u16) -> u32 {
    const ONES: u64 = 0x0001_0001_0001_0001;
    // All sizes are even, so halves compare alike, and leave the highest bit free.
    let lanes = (mss as u64 >> 1 | 0x8000).wrapping_mul(ONES);
    let low = lanes.wrapping_sub(const { packed(0) >> 1 }) >> 15 & (ONES - 1);
    let high = lanes.wrapping_sub(const { packed(4) >> 1 }) >> 15 & ONES;
    (low.wrapping_add(high).wrapping_mul(ONES) >> 48) as u32
}

#[inline(always)]
fn signed<F: Family>(ip: &Ip<F>, sequence: u32, bits: u32, key: [u64; 2]) -> u32 {
    let (client, bits) = (F::wide(ip.source), bits & 0xff);
    let (numbers, tail) = (u64::from(sequence) << 32 | u64::from(ip.ports()), u64::from(bits));
    let hash = if F::IS_IPV6 {
        let [high, low] = halves(&client);
        siphash(key, [numbers, high, low], tail)
    } else {
        siphash(key, [numbers], tail << 32 | u64::from(V4::narrow(&client)))
    };
    (hash >> 32) as u32 & !0xff | bits
}

/// For a segment with a valid cookie, how far it is before the client's first byte. A client at a
/// zero window whose ACK was lost sends only window probes, which are one byte behind.
#[inline(always)]
pub(crate) fn lag_if_valid<F: Family>(
    ip: &Ip<F>,
    header: Header,
    cookies: &Cookies,
) -> Option<u32> {
    if is_valid(ip, header, cookies.key) {
        return Some(0);
    }
    let next = Header { sequence: header.sequence.wrapping_add(1), ..header };
    (cookies.holds_data != 0 && is_valid(ip, next, cookies.key)).then_some(1)
}

/// Whether a segment is the first after a SYN that has got a cookie.
#[inline(always)]
fn is_valid<F: Family>(ip: &Ip<F>, header: Header, key: [u64; 2]) -> bool {
    let cookie = header.acknowledged.wrapping_sub(1);
    header.flags & (SYN | ACK | RST) == ACK
        && signed(ip, header.sequence.wrapping_sub(1), cookie, key) == cookie
}

/// What the client has offered, by the number that acknowledges its cookie.
#[inline(always)]
pub(crate) const fn offer_in(acknowledged: u32) -> Offer {
    let bits = acknowledged.wrapping_sub(1);
    let sizes = if bits & 4 == 0 { const { packed(0) } } else { const { packed(4) } };
    Offer {
        mss: (sizes >> (16 * (bits & 3)) & 0xffff) as u16,
        scale: (bits >> SCALE_SHIFT & 0xf) as u8,
        has_sack: bits >> SACK_SHIFT & 1 != 0,
    }
}

/// The response to a SYN.
pub(crate) struct SynAck {
    pub header: (Header, Shape),
    pub options: Data<20>,
}

impl SynAck {
    /// Data in the SYN is not acknowledged, so the client sends it again.
    ///
    /// * `now` - in milliseconds.
    #[inline(always)]
    pub(crate) fn of<F: Family, P: Packet, T: CookieTables>(
        packet: &P,
        ip: &Ip<F>,
        (cookies, now): (&Cookies, u32),
        tables: &T,
    ) -> Self {
        let mut options = Options::NONE;
        read_options::<F, _, _>(packet, &mut options, tables);
        let (Options { offer, stamps, .. }, (syn, _)) = (options, segment::read::<F, _>(packet));
        let header = Header {
            sequence: cookie_of(ip, syn.sequence, offer, cookies.key),
            acknowledged: syn.sequence.wrapping_add(1),
            flags: SYN | ACK,
        };
        // Zero if it holds data. With a branch, Linux 6.1 would verify all that follows twice.
        let window = segment::WINDOW & (cookies.holds_data.wrapping_sub(1) & 0xffff) as u16;
        let own = Offer {
            mss: (cookies.mtu.wrapping_sub(F::HEADER + segment::HEADER) & 0xffff) as u16,
            scale: if offer.has_scale() { SCALE } else { Offer::NO_SCALE },
            has_sack: offer.has_sack,
        };
        let stamps = Stamps { value: now, echo: stamps.value, ..stamps };
        let shape = Shape { window, options: 20 };
        Self { header: (header, shape), options: Data::of_words(own.words(stamps)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ip::V6;

    const KEY: [u64; 2] = [1, 2];

    fn ack(cookie: u32) -> Header {
        Header { sequence: 101, acknowledged: cookie.wrapping_add(1), flags: ACK }
    }

    #[test]
    fn a_cookie_keeps_the_offer_and_never_raises_the_mss_of_a_real_client() {
        let sizes = [(0, 536), (1_219, 536), (1_220, 1_220), (1_452, 1_440), (65_495, 8_940)];
        for ((mss, kept), scale) in sizes.into_iter().zip([0, 7, 14, Offer::NO_SCALE, 8]) {
            let offer = Offer { mss, scale, has_sack: scale > 7 };
            let cookie = cookie_of(&Ip::<V4>::none(), 100, offer, KEY);
            assert_eq!(offer_in(ack(cookie).acknowledged), Offer { mss: kept, ..offer });
        }
    }

    #[test]
    fn every_mss_is_rounded_down_to_the_next_size() {
        for mss in 0..=u16::MAX {
            let expected = SIZES.iter().rposition(|size| *size <= mss).unwrap_or(0);
            assert_eq!(size_index(mss) as usize, expected, "{mss}");
        }
    }

    fn binds_its_client<F: Family>(others: &[F::Bits]) {
        let ip = Ip::<F> { source_port: 40_000, destination_port: 80, ..Ip::none() };
        let cookie = cookie_of(&ip, 100, Options::NONE.offer, KEY);
        assert!(is_valid(&ip, ack(cookie), KEY));
        assert!(is_valid(&Ip { destination: others[0], ..ip }, ack(cookie), KEY));
        assert!(others.iter().all(|it| !is_valid(&Ip { source: *it, ..ip }, ack(cookie), KEY)));
        assert!(!is_valid(&Ip { source_port: 40_001, ..ip }, ack(cookie), KEY));
        assert!(!is_valid(&Ip { destination_port: 81, ..ip }, ack(cookie), KEY));
        assert!(!is_valid(&ip, Header { sequence: 102, ..ack(cookie) }, KEY));
        assert!(!is_valid(&ip, Header { flags: ACK | RST, ..ack(cookie) }, KEY));
        assert!(!is_valid(&ip, ack(cookie), [1, 3]));
        assert!((0..32).all(|bit| !is_valid(&ip, ack(cookie ^ 1 << bit), KEY)));
    }

    #[test]
    fn a_cookie_is_valid_only_for_its_client_and_through_any_address() {
        binds_its_client::<V4>(&[1, 1 << 31]);
        binds_its_client::<V6>(&[1, 1 << 127]);
    }
}
