//! Names for services that were given none. The client chooses, since older managers do not.

/// A name that can stand in DNS.
pub fn random() -> String {
    shoal_api::names::of(rand::random())
}
