//! How a supervised loop ends.

/// How a supervised loop ended.
#[derive(Debug)]
pub enum End {
    /// It was told to, or what it worked for is over.
    Told,
    /// It cannot go on, for this reason.
    Failed(String),
}
