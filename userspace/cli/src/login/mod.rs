//! Registry credentials of the Docker client: `docker login` works for `shoal`, too.
//!
//! Reads `config.json` in the directory that `DOCKER_CONFIG` names, or in `~/.docker`; where that
//! leaves logins to a helper program, asks it. `DOCKER_AUTH_CONFIG` may hold logins, too.
//!
//! Source: docker/cli, `cli/config`; docker-credential-helpers.

mod store;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde::Deserialize;
use serde_json::Value;
use shoal_api::{PullOptions, Reference, text};

pub use self::store::{LoginArgs, Registry, log_in, log_out};

/// What Docker's client calls its own registry.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";
/// What helpers call the user of an identity token.
const TOKEN: &str = "<token>";

/// What every helper says where it knows no login.
const NONE_THERE: &str = "credentials not found in native keychain";

/// Docker's file, as far as it is about registries.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct File {
    auths: BTreeMap<String, Auth>,
    creds_store: String,
    cred_helpers: BTreeMap<String, String>,
}

impl File {
    /// The program that keeps a registry's login; `None` where the file itself does.
    fn helper(&self, key: &str) -> Option<String> {
        let helper = self.cred_helpers.get(key).unwrap_or(&self.creds_store);
        (!helper.is_empty()).then(|| format!("docker-credential-{helper}"))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Auth {
    /// Base64 of `USER:PASSWORD`.
    auth: String,
    username: String,
    password: String,
    /// What the registry's token server takes in the place of a password.
    identitytoken: String,
    /// What the registry itself takes.
    registrytoken: String,
}

impl Auth {
    /// With user and password apart; `None` where they cannot be read.
    fn unpacked(mut self) -> Option<Self> {
        if !self.auth.is_empty() {
            let text = String::from_utf8(STANDARD.decode(self.auth.trim()).ok()?).ok()?;
            let (user, password) = text.split_once(':')?;
            user.clone_into(&mut self.username);
            // Older clients filled it up, and `echo` ends a line.
            password.trim_end_matches(['\0', '\r', '\n']).clone_into(&mut self.password);
        }
        Some(self)
    }

    /// As managers and engines read it; `None` where it names nobody.
    fn options(&self, registry: &str) -> Option<PullOptions> {
        let names = [&self.username, &self.identitytoken, &self.registrytoken];
        if names.iter().all(|name| name.is_empty()) {
            return None;
        }
        let json = serde_json::json!({
            "username": self.username, "password": self.password,
            "identitytoken": self.identitytoken, "registrytoken": self.registrytoken,
            "serveraddress": registry,
        });
        Some(PullOptions { registry_auth: URL_SAFE.encode(json.to_string()) })
    }
}

/// What a helper answers.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Answer {
    username: String,
    secret: String,
}

/// The login for an image's registry; `None` where there is none.
///
/// # Errors
/// Docker's file is there and cannot be read.
pub fn of_image(image: &str) -> anyhow::Result<Option<PullOptions>> {
    let Ok(name) = Reference::parse(image) else { return Ok(None) };
    if let Ok(text) = std::env::var("DOCKER_AUTH_CONFIG")
        && let Some(login) = find(text.as_bytes(), "DOCKER_AUTH_CONFIG", name.domain())?
    {
        return Ok(Some(login));
    }
    directory().map_or(Ok(None), |directory| in_directory(&directory, name.domain()))
}

fn directory() -> Option<PathBuf> {
    let named = std::env::var_os("DOCKER_CONFIG").filter(|it| !it.is_empty()).map(PathBuf::from);
    named.or_else(|| Some(std::env::home_dir()?.join(".docker")))
}

fn in_directory(directory: &Path, registry: &str) -> anyhow::Result<Option<PullOptions>> {
    let path = directory.join("config.json");
    find(&read(&path)?, &path.display().to_string(), registry)
}

/// A missing file is an empty one.
fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.with_context(|| format!("cannot read {}", path.display())),
    }
}

/// The registry settings, and the whole document.
fn parse(text: &[u8]) -> anyhow::Result<(File, Value)> {
    let text = text::decode(text)?;
    let fields = serde_json::from_str(if text.trim().is_empty() { "{}" } else { &text })?;
    let document = Value::Object(fields);
    Ok((serde_json::from_value(without_nulls(document.clone()))?, document))
}

