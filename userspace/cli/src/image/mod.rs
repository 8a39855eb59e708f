//! `shoal image ls|pull|load|inspect|rm|prune`: the images of this host.

use clap::Subcommand;
use shoal_api::{GetImageRequest, Reference, RemoveImageRequest, RemoveImageResponse};
use shoal_client::Client;
use shoal_terminal::listing::Format;
use shoal_terminal::{say, sentence};

use crate::inspect::formatted;

mod inspect;
mod load;
mod ls;
mod prune;
mod pull;

/// Verbs of `shoal image`.
#[derive(Subcommand)]
pub enum Verb {
    /// List this host's images.
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    /// Pull an image from its registry to this host.
    Pull(pull::Args),
    /// Load images from a `docker save` archive or an OCI layout.
    Load(load::Args),
    /// Show details of images, as JSON.
    Inspect {
        /// Output format: json, or a Go template such as '{{.Id}}'.
        #[arg(short, long, value_name = "FORMAT")]
        format: Option<Format>,
        /// Names or IDs.
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
    /// Untag images; an image is deleted with its last tag.
    #[command(visible_alias = "remove")]
    Rm {
        /// Also remove images that tasks use; those tasks keep their files until they exit.
        #[arg(short, long)]
        force: bool,
        /// Names or IDs.
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
    /// Remove images that no task uses.
    Prune(prune::Args),
}

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn run(client: &Client, verb: Verb) -> anyhow::Result<()> {
    match verb {
        Verb::Ls(args) => ls::run(client, &args).await,
        Verb::Pull(args) => pull::run(client, args).await,
        Verb::Load(args) => load::run(client, args).await,
        Verb::Inspect { format, images } => inspect(client, format.as_ref(), images).await,
        Verb::Rm { force, images } => rm(client, force, images).await,
        Verb::Prune(args) => prune::run(client, &args).await,
    }
}

async fn inspect(
    client: &Client,
    format: Option<&Format>,
    words: Vec<String>,
) -> anyhow::Result<()> {
    let mut images = client.images().await?;
    let (mut documents, mut failed) = (Vec::new(), Ok(()));
    for image in words {
        match images.get(GetImageRequest { image }).await {
            Ok(answer) => {
                documents.push(inspect::document(&answer.into_inner().image.unwrap_or_default()));
            }
            Err(status) if failed.is_ok() => failed = Err(status.into()),
            Err(status) => eprintln!("{}", sentence(&status.into())),
        }
    }
    say(&formatted(&documents, format)?);
    failed
}

async fn rm(client: &Client, force: bool, words: Vec<String>) -> anyhow::Result<()> {
    let mut images = client.images().await?;
    let mut failed = Ok(());
    for image in words {
        match images.remove(RemoveImageRequest { image, force }).await {
            Ok(removed) => say(&told(&removed.into_inner())),
            Err(status) if failed.is_ok() => failed = Err(status.into()),
            Err(status) => eprintln!("{}", sentence(&status.into())),
        }
    }
    failed
}

fn told(removed: &RemoveImageResponse) -> String {
    let untagged = removed.untagged.iter().map(|name| format!("Untagged: {name}\n"));
    let deleted = Some(&removed.deleted).filter(|id| !id.is_empty());
    untagged.chain(deleted.map(|id| format!("Deleted: {id}\n"))).collect()
}

/// A service's image as lists show it: a tag says enough, as in Docker.
pub fn without_digest(image: &str) -> String {
    match Reference::parse(image) {
        Ok(name) if name.tag().is_some() && name.digest().is_some() => name.by_tag().familiar(),
        _ => image.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_docker_model::human::size;

    #[test]
    fn sizes_are_dockers() {
        for (bytes, expected) in [
            (0, "0B"),
            (999, "999B"),
            (7_671_234, "7.67MB"),
            (187_000_000, "187MB"),
            (1_500, "1.5kB"),
        ] {
            assert_eq!(size(bytes), expected);
        }
    }

    #[test]
    fn a_pinned_image_is_shown_by_its_tag() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for (image, expected) in [
            (format!("web:1@{digest}"), "web:1".to_owned()),
            (format!("web@{digest}"), format!("web@{digest}")),
            ("web".into(), "web".into()),
            ("rootfs:/a@b".into(), "rootfs:/a@b".into()),
        ] {
            assert_eq!(without_digest(&image), expected);
        }
    }
}
