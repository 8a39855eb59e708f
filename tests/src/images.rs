//! Images and a registry for tests: what `docker save` would write, and Debian's `docker-registry`.
//!
//! Images are pushed by `skopeo`, so a client that knows nothing of us makes what we pull. The
//! registry has a directory and a port of its own and ends with its value.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tar::{Builder, EntryType, Header};

use crate::lab::{checked, wait_for};

/// Debian's shell without libraries, from its package `busybox-static`.
const BUSYBOX: &str = "/bin/busybox";

/// Who may use a closed registry, and the password.
pub const LOGIN: (&str, &str) = ("robot", "secret");
/// The same as Apache's `htpasswd -B` writes it.
const PASSWORDS: &str = "robot:$2b$04$gZ574hCMlk3fxmQEJH/BGOGRhFlch616/KA2UkwfghCbrd5uZdfHm\n";

/// A layer that is being made.
pub struct Layer(Builder<Vec<u8>>);

impl Default for Layer {
    fn default() -> Self {
        Self(Builder::new(Vec::new()))
    }
}

impl Layer {
    /// Adds an entry with any name at all, also one that no tool would write.
    ///
    /// * `link` - what a link leads to.
    ///
    /// # Panics
    /// The name does not fit in a header.
    #[must_use]
    pub fn entry(mut self, kind: EntryType, name: &str, link: &str, content: &[u8]) -> Self {
        let mut header = Header::new_gnu();
        let block = header.as_mut_bytes();
        block[..name.len()].copy_from_slice(name.as_bytes());
        block[157..157 + link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_000_000_000);
        header.set_size(content.len().try_into().expect("a length fits"));
        header.set_cksum();
        self.0.append(&header, content).expect("memory takes all");
        self
    }

    /// Adds a character device.
    ///
    /// # Panics
    /// The name does not fit in a header.
    #[must_use]
    pub fn device(mut self, name: &str, major: u32, minor: u32) -> Self {
        let mut header = Header::new_gnu();
        header.set_path(name).expect("a short name");
        header.set_entry_type(EntryType::Char);
        header.set_device_major(major).expect("a header that has devices");
        header.set_device_minor(minor).expect("a header that has devices");
        header.set_mode(0o666);
        header.set_size(0);
        header.set_cksum();
        self.0.append(&header, std::io::empty()).expect("memory takes all");
        self
    }

    /// Adds a file.
    #[must_use]
    pub fn file(self, name: &str, content: &[u8]) -> Self {
        self.entry(EntryType::Regular, name, "", content)
    }

    /// Adds a small root with a shell and its tools.
    ///
    /// # Errors
    /// This machine has no static busybox.
    pub fn busybox(self) -> Result<Self> {
        let busybox = fs::read(BUSYBOX).with_context(|| format!("cannot read {BUSYBOX}"))?;
        let tools = [
            "sh", "cat", "echo", "ls", "id", "env", "sleep", "stat", "pwd", "httpd", "head", "test",
        ];
        let layer = self.file("bin/busybox", &busybox);
        let layer =
            layer.file("etc/passwd", b"root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:/bin/sh\n");
        Ok(tools.iter().fold(layer, |layer, tool| {
            layer.entry(EntryType::Symlink, &format!("bin/{tool}"), "busybox", b"")
        }))
    }

    /// The archive.
    ///
    /// # Panics
    /// Never: memory takes all.
    #[must_use]
    pub fn bytes(self) -> Vec<u8> {
        self.0.into_inner().expect("memory takes all")
    }
}

/// An image as `docker save` writes it.
///
/// * `run` - how it is to be run, with Docker's keys.
///
/// # Panics
/// Never: memory takes all.
#[must_use]
pub fn saved(name: &str, run: &Value, layers: &[Vec<u8>]) -> Vec<u8> {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    saved_for(name, arch, run, layers)
}

/// The same for another kind of machine.
///
/// # Panics
/// Never: memory takes all.
#[must_use]
pub fn saved_for(name: &str, arch: &str, run: &Value, layers: &[Vec<u8>]) -> Vec<u8> {
    let diff_ids: Vec<String> = layers.iter().map(|layer| digest(layer)).collect();
    let config = json!({
        "architecture": arch, "os": "linux", "created": "2026-01-02T03:04:05Z", "config": run,
        "rootfs": { "type": "layers", "diff_ids": diff_ids },
        "history": diff_ids.iter().map(|_| json!({ "created_by": "a test" })).collect::<Vec<_>>(),
    });
    let names: Vec<String> =
        (0..layers.len()).map(|number| format!("{number}/layer.tar")).collect();
    let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": names }]);
    let mut archive = Layer::default().file("config.json", config.to_string().as_bytes());
    for (name, layer) in names.iter().zip(layers) {
        archive = archive.file(name, layer);
    }
    archive.file("manifest.json", manifest.to_string().as_bytes()).bytes()
}

