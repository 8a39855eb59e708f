//! Puts maps and programs into the kernel, or takes over those of the last process.
//!
//! 1. Privileges, pin directory, uplink: what cannot work is said before anything is made.
//! 2. Maps: pinned ones of this ABI are used as they are, with all flows. Those of another ABI are
//!    put aside; the programs attached keep forwarding with them until the first plan has filled
//!    the new maps, then all links change over. The flows pass to the new programs.
//! 3. Programs: those of this build as the last process left them, others loaded anew and swapped
//!    under the pinned links, without a gap. Optional ones are loaded when they are first needed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_datapath::abi::{
    ABI_VERSION, Config, DECAP_GSO, FLOWS_PER_SET, FORWARDER, HAS_EGRESS_RULES, HAS_POLICY,
    RETURN_BY_XDP, maps, programs,
};
use shoal_loops::supervise;
use shoal_routing::Plan;
use shoal_routing::driver::{DataplaneStatus, TcHook};
use shoal_routing::keys::address_bytes;
use tokio::task::JoinSet;
use tracing::{debug, info};

use crate::attach::links::{Links, Tc, program_on, task_link};
use crate::attach::uplinks::{OF_UPLINKS, Uplinks};
use crate::attach::xdp::{XdpNics, boot};
use crate::attach::{xdp_judge, xdp_sampler};
use crate::bpf::kernel_release::has_gso_decap_fix;
use crate::bpf::object;
use crate::bpf::pins::Pins;
use crate::bpf::preload::Preload;
use crate::bpf::programs::{Group, Programs};
use crate::bpf::traced::{Loading, Tracing};
use crate::bpf_maps::address_links::AddressLinks;
use crate::bpf_maps::addresses::Addresses;
use crate::bpf_maps::endpoints::EndpointTables;
use crate::bpf_maps::flow_growth::Growth;
use crate::bpf_maps::ipsec::IpsecPolicies;
use crate::bpf_maps::maps::open_in;
use crate::bpf_maps::meter::MapMeter;
use crate::bpf_maps::nodes::Nodes;
use crate::bpf_maps::own_ports::{HostPorts, Shortage};
use crate::bpf_maps::route_classes::RouteClassMap;
use crate::bpf_maps::rules::RuleTable;
use crate::bpf_maps::tables::Tables;
use crate::bpf_maps::task_flows::TaskFlows;
use crate::bpf_maps::xdp_nics::XdpNicMap;
use crate::bypass::Bypass;
use crate::endpoints::Endpoints;
use crate::error::{Error, LoadError};
use crate::floating::{self, FloatingIps};
use crate::host::host_checks::HostChecks;
use crate::host::host_link::HostLink;
use crate::host::interfaces::{HostNetwork, choose, vxlan_device, vxlan_failed};
use crate::host::loopback;
use crate::host::neighbours::Neighbours;
use crate::host::net::{Interface, Net};
use crate::host::ports::Ports;
use crate::host::reserved_ports::ReservedPorts;
use crate::host::routes::OtherRoutes;
use crate::options::{Options, XdpMode};
use crate::takeover::{Before, make_room, put_back, undo};
use crate::wireguard::{self, Devices};

/// Names of the pinned links, without the interface's index.
const VXLAN_LINK: &str = "vxlan-tc";
const HOST_LINK: &str = "host-tc";
const FROM_TASKS_LINK: &str = "from-tasks-tc";
const TO_TASKS_LINK: &str = "to-tasks-tc";

