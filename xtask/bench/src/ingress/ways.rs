//! What forwards in the guest, and how each is set up. They run in the order of [`Way::ALL`].

use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use aya::Ebpf;
use aya::maps::{Map, MapData, ProgramArray};
use shoal_datapath::abi::Mac;
use shoal_tests::lab::daemon::MANAGER_PORT;
use shoal_tests::lab::{CLIENT, Lab, http, wait_for};
use shoal_tests::testbed::kernel;

use super::guest::{self, ADDRESS, Guest, TIMEOUT};
use crate::redirect::mac_text;

/// The lab's node, which is the manager and has the remote task.
pub const NODE: &str = "n1";
/// Where clients ask for the remote task or server, and for the guest's own task.
pub const FRONTEND: SocketAddrV4 = SocketAddrV4::new(ADDRESS, 8080);
pub const LOCAL_FRONTEND: SocketAddrV4 = SocketAddrV4::new(ADDRESS, 8081);
/// The same for the external backend, which is on the client's host, and for the flooded service.
pub const EXTERNAL_FRONTEND: SocketAddrV4 = SocketAddrV4::new(ADDRESS, 8082);
pub const EXTERNAL: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 88, 0, 100), 9_000);
pub const FLOODED_FRONTEND: SocketAddrV4 = SocketAddrV4::new(ADDRESS, 8083);
/// The server behind the kernel's balancers. It needs no host, since the sink drops its packets.
pub const SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 88, 0, 60), 80);
pub const SERVER_MAC: Mac = [0x52, 0x54, 0, 0, 0, 0x60];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Way {
    /// Forwarding without any translation.
    Routing,
    /// nftables' DNAT without masquerading, with a flowtable.
    Flowtable,
    /// IPVS with NAT.
    Ipvs,
    /// IPVS with direct routing, which sees no responses.
    IpvsDr,
    /// Shoal without XDP.
    Tc,
    /// Shoal with native XDP.
    Xdp,
    /// An XDP program that only swaps the MACs and transmits. No program can be faster.
    XdpTx,
}

impl Way {
    pub const ALL: [Self; 7] = [
        Self::Routing,
        Self::Flowtable,
        Self::Ipvs,
        Self::IpvsDr,
        Self::Tc,
        Self::Xdp,
        Self::XdpTx,
    ];

    pub const fn name(self) -> &'static str {
        ["routing", "flowtable", "IPVS", "IPVS-DR", "Shoal, TC", "Shoal, XDP", "bare XDP_TX"]
            [self as usize]
    }

    pub const fn is_shoal(self) -> bool {
        matches!(self, Self::Tc | Self::Xdp)
    }

    /// Replaces the previous way.
    pub fn enter(self, lab: &Lab, guest: &Guest) -> Result<()> {
        let is_kernel = !self.is_shoal() && self != Self::XdpTx;
        // No server acknowledges the large segments, so they soon leave TCP's window.
        guest.sh(&format!(
            "nft flush ruleset; ipvsadm --clear
             sysctl -qw net.netfilter.nf_conntrack_tcp_be_liberal=1 net.ipv4.ip_forward={}
             ip neighbour replace {} lladdr {} dev eth0",
            u8::from(is_kernel),
            SERVER.ip(),
            mac_text(SERVER_MAC)
        ))?;
        let ipvs = |method| {
            format!("ipvsadm -A -t {FRONTEND} -s rr; ipvsadm -a -t {FRONTEND} -r {SERVER} {method}")
        };
        match self {
            Self::Routing => Ok(()),
            Self::Flowtable => guest.sh(&flowtable()).map(drop),
            Self::Ipvs => guest.sh(&ipvs("--masquerading")).map(drop),
            Self::IpvsDr => guest.sh(&ipvs("--gatewaying")).map(drop),
            Self::Tc => start_daemon(lab, guest, "off"),
            Self::Xdp => start_daemon(lab, guest, "native"),
            Self::XdpTx => {
                if guest.sh("ip link show eth0 | grep xdp").is_err() {
                    start_daemon(lab, guest, "native")?;
                }
                stop_daemon(guest)?;
                guest.sh("shoal-bench ingress-guest").map(drop)
            }
        }
    }
}

fn flowtable() -> String {
    let port = FRONTEND.port();
    format!(
        "nft 'table ip bench {{
             flowtable fast {{ hook ingress priority 0; devices = {{ eth0 }}; }}
             chain pre {{
                 type nat hook prerouting priority -100; tcp dport {port} dnat to {SERVER}
             }}
             chain post {{ type nat hook postrouting priority 100; }}
             chain across {{
                 type filter hook forward priority 0; ct state established flow add @fast
             }}
         }}'"
    )
}

