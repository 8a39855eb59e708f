//! The IDs of outer IPv4 headers.
//!
//! GRO merges only packets whose IDs count up, and reassembly needs IDs that differ. The inner ID
//! gives neither: IPv6 has none, and some clients keep it constant. So flows are hashed to
//! counters, each of which starts at random.

/// Takes IDs for so many segments from a counter, and returns the first.
#[inline(always)]
pub fn take_ids(counter: &mut u32, segments: u32, random: impl FnOnce() -> u32) -> u16 {
    // The lowest bit says that the counter has started.
    let held = if *counter == 0 { random() | 1 } else { *counter };
    *counter = held.wrapping_add(segments << 16);
    (held >> 16) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_start_at_random_and_count_segments_through_zero() {
        let mut counter = 0;
        assert_eq!(take_ids(&mut counter, 1, || 0xfffc_0000), 0xfffc);
        let ids = [3, 1, 1].map(|segments| take_ids(&mut counter, segments, || unreachable!()));
        assert_eq!(ids, [0xfffd, 0, 1]);
    }
}
