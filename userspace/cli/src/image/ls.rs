//! `shoal image ls`: a line for each name of an image.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_api::{GetImageRequest, Image, ListImagesRequest, Reference};
use shoal_client::Client;
use shoal_docker_model::filter::{Filter, Filters};
use shoal_docker_model::human::size;
use shoal_docker_model::human::{ago, now_ns, rfc3339};
use shoal_docker_model::time;
use shoal_terminal::listing::{Listing, Output};

use crate::{Usage, say};

/// Digits of an image's id that people are shown.
pub(super) const SHORT: usize = 12;

/// Flags of `shoal image ls`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    output: Output,
    /// Filter by reference=PATTERN (* matches any text), dangling=true|false (untagged or tagged),
    /// label=KEY or label=KEY=VALUE, before=IMAGE or since=IMAGE (by creation time), or until=TIME.
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = Filter::parse)]
    filter: Vec<Filter>,
    /// Show registry digests.
    #[arg(long)]
    digests: bool,
    /// Do not truncate IDs.
    #[arg(long)]
    no_trunc: bool,
    /// Show only images with this repository or name.
    #[arg(value_name = "REPOSITORY[:TAG]")]
    name: Option<String>,
}

type Columns = &'static [(&'static str, &'static str)];

const COLUMNS: Columns = &[
    ("REPOSITORY", "Repository"),
    ("TAG", "Tag"),
    ("IMAGE ID", "ID"),
    ("CREATED", "CreatedSince"),
    ("SIZE", "Size"),
];
const WITH_DIGESTS: Columns = &[
    ("REPOSITORY", "Repository"),
    ("TAG", "Tag"),
    ("DIGEST", "Digest"),
    ("IMAGE ID", "ID"),
    ("CREATED", "CreatedSince"),
    ("SIZE", "Size"),
];
/// What stands where there is nothing.
const NONE: &str = "<none>";
/// What images can be chosen by.
const FILTERS: &[&str] = &["before", "dangling", "label", "reference", "since", "until"];

/// Lists them.
///
/// # Errors
/// A filter that means nothing, or what the daemon answered.
pub async fn run(client: &Client, args: &Args) -> anyhow::Result<()> {
    let filters = Filters::new(&args.filter, FILTERS)?;
    filters.words("dangling", &["true", "false"])?;
    let answer = client.images().await?.list(ListImagesRequest {}).await?.into_inner();
    let made = Made::of(client, &filters).await?;
    let mut listing = Listing::new(if args.digests { WITH_DIGESTS } else { COLUMNS });
    let now = now_ns();
    for image in answer.images.iter().filter(|image| made.fits(image, &filters)) {
        for line in lines(image) {
            let is_wanted = args.name.as_ref().is_none_or(|wanted| line.is(wanted));
            if !is_wanted || !line.fits(&filters) {
                continue;
            }
            push(&mut listing, image, line, args, now);
        }
    }
    say(&listing.render(&args.output));
    Ok(())
}

/// When the images that are wanted were made, in nanoseconds of the Unix epoch: before one of some
/// instants, and after one of others.
#[derive(Default)]
struct Made {
    until: Vec<u64>,
    before: Vec<u64>,
    since: Vec<u64>,
}

impl Made {
    async fn of(client: &Client, filters: &Filters) -> anyhow::Result<Self> {
        let now = now_ns();
        let until = filters
            .values("until")
            .map(|time| time::past(time, now).map_err(|it| Usage(it.to_string())));
        let mut made = Self { until: until.collect::<Result<_, _>>()?, ..Self::default() };
        for (key, limits) in [("before", &mut made.before), ("since", &mut made.since)] {
            for name in filters.values(key) {
                let asked = GetImageRequest { image: name.to_owned() };
                let found = client.images().await?.get(asked).await?.into_inner().image;
                limits.extend(found.map(|image| image.created_at_ns));
            }
        }
        Ok(made)
    }

    fn fits(&self, image: &Image, filters: &Filters) -> bool {
        let any = |limits: &[u64], holds: fn(&u64, &u64) -> bool| {
            limits.is_empty() || limits.iter().any(|limit| holds(&image.created_at_ns, limit))
        };
        any(&self.until, u64::lt)
            && any(&self.before, u64::lt)
            && any(&self.since, u64::gt)
            && (!filters.has("label") || filters.labels("label", &labels(image)))
    }
}

fn labels(image: &Image) -> BTreeMap<String, String> {
    let config: Value = serde_json::from_slice(&image.config).unwrap_or_default();
    serde_json::from_value(config["config"]["Labels"].clone()).unwrap_or_default()
}

/// One name of an image, as the list has it.
struct Line {
    repository: String,
    tag: String,
    digest: String,
}

impl Line {
    fn fits(&self, filters: &Filters) -> bool {
        let dangling = if self.repository == NONE { "true" } else { "false" };
        let whole = format!("{}:{}", self.repository, self.tag);
        filters.any("dangling", |wanted| wanted == dangling)
            && filters.any("reference", |pattern| {
                let of = if pattern.contains(':') { &whole } else { &self.repository };
                matches(pattern, of)
            })
    }

