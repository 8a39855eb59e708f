//! Tasks' interfaces: for each network a veth into the task's namespace, its address, route and
//! gateway, our program on the host's side, and the entry in `ENDPOINTS`.
//!
//! The host's side is named after the task and carries the task's id as its alias, so that a
//! restarted daemon finds it again. The alias of the task's side is its [`stamp`].

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use shoal_datapath::abi::{Address, EGRESS, Endpoint, FORWARDER, Mac, TaskKey, programs};
use shoal_datapath::wire::ip::WITHIN;
use shoal_routing::keys::address_bytes;
use shoal_routing::{Detachment, TaskLink, TaskPort};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use crate::attach::links::{Links, program_on, sweep_task_links, task_link};
use crate::bpf::pins::Pins;
use crate::bpf_maps::endpoints::EndpointTables;
use crate::bpf_maps::guards::key_of;
use crate::bpf_maps::task_flows::TaskFlows;
use crate::error::Error;
use crate::host::loopback::LOOPBACK;
use crate::host::mtu::Mtus;
use crate::host::net::{Interface, Net, TaskSide, failed};
use crate::options::Options;

/// Name of an interface as the task sees it.
fn task_interface(link: &TaskLink) -> String {
    format!("eth{}", link.interface)
}

/// What the IPv6 address of a task begins with that has none of its network.
const WITHIN6: Ipv6Addr = {
    let [a, b, c, d, e, f, g, h, i, j, k, l] = WITHIN;
    Ipv6Addr::from_octets([a, b, c, d, e, f, g, h, i, j, k, l, 0, 0, 0, 0])
};

/// What ended tasks were known by.
#[derive(Default)]
pub(crate) struct Ended {
    /// To their clients: network and address.
    clients: BTreeSet<(u32, Address)>,
    /// On the way to external networks: the MAC of each that had one.
    leavers: BTreeSet<Mac>,
}

impl Ended {
    pub(crate) fn add(&mut self, mac: Mac, endpoint: &Endpoint) {
        self.clients.insert((endpoint.vni, endpoint.address));
        if endpoint.flags & EGRESS != 0 {
            self.leavers.insert(mac);
        }
    }
}

/// What the data plane shares with the threads that attach and detach tasks.
pub(crate) struct Endpoints {
    options: Options,
    pins: Pins,
    links: Arc<Mutex<Links>>,
    pub(crate) tables: Mutex<EndpointTables>,
    flows: Mutex<TaskFlows>,
    /// Each thread that changes a task's interfaces holds a receiver.
    pub(crate) threads: watch::Sender<()>,
}

impl Endpoints {
    pub(crate) fn new(
        options: Options,
        pins: Pins,
        links: Arc<Mutex<Links>>,
        (tables, flows): (EndpointTables, TaskFlows),
    ) -> Self {
        let (tables, flows) = (Mutex::new(tables), Mutex::new(flows));
        Self { options, pins, links, tables, flows, threads: watch::Sender::new(()) }
    }

    /// Waits until no task is being attached or detached. Whatever goes through all interfaces
    /// must do so first, or it would take a half-made one for a leftover.
    pub(crate) async fn settled(&self) {
        self.threads.closed().await;
    }

