//! The nodes that `bench flows` compares, each with a sender before it and sinks behind it.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use aya::Ebpf;
use aya::maps::MapData;
use aya::programs::XdpMode;
use nix::ifaddrs::getifaddrs;
use shoal_datapath::abi::{NO_PREVIOUS_OWNERS, VNI_INGRESS, VNI_RETURN};
use shoal_tests::lab::netns::{self, Netns};
use shoal_tests::lab::{CLIENT, Lab, SWITCH, http, wait_for};
use shoal_tests::testbed::kernel;
use shoal_tests::testbed::packet::{Packet, frame};

use super::template::{CLIENTS, Template};
use crate::packet_socket::PacketSocket;
use crate::redirect::{Hop, attach_tc, mac, mac_text};
use crate::sink::{self, Form};

/// Those of all ways, and one that stays idle.
pub const HOSTS: usize = 10;
const IDLE: &str = "n10";

/// After which a packet is lost.
const LOST: Duration = Duration::from_millis(100);

/// Published by Shoal, and by nftables for its own host's task.
const PORT: u16 = 8080;
/// Published by nftables for a task elsewhere.
const REMOTE_PORT: u16 = 8081;
/// A plain host's own task, and the one that it reaches by its uplink.
const LOCAL_TASK: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 99, 0, 2), 80);
const REMOTE_TASK: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 98, 0, 2), 80);

/// What forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    Plain,
    Shoal,
    Xdp,
    /// Shoal's TC programs behind an XDP program that does nothing: what XDP costs on a veth.
    EmptyXdp,
    /// DNAT with conntrack.
    Nftables,
    /// A TC program that only sets MACs and redirects: no program can be faster.
    Redirect,
}

impl Way {
    pub const ALL: [Self; 6] =
        [Self::Plain, Self::Shoal, Self::Xdp, Self::EmptyXdp, Self::Nftables, Self::Redirect];

    pub fn name(self) -> &'static str {
        ["plain", "shoal", "shoal, xdp", "shoal, empty xdp", "nftables", "redirect"][self as usize]
    }

    /// Whether it keeps state for each flow.
    pub fn tracks(self, role: Role) -> bool {
        self == Self::Nftables || self.hosts()[0] != self.hosts()[1] && role == Role::Backend
    }

    /// The ingress node and the task's. Without Shoal, one host has both roles.
    fn hosts(self) -> [&'static str; 2] {
        let all = [["n1"; 2], ["n2", "n3"], ["n4", "n5"], ["n6", "n7"], ["n8"; 2], ["n9"; 2]];
        all[self as usize]
    }
}

/// What a node does with the packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Delivers requests to its task.
    Backend,
    /// Sends requests on to another node.
    Ingress,
    /// Sends another node's responses on to their clients.
    Return,
}

/// All ways, ready to be measured.
pub struct Rig {
    /// Bytes of the maps of a node with default settings.
    pub idle_memory: u64,
    inputs: BTreeMap<(Way, Role), (PacketSocket, Template, Form)>,
    /// The programs stay attached as long as this lives.
    programs: Ebpf,
    /// And so do the plain hosts' tasks.
    tasks: Vec<Netns>,
}

impl Rig {
    /// * `flows_max` - the capacity of the measured nodes' flow tables.
    pub fn build(lab: &mut Lab, flows_max: u32) -> Result<Self> {
        lab.form_among(&[IDLE.to_owned()], 1)?;
        let idle_memory = map_memory(&lab.host_dir(IDLE).join("bpf"))?;
        lab.kill(IDLE)?;
        lab.make_switch_lean(&[])?;
        // Never up. As a port it makes the switch leave headroom, as a NIC's driver does.
        lab.sh(SWITCH, "ip link add room master br0 mtu 1500 type vxlan id 9 dstport 4790")?;
        lab.set("SHOAL_FLOWS_MAX", &flows_max.to_string());
        let programs = Ebpf::load_file(kernel::object("bench"))?;
        let mut rig = Self { idle_memory, inputs: BTreeMap::new(), programs, tasks: Vec::new() };
        for way in Way::ALL {
            rig.wire(lab, way)?;
            match way.hosts() {
                [host, other] if host == other => rig.add_plain(lab, way)?,
                _ => {
                    lab.set("SHOAL_XDP", if way == Way::Xdp { "native" } else { "off" });
                    rig.add_cluster(lab, way)?;
                }
            }
        }
        Ok(rig)
    }

