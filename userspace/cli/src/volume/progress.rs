//! Shows the progress of a volume's transfer on stderr.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use shoal_api::VolumePiece;
use shoal_client::volume::transfer::Chunks;
use shoal_docker_model::human::size;

/// Between two lines of progress where stderr is no terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Shows how much of an archive has passed.
pub fn with_progress(chunks: Chunks) -> Chunks {
    chunks.inspect_ok(meter()).boxed()
}

/// Makes a function that shows the progress when it is given each piece.
pub fn meter() -> Box<dyn FnMut(&VolumePiece) + Send> {
    let style = ProgressStyle::with_template("{msg}, {decimal_bytes_per_sec}");
    let bar = ProgressBar::no_length().with_style(style.expect("the template is well formed"));
    let bar = bar.with_finish(ProgressFinish::AndClear);
    let (mut total, mut reported, is_terminal) = (0, Instant::now(), io::stderr().is_terminal());
    Box::new(move |piece: &VolumePiece| {
        bar.inc(piece.data.len() as u64);
        total = piece.total_bytes.max(total);
        let text = match bar.position() {
            done if done < total => format!("Copied {} of {}", size(done), size(total)),
            done => format!("Copied {}", size(done)),
        };
        if !is_terminal && reported.elapsed() >= REPORT_INTERVAL {
            eprintln!("{text}");
            reported = Instant::now();
        }
        bar.set_message(text);
    })
}