/// One node's data plane: programs, maps and tasks' interfaces.
///
/// Dropping it leaves everything in the kernel: forwarding goes on.
pub struct Dataplane {
    pub(crate) options: Options,
    pub(crate) tables: Tables,
    pub(crate) rules: RuleTable,
    pub(crate) endpoints: Arc<Endpoints>,
    pub(crate) meter: Arc<MapMeter>,
    pub(crate) neighbours: Neighbours,
    pub(crate) floating: FloatingIps,
    pub(crate) wireguard: Devices,
    pub(crate) bypass: Bypass,
    pub(crate) net: Net,
    pub(crate) links: Arc<Mutex<Links>>,
    /// How programs are attached, as of the last time that all were.
    tc: Option<Tc>,
    pub(crate) uplinks: Arc<Uplinks>,
    /// What the kernel holds; unknown at first and after a failed write.
    pub(crate) held: Option<Plan>,
    /// What was asked for last.
    pub(crate) wanted: Option<Plan>,
    pub(crate) repaired: u64,
    /// How often it was compared with what the kernel holds.
    pub(crate) compared: u32,
    pub(crate) ports: Ports,
    pub(crate) host_ports: HostPorts,
    pub(crate) reserved_ports: ReservedPorts,
    pub(crate) host_checks: HostChecks,
    pub(crate) shortage: Mutex<Shortage>,
    /// Whether the plan publishes the mesh's own port: said once.
    pub(crate) own_port_wanted: bool,
    /// While the maps of another release still forward.
    pub(crate) changing_over: bool,
    /// While programs may use a former overflow map.
    growth: Option<Growth>,
    vxlan: Interface,
    pub(crate) pins: Pins,
    /// The programs for a trace that is about to start.
    pub(crate) loading: Option<Loading>,
    /// While somebody looks at packets.
    pub(crate) tracing: Option<Tracing>,
    /// The loops that judge XDP and start it on demand, which end with this.
    xdp_tasks: JoinSet<()>,
}

impl Dataplane {
    /// Loads, or takes over what is pinned.
    ///
    /// Must be called, and used, in the network namespace that it is for, on a tokio runtime.
    ///
    /// # Errors
    /// [`LoadError`] says what is missing and what to do; what forwarded before forwards on.
    pub async fn load(options: Options) -> Result<Self, LoadError> {
        Self::load_with(options, None).await
    }

    /// The same as [`load`](Self::load), and faster if nothing is pinned and a preload has run.
    ///
    /// # Errors
    /// As for [`load`](Self::load).
    pub async fn load_with(options: Options, preload: Option<Preload>) -> Result<Self, LoadError> {
        check_privileges()?;
        let net = Net::open().map_err(Error::io("open a netlink socket"))?;
        let seen = HostNetwork::read(&net, &options).await?;
        let data_path = choose(&options, &seen, &BTreeSet::new()).data_path?;
        let preloaded = match preload {
            Some(preload) => preload.finish().await,
            None => None,
        };
        let pins = Pins::open(&options.pin_dir)?;
        let before = Before::find(&pins)?;
        if let (Before::Nothing, Some(list)) = (&before, &options.xdp_boot_list) {
            boot::note_unread_list(&pins, list, &seen.interfaces);
        }
        let result = Self::load_into(&pins, options.clone(), (net, data_path), preloaded).await;
        if result.is_err() {
            // Nothing half-made stays of a first start. What forwarded before forwards on.
            match before {
                Before::Nothing => undo(&pins, &options).await,
                Before::Forwarding(config) => config.iter().for_each(|config| {
                    put_back(&pins, *config);
                }),
            }
        }
        result
    }