    /// * `changing_over` - whether the maps of another release still forward.
    pub(crate) async fn attach(
        &self,
        net: &Net,
        (link, mtus): (&TaskLink, Mtus),
        netns: BorrowedFd<'_>,
        changing_over: bool,
    ) -> Result<TaskPort, Error> {
        if link.address.is_ipv4() != link.gateway.is_ipv4() {
            return Err(Error::Family { address: link.address, gateway: link.gateway });
        }
        let inside = Net::open_in(netns).map_err(Error::io("enter the task's namespace"))?;
        let name = self.options.veth_name(&link.task_id, link.interface);
        let held = self.held_veth(net, &name, link, &inside).await?;
        let is_held = held.is_some();
        let Veth { host, task } = match held {
            Some(veth) => veth,
            None => self.add_veth((net, &inside), &name, (link, mtus), netns).await?,
        };
        let host_mac = host.mac.ok_or_else(|| Error::Missing { interface: host.name.clone() })?;
        let port = TaskPort { ifindex: host.index, host_mac };

        let stamp = stamp(link, mtus);
        let is_intact = host.up && task.up && mtus.task.is_none_or(|mtu| mtu == task.mtu);
        let known = self.tables.lock().endpoint(link.mac).filter(|it| it.ifindex == host.index);
        if let Some(known) = known.filter(|_| is_intact && task.alias.starts_with(&stamp)) {
            self.put_entries(link, (&port, host.peer_netns), known.prefix, false)?;
            debug!(task.id = %link.task_id, interface = %name, "the task's interface is unchanged");
            return Ok(port);
        }
        let set_stamp = async |stamp| {
            inside.set_alias(task.index, stamp).await.map_err(failed(&task.name, "set its alias"))
        };
        if !task.alias.is_empty() {
            set_stamp("").await?;
        }

        // The program before the interface is up: no packet passes by it. Another release's goes on
        // with that release's flows until all change over.
        if !(is_held && changing_over) {
            let program = self.links.lock().lend(program_on(link.vni))?;
            program.put_tc(&task_link(&name), &host)?;
        }
        // It leads the task's questions to its name server, if it has one.
        let program = self.links.lock().lend(programs::NAMES_TC)?;
        program.put_on_loopback(netns)?;
        if is_held {
            let is_stale = |mac, it: &Endpoint| it.ifindex == host.index && mac != link.mac;
            self.drop_endpoints(is_stale, &mut Ended::default())?;
        }
        net.set_up(host.index).await.map_err(failed(&name, "set the link up"))?;
        let address6 = configure(&inside, &task, link, host_mac, mtus).await?;
        self.put_entries(
            link,
            (&port, host.peer_netns),
            address6.map(prefix).unwrap_or_default(),
            !is_held,
        )?;
        set_stamp(&stamp).await?;
        info!(
            task.id = %link.task_id, interface = %name, address = %link.address, vni = link.vni,
            "task attached"
        );
        Ok(port)
    }

    /// Writes what the maps say of an interface. Packets are delivered to it from then on.
    fn put_entries(
        &self,
        link: &TaskLink,
        (port, namespace): (&TaskPort, Option<i32>),
        prefix: [u8; 12],
        is_new: bool,
    ) -> Result<(), Error> {
        let endpoint = Endpoint {
            address: address_bytes(link.address),
            ifindex: port.ifindex,
            gateway: port.host_mac,
            vni: link.vni,
            prefix,
            flags: if link.egress { EGRESS } else { 0 },
            ..Endpoint::default()
        };
        let mut tables = self.tables.lock();
        tables.put_published(link.mac, &link.published)?;
        tables.guards.set_namespace(key_of(link.mac, &endpoint), namespace)?;
        // Only backends are connected to; and a task runs without figures rather than not at all.
        if link.backend != 0
            && let Err(error) = tables.count_connections(&endpoint, is_new)
        {
            warn!(%error, task.id = %link.task_id, "the task's connections are not counted");
        }
        tables.put_endpoint(link.mac, endpoint.with_backend(link.backend))
    }

