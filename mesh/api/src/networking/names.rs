//! Names for services that were given none: an adjective and a swimmer.

const ADJECTIVES: &[&str] = &[
    "amber", "bold", "brisk", "calm", "clear", "clever", "coral", "deep", "eager", "fleet",
    "gentle", "glad", "golden", "keen", "lively", "lucid", "merry", "nimble", "patient", "quick",
    "quiet", "rapid", "silver", "steady", "sunny", "swift", "tidal", "vivid", "wise", "witty",
];
const SWIMMERS: &[&str] = &[
    "anchovy", "barbel", "bream", "carp", "char", "cod", "dace", "darter", "goby", "grayling",
    "gudgeon", "herring", "loach", "mackerel", "minnow", "mullet", "perch", "pike", "pilchard",
    "roach", "salmon", "sardine", "smelt", "sprat", "sturgeon", "tench", "trout", "tuna", "wrasse",
    "zander",
];

/// The name that a random number stands for. It can stand in DNS.
#[must_use]
pub fn of(number: u64) -> String {
    let [first, second, ..] = number.to_le_bytes();
    let pick = |words: &[&'static str], byte| words[usize::from(byte) % words.len()];
    format!("{}_{}", pick(ADJECTIVES, first), pick(SWIMMERS, second))
}

/// Whether a word abbreviates a node's id so clearly that no host name may take precedence.
#[must_use]
pub fn abbreviates_node(word: &str, node_id: &str) -> bool {
    // Shorter host names begin another node's id by chance: `db` does for one node in 540.
    word.len() >= 3 && node_id.starts_with(word)
}