    async fn load_into(
        pins: &Pins,
        options: Options,
        (net, data_path): (Net, Interface),
        preloaded: Option<Programs>,
    ) -> Result<Self, LoadError> {
        let changing_over = make_room(pins)?;
        let has_new_maps = !pins.has_maps();
        let mut programs = object::load(pins, &options, preloaded)?;
        if changing_over {
            // If the kernel refuses one, the other release must go on forwarding by itself.
            programs.load(&Group::ALL)?;
        }
        let dir = &pins.maps();
        let vxlan = vxlan_device(&net, &options).await?;
        let growth = Growth::begin(&pins.maps())?;

        let mut tables = Tables::open(dir)?;
        tables.flows.enable()?;
        let settings = tables.settings.clone();
        settings.change(|held| *held = config(&options, &data_path, &vxlan, held))?;
        let nodes = open_in(dir, maps::NODES)?;
        let numbers = open_in(dir, maps::NODE_NUMBERS)?;
        let hints = open_in(dir, maps::NODE_HINTS)?;
        let other_macs = open_in(dir, maps::OTHER_MACS)?;
        let (own, sources) = (open_in(dir, maps::ADDRESSES)?, open_in(dir, maps::UPLINKS)?);
        let other_routes = OtherRoutes::new(open_in(dir, maps::OTHER_ROUTES)?);
        let route_classes = RouteClassMap::new(open_in(dir, maps::ROUTE_CLASSES)?);
        let mut host_ports = HostPorts::new(open_in(dir, maps::PORT_MARKS)?);
        host_ports.refresh()?;
        floating::remove_ceded(&net, &own).await?;
        let address_links = AddressLinks::new(open_in(dir, maps::ADDRESS_LINKS)?);
        let addresses = Addresses::new(own, sources, address_links, &options);
        let known = (settings, addresses, other_routes, route_classes);
        let ipsec = IpsecPolicies::open(dir, &options)?;
        let of_tasks = (EndpointTables::open(dir)?, TaskFlows::open(dir)?);
        let xdp_nics = XdpNicMap::new(open_in(dir, maps::XDP_NICS)?)?;
        let xdp = XdpNics::new(pins.clone(), &options, xdp_nics);
        let links = Arc::new(Mutex::new(Links::new(programs, pins.clone(), &options)));
        let endpoints = Endpoints::new(options.clone(), pins.clone(), Arc::clone(&links), of_tasks);
        // In an upgrade, a task that starts before the first plan gets the new programs already.
        links.lock().put_stages()?;
        let uplinks =
            Uplinks::new(options.clone(), (Arc::clone(&links), xdp), known, ipsec, data_path);
        let uplinks = Arc::new(uplinks);
        uplinks.read_ipsec()?;
        uplinks.follow(&net).await?;
        let any_way = (options.data_path_allow.clone(), Arc::clone(&uplinks.ipsec));
        let nodes = Nodes::open(nodes, numbers, hints, other_macs, any_way)?;
        let neighbours = Neighbours::start(nodes, Arc::clone(&uplinks));
        let wireguard =
            Devices::start(tables.settings.clone(), Arc::clone(&links), Arc::clone(&uplinks));
        let mut dataplane = Self {
            wireguard: wireguard.map_err(Error::io("open the sockets for WireGuard"))?,
            bypass: Bypass::start(&options, tables.settings.clone(), pins.maps())?,
            floating: FloatingIps::start(uplinks.host_view(), tables.settings.clone(), pins.maps())
                .map_err(Error::io("open a netlink socket"))?,
            host_checks: HostChecks::start(Arc::clone(&uplinks)),
            host_ports,
            reserved_ports: ReservedPorts::default(),
            ports: Ports::new(options.host_listeners.clone(), std::time::Instant::now()),
            options,
            tables,
            rules: RuleTable::open(dir)?,
            endpoints: Arc::new(endpoints),
            meter: Arc::new(MapMeter::open(&pins.maps())?),
            neighbours,
            net,
            links,
            tc: None,
            uplinks,
            held: None,
            wanted: None,
            repaired: 0,
            compared: 0,
            shortage: Mutex::default(),
            own_port_wanted: false,
            changing_over,
            growth,
            vxlan,
            pins: pins.clone(),
            loading: None,
            tracing: None,
            xdp_tasks: JoinSet::new(),
        };
        if has_new_maps {
            // This saves walking the large maps, which are empty.
            dataplane.held = Some(dataplane.read_known(Some(&Plan::default()))?);
        }
        if !dataplane.changing_over {
            dataplane.attach_all().await?;
            xdp_judge::prepare_next_boot(&dataplane.uplinks);
        }
        let on_demand = xdp_sampler::run(
            Arc::clone(&dataplane.uplinks),
            Arc::clone(&dataplane.links),
            Arc::clone(&dataplane.meter),
        );
        dataplane.xdp_tasks.spawn(supervise("xdp-on-demand", on_demand));
        let judge = xdp_judge::run(pins.clone(), Arc::clone(&dataplane.uplinks));
        dataplane.xdp_tasks.spawn(supervise("xdp-trial", judge));
        Ok(dataplane)
    }