    /// Lists the interfaces once and walks the flow tables once, however many tasks there are.
    pub(crate) async fn detach(&self, net: &Net, tasks: &[Detachment]) -> Result<(), Error> {
        let all = self.interfaces(net).await?;
        let (mut unwanted, mut ended) = (BTreeSet::new(), Ended::default());
        for Detachment { task_id, kept } in tasks {
            let kept: Vec<_> = kept.iter().map(|it| self.options.veth_name(task_id, *it)).collect();
            let own = all.iter().filter(|it| self.options.is_of_task(task_id, &it.name, &it.alias));
            let own: Vec<_> =
                own.filter(|it| !kept.contains(&it.name)).map(|it| it.index).collect();
            if own.is_empty() {
                self.drop_forwarder(task_id, &mut ended)?;
            }
            unwanted.extend(own);
        }
        self.drop_endpoints(|_, it| unwanted.contains(&it.ifindex), &mut ended)?;
        // The flows must go even if one interface stays: nothing else remembers whose they were.
        let mut removed = Ok(());
        for index in &unwanted {
            removed = removed.and(net.remove(*index).await);
        }
        let stays =
            |it: &Interface| self.options.is_alias(&it.alias) && !unwanted.contains(&it.index);
        // After the interfaces: no packet makes a new flow then. It also finds the interfaces that
        // went with their namespace.
        self.sweep_but(&all.into_iter().filter(stays).collect::<Vec<_>>(), ended)?;
        removed
    }

    /// The task's veth if it is there and right; one that is ours and wrong is removed.
    async fn held_veth(
        &self,
        net: &Net,
        name: &str,
        link: &TaskLink,
        inside: &Net,
    ) -> Result<Option<Veth>, Error> {
        let Some(host) = net.by_name(name).await? else { return Ok(None) };
        let alias = self.options.alias(&link.task_id, link.interface);
        if !host.alias.is_empty() && host.alias != alias {
            return Err(Error::Taken { interface: name.into(), alias: host.alias });
        }
        let task = inside.by_name(&task_interface(link)).await?.filter(|task| {
            host.alias == alias
                && task.mac == Some(link.mac)
                && task.peer == Some(host.index)
                && host.peer == Some(task.index)
        });
        if let Some(task) = task {
            return Ok(Some(Veth { host, task }));
        }
        self.drop_endpoints(|_, it| it.ifindex == host.index, &mut Ended::default())?;
        net.remove(host.index).await?;
        Ok(None)
    }

    async fn add_veth(
        &self,
        (net, inside): (&Net, &Net),
        name: &str,
        (link, mtus): (&TaskLink, Mtus),
        netns: BorrowedFd<'_>,
    ) -> Result<Veth, Error> {
        let task = TaskSide { netns, name: &task_interface(link), mac: link.mac };
        net.add_veth(name, mtus.host, &task).await.map_err(failed(name, "create it"))?;
        let host = existing(net, name).await?;
        let alias = self.options.alias(&link.task_id, link.interface);
        net.set_alias(host.index, &alias).await.map_err(failed(name, "set its alias"))?;
        if let Err(error) = net.no_own_address(host.index).await {
            warn!(%error, interface = name, "failed to disable IPv6 address generation on the host veth");
        }
        Ok(Veth { host, task: existing(inside, task.name).await? })
    }

    /// * `ended` - gets what the endpoints stood for.
    fn drop_endpoints(
        &self,
        is_unwanted: impl Fn(Mac, &Endpoint) -> bool,
        ended: &mut Ended,
    ) -> Result<(), Error> {
        let mut tables = self.tables.lock();
        for (mac, endpoint) in tables.endpoints() {
            if is_unwanted(mac, &endpoint) {
                tables.drop_endpoint(mac)?;
                ended.add(mac, &endpoint);
            }
        }
        Ok(())
    }

    /// Forgets what ended tasks' clients addressed: the next task of such an address may belong to
    /// another service, and its packets to those clients would leave under the old one's port. So
    /// it is with what the tasks themselves asked of external networks.
    fn drop_flows_of(&self, mut ended: Ended) -> Result<(), Error> {
        for (mac, endpoint) in self.tables.lock().endpoints() {
            ended.clients.remove(&(endpoint.vni, endpoint.address));
            ended.leavers.remove(&mac);
        }
        let (mut clients, mut outside) = (0, 0);
        if !ended.clients.is_empty() {
            clients = self.flows.lock().drop_flows(&ended.clients)?;
        }
        if !ended.leavers.is_empty() {
            outside = self.flows.lock().drop_snat(&ended.leavers)?;
        }
        if clients + outside > 0 {
            debug!(clients, outside, "removed the flows of terminated tasks");
        }
        Ok(())
    }

