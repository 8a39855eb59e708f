//! The ways from the client to a task behind two hosts.
//!
//! Hosts 3 and 4 run no daemon and carry four ways to a plain task; of the others, each two run
//! Shoal in another way and nothing else. So no way pays for another's programs, and all have the
//! same topology: client, ingress host, backend host, task, and back through the ingress host, but
//! for the straight answers. Host 13 runs Shoal alone, with the plain task as its external backend.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use shoal_tests::lab::daemon::MANAGER_PORT;
use shoal_tests::lab::plain::{TASK, TASK_ADDR};
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::{CLIENT, CLIENT_ADDR, Lab, wait_for};

use crate::bypass;
use crate::nics::{Model, Nics};
use crate::peers::{self, BULK, EXCHANGE, Ports, Target, WEB, WEB_HAPROXY, WEB_NFTABLES};
use crate::redirect::Redirect;
use crate::server::{HOLDER, START_TIMEOUT, Server, wait_until_listens};

/// Hosts that it takes for all ways.
pub const HOSTS: usize = 13;
const BALANCER: &str = "n13";

/// Two hosts that run Shoal.
struct Cluster {
    way: Way,
    /// The ingress host, and that of the tasks.
    hosts: [&'static str; 2],
    /// What their daemons are told, besides what those before them were.
    settings: &'static [(&'static str, &'static str)],
}

impl Cluster {
    fn carries(&self, way: Way) -> bool {
        self.way == way || (self.way, way) == (Way::Ipv6, Way::Ipv4InIpv6)
    }
}

static CLUSTERS: [Cluster; 5] = [
    Cluster { way: Way::Shoal, hosts: ["n1", "n2"], settings: &[] },
    Cluster { way: Way::Tunnel, hosts: ["n11", "n12"], settings: &[] },
    Cluster { way: Way::Ipv6, hosts: ["n9", "n10"], settings: &[] },
    Cluster { way: Way::Dsr, hosts: ["n5", "n6"], settings: &[("SHOAL_REPLIES", "dsr")] },
    Cluster {
        way: Way::Xdp,
        hosts: ["n7", "n8"],
        settings: &[("SHOAL_REPLIES", "tunnel"), ("SHOAL_XDP", "native")],
    },
];

/// How packets get from the client to the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Way {
    /// Plain routing through both hosts.
    Direct,
    /// The published port of a Shoal service.
    Shoal,
    /// The same with the tunnel bypass off.
    Tunnel,
    /// The same with IPv6 between the nodes, and from the client.
    Ipv6,
    /// The same with IPv6 between the nodes only, where the bypass does not apply.
    Ipv4InIpv6,
    /// The same with XDP in the interfaces' drivers, which costs more than it saves on veth links.
    Xdp,
    /// The same where answers leave straight to the client.
    Dsr,
    /// The plain task as an external backend of a Shoal service.
    External,
    /// Destination NAT and masquerade at the ingress host.
    Nftables,
    /// A proxy in TCP mode at the ingress host.
    Haproxy,
    /// A TC program on both hosts that only sets MACs and redirects: no program can be faster.
    Redirect,
}

impl Way {
    /// Every way; the first is what the others are compared with.
    pub const ALL: [Self; 11] = [
        Self::Direct,
        Self::Shoal,
        Self::Tunnel,
        Self::Ipv6,
        Self::Ipv4InIpv6,
        Self::Xdp,
        Self::Dsr,
        Self::External,
        Self::Nftables,
        Self::Haproxy,
        Self::Redirect,
    ];

    /// Its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Shoal => "shoal",
            Self::Tunnel => "shoal, bypass off",
            Self::Ipv6 => "shoal, ipv6",
            Self::Ipv4InIpv6 => "shoal, ipv4 in ipv6",
            Self::Xdp => "shoal, xdp",
            Self::Dsr => "shoal, dsr",
            Self::External => "shoal, external",
            Self::Nftables => "nftables",
            Self::Haproxy => "haproxy",
            Self::Redirect => "redirect",
        }
    }

    /// XDP on a veth takes no large packets, so it has no cloud model.
    pub fn runs_in(self, model: Model) -> bool {
        (self, model) != (Self::Xdp, Model::Cloud)
    }

    /// What to say when a measurement on it fails.
    pub fn failed(self) -> String {
        format!("the measurement of {} failed", self.name())
    }
}

/// All ways, ready to be measured.
pub struct Ways<'a> {
    pub lab: &'a Lab,
    clusters: Vec<&'static Cluster>,
    pub nics: Nics,
    /// Those that are no tasks of Shoal's.
    servers: Vec<Server>,
    /// While it is measured.
    proxy: Option<Server>,
    redirect: Redirect,
}

