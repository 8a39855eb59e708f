//! Tasks' interfaces: for each network a veth into the task's namespace, its address, route and
//! gateway, our program on the host's side, and the entry in `ENDPOINTS`.
//!
//! The host's side is named after the task and carries the task's id as its alias, so that a
//! restarted daemon finds it again.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;

use ipnetwork::IpNetwork;
use shoal_datapath::abi::{Address, EGRESS, Endpoint, FORWARDER, Mac};
use shoal_datapath::wire::ip::WITHIN;
use shoal_routing::keys::address_bytes;
use shoal_routing::{TaskLink, TaskPort};
use tracing::{debug, info, warn};

use crate::attach::links::{program_on, task_link};
use crate::error::Error;
use crate::host::loopback::LOOPBACK;
use crate::host::mtu::Mtus;
use crate::host::net::{Interface, Net, TaskSide, failed};
use crate::load::Dataplane;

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

impl Dataplane {
    pub(crate) async fn attach_task(
        &mut self,
        link: &TaskLink,
        netns: BorrowedFd<'_>,
    ) -> Result<TaskPort, Error> {
        if link.address.is_ipv4() != link.gateway.is_ipv4() {
            return Err(Error::Family { address: link.address, gateway: link.gateway });
        }
        let inside = Net::open_in(netns).map_err(Error::io("enter the task's namespace"))?;
        let name = self.options.veth_name(&link.task_id, link.interface);
        let (host, held) = match self.held_veth(&name, link, &inside).await? {
            Some(host) => (host, true),
            None => (self.add_veth(&name, link, netns).await?, false),
        };
        let host_mac = host.mac.ok_or_else(|| Error::Missing { interface: host.name.clone() })?;
        let port = TaskPort { ifindex: host.index, host_mac };

        // The program before the interface is up: no packet passes by it. Another release's goes on
        // with that release's flows until all change over.
        if !(held && self.changing_over) {
            let program = program_on(link.vni);
            self.links.lock().put_tc(program, &task_link(&name), &host)?;
        }
        self.links.lock().lead_to_names(netns)?;
        if held {
            self.drop_endpoints_of(host.index, Some(link.mac), &mut Ended::default())?;
        }
        self.net.set_up(host.index).await.map_err(failed(&name, "set the link up"))?;
        let address6 = configure(&inside, link, host_mac, self.mtus(link)).await?;
        let endpoint = Endpoint {
            address: address_bytes(link.address),
            ifindex: host.index,
            gateway: host_mac,
            vni: link.vni,
            prefix: address6.map(prefix).unwrap_or_default(),
            flags: if link.egress { EGRESS } else { 0 },
            ..Endpoint::default()
        };
        self.tables.put_published(link.mac, &link.published)?;
        // Only backends are connected to; and a task runs without figures rather than not at all.
        if link.backend != 0
            && let Err(error) = self.tables.count_connections(&endpoint, !held)
        {
            warn!(%error, task.id = %link.task_id, "the task's connections are not counted");
        }
        self.tables.put_endpoint(link.mac, endpoint.with_backend(link.backend))?;
        info!(
            task.id = %link.task_id, interface = %name, address = %link.address, vni = link.vni,
            "task attached"
        );
        Ok(port)
    }

    pub(crate) async fn detach_task(&mut self, task_id: &str, kept: &[u8]) -> Result<(), Error> {
        let kept: Vec<_> = kept.iter().map(|it| self.options.veth_name(task_id, *it)).collect();
        let all = self.net.interfaces().await?;
        let own = all.iter().filter(|it| self.options.is_of_task(task_id, &it.name, &it.alias));
        let own: Vec<Interface> = own.filter(|it| !kept.contains(&it.name)).cloned().collect();
        let mut ended = Ended::default();
        if own.is_empty() {
            self.drop_forwarder(task_id, &mut ended)?;
        }
        for host in own {
            self.drop_endpoints_of(host.index, None, &mut ended)?;
            self.net.remove(host.index).await?;
            self.pins.remove_links(&task_link(&host.name), &[])?;
        }
        // After the interfaces: no packet makes a new one then.
        self.drop_flows_of(ended)?;
        // Also where the interfaces went with the task's namespace.
        self.sweep_endpoints().await
    }

    /// The task's veth if it is there and right; one that is ours and wrong is removed.
    async fn held_veth(
        &mut self,
        name: &str,
        link: &TaskLink,
        inside: &Net,
    ) -> Result<Option<Interface>, Error> {
        let Some(host) = self.net.by_name(name).await? else { return Ok(None) };
        let alias = self.options.alias(&link.task_id, link.interface);
        if !host.alias.is_empty() && host.alias != alias {
            return Err(Error::Taken { interface: name.into(), alias: host.alias });
        }
        let task = inside.by_name(&task_interface(link)).await?;
        let right = task.is_some_and(|task| {
            host.alias == alias
                && task.mac == Some(link.mac)
                && task.peer == Some(host.index)
                && host.peer == Some(task.index)
        });
        if right {
            return Ok(Some(host));
        }
        self.drop_endpoints_of(host.index, None, &mut Ended::default())?;
        self.net.remove(host.index).await?;
        Ok(None)
    }

