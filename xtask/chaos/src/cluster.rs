//! The cluster under test: its services, the addresses that serve them, and its operator's CLI.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use shoal_tests::lab::background::Background;
use shoal_tests::lab::floating::FLOATING;
use shoal_tests::lab::flood::FORGED;
use shoal_tests::lab::underlay::Underlay;
use shoal_tests::lab::{CLIENT, Lab, ROUTER, roots, tasks, wait_for};
use shoal_tests::real_time;

use crate::plan::{Caller, Feature, Host, Service, Step, join, value};
use crate::rules::Rules;
use crate::server::{BUSY, EXTERNAL, EXTERNAL_PORTS, PROXIED};

/// The clients' addresses, in both families. They exist only on the lab's client host.
const ALLOWED: [&str; 2] = ["198.18.0.0/16", "fd18::/64"];
const FORBIDDEN: [&str; 2] = ["198.19.0.0/16", "fd19::/64"];
/// A port of each host that has a server, and that its firewall keeps closed.
const CLOSED_PORT: u16 = 9_999;
/// A command may meet an election, or a manager that has just booted.
const COMMAND_DEADLINE: Duration = Duration::from_secs(40);
/// Redis would overwrite the environment by which its task is found with its process title.
const REDIS: &str = "[ -z \"$CRASH\" ] && exec redis-server --dir /var/opt --appendonly yes \
    --appendfsync always --save '' --protected-mode no --set-proc-title no";

pub struct Cluster {
    /// The process of the external backends. It ends before the lab.
    _backends: Mutex<Option<Background>>,
    _closed: Vec<TcpListener>,
    pub lab: Lab,
    pub features: BTreeSet<Feature>,
    /// What the tasks of `web` must respond with once a step is over.
    pub version: AtomicU32,
}

/// An address and port at which clients reach a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub service: Service,
    pub address: SocketAddr,
    /// `None` for a floating IP.
    pub host: Option<Host>,
}

/// A task's process, as the hosts' kernels show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Task {
    pub service: Service,
    pub host: Host,
}

/// By ID.
pub type Tasks = BTreeMap<String, Task>;

impl Cluster {
    pub fn new(mut lab: Lab, features: &BTreeSet<Feature>) -> Result<Self> {
        lab.add_firewalls()?;
        if let Some(cloud) = features.iter().find_map(|it| it.cloud()) {
            lab.use_underlay(Underlay::Cloud(cloud))?;
        }
        // Not every kernel has the module.
        lab.set("SHOAL_WIREGUARD", "userspace");
        if features.contains(&Feature::Xdp) {
            lab.set("SHOAL_XDP", "native");
        }
        if features.contains(&Feature::SmallTable) {
            lab.set("SHOAL_FLOWS_MAX", "1024");
        }
        // Clients and tasks may hold thousands of sockets.
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        let mut closed = Vec::new();
        for host in Host::ALL.map(Host::name) {
            closed.push(lab.inside(host, || TcpListener::bind(("::", CLOSED_PORT)))??);
            if features.contains(&Feature::ScarcePorts) {
                lab.set_sysctl(host, "net/ipv4/ip_local_port_range", "1024 65535")?;
            }
        }
        let mut server = Command::new("/proc/self/exe");
        let is_proxied = features.contains(&Feature::ProxyProtocol);
        server.arg("--serve").env(EXTERNAL, if is_proxied { PROXIED } else { "plain" });
        let serve = || lab.background(CLIENT, &mut server);
        // It stands for other machines. At normal priority it would share one scheduler autogroup
        // with all clients, whereas each task has its own, and starve first.
        let backends =
            features.contains(&Feature::External).then(|| real_time::run(serve)).transpose()?;
        Ok(Self {
            _backends: backends.into(),
            _closed: closed,
            lab,
            features: features.clone(),
            version: AtomicU32::new(0),
        })
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn rules(&self) -> Rules<'_> {
        Rules(&self.features)
    }