    /// Removes what refers to interfaces of tasks that are gone, once all have
    /// [settled](Self::settled).
    pub(crate) async fn sweep(&self, net: &Net) -> Result<(), Error> {
        self.sweep_but(&self.task_interfaces(net).await?, Ended::default())
    }

    /// * `ours` - the interfaces that are there.
    /// * `ended` - endpoints that were removed already, and whose flows were not.
    fn sweep_but(&self, ours: &[Interface], mut ended: Ended) -> Result<(), Error> {
        let indexes: BTreeSet<u32> = ours.iter().map(|interface| interface.index).collect();
        let forwarders = self.tables.lock().forwarders.all();
        let is_gone = |mac, endpoint: &Endpoint| match endpoint.ifindex {
            // A later forwarder may have taken its address.
            FORWARDER => {
                let key = TaskKey::new(endpoint.vni, &endpoint.address);
                forwarders.get(&key).is_none_or(|it| it.mac != mac)
            }
            index => !indexes.contains(&index),
        };
        self.drop_endpoints(is_gone, &mut ended)?;
        self.drop_flows_of(ended)?;
        sweep_task_links(&self.pins, ours)
    }

    /// Takes the tasks over that another release attached, as they still are: whoever attached them
    /// may ask for them only after the first plan.
    pub(crate) fn adopt(&self, tasks: &[Interface]) {
        let known = |endpoint: &Endpoint| {
            endpoint.ifindex == FORWARDER
                || tasks.iter().any(|interface| {
                    interface.index == endpoint.ifindex && interface.mac == Some(endpoint.gateway)
                })
        };
        match self.tables.lock().adopt_endpoints(&self.pins.old_maps(), known) {
            Ok(tasks) => debug!(tasks, "adopted tasks of another release"),
            Err(error) => {
                warn!(%error, "failed to adopt the previous release's endpoints; tasks will be reattached");
            }
        }
    }

    /// The host's sides of all tasks' veths.
    pub(crate) async fn task_interfaces(&self, net: &Net) -> Result<Vec<Interface>, Error> {
        let mut all = self.interfaces(net).await?;
        all.retain(|interface| self.options.is_alias(&interface.alias));
        Ok(all)
    }

    /// The host's interfaces, among them every one that has an endpoint.
    async fn interfaces(&self, net: &Net) -> Result<Vec<Interface>, Error> {
        let known = self.tables.lock().endpoints().into_values().map(|endpoint| endpoint.ifindex);
        let known = known.filter(|index| *index != FORWARDER).collect();
        completed(net, net.interfaces().await?, known).await
    }
}

/// Both ends of a task's interface.
struct Veth {
    host: Interface,
    task: Interface,
}

/// Says which release has set an interface up, and for which link. It is removed before the first
/// change and written after the last, so an interface that has it needs no work.
///
/// The MTUs that follow encryption come last. A daemon without a plan does not know them yet, and
/// its stamp is then a prefix of the complete one.
fn stamp(link: &TaskLink, mtus: Mtus) -> String {
    let mut hasher = DefaultHasher::new();
    (env!("CARGO_PKG_VERSION"), env!("SHOAL_OBJECT_DIGEST"), link, mtus.host).hash(&mut hasher);
    let encrypted = mtus.task.map(|mtu| format!("{mtu}/{}/", mtus.ipv4_route.unwrap_or(mtu)));
    format!("shoal/{:016x}/{}", hasher.finish(), encrypted.unwrap_or_default())
}

async fn existing(net: &Net, name: &str) -> Result<Interface, Error> {
    net.by_name(name).await?.ok_or_else(|| Error::Missing { interface: name.into() })
}

/// A listing that changes while the kernel writes it may leave some out: asks for those by index.
async fn completed(
    net: &Net,
    mut listed: Vec<Interface>,
    expected: Vec<u32>,
) -> Result<Vec<Interface>, Error> {
    for index in expected {
        if !listed.iter().any(|it| it.index == index) {
            listed.extend(net.by_index(index).await?);
        }
    }
    Ok(listed)
}

