//! Prepares the programs and maps for the services that are under a SYN flood.

use shoal_datapath::abi::Cookies;
use shoal_routing::Plan;

use crate::bpf::programs::Group;
use crate::error::Error;
use crate::host::mtu::IPV6_MIN;
use crate::load::Dataplane;

/// Whether a forwarder may get a connection by a cookie.
pub(crate) fn has_spliced_cookies(plan: &Plan) -> bool {
    plan.cookies.values().any(|it| it.holds_data != 0)
}

impl Dataplane {
    /// Loads and creates what a plan's cookies need. This must precede its steps.
    pub(crate) fn prepare_cookies(&mut self, plan: &Plan) -> Result<(), Error> {
        if !plan.cookies.is_empty() {
            self.links.lock().require(Group::Cookies)?;
        }
        if has_spliced_cookies(plan) && !self.endpoints.tables.lock().forwarders.all().is_empty() {
            self.tables.bindings.provide_splices()?;
        }
        Ok(())
    }

    /// A cookie announces the MSS that a task would. That of an external server is not known yet.
    pub(crate) fn put_cookies(&mut self, service: u16, cookies: Cookies) -> Result<(), Error> {
        let most = if cookies.holds_data == 0 { u32::MAX } else { IPV6_MIN };
        self.tables.cookies.put(service, Cookies { mtu: self.ingress_mtu().min(most), ..cookies })
    }
}
