//! Join tokens, as `SwarmKit` writes them: `SWMTKN-1-DIGEST-SECRET`.
//!
//! The digest is the SHA-256 of the root certificate (DER) and tells a new node whom to trust. The
//! secret tells the managers that the node may join. Here tokens are only put together, since
//! `control` writes new ones when the root or the secret changes. The crate `identity` reads them.
//!
//! Source: `SwarmKit`, ca/config.go, `GenerateJoinToken`.

/// The beginning of every token.
pub const PREFIX: &str = "SWMTKN-1-";
/// Characters of a digest in base 36. They are enough, since 36^50 is more than 2^256.
pub const DIGEST_LENGTH: usize = 50;

/// Puts a token together, from the root's digest in hex and a secret. `None` if the digest is not
/// one.
#[must_use]
pub fn compose(root_digest_hex: &str, secret: &str) -> Option<String> {
    let digest = hex::FromHex::from_hex(root_digest_hex).ok()?;
    Some(format!("{PREFIX}{}-{secret}", digest_text(&digest)))
}

/// The secret in a token; `None` if the text is not a token.
#[must_use]
pub fn secret_of(token: &str) -> Option<&str> {
    let mut parts = token.strip_prefix(PREFIX)?.split('-');
    let (_digest, secret) = (parts.next()?, parts.next()?);
    parts.next().is_none().then_some(secret)
}

/// Writes a digest for a token: as one number in base 36, like Go's `big.Int`, padded with zeros.
#[must_use]
pub fn digest_text(digest: &[u8; 32]) -> String {
    const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    let mut bytes = *digest;
    let mut text = [b'0'; DIGEST_LENGTH];
    for digit in text.iter_mut().rev() {
        // Long division by 36, byte by byte.
        let mut rest = 0;
        for byte in &mut bytes {
            let value = rest * 256 + usize::from(*byte);
            *byte = u8::try_from(value / 36).expect("a remainder below 36 keeps it under 256");
            rest = value % 36;
        }
        *digit = DIGITS[rest];
    }
    text.iter().copied().map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_put_together_as_swarmkit_does() {
        // The largest digest: 2^256 - 1 in base 36 (Python's integers).
        let largest = "6dp5qcb22im238nr3wvp0ic7q99w035jmy2iw7i6n43d37jtof";
        let expected = format!("SWMTKN-1-{largest}-secret");
        assert_eq!(compose(&"f".repeat(64), "secret"), Some(expected));
        let small = format!("{}25", "0".repeat(62));
        let expected = format!("SWMTKN-1-{}11-s", "0".repeat(48));
        assert_eq!(compose(&small, "s"), Some(expected));
    }

    #[test]
    fn what_is_no_digest_gives_no_token() {
        for bad in ["", "00", &"g".repeat(64), &"é".repeat(32), &"+0".repeat(32)] {
            assert_eq!(compose(bad, "s"), None, "{bad}");
        }
    }

    #[test]
    fn a_tokens_secret_is_found_again() {
        let token = compose(&"ab".repeat(32), "s3cret").unwrap();
        assert_eq!(secret_of(&token), Some("s3cret"));
        for bad in ["", "SWMTKN-1-abc", "SWMTKN-2-a-b", "SWMTKN-1-a-b-c"] {
            assert_eq!(secret_of(bad), None, "{bad}");
        }
    }
}
