//! The ways from the client to a task behind two hosts.
//!
//! Hosts 3 and 4 run no daemon and carry four ways to a plain task; of the others, each two run
//! Shoal in another way and nothing else. So no way pays for another's programs, and all have the
//! same topology: client, ingress host, backend host, task, and back through the ingress host, but
//! for the straight answers.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use clap::ValueEnum;
use shoal_tests::lab::daemon::MANAGER_PORT;
use shoal_tests::lab::plain::{TASK, TASK_ADDR};
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::{CLIENT, Lab, http, netns, switch, wait_for};

use crate::redirect::around_plain_task;

/// Where the responder listens, one for each way: a proxy and address translation both come from
/// the ingress host's address, and a connection that is not forgotten yet at the task would refuse
/// the other way's next one of the same port for two ticks.
const WEB: u16 = 80;
const WEB_NFTABLES: u16 = 81;
const WEB_HAPROXY: u16 = 82;
const BULK: u16 = 5201;
/// Where the server of exchanges listens.
pub const EXCHANGE: u16 = 5202;

/// Image and command of a task that only holds a network for a [`Server`].
pub const HOLDER: [&str; 3] = ["rootfs:/", "sleep", "1d"];

/// Hosts that it takes for all ways.
pub const HOSTS: usize = 10;

/// Until a task is there and serves.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// For each question meanwhile.
const ANSWER: Duration = Duration::from_secs(1);

/// What the ends of the way do to packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offload {
    /// Segmentation and merging as the kernel does by default: few, big packets.
    On,
    /// Neither at the ends nor at the hosts: every packet crosses alone, as on a wire.
    WireLike,
}

impl Offload {
    pub fn name(self) -> &'static str {
        match self {
            Self::On => "segmentation and merging as the kernel does by default",
            Self::WireLike => "segmentation and merging off at the ends and hosts",
        }
    }
}

/// Two hosts that run Shoal.
struct Cluster {
    way: Way,
    hosts: [&'static str; 2],
    /// What their daemons are told, besides what those before them were.
    settings: &'static [(&'static str, &'static str)],
}

const CLUSTERS: [Cluster; 4] = [
    Cluster { way: Way::Shoal, hosts: ["n1", "n2"], settings: &[] },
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
    /// The same with IPv6 between the nodes.
    Ipv6,
    /// The same with XDP in the interfaces' drivers, which costs more than it saves on veth links.
    Xdp,
    /// The same where answers leave straight to the client.
    Dsr,
    /// Destination NAT and masquerade at the ingress host.
    Nftables,
    /// A proxy in TCP mode at the ingress host.
    Haproxy,
    /// A TC program on both hosts that only sets MACs and redirects: no program can be faster.
    Redirect,
}

impl Way {
    /// Every way; the first is what the others are compared with.
    pub const ALL: [Self; 8] = [
        Self::Direct,
        Self::Shoal,
        Self::Ipv6,
        Self::Xdp,
        Self::Dsr,
        Self::Nftables,
        Self::Haproxy,
        Self::Redirect,
    ];

    /// Its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Shoal => "shoal",
            Self::Ipv6 => "shoal, ipv6",
            Self::Xdp => "shoal, xdp",
            Self::Dsr => "shoal, dsr",
            Self::Nftables => "nftables",
            Self::Haproxy => "haproxy",
            Self::Redirect => "redirect",
        }
    }

    /// What to say when a measurement on it fails.
    pub fn failed(self) -> String {
        format!("the measurement of {} failed", self.name())
    }
}

/// Where the load goes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The responder.
    pub web: SocketAddr,
    /// The `iperf3` server.
    pub bulk: SocketAddr,
    /// The server of exchanges.
    pub exchange: SocketAddr,
}

/// All ways, ready to be measured.
pub struct Ways<'a> {
    pub lab: &'a Lab,
    /// Where Shoal's tasks are asked for: the host that does not run them.
    shoal: Vec<(Way, Target)>,
    /// Namespaces and interfaces at the ends and at the hosts, by whether Shoal uses them.
    interfaces: Vec<(PathBuf, String)>,
    /// Those that are no tasks of Shoal's.
    servers: Vec<Server>,
    /// While it is measured.
    proxy: Option<Server>,
    /// The same.
    redirect: Option<[Ebpf; 2]>,
}

/// A process that ends with this value.
pub struct Server(Child);