/// Creates the cluster that the guest joins, with services on both nodes.
pub fn form_cluster(lab: &Lab) -> Result<()> {
    lab.form()?;
    // The emulated NIC does not complete the checksums of packets in a tunnel.
    lab.sh(NODE, "ethtool -K eth0 tx off")?;
    // The emulated daemon is late with its heartbeats while it loads the programs.
    lab.shoal(NODE, &["update", "--dispatcher-heartbeat", "60s"])?;
    let (image, binary) = lab.image()?;
    let own = lab.host_dir(guest::NAME).join("bin/shoal").display().to_string();
    for (name, frontend, node, task) in [
        ("remote", FRONTEND, NODE, [image.as_str(), &binary]),
        ("flooded", FLOODED_FRONTEND, NODE, [image.as_str(), &binary]),
        ("local", LOCAL_FRONTEND, guest::NAME, ["rootfs:/", &own]),
    ] {
        let create = format!(
            "service create --detach --name {name} -p {}:80 --constraint node.hostname=={node}",
            frontend.port()
        );
        let arguments = create.split(' ').chain(task).chain(["responder"]);
        lab.shoal(NODE, &arguments.collect::<Vec<_>>())?;
    }
    lab.route_forged(NODE)
}

/// Runs `work` while the guest forwards to an external backend. The other rows run without one.
pub fn with_external<T>(lab: &Lab, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let mut responder = Command::new(lab.binary());
    responder.args(["responder", "--port", &EXTERNAL.port().to_string()]);
    let _server = lab.background(CLIENT, &mut responder)?;
    let create = format!(
        "service create -d --name external -p {}:80 --backend {EXTERNAL} --stop-grace-period 1s \
         --constraint node.hostname=={}",
        EXTERNAL_FRONTEND.port(),
        guest::NAME
    );
    lab.shoal(NODE, &Vec::from_iter(create.split(' ')))?;
    wait_for("the external backend to respond", TIMEOUT, || ask(lab, EXTERNAL_FRONTEND))?;
    let outcome = work()?;
    lab.shoal(NODE, &["service", "rm", "external"])?;
    // The next row would else take this service's responses for those of its own.
    wait_for("its port to close", TIMEOUT, || {
        ensure!(ask(lab, EXTERNAL_FRONTEND).is_err(), "it responds");
        Ok(())
    })?;
    Ok(outcome)
}

/// Runs `work` while a flood through the lab's node makes the guest send cookies.
pub fn with_flood<T>(lab: &Lab, guest: &Guest, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let flood = lab.flood(vec![(lab.addr(NODE), FLOODED_FRONTEND.port()).into()], 1_000);
    let cookies = || guest.sh("shoal network stats --reasons | grep -E '(tc|xdp)_cookie' || true");
    let before = cookies()?;
    wait_for("the guest to send cookies", TIMEOUT, || {
        ask(lab, FLOODED_FRONTEND)?;
        ensure!(cookies()? != before, "it sends none");
        Ok(())
    })?;
    let outcome = work()?;
    flood.stop()?;
    Ok(outcome)
}

fn ask(lab: &Lab, frontend: SocketAddrV4) -> Result<()> {
    lab.inside(CLIENT, || http::ask(frontend.into(), Duration::from_secs(5)))?.map(drop)
}

/// Starts the daemon, joins the cluster if need be, and waits until both services respond.
fn start_daemon(lab: &Lab, guest: &Guest, xdp: &str) -> Result<()> {
    stop_daemon(guest)?;
    guest.sh(&format!("setsid shoal daemon --xdp {xdp} >>/run/log 2>&1 & echo $! >/run/daemon"))?;
    let state = || guest.sh("shoal info --format '{{.Swarm.LocalNodeState}}'");
    if wait_for("the guest's daemon", TIMEOUT, state)? == "inactive" {
        let (token, manager) = (lab.token("worker")?, lab.addr(NODE));
        // The command may give up before the programs are verified, and the daemon continues.
        guest.sh(&format!("shoal join --token {token} {manager}:{MANAGER_PORT} || true"))?;
    }
    let serves = || {
        let mode = guest.sh("shoal info --format '{{.Dataplane.xdp}}'")?;
        ensure!(mode == xdp, "XDP is {mode}");
        [FRONTEND, LOCAL_FRONTEND].into_iter().try_for_each(|frontend| ask(lab, frontend))
    };
    wait_for("the services to respond", TIMEOUT, serves).map_err(|error| {
        error.context(guest.sh("tail -n 30 /run/log").unwrap_or_else(|error| error.to_string()))
    })
}

fn stop_daemon(guest: &Guest) -> Result<()> {
    let stop = "if [ -e /run/daemon ]; then kill -KILL $(cat /run/daemon); rm /run/daemon; fi";
    guest.sh(stop).map(drop)
}

/// Runs in the guest: makes Shoal's XDP root program call the bare `XDP_TX`.
pub fn call_bare_program() -> Result<()> {
    ensure!(nix::unistd::gethostname()? == guest::NAME, "this runs only in `bench ingress`");
    let mut programs = Ebpf::load_file(kernel::object("bench"))?;
    let array = Map::ProgramArray(MapData::from_pin("/sys/fs/bpf/shoal/xdp-root/XDP_PROGRAM")?);
    let program = kernel::xdp(&mut programs, "transmit_xdp")?;
    Ok(ProgramArray::try_from(array)?.set(0, program.fd()?, 0)?)
}