/// What an address of a task or a gateway has in common with the others of its network.
pub(crate) fn prefix(address: Ipv6Addr) -> [u8; 12] {
    std::array::from_fn(|at| address.octets()[at])
}

/// The IPv6 address of a network that ends in an IPv4 address of it.
fn beside(network: Ipv6Addr, address: Ipv4Addr) -> Ipv6Addr {
    let first = network.to_bits() & !u128::from(u32::MAX);
    Ipv6Addr::from_bits(first | u128::from(address.to_bits()))
}

/// Everything inside the task's namespace. Returns the IPv6 address that the task has.
///
/// It may have none though it should: a kernel may be without IPv6, and an interface too small for
/// it. That is no reason to run no task, which by IPv4 is reached as well.
async fn configure(
    inside: &Net,
    eth: &Interface,
    link: &TaskLink,
    gateway_mac: Mac,
    mtus: Mtus,
) -> Result<Option<Ipv6Addr>, Error> {
    let lo = existing(inside, LOOPBACK).await?;
    inside.set_up(lo.index).await.map_err(failed(LOOPBACK, "set the link up"))?;
    let name = &eth.name;
    if let Some(mtu) = mtus.task.filter(|mtu| *mtu != eth.mtu) {
        inside.set_mtu(eth.index, mtu).await.map_err(failed(name, "set its MTU"))?;
    }
    if let Err(error) = inside.no_own_address(eth.index).await {
        warn!(%error, task.id = %link.task_id, "failed to disable IPv6 address generation in the task");
    }
    inside
        .add_address(eth.index, link.address, link.prefix)
        .await
        .map_err(failed(name, "add an address"))?;
    let mut families = vec![(link.address, link.prefix, link.gateway)];
    let mut address6 = None;
    let wanted = link.address6.or_else(|| match link.address {
        // External networks have an IPv6 half, too, and never see this address.
        IpAddr::V4(own) if link.egress => Some(beside(WITHIN6, own)),
        _ => None,
    });
    if let (Some(address), IpAddr::V4(gateway)) = (wanted, link.gateway) {
        let prefix = 96 + link.prefix;
        match inside.add_address(eth.index, address.into(), prefix).await {
            Ok(()) => {
                families.push((address.into(), prefix, beside(address, gateway).into()));
                address6 = Some(address);
            }
            Err(error) => {
                warn!(%error, task.id = %link.task_id, %address, "the task has no IPv6 address");
            }
        }
    }
    inside.set_up(eth.index).await.map_err(failed(name, "set the link up"))?;
    for (address, prefix, gateway) in families {
        inside
            .add_neighbour(eth.index, gateway, gateway_mac)
            .await
            .map_err(failed(name, "add the gateway's neighbour entry"))?;
        // Clients and external networks may have any address.
        let network = IpNetwork::new(address, prefix).ok().filter(|_| link.vni != 0);
        inside
            .add_route(eth.index, network, gateway, mtus.ipv4_route.filter(|_| address.is_ipv4()))
            .await
            .map_err(failed(name, "add a route"))?;
    }
    if link.routes_by_source
        && let (IpAddr::V4(own), IpAddr::V4(gateway)) = (link.address, link.gateway)
        && let Err(error) =
            inside.add_source_route(eth.index, (own, gateway), mtus.ipv4_route).await
    {
        warn!(%error, task.id = %link.task_id, "clients in the task's overlay subnets get no response");
    }
    Ok(address6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_interface_that_a_listing_left_out_is_found_and_one_that_is_gone_is_not() {
        let net = Net::open().unwrap();
        let found = completed(&net, Vec::new(), vec![1, 1, 0x7fff_fff0]).await.unwrap();
        assert_eq!(found.iter().map(|it| &it.name).collect::<Vec<_>>(), ["lo"]);
    }
}