    /// Forms the cluster, without services.
    pub fn form(&self) -> Result<()> {
        let gateways = self.lab.addrs(CLIENT).into_iter().cycle();
        for network in ALLOWED.into_iter().chain(FORBIDDEN) {
            self.lab.sh(CLIENT, &format!("ip route add local {network} dev lo"))?;
        }
        for (network, mut gateway) in [ALLOWED, FORBIDDEN, FORGED].concat().iter().zip(gateways) {
            if gateway.is_ipv4() && self.lab.cloud().is_some() {
                self.lab.sh(ROUTER, &format!("ip route add {network} via {gateway}"))?;
                gateway = self.lab.addr(ROUTER).into();
            }
            for host in Host::ALL {
                self.lab.sh(host.name(), &format!("ip route add {network} via {gateway}"))?;
            }
        }
        self.lab.set_sysctl(CLIENT, "net/ipv6/ip_nonlocal_bind", "1")?;
        // Else its ARP requests would name client addresses that are not on the LAN.
        self.lab.set_sysctl(CLIENT, "net/ipv4/conf/all/arp_announce", "2")?;
        self.lab.form_with(Host::MANAGERS.len(), 1)?;
        if self.has(Feature::TunnelOnly) {
            self.operator(None).run("update --tunnel-bypass off")?;
        }
        if self.has(Feature::Encryption) {
            self.operator(None).run("update --encrypt all")?;
        }
        Ok(())
    }

    pub fn deploy(&self) -> Result<()> {
        let operator = self.operator(None);
        operator.run(&format!("network create {} back", self.flags(Feature::Ipv6, "--ipv6")))?;
        if self.has(Feature::FloatingIp) {
            operator.run(&format!("address create front {} {}", FLOATING[0], FLOATING[1]))?;
        }
        [Service::Web, Service::Db, Service::Edge]
            .into_iter()
            .chain(self.has(Feature::External).then_some(Service::Legacy))
            .try_for_each(|it| operator.create(it))?;
        for caller in self.rules().callers() {
            let mode = if *caller == Caller::Stranger { "global" } else { "replicated" };
            operator.run(&format!(
                "service create -d --name {caller} --network back --mode {mode} {} \
                 --stop-signal SIGKILL rootfs:/ sleep 1d",
                self.rules().stack_flag(caller)
            ))?;
        }
        Ok(())
    }

    pub fn remove_all(&self) -> Result<()> {
        let operator = self.operator(None);
        let legacy = self.flags(Feature::External, "legacy");
        let callers = join(self.rules().callers(), " ");
        operator.run(&format!("service rm web edge db {legacy} {callers}"))?;
        if self.has(Feature::FloatingIp) {
            operator.run("address rm front")?;
        }
        operator.run("network rm back").map(drop)
    }

