//! Prepares maps and programs while the node is in no cluster, so that `init` and `join` do not
//! wait for the verifier.
//!
//! Nothing is pinned or attached. The programs see no packet, and end with the process.

use tokio::sync::oneshot;
use tracing::debug;

use crate::bpf::object;
use crate::bpf::programs::Programs;

/// Programs that a background thread is loading. Dropping this releases them.
#[derive(Debug)]
pub struct Preload(oneshot::Receiver<Programs>);

impl Preload {
    /// * `flows_max` - the same as in the [options](crate::Options) that will be loaded.
    #[must_use]
    pub fn start(flows_max: Option<u32>) -> Self {
        let (sender, receiver) = oneshot::channel();
        // Unlike a blocking task of the runtime, a thread does not delay the daemon's exit. If it
        // fails, the real load does the same work and reports the error.
        let _ =
            std::thread::Builder::new().name("preload".into()).spawn(
                move || match object::preload(flows_max) {
                    Ok(programs) => drop(sender.send(programs)),
                    Err(error) => debug!(%error, "cannot preload the BPF programs"),
                },
            );
        Self(receiver)
    }

    pub(crate) async fn finish(self) -> Option<Programs> {
        self.0.await.ok()
    }
}
