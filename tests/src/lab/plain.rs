//! Tasks without Shoal, for comparisons: one behind a host that routes to it, and two on a bridged
//! VXLAN as Docker's overlay networks are.
//!
//! The way of the first one's packets is the one a Shoal task has: client, ingress host, backend
//! host, task, and back through the ingress host. One lab has at most one of each.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};

use super::netns::{add_netns, ip_batch};
use super::{CLIENT, CLIENT_ADDR, Lab};

/// Name of the task's namespace among the hosts.
pub const TASK: &str = "task";
/// Names of the bridged tasks' namespaces.
pub const BRIDGED: [&str; 2] = ["left", "right"];
/// The task's address.
pub const TASK_ADDR: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 2);

impl Lab {
    /// Puts a plain task behind `backend`, reached by routing through `ingress`.
    ///
    /// # Errors
    /// The lab is not up or has one already.
    pub fn add_plain_task(&self, ingress: &str, backend: &str) -> Result<()> {
        let netns = self.netns_name(TASK);
        add_netns(&netns)?;
        self.inside(backend, || {
            ip_batch(&format!(
                "link add plain0 mtu 1500 type veth peer name eth0 mtu 1500 netns {netns}\n\
                 addr add 10.99.0.1/24 dev plain0\n\
                 link set plain0 up\n\
                 route add {CLIENT_ADDR}/32 via {}\n",
                self.addr(ingress)
            ))
        })??;
        self.inside(TASK, || {
            ip_batch(&format!(
                "link set lo up\n\
                 addr add {TASK_ADDR}/24 dev eth0\n\
                 link set eth0 up\n\
                 route add default via 10.99.0.1\n"
            ))
        })??;
        let subnet = "10.99.0.0/24";
        for (host, via) in [(ingress, backend), (CLIENT, ingress)] {
            let route = format!("route add {subnet} via {}\n", self.addr(via));
            self.inside(host, || ip_batch(&route))??;
        }
        for host in [ingress, backend] {
            // In and out by one interface is the point here, so nobody should be redirected.
            let settings = [
                ("net/ipv4/ip_forward", "1"),
                ("net/ipv4/conf/all/send_redirects", "0"),
                ("net/ipv4/conf/eth0/send_redirects", "0"),
            ];
            self.inside(host, || settings.iter().try_for_each(|(key, value)| set(key, value)))??;
        }
        Ok(())
    }

    /// Routes the plain task's packets between its two hosts through `wireguard-go`.
    ///
    /// # Errors
    /// There is no such task, or a tool is missing.
    pub fn encrypt_plain_task(&self, ingress: &str, backend: &str) -> Result<()> {
        self.connect_by_wireguard(&[ingress, backend].map(String::from), 1_440, |_| {
            "0.0.0.0/0".into()
        })?;
        self.sh(ingress, "ip route replace 10.99.0.0/24 dev wg0")?;
        self.sh(backend, &format!("ip route replace {CLIENT_ADDR}/32 dev wg0"))?;
        self.inside(TASK, || ip_batch("link set eth0 mtu 1440\n"))?
    }

    /// Puts a task on each of two hosts, on a bridge that the kernel's VXLAN connects with the
    /// other's. Gives their names among the hosts, and their addresses.
    ///
    /// # Errors
    /// The lab is not up or has them already.
    pub fn add_bridged_tasks(&self, hosts: [&str; 2]) -> Result<[(&'static str, Ipv4Addr); 2]> {
        let [left, right] = BRIDGED;
        let tasks = [(left, [10, 98, 0, 1].into()), (right, [10, 98, 0, 2].into())];
        for (index, (task, address)) in tasks.into_iter().enumerate() {
            let (host, other) = (hosts[index], hosts[1 - index]);
            let netns = self.netns_name(task);
            add_netns(&netns)?;
            let (local, remote) = (self.addr(host), self.addr(other));
            self.inside(host, || {
                ip_batch(&format!(
                    "link add br0 mtu 1450 type bridge\n\
                     link add vx0 mtu 1450 type vxlan id 42 dstport 4789 \
                     local {local} remote {remote} dev eth0\n\
                     link add port0 mtu 1450 type veth peer name eth0 mtu 1450 netns {netns}\n\
                     link set vx0 master br0\n\
                     link set port0 master br0\n\
                     link set vx0 up\n\
                     link set port0 up\n\
                     link set br0 up\n"
                ))
            })??;
            self.inside(task, || {
                ip_batch(&format!(
                    "link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n"
                ))
            })??;
        }
        Ok(tasks)
    }

    /// Sets a sysctl of a host's namespace, as `net/ipv4/ip_forward`.
    ///
    /// # Errors
    /// There is none of this name, or the value is refused.
    pub fn set_sysctl(&self, host: &str, key: &str, value: &str) -> Result<()> {
        self.inside(host, || set(key, value))?
    }
}

fn set(key: &str, value: &str) -> Result<()> {
    fs::write(format!("/proc/sys/{key}"), value).with_context(|| format!("cannot set {key}"))
}
