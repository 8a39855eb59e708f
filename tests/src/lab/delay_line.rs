//! Holds frames back for a fixed time, as netem would, which not every kernel has.
//!
//! It is a TAP device on a bridge. What is sent to the device enters the bridge later, in order.
#![allow(unsafe_code, reason = "TUNSETIFF has no safe wrapper")]

use std::ffi::CStr;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::netns::Netns;
use crate::real_time;

/// Frames that may wait in the kernel until the thread reads them.
const QUEUE: usize = 10_000;

/// The device; its threads end when it is deleted.
pub(super) struct DelayLine {
    interface: String,
    netns: Netns,
}

impl DelayLine {
    /// On a bridge of the calling thread's namespace.
    pub(super) fn new(bridge: &str, delay: Duration) -> Result<Self> {
        let (mut tap, interface) = open_tap()?;
        let line = Self { interface, netns: Netns::open(Path::new("/proc/thread-self/ns/net"))? };
        // The bridge must neither send to it nor look for the senders behind it.
        line.netns.try_sh(&format!(
            "ip link set {0} master {bridge} mtu 9000 txqueuelen {QUEUE}
             ip link set {0} type bridge_slave learning off flood off bcast_flood off mcast_flood off
             ip link set {0} up",
            line.interface
        ))?;
        let (hold, held) = mpsc::channel::<(Instant, Vec<u8>)>();
        let mut reader = tap.try_clone()?;
        real_time::spawn(move || {
            let mut frame = vec![0; 1 << 16];
            while let Ok(length) = reader.read(&mut frame) {
                let _ = hold.send((Instant::now() + delay, frame[..length].to_vec()));
            }
        });
        real_time::spawn(move || {
            for (due, frame) in held {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                let _ = tap.write(&frame);
            }
        });
        Ok(line)
    }

    /// The device's name.
    pub(super) fn interface(&self) -> &str {
        &self.interface
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        let _ = self.netns.try_sh(&format!("ip link del {}", self.interface));
    }
}

/// A new TAP device, and the name that the kernel chose.
fn open_tap() -> Result<(File, String)> {
    let tap = File::options().read(true).write(true).open("/dev/net/tun");
    let tap = tap.context("cannot open /dev/net/tun")?;
    // A `struct ifreq`: the name, then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    let flags = u16::try_from(libc::IFF_TAP | libc::IFF_NO_PI)?;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the kernel reads and writes one `ifreq`, which is the buffer's size.
    let result = unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(result == 0, "cannot create a TAP device: {}", std::io::Error::last_os_error());
    Ok((tap, CStr::from_bytes_until_nul(&request)?.to_str()?.to_owned()))
}