    /// Sends a packet of each flow, all of which must arrive in the expected form. Returns packets
    /// a second.
    pub fn send(
        &mut self,
        way: Way,
        role: Role,
        flags: u8,
        flows: impl Iterator<Item = u32>,
    ) -> Result<f64> {
        let (socket, template, form) = &self.inputs[&(way, role)];
        sink::expect(&mut self.programs, [*form; 2])?;
        let before = sink::arrived(&self.programs)?;
        let arrived = || anyhow::Ok(sink::arrived(&self.programs)?.expected - before.expected);
        let (sent, took) = socket.send(flows.map(|flow| template.of(flow, flags)))?;
        // The last ones may wait for `ksoftirqd`, whose time counts.
        let waiting = Instant::now();
        while arrived()? < sent.into() && waiting.elapsed() < LOST {
            std::thread::yield_now();
        }
        let (took, arrived) = (took + waiting.elapsed(), u32::try_from(arrived()?)?);
        let others = sink::arrived(&self.programs)?.unexpected - before.unexpected;
        ensure!(
            arrived >= sent - sent / 100,
            "{arrived} of {sent} packets arrived as {form:?}, and {others} in another form"
        );
        Ok(f64::from(arrived) / took.as_secs_f64())
    }

    /// Gives a way's hosts GRO and a route to the clients, and their ports a sink.
    fn wire(&mut self, lab: &Lab, way: Way) -> Result<()> {
        let (router, router_mac) = (lab.addr(CLIENT), mac_text(mac(&lab.netns(CLIENT), "eth0")?));
        let mut hosts = way.hosts().to_vec();
        hosts.dedup();
        for host in hosts {
            let script = format!(
                "ethtool -K eth0 gro on
                 ip neigh replace {router} lladdr {router_mac} dev eth0
                 ip route add {CLIENTS} via {router}"
            );
            lab.sh(host, &script)?;
            // What XDP transmits on a veth reaches only an XDP program.
            let sink = if way == Way::Xdp { "sink_xdp" } else { "sink_tc" };
            self.attach(&lab.netns(SWITCH), host, sink)?;
        }
        Ok(())
    }

    fn add_cluster(&mut self, lab: &Lab, way: Way) -> Result<()> {
        let [ingress, backend] = way.hosts();
        lab.form_among(&way.hosts().map(str::to_owned), 1)?;
        let (image, binary) = lab.image()?;
        let (publish, constraint) = (format!("{PORT}:80"), format!("node.hostname=={backend}"));
        let create =
            ["service", "create", "--name", "web", "--update-monitor", "0s", "-p", &publish];
        let task = ["--constraint", &constraint, &image, &binary, "responder"];
        lab.shoal(ingress, &[&create[..], &task].concat())?;
        let frontend = SocketAddrV4::new(lab.addr(ingress), PORT);
        wait_for("the service to answer", Duration::from_secs(10), || {
            lab.inside(CLIENT, || http::ask(frontend.into(), Duration::from_secs(1)))?
        })?;
        let task = lab.tasks().into_iter().find(|task| task.host == backend).context("no task")?;
        self.attach(&task.netns(), "eth0", "sink_tc")?;
        if way == Way::EmptyXdp {
            for host in way.hosts() {
                self.attach(&lab.netns(host), "eth0", "empty_xdp")?;
            }
        }
        let of = |host: &str| mac(&lab.netns(host), "eth0");
        let inner = [mac(&task.netns(), "eth0")?, NO_PREVIOUS_OWNERS];
        let tunnelled = |from, to, vni| {
            let outer = frame(of(to)?, of(from)?).ipv4(lab.addr(from), lab.addr(to));
            let wrap = |inner: Packet| outer.udp_without_checksum(50_000, 4789).vxlan(vni, &inner);
            anyhow::Ok(Template::new(inner, frontend, vni == VNI_RETURN, wrap))
        };
        let request = Template::new([of(ingress)?, of(CLIENT)?], frontend, false, |it| it);
        let delivered = Form::request(inner[0], SocketAddrV4::new(address(&task.netns())?, 80));
        let forwarded =
            Form::request(of(backend)?, frontend).in_vxlan(lab.addr(backend), VNI_INGRESS);
        let returned = Form::response(of(CLIENT)?, frontend);
        self.add(lab, (way, Role::Backend), tunnelled(ingress, backend, VNI_INGRESS)?, delivered)?;
        self.add(lab, (way, Role::Ingress), request, forwarded)?;
        self.add(lab, (way, Role::Return), tunnelled(backend, ingress, VNI_RETURN)?, returned)
    }