/// A registry's key in the file.
fn key_of(registry: &str) -> &str {
    if registry == "docker.io" { DOCKER_HUB } else { registry }
}

/// * `from` - where the text is from.
fn find(text: &[u8], from: &str, registry: &str) -> anyhow::Result<Option<PullOptions>> {
    let (file, _) = parse(text).with_context(|| format!("cannot read {from}"))?;
    let key = key_of(registry);
    let same = || file.auths.iter().find(|(name, _)| host(name) == host(key));
    let written = file.auths.get_key_value(key).or_else(same);
    let login = if let Some(helper) = file.helper(key) {
        // Helpers have no place for this kind of token, so it counts beside their answer.
        let registrytoken = written.map(|(_, auth)| auth.registrytoken.clone()).unwrap_or_default();
        Some(Auth { registrytoken, ..ask(&helper, key).unwrap_or_default() })
    } else {
        let unpacked = written.map(|(name, auth)| {
            auth.clone().unpacked().with_context(|| {
                format!("the login for {name} in {from} is not USER:PASSWORD in Base64")
            })
        });
        unpacked.transpose()?
    };
    Ok(login.and_then(|login| login.options(key)))
}

/// Docker's client takes a null for nothing.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            fields.map(|(name, value)| (name, without_nulls(value))).collect()
        }
        other => other,
    }
}

/// Docker's older clients wrote `https://HOST/v1/`.
fn host(name: &str) -> &str {
    let name = name.trim_start_matches("https://").trim_start_matches("http://");
    name.split('/').next().unwrap_or(name)
}

/// Runs a credential helper. It prints its errors to standard output.
fn run_helper(program: &str, verb: &str, input: &str) -> anyhow::Result<String> {
    let mut helper = Command::new(program)
        .arg(verb)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    helper.stdin.take().context("stdin is a pipe")?.write_all(input.as_bytes())?;
    let output = helper.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{}", text.trim());
    Ok(text.into_owned())
}

