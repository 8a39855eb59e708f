//! The host's loopback, by which its own clients and its tasks reach published ports.
//!
//! The kernel drops what arrives on the loopback with the host's own address as its source, or that
//! of the loopback, if it has not sent it itself: such a packet from a wire would be a lie. A
//! task's answer to a client on this host, and its request to a published port, come in just so.
//! Two settings allow it, on this interface alone, which no wire leads to. Directories beside the
//! pins note what was changed.

use std::fs;
use std::io;

use tracing::{info, warn};

use crate::bpf::pins::Pins;
use crate::error::Error;
use crate::host::net::{Interface, Net};

/// Its name in every network namespace.
pub(crate) const LOOPBACK: &str = "lo";
/// Its index, in every network namespace.
pub(crate) const LOOPBACK_INDEX: u32 = 1;

/// Let in what has the host's own address as its source, and what has the loopback's.
const SETTINGS: [&str; 2] = ["accept_local", "route_localnet"];

/// The interface.
pub(crate) async fn find(net: &Net) -> Result<Interface, Error> {
    let missing = || Error::Missing { interface: LOOPBACK.into() };
    net.by_name(LOOPBACK).await?.ok_or_else(missing)
}

/// Lets packets in by the loopback that the host has not sent itself. Where that cannot be set, all
/// but the host's own access works.
pub(crate) fn open(pins: &Pins) {
    for setting in SETTINGS {
        let opened = read(setting).and_then(|held| {
            if held != "0" {
                return Ok(());
            }
            pins.note(setting)?;
            write(setting, "1").inspect_err(|_| {
                pins.take_note(setting);
            })
        });
        if let Err(error) = opened {
            let setting = format!("net.ipv4.conf.lo.{setting}");
            warn!(%error, setting, "this host cannot reach its own published ports");
        }
    }
}

/// Puts back what [`open`] changed.
pub(crate) fn close(pins: &Pins) {
    for setting in SETTINGS.into_iter().filter(|setting| pins.take_note(setting)) {
        match write(setting, "0") {
            Ok(()) => info!(setting, "restored the loopback interface's settings"),
            Err(error) => {
                warn!(%error, setting, "failed to restore a setting of the loopback interface");
            }
        }
    }
}

/// `/proc/sys/net` shows the network namespace of the thread that looks.
fn path(setting: &str) -> String {
    format!("/proc/sys/net/ipv4/conf/{LOOPBACK}/{setting}")
}

fn read(setting: &str) -> io::Result<String> {
    Ok(fs::read_to_string(path(setting))?.trim().to_owned())
}

fn write(setting: &str, value: &str) -> io::Result<()> {
    fs::write(path(setting), value)
}