impl<'a> Ways<'a> {
    /// Makes tasks and the wanted clusters. Only the `loaded` ways get services for load.
    pub fn build(lab: &'a mut Lab, wanted: &[Way], loaded: &[Way]) -> Result<Self> {
        let is_among = |ways: &[Way], it: &Cluster| ways.iter().any(|way| it.carries(*way));
        let clusters = || CLUSTERS.iter().filter(|cluster| is_among(wanted, cluster));
        if wanted.contains(&Way::External) {
            lab.form_among(&[BALANCER.to_owned()], 1)?;
        }
        for cluster in clusters() {
            for (variable, value) in cluster.settings {
                lab.set(variable, value);
            }
            match cluster.way {
                Way::Ipv6 => form_over_ipv6(lab, cluster.hosts)?,
                _ => lab.form_among(&cluster.hosts.map(str::to_owned), 2)?,
            }
        }
        let lab = &*lab;
        lab.add_plain_task("n3", "n4")?;
        let mut ways = Self {
            lab,
            clusters: clusters().collect(),
            nics: Nics::default(),
            servers: Vec::new(),
            proxy: None,
            redirect: Redirect::new(lab, ["n3", "n4"])?,
        };
        ways.plain()?;
        if wanted.contains(&Way::External) {
            ways.external()?;
        }
        for cluster in clusters() {
            let hosts = cluster.hosts;
            match cluster.way {
                Way::Xdp => {
                    for host in hosts {
                        ways.nics.add_interface(lab.netns(host), "eth0");
                    }
                }
                Way::Dsr => ways.nics.add_hosts(lab, hosts, &[lab.addr(hosts[0])]),
                _ => ways.nics.add_hosts(lab, hosts, &[]),
            }
            if cluster.way == Way::Tunnel {
                bypass::turn_off(lab, hosts)?;
            }
            ways.services(hosts, is_among(loaded, cluster))?;
        }
        for host in ["n3", CLIENT].into_iter().chain(clusters().map(|it| it.hosts[0])) {
            // Thousands of connections a second from one address need many ports.
            lab.set_sysctl(host, "net/ipv4/ip_local_port_range", "1024 65535")?;
            lab.set_sysctl(host, "net/ipv4/tcp_tw_reuse", "1")?;
        }
        Ok(ways)
    }

    /// A plain task behind hosts 3 and 4.
    fn plain(&mut self) -> Result<()> {
        let lab = self.lab;
        // The near server's responses are routed through host 3 as well.
        self.nics.add_hosts(lab, ["n3", "n4"], &[CLIENT_ADDR, TASK_ADDR, lab.addr("n4")]);
        self.nics.add_interface(lab.netns(TASK), "eth0");
        self.nics.add_interface(lab.netns("n4"), "plain0");
        for port in [WEB, WEB_NFTABLES, WEB_HAPROXY] {
            let mut responder = Command::new(lab.binary());
            responder.args(["responder", "--port", &port.to_string()]);
            responder.env("SHOAL_TASK_NAME", "plain.1").env("SHOAL_NODE_NAME", "n4");
            self.servers.push(Server::spawn(lab, &lab.netns(TASK), &mut responder)?);
        }
        let mut iperf = Command::new("iperf3");
        iperf.args(["--server", "--port", &BULK.to_string()]);
        self.servers.push(Server::spawn(lab, &lab.netns(TASK), &mut iperf)?);
        for host in [TASK, "n4"] {
            self.servers.push(Server::of_exchanges(lab, &lab.netns(host))?);
        }
        wait_until_listens(lab, self.target(Way::Direct)?.web)?;
        wait_until_listens(lab, self.near())
    }

    /// Publishes the plain task's ports on the balancer.
    fn external(&mut self) -> Result<()> {
        let (lab, Ports { web, bulk, exchange }) = (self.lab, Ports::SHOAL);
        self.nics.add_hosts(lab, [BALANCER], &[]);
        lab.sh(BALANCER, &format!("ip route add {TASK_ADDR} via {}", lab.addr("n4")))?;
        // Checks would disturb the other ways to that task.
        let create = format!(
            "service create --name external -p {web}:{WEB} -p {bulk}:{BULK} \
             -p {exchange}:{EXCHANGE} --backend {TASK_ADDR} --ready tcp --ready-interval 1h"
        );
        lab.shoal(BALANCER, &Vec::from_iter(create.split(' '))).map(drop)
    }

    /// A server for each measure, each published, on a cluster of two hosts.
    fn services(&mut self, hosts: [&str; 2], is_loaded: bool) -> Result<()> {
        if is_loaded {
            let (image, binary) = self.lab.image()?;
            let web = [&image, &binary, "responder", "--port", "80"];
            self.service(hosts, "web", [Ports::SHOAL.web, WEB], &web)?;
            let bulk = ["rootfs:/", "/usr/bin/iperf3", "--server", "--port", "5201"];
            self.service(hosts, "bulk", [Ports::SHOAL.bulk, BULK], &bulk)?;
        }
        // It is taken to run once its server listens.
        let holder = [&["--detach"][..], &HOLDER].concat();
        let netns = self.service(hosts, "exchange", [Ports::SHOAL.exchange, EXCHANGE], &holder)?;
        self.servers.push(Server::of_exchanges(self.lab, &netns)?);
        Ok(())
    }