    fn add_plain(&mut self, lab: &Lab, way: Way) -> Result<()> {
        let ([host, _], task) = (way.hosts(), Netns::anonymous());
        let (netns, inside) = (lab.netns(host), task.path());
        lab.sh(host, &format!("ip link add task up type veth peer name eth0 netns {inside}"))?;
        task.try_sh("ip link set eth0 up")?;
        self.attach(Path::new(&inside), "eth0", "sink_tc")?;
        let (own, task_mac) = (mac(&netns, "eth0")?, mac(Path::new(&inside), "eth0")?);
        let router = mac(&lab.netns(CLIENT), "eth0")?;
        let script = format!(
            "ip addr add 10.99.0.1/24 dev task
             ip neigh replace {} lladdr {} dev task
             ip route add {} via {}
             cd /proc/sys/net/ipv4; echo 1 >ip_forward
             echo 0 >conf/all/send_redirects; echo 0 >conf/eth0/send_redirects",
            LOCAL_TASK.ip(),
            mac_text(task_mac),
            REMOTE_TASK.ip(),
            lab.addr(CLIENT)
        );
        lab.sh(host, &script)?;
        let mut targets = [LOCAL_TASK, REMOTE_TASK];
        if way == Way::Nftables {
            let rules = format!(
                "add table ip bench
                 add chain ip bench pre {{ type nat hook prerouting priority -100; }}
                 add chain ip bench post {{ type nat hook postrouting priority 100; }}
                 add rule ip bench pre tcp dport {PORT} dnat to {LOCAL_TASK}
                 add rule ip bench pre tcp dport {REMOTE_PORT} dnat to {REMOTE_TASK}"
            );
            lab.run(host, &["nft", &rules])?;
            targets = [PORT, REMOTE_PORT].map(|port| SocketAddrV4::new(lab.addr(host), port));
        }
        if way == Way::Redirect {
            self.attach(&netns, "eth0", "redirect_tc")?;
            for second in [98, 99].into_iter().chain(128..=255) {
                let is_peer = second == 99;
                let (interface, to) = if is_peer { ("task", task_mac) } else { ("eth0", router) };
                Hop { netns: &netns, interface, is_peer, to }.store(&mut self.programs, second)?;
            }
        }
        let template =
            |server, is_response| Template::new([own, router], server, is_response, |it| it);
        for (role, template, form) in [
            (Role::Backend, template(targets[0], false), Form::request(task_mac, LOCAL_TASK)),
            (Role::Ingress, template(targets[1], false), Form::request(router, REMOTE_TASK)),
            (Role::Return, template(REMOTE_TASK, true), Form::response(router, targets[1])),
        ] {
            self.add(lab, (way, role), template, form)?;
        }
        self.tasks.push(task);
        Ok(())
    }

    fn add(
        &mut self,
        lab: &Lab,
        (way, role): (Way, Role),
        template: Template,
        form: Form,
    ) -> Result<()> {
        let port = way.hosts()[usize::from(role == Role::Backend)];
        let socket = lab.inside(SWITCH, || PacketSocket::on(port))??;
        self.inputs.insert((way, role), (socket, template, form));
        Ok(())
    }

    fn attach(&mut self, netns: &Path, interface: &str, program: &str) -> Result<()> {
        let programs = &mut self.programs;
        if !program.ends_with("_xdp") {
            return attach_tc(programs, netns, interface, program);
        }
        let attached = netns::inside(netns, || {
            anyhow::Ok(
                kernel::xdp(programs, program)?
                    .attach(&CString::new(interface)?, XdpMode::Driver)
                    .map(drop)?,
            )
        });
        attached?.with_context(|| format!("cannot attach {program} to {interface}"))
    }
}

/// Gives Shoal's services an allow list, rate limits and affinity, and bans 100,000 random
/// addresses. The other ways stay as they are.
pub fn add_filters(lab: &Lab) -> Result<()> {
    let random = (1_u32..).map(|nth| Ipv4Addr::from_bits(nth.wrapping_mul(0x9e37_79b9)));
    let public = random.filter(|it| (11..224).contains(&it.octets()[0]) && !it.is_loopback());
    let bans: Vec<String> = public.take(100_000).map(|it| it.to_string()).collect();
    let update = format!(
        "service update --quiet --allow-from-add {CLIENTS} --limit-rate 1000000/s --limit-client-rate 100000/s --affinity client-ip web"
    );
    for [ingress, _] in [Way::Shoal, Way::Xdp, Way::EmptyXdp].map(Way::hosts) {
        lab.shoal_with_input(ingress, &["deny", "add", "--file", "-"], &bans.join("\n"))?;
        lab.shoal(ingress, &update.split(' ').collect::<Vec<_>>())?;
        let frontend = SocketAddrV4::new(lab.addr(ingress), PORT).into();
        wait_for("the filters to apply", Duration::from_secs(30), || {
            let answer = lab.inside(CLIENT, || http::ask(frontend, Duration::from_secs(1)))?;
            answer.err().context("a client that is not allowed is served")
        })?;
    }
    Ok(())
}

/// The IPv4 address of a task's `eth0`.
fn address(task: &Path) -> Result<Ipv4Addr> {
    let own = netns::inside(task, || Ok::<Vec<_>, nix::Error>(getifaddrs()?.collect()))??;
    let mut own = own.into_iter().filter(|it| it.interface_name == "eth0");
    own.find_map(|it| Some(it.address?.as_sockaddr_in()?.ip())).context("the task has no address")
}

/// Bytes of all maps that are pinned in the directories `maps` below `dir`.
fn map_memory(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            bytes += map_memory(&path)?;
        } else if dir.ends_with("maps") {
            let map = MapData::from_pin(&path)?;
            let fd = map.fd().as_fd().as_raw_fd();
            let info = std::fs::read_to_string(format!("/proc/self/fdinfo/{fd}"))?;
            let memlock = info.lines().find_map(|line| line.strip_prefix("memlock:"));
            bytes += memlock.context("the kernel tells no size")?.trim().parse::<u64>()?;
        }
    }
    Ok(bytes)
}
