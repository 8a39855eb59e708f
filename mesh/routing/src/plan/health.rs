//! The health endpoint: a frontend that refuses connections unless load balancers may use the node.

use shoal_api::Protocol;
use shoal_datapath::abi::{Frontend, HEALTH_ENDPOINT, REFUSES_NEW};

use super::{Plan, State};
use crate::keys::frontend_key;
use crate::local_view::Unhealthy;

impl State {
    /// Why the node failed health checks in the last plan, or would with a health port.
    #[must_use]
    pub fn unhealthy(&self) -> Option<Unhealthy> {
        self.unhealthy
    }

    /// The cluster's health port.
    #[must_use]
    pub fn health_port(&self) -> Option<u16> {
        let port = self.nodes.values().next()?.health_port;
        u16::try_from(port).ok().filter(|port| *port != 0)
    }

    /// Returns whether the node can serve clients, which a drained one may.
    ///
    /// * `serves_all` - whether the node reaches a task of each published service that has one. The
    ///   last survivor of a cluster is a minority, too, and must keep its clients.
    pub(super) fn plan_health(&mut self, plan: &mut Plan, serves_all: bool) -> bool {
        let is_drained = self.nodes.get(&plan.node.into()).is_some_and(|node| node.drained);
        let is_isolated = !serves_all && self.local_view.is_in_minority(plan.nodes.len());
        self.unhealthy = self
            .local_view
            .unhealthy
            .or_else(|| is_drained.then_some(Unhealthy::Drained))
            .or_else(|| is_isolated.then_some(Unhealthy::Isolated));
        if let Some(port) = self.health_port() {
            let flags = HEALTH_ENDPOINT | if self.unhealthy.is_some() { REFUSES_NEW } else { 0 };
            let frontend = Frontend { flags, ..Frontend::HEALTH };
            plan.frontends.entry(frontend_key(Protocol::Tcp, port)).or_insert(frontend);
        }
        self.local_view.unhealthy.is_none() && !is_isolated
    }
}
