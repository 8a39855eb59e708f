//! Image configuration and manifest: how to run the image, its platforms and its layers.
//!
//! Reads what registries and archives hold. How a service's own words go over the image's is the
//! executor's to say.
//!
//! Source: OCI image-spec, `config.md`, `manifest.md` and `image-index.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use crate::digest::Digest;
use crate::go_json::{self, like_go};

/// Bytes of a manifest or configuration; the largest ones have some ten thousand.
pub(crate) const DESCRIPTION_MAX: u64 = 4 << 20;

/// An image's configuration: the file whose digest is the image's id.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ImageConfig {
    /// For which machines it is.
    #[serde(flatten)]
    pub platform: Platform,
    /// When it was made, as RFC 3339 has it.
    #[serde(default)]
    pub created: Option<String>,
    /// How it is to be run.
    #[serde(default, deserialize_with = "like_go")]
    config: Option<RunConfig>,
    rootfs: RootFs,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct RootFs {
    /// Of the layers' unpacked archives, lowest first.
    #[serde(default)]
    diff_ids: Vec<Digest>,
}

/// How an image is to be run where nobody says otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct RunConfig {
    /// `USER[:GROUP]`.
    pub user: Option<String>,
    /// `NAME=value`.
    pub env: Option<Vec<String>>,
    /// Beginning of the command.
    pub entrypoint: Option<Vec<String>>,
    /// Its end.
    pub cmd: Option<Vec<String>>,
    /// Working directory.
    #[serde(rename = "workingdir")]
    pub working_dir: Option<String>,
    /// Directories that are volumes.
    pub volumes: Option<BTreeMap<String, serde_json::Value>>,
    /// What it is labelled with.
    pub labels: Option<BTreeMap<String, String>>,
    /// What asks it to stop.
    #[serde(rename = "stopsignal")]
    pub stop_signal: Option<String>,
    /// How to find out whether it works.
    #[serde(deserialize_with = "like_go")]
    pub healthcheck: Option<HealthCheck>,
    /// What runs checks that are text; `/bin/sh -c` where it is not said.
    pub shell: Option<Vec<String>>,
}

/// A command that tells whether a task works.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct HealthCheck {
    /// `CMD` and arguments, `CMD-SHELL` and a text, or `NONE`.
    pub test: Vec<String>,
    /// Nanoseconds between two runs.
    pub interval: u64,
    /// Nanoseconds that one may take.
    pub timeout: u64,
    /// Nanoseconds in which failures do not count.
    #[serde(rename = "startperiod")]
    pub start_period: u64,
    /// Nanoseconds between two runs in that time.
    #[serde(rename = "startinterval")]
    pub start_interval: u64,
    /// Failures in a row until the task counts as broken.
    pub retries: u32,
}

/// A kind of machine, in Go's words.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Platform {
    /// `linux`.
    #[serde(default)]
    pub os: String,
    /// `amd64`, `arm64`.
    #[serde(default)]
    pub architecture: String,
    /// `v7` of `arm`.
    #[serde(default)]
    pub variant: Option<String>,
}

/// A blob that a manifest names.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Descriptor {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    #[serde(default)]
    pub(crate) media_type: String,
    #[serde(default)]
    pub(crate) platform: Option<Platform>,
    #[serde(default)]
    pub(crate) annotations: BTreeMap<String, String>,
}

/// One image, or several for different machines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Manifest {
    #[serde(default)]
    pub(crate) schema_version: u32,
    /// Of an image.
    #[serde(default)]
    pub(crate) config: Option<Descriptor>,
    #[serde(default)]
    pub(crate) layers: Vec<Descriptor>,
    /// Of several.
    #[serde(default, deserialize_with = "known")]
    pub(crate) manifests: Vec<Descriptor>,
}

/// Leaves out what has a digest that we cannot check: it need not be the one for this host.
fn known<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Descriptor>, D::Error> {
    let all = Vec::<serde_json::Value>::deserialize(deserializer)?;
    let is_known = |one: &serde_json::Value| {
        one["digest"].as_str().is_none_or(|text| Digest::parse(text).is_ok())
    };
    let read = |one| serde_json::from_value(one).map_err(serde::de::Error::custom);
    all.into_iter().filter(is_known).map(read).collect()
}

impl ImageConfig {
    /// Parses a configuration as Docker does, which accepts its keys in any case.
    pub(crate) fn parse(json: &[u8]) -> serde_json::Result<Self> {
        go_json::from_object(serde_json::from_slice(json)?)
    }

    /// How the image is to be run.
    #[must_use]
    pub fn run(&self) -> RunConfig {
        self.config.clone().unwrap_or_default()
    }

    /// Digests of the layers' unpacked archives, lowest first.
    #[must_use]
    pub fn layers(&self) -> &[Digest] {
        &self.rootfs.diff_ids
    }
}

impl Platform {
    /// The one that this program was built for.
    #[must_use]
    pub fn host() -> Self {
        let (architecture, variant) = match std::env::consts::ARCH {
            "x86_64" => ("amd64", None),
            "x86" => ("386", None),
            "aarch64" => ("arm64", None),
            "arm" => ("arm", Some("v7")),
            "powerpc64" => ("ppc64le", None),
            other => (other, None),
        };
        let variant = variant.map(str::to_owned);
        Self { os: "linux".into(), architecture: architecture.into(), variant }
    }

