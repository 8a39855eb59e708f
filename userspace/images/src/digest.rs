//! SHA-256 of content, by which images, their configurations and their layers are known.

use std::fmt;

use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

/// What the text of a digest begins with.
const ALGORITHM: &str = "sha256:";
/// Hexadecimal digits after it.
const DIGITS: usize = 64;

/// `sha256:` and 64 digits: never anything else, so that it can be a file's name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest(String);

/// The text is no digest that we can check.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a SHA-256 digest")]
pub struct InvalidDigest(pub String);

impl Digest {
    /// Reads `sha256:…`.
    ///
    /// # Errors
    /// The text is something else.
    pub fn parse(text: &str) -> Result<Self, InvalidDigest> {
        let digits = text.strip_prefix(ALGORITHM).unwrap_or_default();
        let plain = digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        if plain && digits.len() == DIGITS {
            Ok(Self(text.to_owned()))
        } else {
            Err(InvalidDigest(text.to_owned()))
        }
    }

    /// The digest of some bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Self::hasher();
        hasher.update(bytes);
        Self::finish(hasher)
    }

    /// Begins the digest of a stream.
    pub(crate) fn hasher() -> Context {
        Context::new(&SHA256)
    }

    /// The digest of all that a hasher was given.
    pub(crate) fn finish(hasher: Context) -> Self {
        Self(format!("{ALGORITHM}{}", hex::encode(hasher.finish())))
    }

    /// With the algorithm's name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Without it.
    #[must_use]
    pub fn hex(&self) -> &str {
        &self.0[ALGORITHM.len()..]
    }

    /// The first twelve digits, as people are shown it.
    #[must_use]
    pub fn short(&self) -> &str {
        &self.hex()[..12]
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for Digest {
    type Error = InvalidDigest;

    fn try_from(text: String) -> Result<Self, InvalidDigest> {
        Self::parse(&text)
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_is_a_safe_name_for_a_file() {
        let digest = Digest::of(b"abc");
        assert_eq!(digest.short(), "ba7816bf8f01");
        assert_eq!(Digest::parse(digest.as_str()), Ok(digest.clone()));
        let upper = format!("sha256:{}", digest.hex().to_uppercase());
        for text in ["", "sha256:", "sha256:../../x", "sha512:ab", digest.hex(), &upper] {
            assert_eq!(Digest::parse(text), Err(InvalidDigest(text.to_owned())));
        }
    }
}
