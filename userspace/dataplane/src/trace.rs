//! Programs that tell what they do, in the place of the plain ones while somebody looks.
//!
//! They are swapped under the pinned links as an upgrade swaps programs, with the same maps: no
//! packet and no flow is lost, and a packet pays for being watched only meanwhile. What ends with
//! the process ends tracing at the next start, which swaps plain programs in as every start does.

use aya::maps::{Array, MapData, RingBuf};
use shoal_datapath::trace::{Filter, maps};
use shoal_routing::Teller;
use tracing::{info, warn};

use crate::bpf::sys;
use crate::bpf::traced::{Tracing, read};
use crate::bpf_maps::maps::{failed, take};
use crate::driver::plain;
use crate::error::Error;
use crate::load::Dataplane;

impl Dataplane {
    pub(crate) async fn trace_with(
        &mut self,
        filter: Option<Filter>,
        teller: &Teller,
    ) -> Result<(), Error> {
        match (filter, &mut self.tracing) {
            (Some(filter), Some(tracing)) => {
                tracing.filter.set(0, &filter, 0).map_err(failed(maps::FILTER))
            }
            (Some(filter), None) => self.start_tracing(filter, teller).await,
            (None, _) => self.stop_tracing().await,
        }
    }

    async fn start_tracing(&mut self, filter: Filter, teller: &Teller) -> Result<(), Error> {
        // `prepare_trace` loads nothing during a changeover.
        let mut traced = self.loading.take().ok_or(Error::ChangingOver)?.programs().await?;
        let mut map: Array<MapData, Filter> = take(&mut traced.ebpf, maps::FILTER)?;
        map.set(0, &filter, 0).map_err(failed(maps::FILTER))?;
        let events: RingBuf<MapData> = take(&mut traced.ebpf, maps::EVENTS)?;
        let lost = take(&mut traced.ebpf, maps::LOST)?;
        let events = sys::watch(events).map_err(Error::io("wait for events"))?;
        let reader = tokio::spawn(read(events, lost, teller.clone()));
        self.links.lock().exchange(&mut traced);
        self.tracing = Some(Tracing { plain: traced, filter: map, reader });
        if let Err(error) = self.attach_all().await {
            if let Err(error) = self.stop_tracing().await {
                warn!(%error, "failed to unload some tracing programs; retrying at the next resync");
            }
            return Err(plain(error));
        }
        info!("packet tracing started");
        Ok(())
    }

    async fn stop_tracing(&mut self) -> Result<(), Error> {
        if let Some(loading) = self.loading.take() {
            loading.discard().await;
        }
        let Some(mut tracing) = self.tracing.take() else { return Ok(()) };
        self.links.lock().exchange(&mut tracing.plain);
        self.attach_all().await.map_err(plain)?;
        info!("packet tracing stopped");
        Ok(())
    }
}