    fn is(&self, wanted: &str) -> bool {
        let Ok(wanted_name) = Reference::parse(wanted) else { return false };
        let has_tag = wanted_name.familiar() == wanted || wanted_name.to_string() == wanted;
        self.repository == wanted_name.familiar_name()
            && (!has_tag || wanted_name.tag().is_none_or(|tag| tag == self.tag))
    }
}

/// Whether a text is as a pattern says, in which `*` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == text };
    let Some(rest) = text.strip_prefix(head) else { return false };
    let mut ends = rest.char_indices().map(|(at, _)| at).chain([rest.len()]);
    ends.any(|at| matches(tail, &rest[at..]))
}

fn lines(image: &Image) -> Vec<Line> {
    let none = || NONE.to_owned();
    let digest_of = |repository: &str| {
        let digests = image.digests.iter().filter_map(|digest| digest.split_once('@'));
        let mut of = digests.filter(|(name, _)| *name == repository);
        of.next().map_or_else(none, |(_, digest)| digest.to_owned())
    };
    let line = |name: &String| {
        let name = Reference::parse(name).ok()?;
        let repository = name.familiar_name();
        let digest = name.digest().map_or_else(|| digest_of(&repository), str::to_owned);
        Some(Line { repository, tag: name.tag().unwrap_or(NONE).to_owned(), digest })
    };
    let lines: Vec<Line> = image.names.iter().filter_map(line).collect();
    if lines.is_empty() {
        return vec![Line { repository: none(), tag: none(), digest: none() }];
    }
    lines
}

fn push(listing: &mut Listing, image: &Image, line: Line, args: &Args, now: u64) {
    let digits = image.id.strip_prefix("sha256:").unwrap_or(&image.id);
    let id = if args.no_trunc { &image.id } else { digits.get(..SHORT).unwrap_or(digits) };
    let created = match image.created_at_ns {
        0 => "N/A".to_owned(),
        then => ago(then, now),
    };
    let mut cells = vec![line.repository, line.tag, id.to_owned(), created, size(image.bytes)];
    let mut extra = vec![("CreatedAt", rfc3339(image.created_at_ns).into())];
    if args.digests {
        cells.insert(2, line.digest);
    } else {
        extra.push(("Digest", line.digest.into()));
    }
    extra.push(("Containers", image.task_ids.len().to_string().into()));
    listing.push(id, cells, extra);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_choose_images() {
        let line = |repository: &str, tag: &str| Line {
            repository: repository.into(),
            tag: tag.into(),
            digest: NONE.into(),
        };
        let check = |filter: &str, line: &Line, expected| {
            let given = [Filter::parse(filter).unwrap()];
            let filters = Filters::new(&given, FILTERS).unwrap();
            assert_eq!(line.fits(&filters), expected, "{filter}");
        };
        let (web, nameless) = (line("reg.io/web", "1.2"), line(NONE, NONE));
        check("reference=reg.io/web", &web, true);
        check("reference=reg.io/*", &web, true);
        check("reference=*:1.*", &web, true);
        check("reference=*:2", &web, false);
        check("reference=web", &web, false);
        check("dangling=true", &nameless, true);
        check("dangling=true", &web, false);
    }

    #[test]
    fn images_are_chosen_by_age_and_label() {
        let image = Image {
            created_at_ns: 50,
            config: br#"{"config":{"Labels":{"tier":"front"}}}"#.to_vec(),
            ..Image::default()
        };
        let check = |before: &[u64], since: &[u64], label: &str, expected| {
            let given = [Filter::parse(&format!("label={label}")).unwrap()];
            let filters = Filters::new(&given, FILTERS).unwrap();
            let made = Made { before: before.into(), since: since.into(), until: Vec::new() };
            assert_eq!(made.fits(&image, &filters), expected, "{before:?} {since:?} {label}");
        };
        check(&[], &[], "tier", true);
        check(&[], &[], "tier=front", true);
        check(&[], &[], "tier=back", false);
        check(&[51], &[49], "tier", true);
        check(&[50], &[], "tier", false);
        check(&[50, 60], &[], "tier", true);
        check(&[], &[50], "tier", false);
        assert!(labels(&Image::default()).is_empty());
    }

    #[test]
    fn an_image_has_a_line_for_each_name() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let image = Image {
            id: digest.clone(),
            names: vec!["docker.io/library/web:1".into(), format!("h:5000/a/web@{digest}")],
            digests: vec![format!("web@{digest}")],
            ..Image::default()
        };
        let shown: Vec<_> =
            lines(&image).into_iter().map(|it| [it.repository, it.tag, it.digest]).collect();
        assert_eq!(shown[0], ["web", "1", &digest]);
        assert_eq!(shown[1], ["h:5000/a/web", NONE, &digest]);
        assert!(lines(&image)[0].is("web") && lines(&image)[0].is("web:1"));
        assert!(!lines(&image)[0].is("web:2") && !lines(&image)[1].is("web"));
        assert_eq!(lines(&Image::default())[0].repository, NONE);
    }
}
