//! The loop that samples the traffic of virtio uplinks, and switches XDP as
//! [`Demand`](super::xdp::demand::Demand) decides.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_datapath::Reason;
use shoal_datapath::abi::Counters;
use shoal_loops::End;
use tracing::debug;

use super::xdp::demand::{Demand, Sample};
use crate::attach::links::Links;
use crate::attach::uplinks::Uplinks;
use crate::bpf::programs::Group;
use crate::bpf_maps::meter::MapMeter;
use crate::error::{Error, LoadError};
use crate::host::net::Net;

const INTERVAL: Duration = Duration::from_secs(1);

/// The counters of one hook that tell how many packets XDP can handle.
struct Handled {
    forwarded: &'static [Reason],
    dropped: [Reason; 4],
}

const BY_XDP: Handled = Handled {
    forwarded: &[Reason::XdpForwarded, Reason::XdpReturned, Reason::BypassReturned],
    dropped: [
        Reason::XdpNotAllowed,
        Reason::XdpDenied,
        Reason::XdpRateLimited,
        Reason::XdpClientRateLimited,
    ],
};
const BY_TC: Handled = Handled {
    forwarded: &[Reason::TcForwarded, Reason::MeshReturned],
    dropped: [
        Reason::TcNotAllowed,
        Reason::TcDenied,
        Reason::TcRateLimited,
        Reason::TcClientRateLimited,
    ],
};

/// What is kept of an uplink from one sample to the next, also while a setting rules XDP out.
#[derive(Default)]
struct Watched {
    demand: Demand,
    /// The totals at the last sample. `None` after a switch, which changes the counters in use.
    last: Option<(Instant, Sample)>,
}

/// Runs until it is aborted. It sleeps while no uplink gets XDP on demand.
pub(crate) async fn run(
    uplinks: Arc<Uplinks>,
    links: Arc<Mutex<Links>>,
    meter: Arc<MapMeter>,
) -> End {
    let (mut candidates, mut watched) = (uplinks.with_xdp(|it| it.on_demand()), BTreeMap::new());
    if candidates.wait_for(|it| !it.is_empty()).await.is_ok() {
        // The verifier must not run at a peak of traffic. After a failure, attaching reports it.
        let _ = tokio::task::spawn_blocking(move || links.lock().require(Group::Xdp)).await;
    }
    while let Ok(current) = candidates.wait_for(|it| !it.is_empty()).await.map(|it| it.clone()) {
        for (index, has_xdp) in current {
            let state: &mut Watched = watched.entry(index).or_default();
            if let Err(error) = state.sample(&uplinks, &meter, index, has_xdp).await {
                debug!(%error, index, "failed to sample an uplink's traffic");
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
    End::Told
}

impl Watched {
    async fn sample(
        &mut self,
        uplinks: &Uplinks,
        meter: &MapMeter,
        index: u32,
        has_xdp: bool,
    ) -> Result<(), LoadError> {
        let net = Net::open().map_err(Error::io("open a netlink socket"))?;
        let Some(uplink) = net.by_index(index).await? else { return Ok(()) };
        let (packets, bytes) = uplink.received;
        let hook = if has_xdp { BY_XDP } else { BY_TC };
        let handled = hook.count(&meter.by_reason()?, uplinks.xdp_can_forward_on(index)?);
        let (now, totals) = (Instant::now(), Sample { packets, bytes, handled });
        let Some((then, before)) = self.last.replace((now, totals)) else { return Ok(()) };
        let millis = u64::try_from((now - then).as_millis()).unwrap_or(u64::MAX).max(1);
        let rate = |total: u64, before| total.saturating_sub(before).saturating_mul(1_000) / millis;
        let sample = Sample {
            packets: rate(packets, before.packets),
            bytes: rate(bytes, before.bytes),
            handled: rate(handled, before.handled),
        };
        if self.demand.step(has_xdp, sample) != has_xdp {
            self.last = None;
            uplinks.with_xdp(|it| it.order(index, !has_xdp));
            uplinks.follow(&net).await?;
        }
        Ok(())
    }
}

impl Handled {
    fn count(&self, counters: &Counters, can_forward: bool) -> u64 {
        let forwarded = self.forwarded.iter().filter(|_| can_forward);
        forwarded.chain(&self.dropped).map(|it| counters[it.index() as usize].packets).sum()
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::xdp::Forwarded;

    use super::*;

    #[test]
    fn the_share_that_users_see_is_made_of_the_same_counters() {
        for reason in Reason::ALL {
            let [xdp, tc] = [BY_XDP, BY_TC].map(|it| u64::from(it.forwarded.contains(reason)));
            assert_eq!(Forwarded::of([(reason.name(), 1)]), Forwarded { xdp, tc }, "{reason:?}");
        }
    }
}