/// Asks a helper; one that has no login says so with its exit code.
fn ask(program: &str, registry: &str) -> Option<Auth> {
    let asked = || anyhow::Ok(serde_json::from_str(&run_helper(program, "get", registry)?)?);
    let Answer { username, secret } = match asked() {
        Ok(answer) => answer,
        Err(error) => {
            // An image that everybody may have needs no login.
            if error.to_string() != NONE_THERE {
                eprintln!("WARNING: {program} returned no credentials for {registry}: {error}");
            }
            return None;
        }
    };
    Some(match username.as_str() {
        TOKEN => Auth { identitytoken: secret, ..Auth::default() },
        _ => Auth { username, password: secret, ..Auth::default() },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(file: &str, registry: &str, expected: Option<&str>) {
        let found = find(file.as_bytes(), "a test", registry).unwrap().map(|login| {
            let json = URL_SAFE.decode(login.registry_auth).unwrap();
            let json: Value = serde_json::from_slice(&json).unwrap();
            let word = |key: &str| json[key].as_str().unwrap().to_owned();
            format!("{}:{}{}", word("username"), word("password"), word("identitytoken"))
        });
        assert_eq!(found.as_deref(), expected, "{registry} in {file}");
    }

    #[test]
    fn a_file_that_cannot_be_read_is_not_taken_for_none() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(in_directory(directory.path(), "docker.io").unwrap(), None);
        std::fs::create_dir(directory.path().join("config.json")).unwrap();
        let error = in_directory(directory.path(), "docker.io").unwrap_err().to_string();
        assert!(error.starts_with("cannot read ") && error.ends_with("config.json"), "{error}");
    }

    #[test]
    fn logins_are_those_of_dockers_client() {
        let file = format!(
            r#"{{"auths":{{"reg.io:5000":{{"auth":"{}"}},"{DOCKER_HUB}":{{"auth":"{}"}},
                "https://old.io/v1/":{{"auth":"{}"}},"empty.io":{{}}}},"HttpHeaders":{{}}}}"#,
            STANDARD.encode("robot:a:b"),
            STANDARD.encode("me:hub"),
            STANDARD.encode("me:old"),
        );
        check(&file, "reg.io:5000", Some("robot:a:b"));
        check(&file, "docker.io", Some("me:hub"));
        check(&file, "old.io", Some("me:old"));
        check(&file, "empty.io", None);
        check(&file, "other.io", None);
        check("{}", "docker.io", None);
        check("\n", "docker.io", None);
        check(r#"{"auths":null,"credsStore":null}"#, "docker.io", None);
        check(r#"{"credsStore":"no-such-helper"}"#, "docker.io", None);
        assert!(in_directory(Path::new("/nonexistent"), "docker.io").unwrap().is_none());
    }

    #[test]
    fn identity_tokens_and_plain_names_are_logins_too() {
        // As `az acr login` writes it.
        let zeros = STANDARD.encode("00000000-0000-0000-0000-000000000000:");
        let file = format!(r#"{{"auths":{{"reg.io":{{"auth":"{zeros}","identitytoken":"t"}}}}}}"#);
        check(&file, "reg.io", Some("00000000-0000-0000-0000-000000000000:t"));
        let plain = r#"{"auths":{"reg.io":{"username":"robot","password":"p"}}}"#;
        check(plain, "reg.io", Some("robot:p"));
        check(&format!("\u{feff}{plain}"), "reg.io", Some("robot:p"));
        // The older name of the same registry does not count then.
        let echoed = STANDARD.encode("robot:new\n");
        let both = r#""https://reg.io/v1/":{"username":"robot","password":"old"}"#;
        let both = format!(r#"{{"auths":{{{both},"reg.io":{{"auth":"{echoed}"}}}}}}"#);
        check(&both, "reg.io", Some("robot:new"));
        let wrong = r#"{"auths":{"reg.io":{"auth":"robot:p"}}}"#;
        let error = find(wrong.as_bytes(), "config.json", "reg.io").unwrap_err();
        let said = "the login for reg.io in config.json is not USER:PASSWORD in Base64";
        assert_eq!(format!("{error:#}"), said);
    }

    #[test]
    fn a_token_for_the_registry_itself_is_a_login() {
        for store in ["", "no-such-helper"] {
            let auths = serde_json::json!({ "reg.io": { "registrytoken": "t" } });
            let file = serde_json::json!({ "auths": auths, "credsStore": store }).to_string();
            let login = find(file.as_bytes(), "a test", "reg.io").unwrap().unwrap();
            let json = URL_SAFE.decode(login.registry_auth).unwrap();
            let json: Value = serde_json::from_slice(&json).unwrap();
            assert_eq!(json["registrytoken"], "t", "{file}");
        }
    }

    #[test]
    fn a_registrys_own_helper_counts_before_the_one_for_all() {
        let helper =
            |file: &str, key: &str| serde_json::from_str::<File>(file).unwrap().helper(key);
        let both = r#"{"credsStore":"pass","credHelpers":{"reg.io":"cloud","plain.io":""}}"#;
        assert_eq!(helper(both, "reg.io").as_deref(), Some("docker-credential-cloud"));
        assert_eq!(helper(both, "reg.io:5000").as_deref(), Some("docker-credential-pass"));
        assert_eq!(helper(both, "plain.io"), None);
        assert_eq!(helper(r#"{"credHelpers":{"reg.io":"cloud"}}"#, "other.io"), None);
    }

    #[test]
    fn a_helper_answers_with_a_password_or_a_token() {
        let dir = tempfile::tempdir().unwrap();
        let helper = dir.path().join("helper");
        let check = |user: &str, expected: [&str; 3]| {
            let script = format!(
                "#!/bin/sh\ncat >/dev/null\necho '{{\"Username\":\"{user}\",\"Secret\":\"s\"}}'\n"
            );
            // A shell writes it: a descriptor of this process could be inherited by another
            // thread's child, and `execve` would fail with ETXTBSY.
            let write = ["-ec", r#"printf %s "$0" >"$1"; chmod +x "$1""#, &script];
            assert!(Command::new("sh").args(write).arg(&helper).status().unwrap().success());
            let auth = ask(helper.to_str().unwrap(), "reg.io").unwrap();
            assert_eq!([&*auth.username, &*auth.password, &*auth.identitytoken], expected);
        };
        check("robot", ["robot", "s", ""]);
        check("<token>", ["", "", "s"]);
    }
}
