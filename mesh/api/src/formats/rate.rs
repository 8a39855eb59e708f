//! Rate limits as users write them: `5000/s`.

/// The highest limit, per second. The data plane counts the time between packets in nanoseconds.
pub const MOST: u32 = 10_000_000;

/// Reads a number per second; 0 for `none`.
///
/// # Errors
/// Another text or unit. `0` is refused, too: it might mean nothing at all.
pub fn parse(text: &str) -> Result<u32, String> {
    if text == "none" {
        return Ok(0);
    }
    let rate = text.strip_suffix("/s").unwrap_or(text).parse().ok();
    rate.filter(|rate| (1..=MOST).contains(rate))
        .ok_or_else(|| format!("use a rate from 1/s to {MOST}/s, such as 50/s, or none"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_a_whole_number_per_second() {
        assert_eq!(["50/s", "50", "none"].map(parse), [Ok(50), Ok(50), Ok(0)]);
        for wrong in ["0", "0/s", "10/m", "0.5/s", "-1", "", "10000001/s"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
