//! Image names as Docker reads them: `nginx` means `docker.io/library/nginx:latest`.
//!
//! This code only reads and writes names. The nodes find out which image a name stands for.
//!
//! Source: distribution/reference, `normalize.go` and `regexp.go`.

use std::fmt;

/// The registry of names that do not mention one.
const DEFAULT_DOMAIN: &str = "docker.io";
/// An older name of the same registry.
const LEGACY_DOMAIN: &str = "index.docker.io";
/// The user of names that do not mention one, in that registry.
const OFFICIAL: &str = "library/";
/// The tag of names that have neither a tag nor a digest.
const DEFAULT_TAG: &str = "latest";
/// Longest registry and repository together, in bytes.
const NAME_MAX: usize = 255;
/// Longest tag, in bytes.
const TAG_MAX: usize = 128;
/// Hexadecimal digits of a SHA-256.
const DIGEST_DIGITS: usize = 64;

/// Why a text is not an image name, in Docker's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReference {
    /// The text does not follow the grammar.
    #[error("invalid reference format")]
    Format,
    /// The repository has capital letters.
    #[error("invalid reference format: repository name must be lowercase")]
    Uppercase,
    /// The name could be taken for an image id.
    #[error("invalid repository name, cannot specify 64-byte hexadecimal strings")]
    Id,
    /// Longer than registries accept.
    #[error("repository name must not be more than 255 characters")]
    TooLong,
}

/// A complete image name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reference {
    domain: String,
    path: String,
    tag: Option<String>,
    digest: Option<String>,
}

impl Reference {
    /// The domain of a registry that is given by name or URL; that of Docker Hub for none.
    ///
    /// # Errors
    /// No image reference could name it. Credentials for it must not go to Docker Hub.
    pub fn registry(address: &str) -> Result<String, &'static str> {
        let host = address.trim_start_matches("https://").trim_start_matches("http://");
        let host = match host.split('/').next().unwrap_or_default() {
            "index.docker.io" | "registry-1.docker.io" => "docker.io",
            _ if address.is_empty() => "docker.io",
            host => host,
        };
        let is_domain = Self::parse(&format!("{host}/image")).is_ok_and(|it| it.domain() == host);
        is_domain.then(|| host.to_owned()).ok_or("expected a registry's domain name or HOST:PORT")
    }

    /// Reads a name in any form that Docker accepts.
    ///
    /// # Errors
    /// What is wrong with the name.
    pub fn parse(text: &str) -> Result<Self, InvalidReference> {
        if is_hex(text, DIGEST_DIGITS) {
            return Err(InvalidReference::Id);
        }
        let (name, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (text, None),
        };
        // Before the last slash a colon means a port, not a tag.
        let slash = name.rfind('/').map_or(0, |slash| slash + 1);
        let (name, tag) = match name[slash..].find(':') {
            Some(colon) => (&name[..slash + colon], Some(&name[slash + colon + 1..])),
            None => (name, None),
        };
        let (domain, path) = split_domain(name);
        let path = if domain == DEFAULT_DOMAIN && !path.contains('/') && !path.is_empty() {
            format!("{OFFICIAL}{path}")
        } else {
            path.to_owned()
        };
        if !path.split('/').all(is_component) {
            let lower = path.to_ascii_lowercase();
            let only_case = lower != path && lower.split('/').all(is_component);
            return Err(if only_case {
                InvalidReference::Uppercase
            } else {
                InvalidReference::Format
            });
        }
        if !is_domain(domain) || !tag.is_none_or(is_tag) || !digest.is_none_or(is_digest) {
            return Err(InvalidReference::Format);
        }
        if domain.len() + 1 + path.len() > NAME_MAX {
            return Err(InvalidReference::TooLong);
        }
        let domain = domain.to_owned();
        Ok(Self { domain, path, tag: tag.map(str::to_owned), digest: digest.map(str::to_owned) })
    }

    /// The registry: `HOST[:PORT]`.
    #[must_use]
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// The repository.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The tag; `latest` if the name has neither a tag nor a digest.
    #[must_use]
    pub fn tag(&self) -> Option<&str> {
        match (&self.tag, &self.digest) {
            (None, None) => Some(DEFAULT_TAG),
            (tag, _) => tag.as_deref(),
        }
    }

    /// The digest, `sha256:…`. It decides which image is meant, even if there is a tag as well.
    #[must_use]
    pub fn digest(&self) -> Option<&str> {
        self.digest.as_deref()
    }

    /// Registry and repository, as short as Docker writes them.
    #[must_use]
    pub fn familiar_name(&self) -> String {
        match self.domain.as_str() {
            DEFAULT_DOMAIN => self.path.strip_prefix(OFFICIAL).unwrap_or(&self.path).to_owned(),
            domain => format!("{domain}/{}", self.path),
        }
    }

    /// The name as short as Docker writes it, with a tag or digest.
    #[must_use]
    pub fn familiar(&self) -> String {
        format!("{}{}", self.familiar_name(), self.end())
    }

    /// The same repository at a digest.
    #[must_use]
    pub fn at(&self, digest: &str) -> Self {
        Self { tag: None, digest: Some(digest.to_owned()), ..self.clone() }
    }

    /// The same name without its digest, if it has a tag.
    #[must_use]
    pub fn by_tag(&self) -> Self {
        let digest = self.digest.clone().filter(|_| self.tag.is_none());
        Self { digest, ..self.clone() }
    }

    /// The same name with this digest as well.
    #[must_use]
    pub fn pinned(&self, digest: &str) -> Self {
        let tag = self.tag().map(str::to_owned);
        Self { tag, digest: Some(digest.to_owned()), ..self.clone() }
    }

    fn end(&self) -> String {
        let tag = self.tag().map(|tag| format!(":{tag}")).unwrap_or_default();
        let digest = self.digest().map(|digest| format!("@{digest}")).unwrap_or_default();
        tag + &digest
    }
}

