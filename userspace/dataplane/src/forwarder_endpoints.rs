//! Forwarders: endpoints without an interface, whose packets go to an external backend.

use shoal_datapath::abi::{
    Endpoint, FORWARDER, Forwarder, HAS_ACCESS_LOG, SENDS_PROXY_HEADER, TaskKey,
};
use shoal_routing::TaskLink;
use shoal_routing::driver::ForwardTo;
use shoal_routing::keys::address_bytes;
use shoal_routing::ring::mix;

use crate::bpf::programs::Group;
use crate::endpoints::{Ended, Endpoints, prefix};
use crate::error::Error;
use crate::floods::has_spliced_cookies;
use crate::load::Dataplane;

/// The same in every release.
fn digest(task_id: &str) -> u64 {
    task_id.bytes().fold(0, |hash, byte| mix(hash ^ u64::from(byte)))
}

impl Dataplane {
    pub(crate) fn put_forwarder(&mut self, link: &TaskLink, to: ForwardTo) -> Result<(), Error> {
        let ForwardTo { server, sends_proxy_header, has_access_log } = to;
        self.links.lock().require(Group::External)?;
        self.tables.bindings.provide()?;
        if sends_proxy_header || self.wanted.as_ref().is_some_and(has_spliced_cookies) {
            self.tables.bindings.provide_splices()?;
        }
        if has_access_log {
            self.meter.accounts.provide()?;
        }
        let forwarder = Forwarder {
            server: address_bytes(server.ip),
            mac: link.mac,
            port: server.port.unwrap_or(0).to_be(),
            mtu: self.carried_mtu(link),
            inner_mtu: self.mtus(link).least(),
            task: digest(&link.task_id),
            ..Forwarder::default()
        };
        let endpoint = Endpoint {
            address: address_bytes(link.address),
            ifindex: FORWARDER,
            gateway: link.mac,
            vni: link.vni,
            prefix: link.address6.map(prefix).unwrap_or_default(),
            flags: (u16::from(sends_proxy_header) * SENDS_PROXY_HEADER)
                | (u16::from(has_access_log) * HAS_ACCESS_LOG),
            ..Endpoint::default()
        };
        let mut tables = self.endpoints.tables.lock();
        let is_new = tables.forwarders.put(TaskKey::new(link.vni, &endpoint.address), forwarder)?;
        tables.put_published(link.mac, &link.published)?;
        tables.count_connections(&endpoint, is_new)?;
        tables.put_endpoint(link.mac, endpoint.with_backend(link.backend))
    }

    pub(crate) fn drop_sessions(&mut self, task_id: &str) -> Result<(), Error> {
        let mut own = self.endpoints.tables.lock().forwarders.all();
        own.retain(|_, it| it.task == digest(task_id));
        self.tables.drop_sessions(|task| own.contains_key(&task))
    }
}

impl Endpoints {
    /// Removes a task's entries, if it is a forwarder. The next sweep removes its bindings.
    pub(crate) fn drop_forwarder(&self, task_id: &str, ended: &mut Ended) -> Result<(), Error> {
        let mut tables = self.tables.lock();
        let all = tables.forwarders.all().into_iter();
        for (task, Forwarder { mac, .. }) in all.filter(|(_, it)| it.task == digest(task_id)) {
            // After a partition, the MAC may be a later task's.
            let is_its = |it: &Endpoint| {
                it.ifindex == FORWARDER && TaskKey::new(it.vni, &it.address) == task
            };
            if let Some(endpoint) = tables.endpoint(mac).filter(is_its) {
                tables.drop_endpoint(mac)?;
                ended.add(mac, &endpoint);
            }
            tables.forwarders.remove(task)?;
        }
        Ok(())
    }
}
