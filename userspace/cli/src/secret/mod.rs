//! `shoal secret` and `shoal config`: create|ls|inspect|rm.
//!
//! Both are data that tasks read as files, so both have the same verbs; a secret's data is never
//! shown again.

mod create;
mod inspect;

use std::time::Duration;

use clap::Subcommand;
use shoal_api::{FileKind, FileSpec, Meta, RemoveConfigRequest, RemoveSecretRequest};
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::{duration, natural, now_ns};
use shoal_docker_model::resolve::{Named, resolve};
use shoal_terminal::listing::{Listing, Output};
use shoal_terminal::say;

use crate::each::each;

/// Verbs of `shoal secret`.
#[derive(Subcommand)]
pub enum Secret {
    /// Create a secret from a file or standard input.
    Create(create::Args),
    /// List secrets.
    #[command(visible_alias = "list")]
    Ls(List),
    /// Show details of secrets. Their data is never shown.
    Inspect(inspect::Args),
    /// Remove secrets that no service uses.
    #[command(visible_alias = "remove")]
    Rm(Words),
}

/// Verbs of `shoal config`.
#[derive(Subcommand)]
pub enum Config {
    /// Create a config from a file or standard input.
    Create(create::Args),
    /// List configs.
    #[command(visible_alias = "list")]
    Ls(List),
    /// Show details of configs.
    Inspect(inspect::Args),
    /// Remove configs that no service uses.
    #[command(visible_alias = "remove")]
    Rm(Words),
}

/// Flags of `ls`.
#[derive(clap::Args)]
pub struct List {
    #[command(flatten)]
    output: Output,
    /// Filter by id or name (prefix), or label.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
}

/// Arguments of `rm`.
#[derive(clap::Args)]
pub struct Words {
    /// IDs or names.
    #[arg(required = true, value_name = "NAME")]
    words: Vec<String>,
}

const FILTERS: &[&str] = &["id", "label", "name"];

const SECRET_COLUMNS: &[(&str, &str)] = &[
    ("ID", "ID"),
    ("NAME", "Name"),
    ("DRIVER", "Driver"),
    ("CREATED", "CreatedAt"),
    ("UPDATED", "UpdatedAt"),
];

const CONFIG_COLUMNS: &[(&str, &str)] =
    &[("ID", "ID"), ("NAME", "Name"), ("CREATED", "CreatedAt"), ("UPDATED", "UpdatedAt")];

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn secret(client: &Client, verb: Secret) -> anyhow::Result<()> {
    match verb {
        Secret::Create(args) => create::run(client, FileKind::Secret, args).await,
        Secret::Ls(args) => {
            let secrets = client.secrets().await?.into_iter();
            ls(FileKind::Secret, secrets.map(|it| (it.id, it.meta, it.spec)), &args)
        }
        Secret::Inspect(args) => inspect::secrets(client, args).await,
        Secret::Rm(args) => {
            let control = client.control().await?;
            let remove = async |secret_id| {
                control.clone().remove_secret(RemoveSecretRequest { secret_id }).await.map(drop)
            };
            rm(&args, &client.secrets().await?, remove).await
        }
    }
}

/// Does what the verb says.
///
/// # Errors
/// What the daemon answered, or a word that means nothing.
pub async fn config(client: &Client, verb: Config) -> anyhow::Result<()> {
    match verb {
        Config::Create(args) => create::run(client, FileKind::Config, args).await,
        Config::Ls(args) => {
            let configs = client.configs().await?.into_iter();
            ls(FileKind::Config, configs.map(|it| (it.id, it.meta, it.spec)), &args)
        }
        Config::Inspect(args) => inspect::configs(client, args).await,
        Config::Rm(args) => {
            let control = client.control().await?;
            let remove = async |config_id| {
                control.clone().remove_config(RemoveConfigRequest { config_id }).await.map(drop)
            };
            rm(&args, &client.configs().await?, remove).await
        }
    }
}

async fn rm<T: Named>(
    args: &Words,
    files: &[T],
    remove: impl AsyncFn(String) -> Result<(), tonic::Status>,
) -> anyhow::Result<()> {
    each(&args.words, async |word| Ok(remove(resolve(word, files)?.id().to_owned()).await?)).await
}

