//! The agent's calls: plans, tasks, counters and the report.

use std::collections::BTreeMap;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use futures::TryFutureExt as _;
use shoal_datapath::Reason;
use shoal_datapath::abi::CallKey;
use shoal_datapath::abi::{Backend, Cookies, Frontend, Slot};
use shoal_datapath::wire::protocol::Protocol;
use shoal_routing::diff::{Step, diff};
use shoal_routing::driver::{
    DataplaneHandles, Digests, DriverError, Filter, ForwardTo, KernelReport, Pending,
};
use shoal_routing::policy::Guards;
use shoal_routing::{DataplaneDriver, Detachment, Plan, TaskLink, TaskPort, Teller};
use tracing::warn;

use crate::attach::clsact::clsact_handle;
use crate::attach::{accept::Acceptor, steer::Steerer, xdp_judge};
use crate::bpf::traced::Loading;
use crate::bpf::{kernel_release, sys};
use crate::error::{Error, LoadError, chain};
use crate::load::Dataplane;
use crate::options::ReplyMode;

/// Of so many comparisons with the kernel, one takes the whole of the big maps. It costs tens of
/// milliseconds, and finds what somebody else has added there.
pub const WHOLE_EVERY: u32 = 20;

impl From<Error> for DriverError {
    fn from(error: Error) -> Self {
        Self(chain(&error))
    }
}

#[async_trait]
impl DataplaneDriver for Dataplane {
    async fn apply(&mut self, plan: &Plan) -> Result<usize, DriverError> {
        let held = match self.held.take() {
            Some(held) => held,
            None => self.read()?,
        };
        let bypass = self.bypass.wanted_by(plan);
        self.bypass.vacate_port(&bypass).await;
        let mut plan = self.without_own_port(plan);
        self.wanted = Some(plan.clone());
        self.ports.admit(&mut plan, &held, &self.tables.serving()?, Instant::now());
        self.reserved_ports.follow(&plan, &self.pins);
        let steps = diff(&held, &plan);
        self.wireguard.tighten(&plan.encryption)?;
        if steps.iter().any(|step| matches!(step, Step::Deny(..) | Step::Undeny(..))) {
            let both = [plan.denied.without(&<_>::default()), held.denied.without(&plan.denied)];
            self.tables.screening.cover_denied(both.concat())?;
        }
        self.prepare_cookies(&plan)?;
        // On failure `held` stays unknown, so the next call reads what there really is.
        for run in steps.chunk_by(|one, next| is_ring(one) && is_ring(next)) {
            self.run(run)?;
        }
        let plan = self.held.insert(plan);
        self.uplinks.serve_floating(&self.net, &plan.floating).await.map_err(plain)?;
        self.floating.follow(plan);
        let (node, encryption) = (plan.node, Arc::clone(&plan.encryption));
        if self.changing_over {
            self.wireguard.take_over(&self.net, &self.options, &encryption).await?;
            self.attach_all().await.map_err(plain)?;
            xdp_judge::prepare_next_boot(&self.uplinks);
        }
        self.bypass.follow(bypass);
        self.wireguard.follow(node, encryption)?;
        Ok(steps.len())
    }

    fn guard(&mut self, guards: &Guards) -> Result<(), DriverError> {
        Ok(self.put_guards(guards)?)
    }

    fn take_calls(&mut self) -> Result<Vec<(CallKey, u64)>, DriverError> {
        Ok(self.rules.take_calls()?)
    }

    fn held(&self) -> Result<Plan, DriverError> {
        match (&self.held, &self.wanted) {
            // The maps are new, and no plan has been written to them.
            (Some(empty), None) => Ok(empty.clone()),
            _ => Ok(self.read()?),
        }
    }

    async fn resync(&mut self) -> Result<usize, DriverError> {
        self.endpoints.settled().await;
        let attached = self.refresh_interfaces().await.map_err(plain)?;
        if !self.changing_over {
            xdp_judge::prepare_next_boot(&self.uplinks);
        }
        if attached > 0 {
            warn!(attached, "reattached BPF programs that were detached");
        }
        self.endpoints.sweep(&self.net).await?;
        self.host_ports.refresh()?;
        if let Some(sweep) = self.tables.bindings.sweep() {
            let meter = Arc::clone(&self.meter);
            // Neither a plan nor the daemon's exit must wait for it. The next resync tries again.
            let _ = std::thread::Builder::new().spawn(move || meter.sweep_bindings(sweep));
        }
        let mut steps = 0;
        if let Some(wanted) = self.wanted.clone() {
            if self.ports.leaves_any() {
                // The host may have let go of one, which is no drift.
                self.apply(&wanted).await?;
            }
            self.compared = self.compared.wrapping_add(1);
            let known = self.held.take().filter(|_| !self.compared.is_multiple_of(WHOLE_EVERY));
            self.held = Some(self.read_known(known.as_ref())?);
            steps = self.apply(&wanted).await?;
            if steps > 0 {
                warn!(steps, "repaired BPF maps that had drifted");
            }
        }
        self.repaired += (attached + steps) as u64;
        Ok(attached + steps)
    }