    fn flags<'a>(&self, feature: Feature, flags: &'a str) -> &'a str {
        if self.has(feature) { flags } else { "" }
    }

    fn options(&self, service: Service) -> String {
        let allow =
            [ALLOWED, FORGED].map(|it| format!("--allow-from {}", it.join(" --allow-from ")));
        let allow = allow.join(" ");
        let deny = FORBIDDEN.map(|it| format!("--deny-from {it}")).join(" ");
        let mode = if self.has(Feature::HostPorts) { "host" } else { "ingress" };
        let balance = self.flags(Feature::Connections, "--balance connections");
        match service {
            Service::Web => [
                "--network back --replicas 3 -p 8080:80 -p 8080:80/udp",
                self.flags(Feature::Affinity, "--affinity client-ip"),
                self.flags(Feature::Readiness, "--ready tcp"),
                self.flags(Feature::Busy, &format!("-e {BUSY}=1")),
                self.flags(Feature::SmallTable, "--ulimit nofile=16384"),
                self.flags(Feature::Locality, "--prefer node"),
                self.flags(Feature::Autoscaling, "--replicas-min 3 --replicas-max 5"),
                self.flags(
                    Feature::Autoscaling,
                    "--scale-on connections=20 --scale-down-delay 30s",
                ),
                self.flags(Feature::Filters, &allow),
                self.flags(Feature::Filters, "--limit-rate 100000/s"),
                self.flags(Feature::Volumes, "--mount source=cache,target=/var/opt"),
                self.flags(Feature::Policy, &format!("--allow {}", self.rules().usual())),
            ]
            .join(" "),
            Service::Edge => format!(
                "--network back --mode global -p mode={mode},published=8081,target=80 {} {} {}",
                self.rules().stack_flag(service),
                self.flags(Feature::Filters, &deny),
                if self.has(Feature::HostPorts) { "" } else { balance }
            ),
            Service::Db => format!("--mount source=data,target=/var/opt -p 6379:6379 {allow}"),
            // No connection of a run outlasts that.
            Service::Legacy => format!(
                "-p 8082:80 --stop-grace-period 2h {} {} {} {} {}",
                self.flags(Feature::ScarcePorts, "-p 8082:80/udp"),
                self.backends().map(|it| format!("--backend {}", self.backend(it))).join(" "),
                self.flags(Feature::ProxyProtocol, "--access-log udp://127.0.0.1:5514"),
                self.flags(Feature::Affinity, "--affinity client-ip"),
                self.flags(Feature::Filters, &allow),
            ),
        }
    }

    /// Those of `legacy`, one of each IP family.
    pub fn backends(&self) -> [SocketAddr; 2] {
        [0, 1].map(|at| SocketAddr::new(self.lab.addrs(CLIENT)[at], EXTERNAL_PORTS[at]))
    }

    /// The value of `--backend` for one of them.
    pub fn backend(&self, address: SocketAddr) -> String {
        format!("{address}{}", self.flags(Feature::ProxyProtocol, ",proxy=v2"))
    }

    pub fn entries(&self, service: Service) -> Vec<Entry> {
        if service == Service::Legacy && !self.has(Feature::External) {
            return Vec::new();
        }
        let port = service.port();
        let mut hosts: Vec<_> = Host::ALL.map(|it| (Some(it), self.lab.addrs(it.name()))).into();
        hosts.extend(self.has(Feature::FloatingIp).then_some((None, FLOATING)));
        let entries = hosts.into_iter().flat_map(|(host, ips)| {
            ips.map(|ip| Entry { service, address: SocketAddr::new(ip, port), host })
        });
        entries.filter(|it| it.address.is_ipv4() || self.has(Feature::Ipv6)).collect()
    }

    /// What no task may reach: the hosts' closed ports, and `db`, whose allow list lacks them.
    pub fn forbidden_to_tasks(&self) -> impl Iterator<Item = SocketAddr> {
        let both = |db: Entry| [db.address, SocketAddr::new(db.address.ip(), CLOSED_PORT)];
        self.entries(Service::Db).into_iter().flat_map(both)
    }

    pub fn tasks(&self) -> Tasks {
        let typed = |task: tasks::Task| {
            let service = value(task.name.split('.').next()?).ok()?;
            Some((task.id, Task { service, host: value(&task.host).ok()? }))
        };
        self.lab.tasks().into_iter().filter_map(typed).collect()
    }

    /// The process of a service's first task.
    pub fn process(&self, service: impl std::fmt::Display) -> Result<tasks::Task> {
        let prefix = format!("{service}.");
        let found = self.lab.tasks().into_iter().find(|it| it.name.starts_with(&prefix));
        found.with_context(|| format!("no task of {service} runs"))
    }

    /// The CLI on a manager that a step leaves alone, if there is one.
    pub fn operator(&self, step: Option<&Step>) -> Operator<'_> {
        let is_hit = |host| step.is_some_and(|it| it.disconnects(host) || it.stops_daemon(host));
        let manager = Host::MANAGERS.into_iter().find(|it| !is_hit(*it)).unwrap_or(Host::N1);
        Operator { cluster: self, manager }
    }
}

pub struct Operator<'a> {
    cluster: &'a Cluster,
    manager: Host,
}

impl Operator<'_> {
    /// Runs `shoal` once.
    pub fn ask(&self, line: &str) -> Result<String> {
        self.cluster.lab.shoal(self.manager.name(), &Vec::from_iter(line.split_whitespace()))
    }

    /// Repeats a command until it succeeds.
    pub fn run(&self, line: &str) -> Result<String> {
        wait_for("a command to succeed", COMMAND_DEADLINE, || self.ask(line))
    }

    pub fn create(&self, service: Service) -> Result<()> {
        let lab = &self.cluster.lab;
        let line = format!(
            "service create -d --name {service} -e VERSION=0 {}",
            self.cluster.options(service)
        );
        let (image, binary);
        let program = match service {
            Service::Legacy => Vec::new(),
            Service::Db => vec!["rootfs:/", "sh", "-c", REDIS],
            Service::Web | Service::Edge => {
                // A copy, because a build may replace this program during the run.
                let copy = lab.dir().join(format!("{service}-server"));
                std::fs::copy("/proc/self/exe", &copy)?;
                (image, binary) = roots::image(&copy, &copy.with_extension("root"))?;
                vec![&image, &binary, "--serve"]
            }
        };
        let args: Vec<_> = line.split_whitespace().chain(program).collect();
        wait_for("a service to be created", COMMAND_DEADLINE, || {
            lab.shoal(self.manager.name(), &args)
        })
        .map(drop)
    }

    /// The state of a service's last update, as `paused`; empty without one.
    pub fn update_state(&self, service: Service) -> Result<String> {
        let shown: serde_json::Value =
            serde_json::from_str(&self.ask(&format!("service inspect {service}"))?)?;
        Ok(shown[0]["UpdateStatus"]["State"].as_str().unwrap_or_default().to_owned())
    }
}
