//! DNS queries of a task, and the responses of upstream servers.

use shoal_dns::resolver::fuzzing;

use crate::input::choice;

/// Every question has an answer that can be read, and no answer has any.
pub fn run(input: &[u8]) {
    match choice(input) {
        (0, bytes) => fuzzing::reply(bytes),
        (by, bytes) => fuzzing::question(bytes, by == 1),
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let (questions, answer) = fuzzing::seeds();
    // A name that leads to itself.
    let circle = [&questions[0][..12], &[0xc0, 12, 0, 1, 0, 1]].concat();
    let questions = questions.into_iter().chain([circle]);
    let by_both = questions.flat_map(|question| [1, 2].map(|by| [&[by][..], &question].concat()));
    by_both.chain([[&[0][..], &answer].concat()]).collect()
}