    fn attach(
        &mut self,
        link: &TaskLink,
        netns: BorrowedFd<'_>,
    ) -> Pending<Result<TaskPort, DriverError>> {
        Box::pin(self.attach_task(link, netns).err_into())
    }

    fn forward(&mut self, link: &TaskLink, to: ForwardTo) -> Result<(), DriverError> {
        Ok(self.put_forwarder(link, to)?)
    }

    fn end_sessions(&mut self, task_id: &str) -> Result<(), DriverError> {
        Ok(self.drop_sessions(task_id)?)
    }

    fn host_shuts_down(&mut self) {
        self.ports.shut_down(Instant::now());
    }

    fn detach(&mut self, tasks: Vec<Detachment>) -> Pending<Result<(), DriverError>> {
        Box::pin(self.detach_tasks(tasks).err_into())
    }

    fn counters(&self) -> Result<BTreeMap<String, (u64, u64)>, DriverError> {
        Ok(self.tables.counters()?)
    }

    fn prepare_trace(&mut self) -> Pending<()> {
        let is_needed = self.tracing.is_none() && !self.changing_over;
        let load = || Loading::start(self.pins.clone(), self.options.clone());
        let finished = is_needed.then(|| self.loading.get_or_insert_with(load).finished());
        Box::pin(async {
            if let Some(finished) = finished {
                finished.await;
            }
        })
    }

    async fn trace(&mut self, filter: Option<Filter>, teller: &Teller) -> Result<(), DriverError> {
        Ok(self.trace_with(filter, teller).await?)
    }

    fn handles(&self) -> DataplaneHandles {
        let (settings, policies) = (self.tables.settings.clone(), Arc::clone(&self.uplinks.ipsec));
        let watchdog = move |Digests { routes, checks }| {
            let now = u32::try_from(sys::uptime_ns() / 1_000_000_000).unwrap_or(u32::MAX);
            // The next comparison with the plan reports a map that cannot be written.
            let _ = settings.change(|it| {
                (it.checks_digest, it.checked_at) = (checks, now);
                if routes != 0 {
                    (it.routes_digest, it.managed_at) = (routes, now);
                }
            });
        };
        let steerer = Steerer::new(self.pins.steering(), clsact_handle(&self.options));
        let acceptor = Acceptor::new(clsact_handle(&self.options));
        DataplaneHandles {
            probe_responses: Some(self.tables.probe_responses()),
            watchdog: Some(Arc::new(watchdog)),
            ipsec_peers: Some(Arc::new(move |peer| policies.cover(peer))),
            meter: Some(self.meter.clone()),
            wireguard: Some(self.wireguard.handle()),
            bypass: Some(self.bypass.reader()),
            steer: Some(Arc::new(move |netns, interface, translation| {
                Ok(steerer.attach(netns, interface, translation)?)
            })),
            accept_cookies: Some(Arc::new(move |netns, interface, is_on| {
                Ok(acceptor.set(netns, interface, is_on)?)
            })),
        }
    }

    fn wants_probe(&self) -> bool {
        self.options.replies == ReplyMode::Auto
    }

    async fn probed(&mut self, carries_foreign: bool) -> Result<(), DriverError> {
        Ok(self.uplinks.probed(&self.net, carries_foreign).await.map_err(plain)?)
    }

    async fn start_xdp(&mut self) -> Result<(), DriverError> {
        self.uplinks.with_xdp(|it| it.starts_now = true);
        let followed = self.uplinks.follow(&self.net).await;
        self.uplinks.with_xdp(|it| it.starts_now = false);
        Ok(followed.map(drop).map_err(plain)?)
    }

    fn report(&self) -> KernelReport {
        KernelReport {
            dataplane: Some(self.status()),
            troubles: self.troubles(),
            warnings: self.warnings(),
            floating: self.floating.reports(),
            nics: self.uplinks.with_xdp(|it| it.reports()),
            kernel_release: kernel_release::release(),
            serves_ipv6: self.uplinks.serves_ipv6(),
            ..KernelReport::default()
        }
    }
}