    /// How often the kernel was found to hold something else than it was given, in steps.
    #[must_use]
    pub fn repaired(&self) -> u64 {
        self.repaired
    }

    /// Packets and bytes that clients sent to one service through this node.
    ///
    /// # Errors
    /// The counter could not be read.
    pub fn service_counter(&self, service: u16) -> Result<(u64, u64), Error> {
        self.meter.services.lock().read(service)
    }

    /// Attaches every program, swapping those that are attached: stages, tasks and tunnel first, so
    /// that no packet comes in before it could be delivered. Returns how many were not attached.
    pub(crate) async fn attach_all(&mut self) -> Result<usize, LoadError> {
        self.endpoints.settled().await;
        self.growth.iter_mut().try_for_each(Growth::copy)?;
        self.links.lock().put_stages()?;
        let tasks = self.endpoints.task_interfaces(&self.net).await?;
        if self.changing_over {
            self.endpoints.adopt(&tasks);
        }
        self.endpoints.sweep(&self.net).await?;
        self.endpoints.tables.lock().repair_endpoint_cache()?;
        let endpoints = self.endpoints.tables.lock().endpoints();
        // Before any link is swapped, so that a refusal leaves them all as they are.
        for endpoint in endpoints.values() {
            let group = match endpoint.ifindex {
                FORWARDER => Group::External,
                _ => Group::of_program(program_on(endpoint.vni)),
            };
            self.links.lock().require(group)?;
            if endpoint.flags & (HAS_POLICY | HAS_EGRESS_RULES) != 0 {
                self.links.lock().require(Group::Policy)?;
            }
        }
        let mut anew = 0;
        for interface in tasks {
            let link = task_link(&interface.name);
            // One that is not known yet is attached in a moment, with what it needs.
            let endpoint = endpoints.values().find(|it| it.ifindex == interface.index);
            let program = program_on(endpoint.map_or(0, |endpoint| endpoint.vni));
            let attached = self.links.lock().put_tc(program, &link, &interface);
            match attached {
                Ok(new) => anew += usize::from(new),
                Err(error) if self.net.by_index(interface.index).await?.is_some() => {
                    return Err(error.into());
                }
                Err(error) => debug!(%error, "a task exited concurrently"),
            }
        }
        let attach = |program, link, interface| {
            self.links.lock().attach_tc(program, link, interface).map(usize::from)
        };
        anew += attach(programs::MESH_TC, VXLAN_LINK, &self.vxlan)?;
        // Not before: without the program, what anyone sends to the port would reach the stack as
        // a neighbour's packet.
        let up = self.net.set_up(self.vxlan.index).await;
        up.map_err(|error| vxlan_failed(error, &self.options, "set the link up"))?;
        anew += wireguard::attach_all(&self.net, &self.options, &self.links).await?;
        let host = loopback::find(&self.net).await?;
        anew += attach(programs::HOST_TC, HOST_LINK, &host)?;
        loopback::open(&self.pins);
        let HostLink { link, peer } = HostLink::provide(&self.net, &self.options).await?;
        anew += attach(programs::HOST_TC, FROM_TASKS_LINK, &link)?;
        anew += attach(programs::HOST_TC, TO_TASKS_LINK, &peer)?;
        self.tables.settings.change(|config| config.host_link = peer.index)?;
        anew += self.uplinks.attach(&self.net).await?;
        self.tc = self.links.lock().tc();
        self.growth.take().into_iter().try_for_each(Growth::finish)?;
        if self.changing_over {
            self.pins.forget_old()?;
            self.changing_over = false;
        }
        if anew > 0 {
            info!(anew, choices = ?self.status().pairs(), "data plane attached");
        }
        Ok(anew)
    }

    /// Finds the tunnel again: it may have been made anew, under another index. Then attaches what
    /// is not attached, there and at the uplinks.
    pub(crate) async fn refresh_interfaces(&mut self) -> Result<usize, LoadError> {
        self.vxlan = vxlan_device(&self.net, &self.options).await?;
        self.tables.settings.change(|config| config.vxlan = self.vxlan.index)?;
        if self.changing_over {
            self.uplinks.follow(&self.net).await
        } else {
            self.attach_all().await
        }
    }

