//! `-H ssh://HOST`: the system's `ssh` runs `shoal dial-stdio` there, which relays to the daemon.
//!
//! Socket forwarding would need a root login, and the daemon would see `sshd` instead of the user.

use std::fmt;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail, ensure};
use hyper::Uri;
use shoal_api::escape;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;

/// Precedes the relayed bytes, because a shell's startup files may print first. Other releases
/// depend on it.
pub const BANNER: &[u8] = b"shoal dial-stdio\n";
const NOISE_BYTES_MAX: usize = 64 << 10;
/// A dead host must not hang a pipeline, and settings for interactive logins must not apply.
const OPTIONS: [&str; 5] = [
    "-T",
    "-oConnectTimeout=30",
    "-oServerAliveInterval=15",
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
];

/// `ssh://[USER@]HOST[:PORT][/SOCKET]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination(Uri);

impl FromStr for Destination {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "expected ssh://[USER@]HOST[:PORT][/SOCKET] or unix://SOCKET";
        let parsed = Self(text.parse().map_err(|_| FORM)?);
        let (uri, (user, address)) = (&parsed.0, parsed.authority());
        if user.contains(':') {
            return Err("a password is not supported in the URL: use an SSH key");
        }
        // `ssh` expands both in ProxyCommand, through a shell.
        let is_plain = |word: &str| {
            !word.starts_with('-')
                && word.chars().all(|it| it.is_alphanumeric() || "-._@:[]%".contains(it))
        };
        let is_valid = uri.scheme_str() == Some("ssh")
            && !text.contains(['?', '#'])
            && uri
                .host()
                .is_some_and(|host| !host.is_empty() && (host == address || uri.port().is_some()))
            && is_plain(user)
            && is_plain(address);
        if is_valid { Ok(parsed) } else { Err(FORM) }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.to_string().trim_end_matches('/'))
    }
}

impl Destination {
    /// The user, and `HOST[:PORT]`.
    fn authority(&self) -> (&str, &str) {
        let authority = self.0.authority().map_or("", |it| it.as_str());
        authority.rsplit_once('@').unwrap_or(("", authority))
    }

    fn command(&self) -> Command {
        let (mut ssh, (user, _)) = (Command::new("ssh"), self.authority());
        ssh.args(OPTIONS).args((!user.is_empty()).then(|| format!("-l{user}")));
        ssh.args(self.0.port_u16().map(|port| format!("-p{port}")));
        let host = self.0.host().unwrap_or_default().trim_matches(['[', ']']);
        ssh.args(["--", host, "shoal", "dial-stdio"]);
        if self.0.path().len() > 1 {
            ssh.args(["--socket", &escape::shell_word(self.0.path())]);
        }
        ssh
    }

    /// Connects to the daemon. `ssh` prints its own prompts and errors.
    ///
    /// # Errors
    /// The login or the remote command fails.
    pub(crate) async fn dial(&self) -> Result<UnixStream> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        let theirs = OwnedFd::from(theirs);
        let mut ssh = tokio::process::Command::from(self.command())
            .stdin(theirs.try_clone()?)
            .stdout(theirs)
            .kill_on_drop(true)
            .spawn()
            .context("cannot run ssh; install the OpenSSH client")?;
        ours.set_nonblocking(true)?;
        let (mut stream, mut received) = (UnixStream::from_std(ours)?, Vec::new());
        while !received.ends_with(BANNER) {
            ensure!(received.len() < NOISE_BYTES_MAX, "the login shell prints too much output");
            match stream.read_u8().await {
                Ok(byte) => received.push(byte),
                Err(_) => bail!(match ssh.wait().await?.code() {
                    Some(255) | None => "the SSH login failed; check that `ssh` alone works",
                    Some(127) => "shoal is not in that user's PATH; install it on the host",
                    Some(125) => "its release has no SSH support; upgrade Shoal on the host",
                    Some(_) =>
                        "the daemon must be running, and the user must be root or have \
                        passwordless sudo for shoal",
                }),
            }
        }
        tokio::spawn(async move { ssh.wait().await });
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_becomes_arguments_and_never_an_option_or_a_command() {
        let arguments = |url: &str| {
            let command = url.parse::<Destination>().ok()?.command();
            let words = command.get_args().skip(OPTIONS.len()).map(|it| it.to_string_lossy());
            Some(Vec::from_iter(words).join(" "))
        };
        for (url, expected) in [
            ("ssh://n1/", "-- n1 shoal dial-stdio"),
            ("ssh://a@corp@[fd88::1]:2222", "-la@corp -p2222 -- fd88::1 shoal dial-stdio"),
            ("ssh://n1/a;b", "-- n1 shoal dial-stdio --socket '/a;b'"),
        ] {
            assert_eq!(arguments(url).as_deref(), Some(expected));
        }
        for url in
            ["n1", "tcp://n1", "ssh://", "ssh://-oX", "ssh://a;b", "ssh://a:b@n1", "ssh://n1:x"]
        {
            assert_eq!(arguments(url), None, "{url}");
        }
    }
}