impl Dataplane {
    /// Returns the parts of the last plan that do not work on this host, one sentence each.
    pub fn troubles(&self) -> Vec<String> {
        let packets = |reason| self.tables.packets(reason).unwrap_or_default();
        let refused = packets(Reason::TaskNoPort) + packets(Reason::ExternalNoPort);
        let shortage = self.shortage.lock().trouble(refused, Instant::now());
        let of_ports =
            shortage.into_iter().chain(self.ports.troubles()).chain(self.reserved_ports.trouble());
        let others =
            [self.meter.flow_sweep.trouble(), self.floating.trouble(), self.wireguard.trouble()];
        of_ports.chain(others.into_iter().flatten()).collect()
    }

    /// Returns the host's settings that cost speed or may cause trouble, one sentence each.
    pub fn warnings(&self) -> Vec<String> {
        let guarded = self.tables.packets(Reason::IpsecCleartext).unwrap_or_default();
        let of_ipsec = self.uplinks.ipsec.warnings(guarded).into_iter();
        of_ipsec.chain(self.host_checks.warnings()).chain(self.meter.flow_sweep.warning()).collect()
    }

    /// Reads what the kernel really holds.
    ///
    /// # Errors
    /// A map could not be read.
    pub fn read(&self) -> Result<Plan, Error> {
        self.read_known(None)
    }

    /// The same; see [`Tables::read`](crate::bpf_maps::tables::Tables::read) for what is `known`.
    pub(crate) fn read_known(&self, known: Option<&Plan>) -> Result<Plan, Error> {
        let nodes = self.neighbours.read()?;
        Ok(Plan { nodes, ..self.tables.read(known)? })
    }

    /// The plan without the one frontend that must never be: every packet of the mesh comes to this
    /// node's UDP port of VXLAN, and would be taken for a client's. The managers refuse the port;
    /// they may be of another release, or their cluster may use another one.
    fn without_own_port(&mut self, plan: &Plan) -> Plan {
        let mut plan = plan.clone();
        let port = self.options.vxlan_port;
        let key = Protocol::Udp.index() << 16 | u32::from(port);
        let dropped = plan.frontends.remove(&key);
        if let Some(frontend) = dropped.filter(|_| !self.own_port_wanted) {
            warn!(port, service = frontend.service, "cannot publish the data path's UDP port");
        }
        self.own_port_wanted = dropped.is_some();
        plan
    }

    /// Does one step, or several rings' at once.
    fn run(&mut self, steps: &[Step]) -> Result<(), Error> {
        let rings: Vec<(u32, &[Slot])> = steps
            .iter()
            .filter_map(|step| match step {
                Step::PutRing(service, ring) => Some((*service, ring.as_slice())),
                _ => None,
            })
            .collect();
        self.tables.put_rings(&rings)?;
        steps.iter().try_for_each(|step| self.step(step))
    }

    fn step(&mut self, step: &Step) -> Result<(), Error> {
        match step {
            Step::PutRing(..) => Ok(()),
            Step::Own(node) => self.tables.settings.change(|config| config.node = *node),
            Step::PutNode(number, address) => self.neighbours.put(*number, *address),
            Step::DropNode(number) => self.neighbours.remove(*number),
            Step::PutBackend(number, backend) => self.tables.put_backend(*number, *backend),
            Step::DropBackend(number) => self.tables.put_backend(*number, Backend::default()),
            Step::DropRing(service) => self.tables.drop_ring(*service),
            Step::Allow(bits, client) => self.tables.screening.allowed.add((*bits, *client)),
            Step::Disallow(bits, client) => self.tables.screening.allowed.remove((*bits, *client)),
            Step::Deny(bits, client) => self.tables.screening.denied.add((*bits, *client)),
            Step::Undeny(bits, client) => self.tables.screening.denied.remove((*bits, *client)),
            Step::PutLimit(service, limit) => {
                self.tables.screening.put_limit(*service, Some(*limit))
            }
            Step::DropLimit(service) => self.tables.screening.put_limit(*service, None),
            Step::PutCookies(service, cookies) => self.put_cookies(*service, *cookies),
            Step::DropCookies(service) => self.tables.cookies.put(*service, Cookies::default()),
            Step::PutBound(key, frontend) => self.tables.screening.put_bound(*key, Some(*frontend)),
            Step::DropBound(key) => self.tables.screening.put_bound(*key, None),
            Step::PutFrontend(key, frontend) => self.tables.put_frontend(*key, *frontend),
            Step::DropFrontend(key) => self.tables.put_frontend(*key, Frontend::default()),
            Step::PutPeer(key, peer) => self.tables.put_peer(*key, *peer),
            Step::DropPeer(key) => self.tables.drop_peer(key),
        }
    }
}

/// What can fail at load, met later.
pub(crate) fn plain(error: LoadError) -> Error {
    match error {
        LoadError::Other(error) => error,
        error => Error::Io {
            what: "attach the programs again".into(),
            cause: std::io::Error::other(error),
        },
    }
}

fn is_ring(step: &Step) -> bool {
    matches!(step, Step::PutRing(..))
}