/// Id, version and times, and what it is made of.
type File = (String, Option<Meta>, Option<FileSpec>);

fn ls(kind: FileKind, files: impl Iterator<Item = File>, args: &List) -> anyhow::Result<()> {
    let filters = Filters::new(&args.filter, FILTERS)?;
    say(&render(kind, files, &filters, &args.output, now_ns()));
    Ok(())
}

fn render(
    kind: FileKind,
    files: impl Iterator<Item = File>,
    filters: &Filters,
    output: &Output,
    now_ns: u64,
) -> String {
    let files =
        files.map(|(id, meta, spec)| (id, meta.unwrap_or_default(), spec.unwrap_or_default()));
    let is_wanted = |(id, _, spec): &(String, Meta, FileSpec)| {
        filters.any("id", |start| id.starts_with(start))
            && filters.any("name", |start| spec.name.starts_with(start))
            && filters.labels("label", &spec.labels)
    };
    let mut files: Vec<_> = files.filter(is_wanted).collect();
    files.sort_by(|(_, _, one), (_, _, other)| natural(&one.name, &other.name));
    let is_secret = kind == FileKind::Secret;
    let mut listing = Listing::new(if is_secret { SECRET_COLUMNS } else { CONFIG_COLUMNS });
    // As Docker does it here: with a capital letter.
    let ago = |then| format!("{} ago", duration(Duration::from_nanos(now_ns.saturating_sub(then))));
    for (id, meta, spec) in files {
        // No driver: the managers keep secrets themselves.
        let driver = is_secret.then(String::new);
        let times = [meta.created_at_ns, meta.updated_at_ns].map(ago);
        let cells = [id.clone(), spec.name].into_iter().chain(driver).chain(times).collect();
        let labels = spec.labels.iter().map(|(key, value)| format!("{key}={value}"));
        let labels = labels.collect::<Vec<_>>().join(",");
        listing.push(&id, cells, vec![("Labels", labels.into())]);
    }
    listing.render(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(kind: FileKind, filters: &[&str], format: &str) -> String {
        let file = |id: &str, name: &str, created_at_ns| {
            let meta = Meta { created_at_ns, updated_at_ns: 60_000_000_000, version: 1 };
            let labels = [("tier".to_owned(), id.to_owned())].into();
            let spec = FileSpec { name: name.into(), labels, ..FileSpec::default() };
            (id.to_owned(), Some(meta), Some(spec))
        };
        let files = [file("a", "key10", 0), file("b", "key9", 59_000_000_000)];
        let filters: Vec<Filter> = filters.iter().map(|it| Filter::parse(it).unwrap()).collect();
        let filters = Filters::new(&filters, FILTERS).unwrap();
        let output = Output { format: format.parse().unwrap(), quiet: false };
        render(kind, files.into_iter(), &filters, &output, 60_000_000_000)
    }

    #[test]
    fn secrets_and_configs_are_listed_as_docker_lists_them() {
        let secrets = "\
ID        NAME      DRIVER    CREATED              UPDATED
b         key9                1 second ago         Less than a second ago
a         key10               About a minute ago   Less than a second ago
";
        assert_eq!(list(FileKind::Secret, &[], "table"), secrets);
        let configs = "\
ID        NAME      CREATED              UPDATED
b         key9      1 second ago         Less than a second ago
a         key10     About a minute ago   Less than a second ago
";
        assert_eq!(list(FileKind::Config, &[], "table"), configs);
    }

    #[test]
    fn filters_choose_by_beginnings_and_labels() {
        let names = |filters: &[&str]| list(FileKind::Secret, filters, "{{.Name}} {{.Labels}}");
        assert_eq!(names(&["name=key1"]), "key10 tier=a\n");
        assert_eq!(names(&["id=b"]), "key9 tier=b\n");
        assert_eq!(names(&["label=tier=a"]), "key10 tier=a\n");
        assert_eq!(names(&["label=other"]), "");
    }
}
