//! `shoal login` and `logout`: they write credentials where Docker's client does.

use std::fs::DirBuilder;
use std::io::{IsTerminal as _, Read as _, stdin};
use std::os::unix::fs::DirBuilderExt as _;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use shoal_api::{CheckLoginRequest, Reference, text};
use shoal_client::Client;

use super::{Auth, NONE_THERE, directory, host, key_of, parse, read, run_helper};
use crate::cluster::key;
use crate::partial_file::Partial;
use crate::{say, warn};

/// Some registries take a JSON key file as the password.
const PASSWORD_BYTES_MAX: u64 = 16 << 10;

/// Flags and arguments of `shoal login`.
#[derive(clap::Args)]
pub struct LoginArgs {
    /// Username; prompted for on a terminal.
    #[arg(short, long)]
    username: Option<String>,
    /// Password or access token. Other local users can see it: prefer --password-stdin.
    #[arg(short, long, conflicts_with = "password_stdin")]
    password: Option<String>,
    /// Read the password or access token from standard input.
    #[arg(long, requires = "username")]
    password_stdin: bool,
    #[command(flatten)]
    registry: Registry,
}

/// The argument of both commands.
#[derive(clap::Args)]
pub struct Registry {
    /// Domain name of the registry, with an optional port [default: Docker Hub].
    #[arg(value_name = "REGISTRY", default_value = "", hide_default_value = true, value_parser = Reference::registry)]
    domain: String,
}

impl LoginArgs {
    fn credentials(&self) -> Result<Auth> {
        let is_complete =
            self.username.is_some() && (self.password.is_some() || self.password_stdin);
        ensure!(
            is_complete || stdin().is_terminal(),
            "cannot prompt without a terminal: use --username and --password-stdin"
        );
        let mut username = self.username.clone().unwrap_or_default();
        if self.username.is_none() {
            eprint!("Username: ");
            stdin().read_line(&mut username)?;
        }
        ensure!(!username.contains(':'), "a username cannot contain a colon");
        let password = match &self.password {
            Some(password) => password.clone(),
            None if self.password_stdin => {
                let mut bytes = Vec::new();
                let length = stdin().take(PASSWORD_BYTES_MAX + 1).read_to_end(&mut bytes)?;
                ensure!(length as u64 <= PASSWORD_BYTES_MAX, "the password exceeds 16 KiB");
                let text = text::decode(&bytes).context("cannot read the password")?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
            None => key::read("Password: ")?,
        };
        ensure!(!password.is_empty(), "the password is empty");
        Ok(Auth { username: username.trim().into(), password, ..Auth::default() })
    }
}

/// Has the daemon verify the credentials, with its CAs and its network, and stores them here.
///
/// # Errors
/// The registry rejects them, or they cannot be stored.
pub async fn log_in(client: &Client, args: LoginArgs) -> Result<()> {
    let (auth, registry) = (args.credentials()?, &args.registry.domain);
    let registry_auth =
        auth.options(key_of(registry)).context("the username is empty")?.registry_auth;
    let request = CheckLoginRequest { registry: registry.clone(), registry_auth };
    client.images().await?.check_login(request).await?;
    replace(key_of(registry), Some(&auth))?;
    say("Login Succeeded\n");
    Ok(())
}

/// # Errors
/// The credentials cannot be removed.
pub fn log_out(Registry { domain }: &Registry) -> Result<()> {
    let outcome = if replace(key_of(domain), None)? {
        "Removed the credentials for"
    } else {
        "Not logged in to"
    };
    say(&format!("{outcome} {domain}\n"));
    Ok(())
}

/// Sets or removes a registry's credentials, and keeps the file's other settings. Returns whether
/// anything changed.
fn replace(key: &str, auth: Option<&Auth>) -> Result<bool> {
    let directory = directory().context("no home directory: set DOCKER_CONFIG")?;
    let failed = || format!("cannot write to {}", directory.display());
    DirBuilder::new().recursive(true).mode(0o700).create(&directory).with_context(failed)?;
    let lock = std::fs::File::open(&directory).with_context(failed)?;
    // Against parallel CI jobs. NFS cannot lock a directory.
    let _ = lock.lock();
    let path = directory.join("config.json");
    // It may be a symlink.
    let path = path.canonicalize().unwrap_or(path);
    let (file, mut document) =
        parse(&read(&path)?).with_context(|| format!("cannot read {}", path.display()))?;
    let mut is_changed = auth.is_some() || file.auths.keys().any(|it| host(it) == host(key));
    if let Some(auths) = document["auths"].as_object_mut() {
        auths.retain(|name, _| host(name) != host(key));
    }
    match (auth, file.helper(key)) {
        (Some(Auth { username, password, .. }), Some(helper)) => {
            let input = json!({ "ServerURL": key, "Username": username, "Secret": password });
            run_helper(&helper, "store", &input.to_string())
                .with_context(|| format!("{helper} failed"))?;
            document["auths"][key] = json!({});
        }
        (Some(Auth { username, password, .. }), None) => {
            document["auths"][key] =
                json!({ "auth": STANDARD.encode(format!("{username}:{password}")) });
            warn::print([format!("the password is stored unencrypted in {}", path.display())]);
        }
        (None, Some(helper)) => match run_helper(&helper, "erase", key) {
            Ok(_) => is_changed = true,
            Err(error) => ensure!(error.to_string() == NONE_THERE, "{helper} failed: {error}"),
        },
        (None, None) => {}
    }
    if is_changed {
        let mut output = Partial::new(&path)?;
        output.write(format!("{document:#}\n").as_bytes())?;
        output.finish(true)?;
    }
    Ok(is_changed)
}
