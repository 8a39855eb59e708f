//! The words that both kinds of rules share, and why a policy is refused.

use crate::escape;

/// The list that restricts nothing.
pub const ALL: &str = "all";
/// The list that allows nothing.
pub const NONE: &str = "none";

/// Why a network policy is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say what the variants and their fields are")]
pub enum InvalidPolicy {
    #[error("invalid rule \"{rule}\": {why}")]
    Rule { rule: String, why: String },
    #[error("the list of rules is empty: use rules such as {example}, or none, or all")]
    Empty { example: &'static str },
    #[error("the list has more than {most} rules: use port ranges, or wider rules")]
    TooMany { most: usize },
    #[error("\"{word}\" cannot be combined with other rules: remove it, or them")]
    NotAlone { word: String },
    #[error(
        "the egress rules only deny, and what no rule allows is refused too: end the list with \
         all, or use none"
    )]
    OnlyDenies,
    #[error(
        "the egress rule \"{rule}\" can have no effect, because \"{earlier}\" comes first: move it \
         before that rule"
    )]
    Shadowed { rule: String, earlier: String },
    #[error(
        "--allow can have no effect, because the service is on no overlay network: attach it to \
         one, or use --allow-from to filter its published ports"
    )]
    NoOverlay,
    #[error(
        "--egress can have no effect on the host network: use the host's firewall, or an overlay \
         network"
    )]
    HostNetwork,
    #[error(
        "--egress can have no effect, because the service has only external backends: remove it"
    )]
    NoTasks,
}

impl InvalidPolicy {
    pub(super) fn rule(text: &str, why: &str) -> Self {
        let rule = escape::terminal(escape::truncated(text, 100)).into_owned();
        Self::Rule { rule, why: why.to_owned() }
    }
}

/// The words of a list, which commas and white space separate.
pub(super) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it: char| it == ',' || it.is_whitespace()).filter(|word| !word.is_empty())
}
