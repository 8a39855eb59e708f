//! Faults at a test's word, in debug builds alone.
//!
//! Where `SHOAL_TEST_FAULTS` names a directory, each supervised loop leaves a file of its name
//! there. One whose file is taken away panics; one whose file says "stuck" begins a step that never
//! ends.

use std::collections::HashSet;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use futures::future::{Either, select};

use crate::end::End;

static DIRECTORY: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("SHOAL_TEST_FAULTS").map(PathBuf::from));
/// Loops that have left their file.
static KNOWN: Mutex<Option<HashSet<&str>>> = Mutex::new(None);

/// Between two looks at the file.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The loop, with its fault when the test wants it.
pub(crate) async fn among(name: &'static str, work: impl Future<Output = End>) -> End {
    if DIRECTORY.is_none() {
        return work.await;
    }
    let fault = async {
        loop {
            strike(name);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    match select(pin!(work), pin!(fault)).await {
        Either::Left((end, _)) => end,
        Either::Right((never, _)) => never,
    }
}

/// Fails if the test wants this loop to.
pub(crate) fn strike(name: &'static str) {
    let Some(directory) = &*DIRECTORY else { return };
    let file = directory.join(name);
    {
        // The file is there before another loop of this name looks for it.
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        if known.get_or_insert_default().insert(name) {
            std::fs::write(&file, "").expect("the test has made the directory");
        }
    }
    match std::fs::read_to_string(&file) {
        // A panic without its page of backtrace.
        Err(_) => std::panic::resume_unwind(Box::new("injected fault")),
        Ok(wish) if wish == "stuck" => loop {
            std::thread::park();
        },
        Ok(_) => {}
    }
}

/// How long a step may last: a test does not wait for minutes.
pub(crate) fn stuck_timeout(usual: Duration) -> Duration {
    if DIRECTORY.is_some() { Duration::from_secs(2) } else { usual }
}
