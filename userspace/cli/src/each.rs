//! Verbs that do one thing to each of several objects.

use shoal_terminal::{say, sentence};

/// Does it to what each word means and prints the word when it is done; goes on after an error.
///
/// # Errors
/// The first one; the others are told at once.
pub async fn each(
    words: &[String],
    of: impl AsyncFn(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut failed = Ok(());
    for word in words {
        match of(word).await {
            Ok(()) => say(&format!("{word}\n")),
            Err(error) if failed.is_ok() => failed = Err(error),
            Err(error) => eprintln!("{}", sentence(&error)),
        }
    }
    failed
}