/// `sha256:…` of some bytes.
#[must_use]
pub fn digest(bytes: &[u8]) -> String {
    let hex = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    format!("sha256:{hex}")
}

/// A running registry.
pub struct Registry {
    /// Where it listens.
    pub addr: SocketAddr,
    dir: tempfile::TempDir,
    process: Child,
    is_closed: bool,
    /// The directory with the one certificate that it takes from clients.
    client: Option<PathBuf>,
}

impl Registry {
    /// Starts one at a free port of the loopback.
    ///
    /// # Errors
    /// Debian's package `docker-registry` is missing, or it does not answer.
    pub fn start() -> Result<Self> {
        let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        Self::start_at(free, false)
    }

    /// The same, with TLS.
    ///
    /// * `certificate` - its file, and its key's.
    /// * `client` - a directory with `client.cert` and `client.key`; it answers nobody else.
    ///
    /// # Errors
    /// As for the others.
    pub fn start_with_tls(certificate: &[PathBuf; 2], client: Option<&Path>) -> Result<Self> {
        let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        Self::start_as(free, false, Some(certificate), client)
    }

    /// Starts one at an address of the calling thread's network namespace.
    ///
    /// * `is_closed` - to all who are not [`LOGIN`].
    ///
    /// # Errors
    /// Debian's package `docker-registry` is missing, or it does not answer.
    pub fn start_at(addr: SocketAddr, is_closed: bool) -> Result<Self> {
        Self::start_as(addr, is_closed, None, None)
    }

    fn start_as(
        addr: SocketAddr,
        is_closed: bool,
        tls: Option<&[PathBuf; 2]>,
        client: Option<&Path>,
    ) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let config = dir.path().join("config.yml");
        let storage = dir.path().join("storage");
        let passwords = dir.path().join("htpasswd");
        fs::write(&passwords, PASSWORDS)?;
        let mut text = json!({
            "version": "0.1",
            "log": { "level": "error", "accesslog": { "disabled": true } },
            "storage": { "filesystem": { "rootdirectory": storage } },
            "http": { "addr": addr.to_string() },
        });
        if is_closed {
            text["auth"] = json!({ "htpasswd": { "realm": "tests", "path": passwords } });
        }
        if let Some([certificate, key]) = tls {
            text["http"]["tls"] = json!({ "certificate": certificate, "key": key });
        }
        if let Some(directory) = client {
            text["http"]["tls"]["clientcas"] = json!([directory.join("client.cert")]);
        }
        fs::write(&config, text.to_string())?;
        let log = fs::File::create(dir.path().join("log"))?;
        let process = Command::new("docker-registry")
            .arg("serve")
            .arg(&config)
            .env("OTEL_TRACES_EXPORTER", "none")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("cannot run docker-registry")?;
        let registry = Self { addr, dir, process, is_closed, client: client.map(Path::to_owned) };
        wait_for("the registry to answer", Duration::from_secs(10), || {
            TcpStream::connect(addr).context("no connection")
        })?;
        Ok(registry)
    }

    /// The name by which an image of this registry is pulled.
    #[must_use]
    pub fn name(&self, image: &str) -> String {
        format!("{}/{image}", self.addr)
    }

    /// Puts an archive of `docker save` into the registry.
    ///
    /// # Errors
    /// `skopeo` fails.
    pub fn push(&self, archive: &[u8], image: &str) -> Result<()> {
        let file = self.dir.path().join("archive");
        fs::write(&file, archive)?;
        let mut skopeo = Command::new("skopeo");
        skopeo.args(["--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"]);
        if self.is_closed {
            skopeo.arg(format!("--dest-creds={}:{}", LOGIN.0, LOGIN.1));
        }
        if let Some(directory) = &self.client {
            skopeo.arg("--dest-cert-dir").arg(directory);
        }
        let output = skopeo
            .arg(format!("docker-archive:{}", file.display()))
            .arg(format!("docker://{}", self.name(image)))
            .output()
            .context("cannot run skopeo")?;
        checked("skopeo copy", &output).map(drop)
    }

    /// The files of all blobs that it holds, the largest first.
    ///
    /// # Errors
    /// Its directory cannot be read.
    pub fn blobs(&self) -> Result<Vec<PathBuf>> {
        let root = self.dir.path().join("storage/docker/registry/v2/blobs/sha256");
        let mut blobs = Vec::new();
        for directory in children(&root)? {
            blobs.extend(children(&directory)?.into_iter().map(|blob| blob.join("data")));
        }
        ensure!(!blobs.is_empty(), "the registry is empty");
        blobs.sort_by_key(|blob| std::cmp::Reverse(fs::metadata(blob).map_or(0, |it| it.len())));
        Ok(blobs)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn children(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("no {}", directory.display()))?;
    Ok(entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?)
}