    /// `flows_max`, if the flow table that an earlier process made is larger.
    fn pending_flows_max(&self) -> Option<u32> {
        let held = self.tables.flows.capacity();
        self.options.flows_max.filter(|wanted| wanted.next_multiple_of(FLOWS_PER_SET) != held)
    }

    /// Returns how the data plane is set up.
    pub fn status(&self) -> DataplaneStatus {
        DataplaneStatus {
            xdp_setting: format!("{:?}", self.options.xdp).to_lowercase(),
            tc: self.tc.map_or(TcHook::Detached, Tc::hook).into(),
            mtu: self.uplinks.mtu(),
            vxlan_device: self.vxlan.name.clone(),
            vxlan_port: self.options.vxlan_port.into(),
            flows_max: self.tables.flows.capacity(),
            abi: ABI_VERSION,
            flows_max_after_reboot: self.pending_flows_max(),
            not_served: self.uplinks.not_served(),
            ..self.uplinks.status()
        }
    }
}

/// Needs what the calls need, not a certain user.
fn check_privileges() -> Result<(), LoadError> {
    // CAP_SYS_ADMIN, the older one, stands for CAP_BPF, too.
    const NEEDED: [(u64, &str); 2] = [(1 << 12, "CAP_NET_ADMIN"), (1 << 39 | 1 << 21, "CAP_BPF")];
    // This is `PROC_USER_INIT_INO`. A kernel without user namespaces has no such file.
    const INITIAL_USER_NAMESPACE: u64 = 0xefff_fffd;
    if std::fs::metadata("/proc/self/ns/user").is_ok_and(|it| it.ino() != INITIAL_USER_NAMESPACE) {
        return Err(LoadError::UserNamespace);
    }
    let status = std::fs::read_to_string("/proc/self/status")
        .map_err(Error::io("read /proc/self/status"))?;
    let held = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default();
    match NEEDED.iter().find(|(any_of, _)| held & any_of == 0) {
        Some((_, missing)) => Err(LoadError::Privilege { missing }),
        None => Ok(()),
    }
}

/// What tasks see of a host's own IPv4 clients. Without such an address, each node has one of its
/// own from 198.18.0.0/15 (RFC 2544), so that the clients of two nodes differ.
fn address4(data_path: IpAddr) -> [u8; 4] {
    match data_path {
        IpAddr::V4(address) if !address.is_loopback() => address.octets(),
        IpAddr::V4(_) => [198, 18, 0, 1],
        IpAddr::V6(address) => {
            let [high, low] = address.segments().into_iter().fold(0_u16, mix).to_be_bytes();
            [198, 19, high, low]
        }
    }
}

fn mix(hash: u16, segment: u16) -> u16 {
    hash.wrapping_mul(0x9e37).wrapping_add(segment)
}

/// * `held` - what a former process had found out stays until it is found again.
fn config(options: &Options, uplink: &Interface, vxlan: &Interface, held: &Config) -> Config {
    let by_xdp = if options.xdp == XdpMode::Generic { 0 } else { RETURN_BY_XDP };
    let decap_gso = if has_gso_decap_fix() { DECAP_GSO } else { 0 };
    Config {
        abi: ABI_VERSION,
        uplink: uplink.index,
        vxlan: vxlan.index,
        vxlan_port: options.vxlan_port,
        node: held.node,
        address: address_bytes(options.data_path_addr),
        address4: address4(options.data_path_addr),
        overruled: held.overruled,
        spare_ports: held.spare_ports,
        bypass_port: held.bypass_port,
        routes_digest: held.routes_digest,
        managed_at: held.managed_at,
        checks_digest: held.checks_digest,
        checked_at: held.checked_at,
        // New maps cede no IP before the announcer has set it.
        floating_priority: if held.node == 0 { u32::MAX } else { held.floating_priority },
        host_link: held.host_link,
        device_ports: held.device_ports,
        flags: by_xdp | decap_gso | held.flags & OF_UPLINKS,
        encryption: held.encryption,
        wireguard: held.wireguard,
        encryption_digest: held.encryption_digest,
    }
}