    /// What a task answers to clients must also fit the uplink that leads to them.
    pub(crate) fn carried_mtu(&self, link: &TaskLink) -> u32 {
        if link.vni == 0 { self.uplinks.least_mtu() } else { self.uplinks.mtu() }
    }

    pub(crate) fn mtus(&self, link: &TaskLink) -> Mtus {
        let carried = self.carried_mtu(link);
        let paths = self.wanted.as_ref().and_then(|plan| plan.encryption.task_paths());
        Mtus::of(link, carried, self.options.data_path_addr.is_ipv4(), paths)
    }

    async fn add_veth(
        &self,
        name: &str,
        link: &TaskLink,
        netns: BorrowedFd<'_>,
    ) -> Result<Interface, Error> {
        let mtu = self.mtus(link).host;
        let task = TaskSide { netns, name: &task_interface(link), mac: link.mac };
        self.net.add_veth(name, mtu, &task).await.map_err(failed(name, "create it"))?;
        let missing = || Error::Missing { interface: name.into() };
        let host = self.net.by_name(name).await?.ok_or_else(missing)?;
        let alias = self.options.alias(&link.task_id, link.interface);
        self.net.set_alias(host.index, &alias).await.map_err(failed(name, "set its alias"))?;
        if let Err(error) = self.net.no_own_address(host.index).await {
            warn!(%error, interface = name, "failed to disable IPv6 address generation on the host veth");
        }
        Ok(host)
    }

    /// * `ended` - gets what the interface stood for.
    fn drop_endpoints_of(
        &mut self,
        ifindex: u32,
        but: Option<Mac>,
        ended: &mut Ended,
    ) -> Result<(), Error> {
        for (mac, endpoint) in self.tables.endpoints() {
            if endpoint.ifindex == ifindex && Some(mac) != but {
                self.tables.drop_endpoint(mac)?;
                ended.add(mac, &endpoint);
            }
        }
        Ok(())
    }

    /// Forgets what ended tasks' clients addressed: the next task of such an address may belong to
    /// another service, and its packets to those clients would leave under the old one's port. So
    /// it is with what the tasks themselves asked of external networks.
    fn drop_flows_of(&mut self, mut ended: Ended) -> Result<(), Error> {
        for (mac, endpoint) in self.tables.endpoints() {
            ended.clients.remove(&(endpoint.vni, endpoint.address));
            ended.leavers.remove(&mac);
        }
        let (mut clients, mut outside) = (0, 0);
        if !ended.clients.is_empty() {
            clients = self.tables.drop_flows(&ended.clients)?;
        }
        if !ended.leavers.is_empty() {
            outside = self.tables.drop_snat(&ended.leavers)?;
        }
        if clients + outside > 0 {
            debug!(clients, outside, "removed the flows of terminated tasks");
        }
        Ok(())
    }

    /// Removes what refers to interfaces of tasks that are gone.
    pub(crate) async fn sweep_endpoints(&mut self) -> Result<(), Error> {
        let ours = self.task_interfaces().await?;
        let mut ended = Ended::default();
        for (mac, endpoint) in self.tables.endpoints() {
            let is_there = match endpoint.ifindex {
                FORWARDER => self.is_forwarder(mac, &endpoint),
                index => ours.iter().any(|interface| interface.index == index),
            };
            if !is_there {
                self.tables.drop_endpoint(mac)?;
                ended.add(mac, &endpoint);
            }
        }
        self.drop_flows_of(ended)?;
        self.links.lock().sweep_tasks(&ours)
    }

    /// Takes the tasks over that another release attached, as they still are: whoever attached them
    /// may ask for them only after the first plan.
    pub(crate) fn adopt_endpoints(&mut self, tasks: &[Interface]) {
        let known = |endpoint: &Endpoint| {
            endpoint.ifindex == FORWARDER
                || tasks.iter().any(|interface| {
                    interface.index == endpoint.ifindex && interface.mac == Some(endpoint.gateway)
                })
        };
        match self.tables.adopt_endpoints(&self.pins.old_maps(), known) {
            Ok(tasks) => debug!(tasks, "adopted tasks of another release"),
            Err(error) => {
                warn!(%error, "failed to adopt the previous release's endpoints; tasks will be reattached");
            }
        }
    }

    /// The host's sides of all tasks' veths.
    pub(crate) async fn task_interfaces(&self) -> Result<Vec<Interface>, Error> {
        let known = self.tables.endpoints().into_values().map(|endpoint| endpoint.ifindex);
        let known = known.filter(|index| *index != FORWARDER);
        let mut all = completed(&self.net, self.net.interfaces().await?, known.collect()).await?;
        all.retain(|interface| self.options.is_alias(&interface.alias));
        Ok(all)
    }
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
    link: &TaskLink,
    gateway_mac: Mac,
    mtus: Mtus,
) -> Result<Option<Ipv6Addr>, Error> {
    let missing = |interface: &str| Error::Missing { interface: interface.into() };
    let lo = inside.by_name(LOOPBACK).await?.ok_or_else(|| missing(LOOPBACK))?;
    inside.set_up(lo.index).await.map_err(failed(LOOPBACK, "set the link up"))?;
    let name = &task_interface(link);
    let eth = inside.by_name(name).await?.ok_or_else(|| missing(name))?;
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