    /// How well an image for this platform runs on `host`; the lowest is the best, `None` not at
    /// all.
    pub(crate) fn rank(&self, host: &Self) -> Option<u32> {
        if (&self.os, &self.architecture) != (&host.os, &host.architecture) {
            return None;
        }
        let level = |variant: &Option<String>| -> Option<u32> {
            variant.as_deref().unwrap_or_default().strip_prefix('v')?.parse().ok()
        };
        match (self.architecture.as_str(), level(&self.variant), level(&host.variant)) {
            // Older ones run on newer machines.
            ("arm", Some(own), Some(host)) => host.checked_sub(own),
            // What is for newer machines than most is the last choice.
            ("amd64", Some(own), _) => Some(own - own.min(1)),
            _ => Some(0),
        }
    }
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant.as_ref().map_or(Ok(()), |variant| write!(f, "/{variant}"))
    }
}

impl Manifest {
    /// The image for this host among several. One that does not say for whom it is may be no image
    /// at all, but a signature.
    pub(crate) fn choose(&self, host: &Platform) -> Option<&Descriptor> {
        let rank =
            |one: &&Descriptor| one.platform.as_ref().map_or(Some(u32::MAX), |it| it.rank(host));
        self.manifests.iter().filter(|one| rank(one).is_some()).min_by_key(rank)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_is_read_with_its_gaps() {
        let json = r#"{"architecture":"amd64","os":"linux","created":"2026-01-02T03:04:05Z",
            "config":{"User":"","Env":["A=b"],"Cmd":["sh"],"Entrypoint":null,"Volumes":{"/data":{}},
              "Labels":null,"Healthcheck":{"Test":["CMD","true"],"Retries":3},"ArgsEscaped":true},
            "rootfs":{"type":"layers","diff_ids":[]},"history":[]}"#;
        let image: ImageConfig = serde_json::from_str(json).unwrap();
        let run = image.run();
        assert_eq!((run.entrypoint, run.cmd), (None, Some(vec!["sh".to_owned()])));
        let health = run.healthcheck.unwrap();
        assert_eq!((health.test.len(), health.retries, health.interval), (2, 3, 0));
        assert_eq!(image.platform.to_string(), "linux/amd64");
        let bare: ImageConfig = serde_json::from_str(r#"{"rootfs":{"diff_ids":[]}}"#).unwrap();
        assert_eq!(bare.run(), RunConfig::default());
    }

    #[test]
    fn of_several_images_the_one_for_this_host_is_chosen() {
        let platform = |text: &str| {
            let mut words = text.split('/').map(str::to_owned);
            let mut next = || words.next().unwrap_or_default();
            let (os, architecture) = (next(), next());
            Platform { os, architecture, variant: Some(next()).filter(|it| !it.is_empty()) }
        };
        let check = |host: &str, listed: &[&str], expected: Option<usize>| {
            let one = |(number, text): (usize, &&str)| Descriptor {
                digest: Digest::of(b""),
                size: u64::try_from(number).unwrap(),
                media_type: String::new(),
                platform: (!text.is_empty()).then(|| platform(text)),
                annotations: BTreeMap::new(),
            };
            let manifests = listed.iter().enumerate().map(one).collect();
            let list = Manifest { manifests, ..Manifest::default() };
            let chosen = list.choose(&platform(host)).map(|one| one.size.try_into().unwrap());
            assert_eq!(chosen, expected, "{host} of {listed:?}");
        };
        let many = [
            "unknown/unknown",
            "linux/arm/v5",
            "linux/arm/v7",
            "linux/arm64/v8",
            "linux/amd64/v3",
            "linux/amd64",
        ];
        check("linux/amd64", &many, Some(5));
        check("linux/arm64", &many, Some(3));
        check("linux/arm/v7", &many, Some(2));
        check("linux/arm/v6", &many, Some(1));
        check("linux/s390x", &many, None);
        // The second one says nothing.
        check("linux/amd64", &["", "linux/amd64"], Some(1));
        check("linux/amd64", &["linux/arm64", ""], Some(1));
    }

    #[test]
    fn a_digest_that_cannot_be_checked_hides_no_other_image() {
        let (known, long) = (Digest::of(b""), "a".repeat(128));
        let list = |digests: &[&str]| {
            let one = |digest| serde_json::json!({ "digest": digest, "size": 1 });
            let manifests: Vec<_> = digests.iter().map(one).collect();
            let text =
                serde_json::json!({ "schemaVersion": 2, "manifests": manifests }).to_string();
            serde_json::from_str::<Manifest>(&text).unwrap().manifests.len()
        };
        assert_eq!(list(&[&format!("sha512:{long}"), known.as_str()]), 1);
    }

    #[test]
    fn keys_have_any_case_and_null_means_absent() {
        let json = br#"{"OS":"linux","RootFS":{"diff_ids":[]},"Config":{"user":"7","User":null,
            "EntryPoint":["a"],"workingdir":"/w","Labels":{"Case":"kept"},
            "HealthCheck":{"test":["NONE"],"startPeriod":5,"Retries":null}}}"#;
        let run = ImageConfig::parse(json).unwrap().run();
        assert_eq!((run.user.as_deref(), run.working_dir.as_deref()), (Some("7"), Some("/w")));
        assert_eq!(run.entrypoint.unwrap(), ["a"]);
        assert_eq!(run.labels.unwrap()["Case"], "kept");
        let health = run.healthcheck.unwrap();
        assert_eq!((health.test.len(), health.start_period), (1, 5));
    }
}
