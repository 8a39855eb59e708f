//! XDP from boot on: the root program is attached before the link is up, where a reset of the NIC
//! harms nobody.
//!
//! The daemon lists the NICs in a file, which the next boot reads and removes. XDP is then
//! [on trial](trial), and a NIC that does not work with it boots without it from
//! then on.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use tracing::{info, warn};

use super::nic::Nic;
use super::root::{Cause, NATIVE, XdpRoot};
use super::unproven::Unproven;
use super::unproven::line;
use super::{policy, trial};
use crate::attach::offloads;
use crate::bpf::pins::Pins;
use crate::error::{Error, LoadError, chain};
use crate::host::ethtool::Offload;
use crate::host::net::{Interface, Net};

/// How long a boot waits for NICs whose driver is still loading.
const NIC_TIMEOUT: Duration = Duration::from_secs(10);
const NIC_POLL: Duration = Duration::from_millis(50);

/// The note which says that this boot did not attach XDP to a listed NIC.
pub(super) fn miss_note(nic: u32) -> String {
    format!("missed-at-boot-{nic}")
}

/// Makes the file list these NICs; without any, there is no file.
pub(crate) fn write_list(file: &Path, nics: &[Interface]) -> io::Result<()> {
    let mut text = String::new();
    for line in nics.iter().filter_map(line) {
        let _ = writeln!(text, "{line}");
    }
    if fs::read_to_string(file).unwrap_or_default() == text {
        return Ok(());
    }
    if text.is_empty() { fs::remove_file(file) } else { fs::write(file, text) }
}

/// Notes the listed NICs as missed. The first daemon of a boot finds a list only if
/// [`attach_at_boot`] has not run.
pub(crate) fn note_unread_list(pins: &Pins, file: &Path, interfaces: &[Interface]) {
    let Ok(text) = fs::read_to_string(file) else { return };
    for nic in interfaces.iter().filter(|it| line(it).is_some_and(|it| text.contains(&it))) {
        warn!(interface = nic.name, "XDP not attached: shoal-xdp.service has not run at this boot");
        // Without the note, only the reason that commands show is less exact.
        let _ = pins.note(&miss_note(nic.index));
    }
}

/// Attaches the root program to the NICs that `file` lists and that are still down, and removes the
/// file. Returns the names of those that got it.
///
/// # Errors
/// The file cannot be read or removed, or there is no place for pins. A NIC that refuses is logged,
/// and runs with TC alone.
pub async fn attach_at_boot(pin_dir: &Path, file: &Path) -> Result<Vec<String>, LoadError> {
    let text = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(Error::io(format!("read {}", file.display())))?,
    };
    // For good, before a driver could crash the host.
    let dir = file.parent().unwrap_or(file);
    let removed = fs::remove_file(file).and_then(|()| fs::File::open(dir)?.sync_all());
    removed.map_err(Error::io(format!("remove {}", file.display())))?;
    let pins = Pins::open(pin_dir)?;
    let net = Net::open().map_err(Error::io("open a netlink socket"))?;
    let mut awaited: Vec<&str> = text.lines().collect();
    let (mut attached, deadline) = (Vec::new(), Instant::now() + NIC_TIMEOUT);
    while !awaited.is_empty() && Instant::now() < deadline {
        for nic in net.interfaces().await? {
            let Some(at) = line(&nic).and_then(|line| awaited.iter().position(|it| *it == line))
            else {
                continue;
            };
            match attach(&pins, &nic, &Unproven::beside(file)) {
                Ok(()) => {
                    info!(interface = %nic.name, "XDP is attached");
                    attached.push(nic.name);
                }
                // Renamed by udev meanwhile.
                Err(_) if net.by_name(&nic.name).await?.is_none() => continue,
                Err(cause) => {
                    warn!(interface = %nic.name, why = chain(cause.as_ref()), "XDP not attached");
                    pins.note(&miss_note(nic.index)).map_err(Error::io("record the refusal"))?;
                }
            }
            awaited.swap_remove(at);
        }
        if !awaited.is_empty() {
            tokio::time::sleep(NIC_POLL).await;
        }
    }
    for nic in awaited {
        warn!(nic, "XDP not attached: the NIC no longer exists");
    }
    Ok(attached)
}

fn attach(pins: &Pins, nic: &Interface, unproven: &Unproven) -> Result<(), Cause> {
    if nic.up {
        return Err("its link is up already".into());
    }
    if let Some(why) = policy::obstacle(&Nic::read(nic, nic)) {
        return Err(why.into());
    }
    unproven.add(nic)?;
    let attached = XdpRoot::open(pins).and_then(|mut root| root.attach(NATIVE, nic.index));
    attached.inspect_err(|_| unproven.remove(nic))?;
    if let Err(error) =
        offloads::turn_off(pins, nic, Offload::RxVlan).and_then(|()| trial::begin(pins, nic.index))
    {
        pins.remove_link_on(NATIVE, nic.index)?;
        unproven.remove(nic);
        return Err(format!("VLAN tags would be lost: {error}").into());
    }
    Ok(())
}