impl Server {
    /// Runs a command in a network namespace.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn spawn(lab: &Lab, netns: &Path, command: &mut Command) -> Result<Self> {
        let name = command.get_program().to_string_lossy().into_owned();
        let log = std::fs::File::create(lab.dir().join("bench.log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = netns::inside(netns, || command.spawn())?;
        Ok(Self(child.with_context(|| format!("cannot run {name} in {}", netns.display()))?))
    }

    /// Runs the server of exchanges there.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn of_exchanges(lab: &Lab, netns: &Path) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        Self::spawn(lab, netns, command.args(["serve", &EXCHANGE.to_string()]))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl<'a> Ways<'a> {
    /// Makes tasks, proxy and the wanted clusters with their services.
    pub fn build(lab: &'a mut Lab, wanted: &[Way]) -> Result<Self> {
        let clusters = || CLUSTERS.iter().filter(|cluster| wanted.contains(&cluster.way));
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
        let eth0 = |host: &str| (lab.netns(host), "eth0".to_owned());
        let mut ways = Self {
            lab,
            shoal: Vec::new(),
            interfaces: vec![eth0("n3"), eth0("n4"), eth0(CLIENT)],
            servers: Vec::new(),
            proxy: None,
            redirect: None,
        };
        ways.plain()?;
        for Cluster { way, hosts, .. } in clusters() {
            let target = ways.services(*hosts)?;
            ways.shoal.push((*way, target));
            ways.wait_until_answers(*way)?;
        }
        for host in ["n1", "n3", "n5", "n7", "n9", CLIENT] {
            // Thousands of connections a second from one address need many ports.
            lab.set_sysctl(host, "net/ipv4/ip_local_port_range", "1024 65535")?;
            lab.set_sysctl(host, "net/ipv4/tcp_tw_reuse", "1")?;
        }
        Ok(ways)
    }

    /// A plain task behind hosts 3 and 4.
    fn plain(&mut self) -> Result<()> {
        let lab = self.lab;
        lab.add_plain_task("n3", "n4")?;
        self.interfaces.push((lab.netns(TASK), "eth0".to_owned()));
        self.interfaces.push((lab.netns("n4"), "plain0".to_owned()));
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
        self.wait_until_answers(Way::Direct)
    }

    /// A server for each measure, each published, on a cluster of two hosts.
    fn services(&mut self, hosts: [&str; 2]) -> Result<Target> {
        let (image, binary) = self.lab.image()?;
        let web = [&image, &binary, "responder", "--port", "80"];
        let (web, _) = self.service(hosts, "web", [Ports::SHOAL.web, WEB], &web)?;
        let bulk = ["rootfs:/", "/usr/bin/iperf3", "--server", "--port", "5201"];
        let (bulk, _) = self.service(hosts, "bulk", [Ports::SHOAL.bulk, BULK], &bulk)?;
        // It is taken to run once its server listens.
        let holder = [&["--detach"][..], &HOLDER].concat();
        let ports = [Ports::SHOAL.exchange, EXCHANGE];
        let (exchange, netns) = self.service(hosts, "exchange", ports, &holder)?;
        self.servers.push(Server::of_exchanges(self.lab, &netns)?);
        wait_for("the server of exchanges", START_TIMEOUT, || {
            Ok(self.lab.inside(CLIENT, || TcpStream::connect_timeout(&exchange, ANSWER))??)
        })?;
        let eth0 = |host: &str| (self.lab.netns(host), "eth0".to_owned());
        self.interfaces.extend(hosts.map(eth0));
        Ok(Target { web, bulk, exchange })
    }

    /// Creates a service of one task and gives the address to ask it at, and its network.
    fn service(
        &mut self,
        hosts: [&str; 2],
        name: &str,
        [port, target]: [u16; 2],
        argv: &[&str],
    ) -> Result<(SocketAddr, PathBuf)> {
        let lab = self.lab;
        let publish = format!("{port}:{target}");
        let create =
            ["service", "create", "--name", name, "--update-monitor", "0s", "-p", &publish];
        lab.shoal(hosts[0], &[create.as_slice(), argv].concat())?;
        let wanted = format!("{name}.1");
        let is_it = |task: &Task| task.name == wanted && hosts.contains(&task.host.as_str());
        let task = wait_for(&wanted, START_TIMEOUT, || {
            lab.tasks().into_iter().find(is_it).context("it is not there")
        })?;
        self.interfaces.push((task.netns(), "eth0".to_owned()));
        // Every request crosses both.
        let other = if task.host == hosts[0] { hosts[1] } else { hosts[0] };
        Ok((SocketAddr::new(lab.addr(other).into(), port), task.netns()))
    }

    fn wait_until_answers(&self, way: Way) -> Result<()> {
        let target = self.target(way)?.web;
        wait_for(&format!("{} to answer", way.name()), START_TIMEOUT, || {
            self.lab.inside(CLIENT, || http::ask(target, ANSWER))?
        })?;
        Ok(())
    }

    /// Where the client finds the task by this way.
    pub fn target(&self, way: Way) -> Result<Target> {
        Ok(match way {
            Way::Direct | Way::Redirect => Ports::DIRECT.at(TASK_ADDR),
            Way::Shoal | Way::Ipv6 | Way::Xdp | Way::Dsr => {
                let target = self.shoal.iter().find(|(of, _)| *of == way);
                target.context("no cluster was made")?.1
            }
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
            Way::Direct | Way::Shoal | Way::Ipv6 | Way::Xdp | Way::Dsr => return Ok(()),
            Way::Nftables => {
                let rules = self.lab.dir().join("bench.nft");
                std::fs::write(&rules, nft_rules())?;
                self.lab.run("n3", &["nft", "-f", &rules.to_string_lossy()])?;
            }
            Way::Haproxy => {
                let config = self.lab.dir().join("haproxy.cfg");
                std::fs::write(&config, haproxy_config())?;
                let proxy = Server::spawn(
                    self.lab,
                    &self.lab.netns("n3"),
                    Command::new("haproxy").arg("-db").arg("-f").arg(config),
                )?;
                self.proxy = Some(proxy);
            }
            Way::Redirect => self.redirect = Some(around_plain_task(self.lab, ["n3", "n4"])?),
        }
        self.wait_until_answers(way)
    }

    /// Takes it away again.
    pub fn leave(&mut self, way: Way) -> Result<()> {
        if way == Way::Nftables {
            self.lab.run("n3", &["nft", "delete", "table", "ip", "bench"])?;
        }
        (self.proxy, self.redirect) = (None, None);
        Ok(())
    }

    /// Sets segmentation and merging at every end and host alike.
    pub fn set_offload(&mut self, offload: Offload) -> Result<()> {
        let on = offload == Offload::On;
        for (netns, interface) in &self.interfaces {
            // Never at the client: the lab keeps it as a sender on a wire.
            let merges = on && *netns != self.lab.netns(CLIENT);
            let settings = [("tso", on), ("gso", on), ("gro", merges)];
            netns::inside(netns, || switch::offloads(interface, &settings))??;
        }
        Ok(())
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

/// Published ports of one way.
struct Ports {
    web: u16,
    bulk: u16,
    exchange: u16,
}

impl Ports {
    const DIRECT: Self = Self { web: WEB, bulk: BULK, exchange: EXCHANGE };
    const SHOAL: Self = Self { web: 8080, bulk: 8201, exchange: 8202 };
    const NFTABLES: Self = Self { web: 9001, bulk: 9201, exchange: 9301 };
    const HAPROXY: Self = Self { web: 9002, bulk: 9202, exchange: 9302 };

    fn at(&self, address: Ipv4Addr) -> Target {
        Target {
            web: SocketAddr::new(address.into(), self.web),
            bulk: SocketAddr::new(address.into(), self.bulk),
            exchange: SocketAddr::new(address.into(), self.exchange),
        }
    }
}

fn nft_rules() -> String {
    let Ports { web, bulk, exchange } = Ports::NFTABLES;
    format!(
        "table ip bench {{
  chain pre {{
    type nat hook prerouting priority -100;
    tcp dport {web} dnat to {TASK_ADDR}:{WEB_NFTABLES}
    tcp dport {bulk} dnat to {TASK_ADDR}:{BULK}
    tcp dport {exchange} dnat to {TASK_ADDR}:{EXCHANGE}
  }}
  chain post {{
    type nat hook postrouting priority 100;
    ip daddr {TASK_ADDR} masquerade
  }}
}}
"
    )
}

fn haproxy_config() -> String {
    let Ports { web, bulk, exchange } = Ports::HAPROXY;
    format!(
        "global
  maxconn 4000
defaults
  mode tcp
  timeout connect 2s
  timeout client 60s
  timeout server 60s
listen web
  bind :{web}
  server task {TASK_ADDR}:{WEB_HAPROXY}
listen bulk
  bind :{bulk}
  server task {TASK_ADDR}:{BULK}
listen exchange
  bind :{exchange}
  server task {TASK_ADDR}:{EXCHANGE}
"
    )
}
