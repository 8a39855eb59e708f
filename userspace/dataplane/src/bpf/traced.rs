//! The state of a trace that starts or runs, and its subscribers.

use std::io;

use aya::maps::{Array, MapData, PerCpuArray, RingBuf};
use shoal_datapath::trace::{Event, Filter};
use shoal_routing::{Teller, Told};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::debug;

use crate::bpf::object;
use crate::bpf::pins::Pins;
use crate::bpf::programs::Programs;
use crate::error::Error;
use crate::options::Options;

/// Events that are read before this thread's other work has its turn.
const AT_ONCE: usize = 1_024;

/// Traced programs in the verifier, which takes seconds.
pub(crate) struct Loading {
    thread: JoinHandle<io::Result<Programs>>,
    /// Whether the thread still needs the pins. Closes when it ends.
    needs_pins: watch::Receiver<bool>,
}

impl Loading {
    pub(crate) fn start(pins: Pins, options: Options) -> Self {
        let (progress, needs_pins) = watch::channel(true);
        let thread = spawn_blocking(move || {
            let opened = object::open_traced(&pins, &options)?;
            progress.send_replace(false);
            object::load_traced(opened)
        });
        Self { thread, needs_pins }
    }

    /// Ready once the verifier has accepted or rejected the programs.
    pub(crate) fn finished(&self) -> impl Future<Output = ()> + use<> {
        let mut progress = self.needs_pins.clone();
        async move { while progress.changed().await.is_ok() {} }
    }

    pub(crate) async fn programs(self) -> Result<Programs, Error> {
        let loaded = self.thread.await.map_err(io::Error::from).flatten();
        loaded.map_err(Error::io("load traced programs"))
    }

    /// Returns once the pins may be removed, without waiting for the verifier.
    pub(crate) async fn discard(mut self) {
        // A thread that has ended needs none either.
        let _ = self.needs_pins.wait_for(|needs| !needs).await;
    }
}

/// What there is while programs tell what they do.
pub(crate) struct Tracing {
    /// The programs that will have their places again.
    pub(crate) plain: Programs,
    pub(crate) filter: Array<MapData, Filter>,
    pub(crate) reader: JoinHandle<()>,
}

impl Drop for Tracing {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Tells of events as they come.
pub(crate) async fn read(
    mut events: AsyncFd<RingBuf<MapData>>,
    lost: PerCpuArray<MapData, u64>,
    teller: Teller,
) {
    let mut told_lost = 0;
    loop {
        let Ok(mut ready) = events.readable_mut().await else { return };
        for _ in 0..AT_ONCE {
            let Some(item) = ready.get_inner_mut().next() else {
                ready.clear_ready();
                break;
            };
            if let Ok(bytes) = (*item).try_into() {
                let event = Event::from_bytes(bytes);
                if event.failed_helper != 0 {
                    let (helper, error) = (event.failed_helper, event.helper_error);
                    debug!(helper, error, "a BPF helper failed on a traced packet");
                }
                teller(Told::Event(&event));
            }
        }
        let now = lost.get(&0, 0).map_or(told_lost, |values| values.iter().sum());
        if now > told_lost {
            teller(Told::Lost(now - told_lost));
            told_lost = now;
        }
        // More events may be there than there is time for, and others are on this thread.
        tokio::task::yield_now().await;
    }
}
