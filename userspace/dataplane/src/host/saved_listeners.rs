//! Host listeners that keep a published port, saved across restarts and reboots.
//!
//! Without them, the boot order would decide whether the host's process or the service gets the
//! port. The file has one listener per line, such as `tcp 0.0.0.0:22`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use shoal_datapath::wire::protocol::Protocol;
use tracing::warn;

/// A socket of the host that takes new clients.
pub(crate) type Listener = (Protocol, IpAddr, u16);

/// The file's contents, and what it held when the daemon started.
#[derive(Debug)]
pub(crate) struct SavedListeners {
    file: Option<PathBuf>,
    current: BTreeSet<Listener>,
    has_failed: bool,
    restored: BTreeSet<Listener>,
    restored_at: Instant,
}

impl SavedListeners {
    /// Skips lines that a power failure has damaged.
    pub(crate) fn load(file: Option<PathBuf>, now: Instant) -> Self {
        let bytes = file.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
        let current: BTreeSet<_> =
            String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect();
        Self { file, restored: current.clone(), current, has_failed: false, restored_at: now }
    }

    /// The previous daemon's listeners, and when they count as last seen. They expire after `ttl`.
    pub(crate) fn restored(&mut self, now: Instant, ttl: Duration) -> (Vec<Listener>, Instant) {
        if now.duration_since(self.restored_at) >= ttl {
            self.restored.clear();
        }
        (self.restored.iter().copied().collect(), self.restored_at)
    }

    /// Saves those of the known and the `found` listeners that keep a port. Restored ones stay
    /// until they expire, because the first plans after a boot may lack their ports.
    pub(crate) fn update(&mut self, found: &[Listener], keeps_port: impl Fn(&Listener) -> bool) {
        let keeping = self.current.iter().chain(found).filter(|it| keeps_port(it));
        let next = keeping.chain(&self.restored).copied().collect();
        let Some(file) = self.file.as_ref().filter(|_| next != self.current || self.has_failed)
        else {
            return;
        };
        let result = save(file, &next);
        if let (Err(error), false) = (&result, self.has_failed) {
            warn!(%error, file = %file.display(), "cannot save which ports host processes keep");
        }
        (self.current, self.has_failed) = (next, result.is_err());
    }
}

/// Replaces the file, or removes it if there are no listeners.
pub(crate) fn save(file: &Path, listeners: &BTreeSet<Listener>) -> io::Result<()> {
    if listeners.is_empty() {
        return if file.exists() { fs::remove_file(file) } else { Ok(()) };
    }
    let line = |(protocol, address, port): &Listener| {
        format!("{} {}\n", name(*protocol), SocketAddr::new(*address, *port))
    };
    let temporary = file.with_extension("new");
    fs::write(&temporary, listeners.iter().map(line).collect::<String>())?;
    fs::rename(temporary, file)
}

fn parse(line: &str) -> Option<Listener> {
    let (protocol, address) = line.split_once(' ')?;
    let protocol = [Protocol::Tcp, Protocol::Udp].into_iter().find(|it| name(*it) == protocol)?;
    address.parse().ok().map(|it: SocketAddr| (protocol, it.ip(), it.port()))
}

const fn name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_is_retried_and_a_damaged_line_is_skipped() {
        let (directory, now) = (tempfile::tempdir().unwrap(), Instant::now());
        let file = directory.path().join("later/listeners");
        let dns = (Protocol::Udp, "fd00::1".parse().unwrap(), 53);
        let mut saved = SavedListeners::load(Some(file.clone()), now);
        saved.update(&[dns], |_| true);
        fs::create_dir(file.parent().unwrap()).unwrap();
        saved.update(&[], |_| true);
        assert_eq!(fs::read_to_string(&file).unwrap(), "udp [fd00::1]:53\n");

        fs::write(&file, b"udp [fd00::1]:53\ntcp 0.0\xff\0").unwrap();
        assert_eq!(SavedListeners::load(Some(file), now).restored(now, Duration::MAX).0, [dns]);
    }
}
