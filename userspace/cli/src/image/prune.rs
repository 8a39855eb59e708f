//! `shoal image prune`: images that no task uses, removed at once.
//!
//! Question and answer are Docker's; the document of `--format json` is that of its API.

use anyhow::ensure;
use serde_json::{Value, json};
use shoal_api::{PruneImagesRequest, PruneImagesResponse};
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::{now_ns, size};
use shoal_docker_model::time;
use shoal_terminal::listing::Format;
use shoal_terminal::output::confirm;
use shoal_terminal::{Usage, say};

use crate::inspect::formatted;

/// Flags of `shoal image prune`.
#[derive(clap::Args)]
pub struct Args {
    /// Remove all unused images, not only dangling (untagged) ones.
    #[arg(short, long)]
    all: bool,
    /// Remove only images created before a time: until=24h or until=2026-01-02.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
    /// Do not prompt for confirmation.
    #[arg(short, long)]
    force: bool,
    /// Output format: json, or a Go template such as '{{.SpaceReclaimed}}'.
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
}

/// Asks, has them removed, and tells what went.
///
/// # Errors
/// A filter that means nothing, no for an answer, or what the daemon answered.
pub async fn run(client: &Client, args: &Args) -> anyhow::Result<()> {
    let created_before_ns = until(&args.filter, now_ns())?;
    if !args.force {
        ensure!(confirm(question(args.all))?, "image prune has been cancelled");
    }
    let request = PruneImagesRequest { all: args.all, created_before_ns };
    let pruned = client.images().await?.prune(request).await?.into_inner();
    say(&match &args.format {
        None | Some(Format::Table) => told(&pruned),
        format => formatted(&[document(&pruned)], format.as_ref())?,
    });
    Ok(())
}

/// The instant of `until=`, 0 without one.
fn until(filters: &[Filter], now_ns: u64) -> anyhow::Result<u64> {
    let filters = Filters::new(filters, &["until"])?;
    let mut instants = filters.values("until");
    let Some(instant) = instants.next() else { return Ok(0) };
    ensure!(instants.next().is_none(), "more than one until filter specified");
    // 0 would be none.
    Ok(time::past(instant, now_ns).map_err(|it| Usage(it.to_string()))?.max(1))
}

fn question(all: bool) -> &'static str {
    if all {
        "WARNING! This will remove all images without at least one container associated to them."
    } else {
        "WARNING! This will remove all dangling images."
    }
}

fn told(pruned: &PruneImagesResponse) -> String {
    let mut text = String::new();
    for image in &pruned.removed {
        text.extend(image.untagged.iter().map(|name| format!("untagged: {name}\n")));
        if !image.deleted.is_empty() {
            text += &format!("deleted: {}\n", image.deleted);
        }
    }
    if !text.is_empty() {
        text = format!("Deleted Images:\n{text}\n");
    }
    format!("{text}Total reclaimed space: {}\n", size(pruned.freed_bytes))
}

fn document(pruned: &PruneImagesResponse) -> Value {
    let mut removed: Vec<Value> = Vec::new();
    for image in &pruned.removed {
        removed.extend(image.untagged.iter().map(|name| json!({ "Untagged": name })));
        if !image.deleted.is_empty() {
            removed.push(json!({ "Deleted": image.deleted }));
        }
    }
    json!({ "ImagesDeleted": removed, "SpaceReclaimed": pruned.freed_bytes })
}

#[cfg(test)]
mod tests {
    use shoal_api::RemoveImageResponse;

    use super::*;

    #[test]
    fn what_went_is_told_in_dockers_words_and_keys() {
        let image = |untagged: &[&str], deleted: &str| RemoveImageResponse {
            untagged: untagged.iter().map(|&name| name.to_owned()).collect(),
            deleted: deleted.into(),
        };
        let removed = vec![image(&["a:1", "a:2"], "sha256:aa"), image(&["b:1"], "")];
        let pruned = PruneImagesResponse { removed, freed_bytes: 7_671_234 };
        let expected = "Deleted Images:\nuntagged: a:1\nuntagged: a:2\ndeleted: sha256:aa\n\
                        untagged: b:1\n\nTotal reclaimed space: 7.67MB\n";
        assert_eq!(told(&pruned), expected);
        assert_eq!(told(&PruneImagesResponse::default()), "Total reclaimed space: 0B\n");
        let document = document(&pruned);
        assert_eq!(document["SpaceReclaimed"], 7_671_234);
        assert_eq!(document["ImagesDeleted"][2], json!({ "Deleted": "sha256:aa" }));
    }

    #[test]
    fn until_is_one_instant_and_the_only_filter() {
        let check = |texts: &[&str], expected: Result<u64, &str>| {
            let filters: Vec<_> = texts.iter().map(|text| Filter::parse(text).unwrap()).collect();
            let found = until(&filters, 100_000_000_000).map_err(|error| error.to_string());
            assert_eq!(found, expected.map_err(str::to_owned), "{texts:?}");
        };
        check(&[], Ok(0));
        check(&["until=10s"], Ok(90_000_000_000));
        check(&["until=1h"], Ok(1));
        check(&["until=1h", "until=2h"], Err("more than one until filter specified"));
        check(&["dangling=true"], Err("Invalid filter 'dangling'"));
    }
}
