//! `shoal image pull`: an image from its registry, and how far it is.
//!
//! The words are Docker's. Where standard output is a terminal each layer has a line that is drawn
//! over, elsewhere a line for each of its steps.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use anyhow::Context as _;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use shoal_api::{LayerProgress, LayerStage, PullImageRequest, PullProgress, Reference, escape};
use shoal_client::Client;
use shoal_docker_model::human::size;

use super::ls::SHORT;
use crate::{Usage, login, say};

/// Flags and argument of `shoal image pull`.
#[derive(clap::Args)]
pub struct Args {
    /// Print only the image's name.
    #[arg(short, long)]
    quiet: bool,
    /// Image reference.
    #[arg(value_name = "NAME[:TAG|@DIGEST]")]
    image: String,
}

/// Where progress goes.
enum Shown {
    Nowhere,
    /// The last step of each layer.
    Lines(BTreeMap<String, LayerStage>),
    Bars(MultiProgress, BTreeMap<String, ProgressBar>),
}

/// Asks the daemon and shows how far it is.
///
/// # Errors
/// What the daemon answered.
pub async fn run(client: &Client, args: Args) -> anyhow::Result<()> {
    let name = Reference::parse(&args.image).map_err(|error| Usage(error.to_string()))?;
    let end = name.digest().or_else(|| name.tag()).unwrap_or_default().to_owned();
    if !args.quiet {
        if name.familiar() != args.image && !args.image.contains([':', '@']) {
            say(&format!("Using default tag: {end}\n"));
        }
        say(&format!("{end}: Pulling from {}\n", name.path()));
    }
    let mut shown = match args.quiet {
        true => Shown::Nowhere,
        false if std::io::stdout().is_terminal() => {
            Shown::Bars(MultiProgress::new(), BTreeMap::new())
        }
        false => Shown::Lines(BTreeMap::new()),
    };
    let login = login::of_image(&args.image)?.unwrap_or_default();
    let request = PullImageRequest { image: args.image, registry_auth: login.registry_auth };
    let mut steps = client.images().await?.pull(request).await?.into_inner();
    let mut last = PullProgress::default();
    while let Some(step) = steps.message().await? {
        step.layers.iter().for_each(|layer| shown.show(layer));
        last = step;
    }
    Some(&last.id).filter(|id| !id.is_empty()).context("the daemon's response is incomplete")?;
    if !args.quiet {
        let status = if last.newer { "Downloaded newer image" } else { "Image is up to date" };
        say(&format!("Digest: {}\nStatus: {status} for {}\n", last.digest, name.familiar()));
    }
    say(&format!("{name}\n"));
    Ok(())
}

impl Shown {
    fn show(&mut self, layer: &LayerProgress) {
        let digits = layer.digest.strip_prefix("sha256:").unwrap_or(&layer.digest);
        let id = escape::terminal(digits.get(..SHORT).unwrap_or(digits)).into_owned();
        match self {
            Self::Nowhere => {}
            Self::Lines(told) => {
                if told.insert(id.clone(), layer.stage()) != Some(layer.stage()) {
                    say(&format!("{id}: {}\n", word(layer.stage())));
                }
            }
            Self::Bars(all, bars) => {
                let bar = bars.entry(id.clone()).or_insert_with(|| {
                    let style = ProgressStyle::with_template("{prefix}: {msg}");
                    let bar = all.add(ProgressBar::new_spinner().with_prefix(id));
                    bar.with_style(style.expect("the template is well formed"))
                });
                let text = match layer.stage() {
                    LayerStage::Downloading => {
                        format!("Downloading  {}/{}", size(layer.bytes), size(layer.size))
                    }
                    stage => word(stage).to_owned(),
                };
                match layer.stage() {
                    LayerStage::Done | LayerStage::Exists => bar.finish_with_message(text),
                    _ => bar.set_message(text),
                }
            }
        }
    }
}

fn word(stage: LayerStage) -> &'static str {
    match stage {
        LayerStage::Waiting => "Pulling fs layer",
        LayerStage::Downloading => "Downloading",
        LayerStage::Extracting => "Extracting",
        LayerStage::Done => "Pull complete",
        LayerStage::Exists => "Already exists",
    }
}