/// The complete name. Two names are the same if these are.
impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}{}", self.domain, self.path, self.end())
    }
}

/// Splits off the registry. It has a dot or a port, or is `localhost`; otherwise the first part is
/// a user.
fn split_domain(name: &str) -> (&str, &str) {
    match name.split_once('/') {
        Some((LEGACY_DOMAIN, path)) => (DEFAULT_DOMAIN, path),
        Some((first, path))
            if first == "localhost"
                || first.contains(['.', ':'])
                || first.bytes().any(|byte| byte.is_ascii_uppercase()) =>
        {
            (first, path)
        }
        _ => (DEFAULT_DOMAIN, name),
    }
}

/// `[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*`
fn is_component(text: &str) -> bool {
    let word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let ends = |byte: Option<&u8>| byte.is_some_and(|byte| word(*byte));
    let bytes = text.as_bytes();
    let separators =
        text.split(|letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit());
    ends(bytes.first())
        && ends(bytes.last())
        && separators.into_iter().all(|between| {
            matches!(between, "" | "." | "_" | "__") || between.bytes().all(|byte| byte == b'-')
        })
}

/// A host's name or address, and maybe a port.
fn is_domain(text: &str) -> bool {
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, port)) => {
            let plain = address.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b':');
            return plain && !address.is_empty() && (port.is_empty() || is_port(port));
        }
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let label = |label: &str| {
        let plain = label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        plain && !label.is_empty() && !label.starts_with('-') && !label.ends_with('-')
    };
    host.split('.').all(label) && (port.is_empty() || is_port(port))
}

/// `:5000`
fn is_port(text: &str) -> bool {
    text.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok())
}

fn is_tag(text: &str) -> bool {
    let word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let rest = |byte: u8| word(byte) || byte == b'.' || byte == b'-';
    text.len() <= TAG_MAX && text.bytes().next().is_some_and(word) && text.bytes().all(rest)
}

fn is_digest(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(|digits| is_hex(digits, DIGEST_DIGITS))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

    fn check(text: &str, whole: &str, short: &str) {
        let reference = Reference::parse(text).unwrap();
        assert_eq!((reference.to_string().as_str(), &*reference.familiar()), (whole, short));
        assert_eq!(Reference::parse(whole), Reference::parse(short), "both mean the same");
    }

    fn check_refused(text: &str, expected: InvalidReference) {
        assert_eq!(Reference::parse(text), Err(expected), "{text}");
    }

    #[test]
    fn short_names_mean_what_they_mean_to_docker() {
        check("nginx", "docker.io/library/nginx:latest", "nginx:latest");
        check("nginx:1.27", "docker.io/library/nginx:1.27", "nginx:1.27");
        check("index.docker.io/nginx", "docker.io/library/nginx:latest", "nginx:latest");
        check("team/app", "docker.io/team/app:latest", "team/app:latest");
        check("localhost/app", "localhost/app:latest", "localhost/app:latest");
        check("host:5000/a/b-c__d:1_x", "host:5000/a/b-c__d:1_x", "host:5000/a/b-c__d:1_x");
        check("[::1]:5000/a", "[::1]:5000/a:latest", "[::1]:5000/a:latest");
        let pinned = format!("nginx@sha256:{HEX}");
        check(&pinned, &format!("docker.io/library/{pinned}"), &pinned);
        let both = format!("reg.io/a:1@sha256:{HEX}");
        check(&both, &both, &both);
        let tagged = Reference::parse("reg.io/a:1").unwrap();
        let digest = format!("sha256:{HEX}");
        assert_eq!(tagged.pinned(&digest).to_string(), both);
        assert_eq!(tagged.pinned(&digest).by_tag(), tagged);
        assert_eq!(Reference::parse(&pinned).unwrap().by_tag().familiar(), pinned);
    }

    #[test]
    fn what_is_no_name_is_refused_in_dockers_words() {
        check_refused("Nginx", InvalidReference::Uppercase);
        check_refused("team/App:1", InvalidReference::Uppercase);
        check_refused(HEX, InvalidReference::Id);
        check_refused(&"a".repeat(250), InvalidReference::TooLong);
        let long = format!("a:{}", "t".repeat(129));
        let digest = format!("a@sha256:{}", &HEX[1..]);
        for text in [
            "",
            ":",
            "a:",
            "a@",
            "/a",
            "a/",
            "a//b",
            "-a",
            "a-",
            "a..b",
            "a___b",
            "a b",
            "a:b:c",
            "../a",
            "host:port/a",
            "a@sha256:xyz",
            "-.x/a",
            "rootfs:",
            "rootfs:-",
            &long,
            &digest,
        ] {
            check_refused(text, InvalidReference::Format);
        }
    }
}
