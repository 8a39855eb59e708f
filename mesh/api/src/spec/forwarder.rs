//! Forwarders: the tasks without a process that stand for an [external backend](crate::external).

use std::time::Duration;

use crate::probe::Probe;
use crate::{
    ContainerSpec, ExternalBackend, ReadinessCheck, Service, ServiceSpec, Task, TaskSpec, labels,
};

/// How long connections may outlast their backend's removal, unless the service says. Unlike a
/// task, the server gets no signal to close them.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(5);
/// The default interval and timeout of a check, so that two failures take under 2 s.
const CHECK_PERIOD_NS: u64 = 500_000_000;

impl ServiceSpec {
    /// The spec of a backend's forwarders.
    #[must_use]
    pub fn forwarder(&self, backend: &ExternalBackend) -> TaskSpec {
        let container = self.task.as_ref().and_then(|task| task.container.as_ref());
        // Names on overlay networks are scoped by it.
        let stack = container.and_then(|it| it.labels.get_key_value(labels::STACK));
        let labels = stack.map(|(key, name)| (key.clone(), name.clone())).into_iter().collect();
        TaskSpec {
            external_backend: backend.address.clone(),
            container: Some(ContainerSpec { labels, ..ContainerSpec::default() }),
            networks: self.networks().to_vec(),
            readiness: self.check_of(backend),
            proxy_protocol: backend.proxy_protocol,
            log_driver: self.balancing().access_log_driver(),
            ..TaskSpec::default()
        }
    }

    /// How long the connections of a forwarder that is to stop may go on.
    #[must_use]
    pub fn drain_timeout(&self) -> Duration {
        let container = self.task.as_ref().and_then(|task| task.container.as_ref());
        container.and_then(|it| it.stop_grace_period_ns).map_or(DRAIN_TIMEOUT, Duration::from_nanos)
    }

    /// A server's readiness check, with its port. Without one of the service, it is `tcp`.
    fn check_of(&self, backend: &ExternalBackend) -> Option<ReadinessCheck> {
        let (mut given, own_port) = (self.readiness().cloned().unwrap_or_default(), backend.port());
        let probe = given.probe.parse().unwrap_or(Probe::tcp(None));
        // Unasked, a server's own port is not probed: it may be a UDP port.
        let port = probe.port_among(self.ports()).or_else(|| self.readiness().and(own_port))?;
        let is_target = match self.ports() {
            [] => self.backends().iter().any(|it| it.port() == Some(port)),
            ports => ports.iter().any(|it| it.target_port == u32::from(port)),
        };
        let probe = Probe { port: own_port.filter(|_| is_target).or(Some(port)), ..probe };
        if given.host.is_empty() && probe.kind.has_host() {
            given.host.clone_from(&backend.name);
        }
        Some(ReadinessCheck { probe: probe.to_string(), ..given.for_servers() })
    }
}

impl ReadinessCheck {
    /// The check with the timing that it has for external backends.
    #[must_use]
    pub fn for_servers(self) -> Self {
        let period = |nanos| if nanos == 0 { CHECK_PERIOD_NS } else { nanos };
        let (interval_ns, timeout_ns) = (period(self.interval_ns), period(self.timeout_ns));
        Self { interval_ns, timeout_ns, start_period_ns: 0, ..self }
    }
}

impl Service {
    /// The spec of a backend's forwarders. A canary's check is for the canary alone.
    #[must_use]
    pub fn forwarder(&self, backend: &ExternalBackend) -> TaskSpec {
        let spec = self.stable_spec().or(self.spec.as_ref());
        spec.map(|it| it.forwarder(backend)).unwrap_or_default()
    }
}

impl Task {
    /// The address of its external backend, if it is a forwarder.
    #[must_use]
    pub fn external_backend(&self) -> Option<&str> {
        Some(self.spec.as_ref()?.external_backend.as_str()).filter(|it| !it.is_empty())
    }

    /// Whether it has one.
    #[must_use]
    pub fn is_forwarder(&self) -> bool {
        self.external_backend().is_some()
    }
}
