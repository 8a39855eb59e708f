//! The trial of XDP that [a boot has attached](crate::attach::xdp_boot), and the list for the next
//! boot.
//!
//! The evidence is the data path's neighbour table: it needs neither a manager nor a plan, which a
//! NIC that does not work would never bring.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{debug, warn};

use crate::attach::uplinks::Uplinks;
use crate::attach::xdp_boot::{FAILED, TRIAL, write_list};
use crate::bpf::pins::Pins;
use crate::error::{Error, LoadError};
use crate::host::neighbours;
use crate::host::net::Net;
use crate::options::XdpMode;

const POLL: Duration = Duration::from_millis(500);

/// Lists the NICs that get XDP at the next boot: none unless this boot's has passed its trial.
pub(crate) fn prepare_next_boot(pins: &Pins, uplinks: &Uplinks) {
    let options = uplinks.options();
    let Some(file) = &options.xdp_boot_list else { return };
    let is_wanted = options.xdp == XdpMode::Boot && !pins.has_note(TRIAL) && !pins.has_note(FAILED);
    let nics = if is_wanted { uplinks.for_boot() } else { Vec::new() };
    if let Err(error) = write_list(file, &nics) {
        warn!(%error, file = %file.display(), "cannot list the NICs that get XDP at boot");
    }
}

/// Runs until the trial is decided, if there is one.
pub(crate) async fn judge(pins: Pins, uplinks: Arc<Uplinks>) {
    let deadline = Instant::now() + uplinks.options().xdp_trial;
    while pins.has_note(TRIAL) {
        if let Err(error) = look(&pins, &uplinks, Instant::now() >= deadline).await {
            debug!(%error, "the XDP trial continues");
        }
        prepare_next_boot(&pins, &uplinks);
        tokio::time::sleep(POLL).await;
    }
}

async fn look(pins: &Pins, uplinks: &Uplinks, is_due: bool) -> Result<(), LoadError> {
    let net = Net::open().map_err(Error::io("open a netlink socket"))?;
    let (asked, resolved) = neighbours::count_on(&net, uplinks.data_path_index()).await?;
    if resolved == 0 && !is_due {
        return Ok(());
    }
    // A host that has asked for nobody has no evidence against it.
    if resolved == 0 && asked > 0 {
        warn!("no neighbour has responded since the boot: XDP is detached");
        pins.note(FAILED).map_err(Error::io("record the XDP failure"))?;
        uplinks.attach(&net).await?;
    }
    pins.take_note(TRIAL);
    Ok(())
}