    /// Creates a service of one task on the second host, and gives that task's network.
    fn service(
        &mut self,
        hosts: [&str; 2],
        name: &str,
        [port, target]: [u16; 2],
        argv: &[&str],
    ) -> Result<PathBuf> {
        let lab = self.lab;
        let publish = format!("{port}:{target}");
        let create =
            ["service", "create", "--name", name, "--update-monitor", "0s", "-p", &publish];
        let place = format!("node.hostname=={}", hosts[1]);
        lab.shoal(hosts[0], &[create.as_slice(), &["--constraint", &place], argv].concat())?;
        let wanted = format!("{name}.1");
        let is_it = |task: &Task| task.name == wanted && hosts.contains(&task.host.as_str());
        let task = wait_for(&wanted, START_TIMEOUT, || {
            lab.tasks().into_iter().find(is_it).context("it is not there")
        })?;
        self.nics.add_interface(task.netns(), "eth0");
        Ok(task.netns())
    }

    /// Where the client finds the task by this way.
    pub fn target(&self, way: Way) -> Result<Target> {
        let cluster = self.clusters.iter().find(|cluster| cluster.carries(way));
        let ingress = || cluster.map(|it| it.hosts[0]).context("no cluster was made");
        Ok(match way {
            Way::Direct | Way::Redirect => Ports::DIRECT.at(TASK_ADDR),
            Way::Ipv6 => Ports::SHOAL.at(self.lab.addr6(ingress()?)),
            Way::Shoal | Way::Tunnel | Way::Ipv4InIpv6 | Way::Xdp | Way::Dsr => {
                Ports::SHOAL.at(self.lab.addr(ingress()?))
            }
            Way::External => Ports::SHOAL.at(self.lab.addr(BALANCER)),
            Way::Nftables => Ports::NFTABLES.at(self.lab.addr("n3")),
            Way::Haproxy => Ports::HAPROXY.at(self.lab.addr("n3")),
        })
    }

    /// A server one switch away from the client, which no host's forwarding is between.
    pub fn near(&self) -> SocketAddr {
        SocketAddr::new(self.lab.addr("n4").into(), EXCHANGE)
    }

    /// Makes ready what must be there only while its way is measured: address translation makes
    /// the kernel track every connection, and a proxy has threads, to the cost of the other ways.
    pub fn enter(&mut self, way: Way) -> Result<()> {
        match way {
            Way::Nftables => peers::add_nftables(self.lab, "n3")?,
            Way::Haproxy => {
                let config = self.lab.dir().join("haproxy.cfg");
                std::fs::write(&config, peers::haproxy_config())?;
                let proxy = Server::spawn(
                    self.lab,
                    &self.lab.netns("n3"),
                    Command::new("haproxy").arg("-db").arg("-f").arg(config),
                )?;
                self.proxy = Some(proxy);
            }
            Way::Redirect => self.redirect.attach()?,
            _ => {}
        }
        wait_until_listens(self.lab, self.target(way)?.exchange).with_context(|| way.failed())
    }

    /// Takes it away again.
    pub fn leave(&mut self, way: Way) -> Result<()> {
        match way {
            Way::Nftables => peers::remove_nftables(self.lab, "n3")?,
            Way::Haproxy => self.proxy = None,
            Way::Redirect => self.redirect.detach()?,
            _ => {}
        }
        Ok(())
    }

    /// Applies a NIC model to all ways alike, and waits until the tunnel bypass is open.
    pub fn set_model(&mut self, model: Model) -> Result<()> {
        self.nics.set(self.lab, model)?;
        let mut bypassing = self.clusters.iter().filter(|cluster| cluster.way != Way::Tunnel);
        bypassing.try_for_each(|cluster| bypass::wait_until_open(self.lab, cluster.hosts))
    }

    /// The packets that each cluster has sent by the tunnel bypass so far.
    pub fn bypassed(&self) -> Result<Vec<(Way, u64)>> {
        let sent = |it: &&Cluster| Ok((it.way, bypass::counted(self.lab, it.hosts, bypass::SENT)?));
        self.clusters.iter().map(sent).collect()
    }
}

/// Forms a cluster whose nodes advertise their IPv6 addresses, and still serve IPv4 clients.
fn form_over_ipv6(lab: &Lab, [first, second]: [&str; 2]) -> Result<()> {
    [first, second].into_iter().try_for_each(|host| lab.start(host))?;
    let address = |host| lab.addr6(host).to_string();
    lab.shoal(first, &["init", "--advertise-addr", &address(first)])?;
    let token = lab.shoal(first, &["join-token", "--quiet", "manager"])?;
    let manager = SocketAddr::new(lab.addr6(first).into(), MANAGER_PORT).to_string();
    let join = ["join", "--token", token.trim(), "--advertise-addr", &address(second), &manager];
    lab.shoal(second, &join).map(drop)
}
