//! The ports of each way, and the configurations of nftables and HAProxy.

use std::net::{IpAddr, SocketAddr};

use anyhow::Result;
use shoal_tests::lab::Lab;
use shoal_tests::lab::plain::TASK_ADDR;

/// Where the responder listens, one for each way: a proxy and address translation both come from
/// the ingress host's address, and a connection that is not forgotten yet at the task would refuse
/// the other way's next one of the same port for two ticks.
pub const WEB: u16 = 80;
pub const WEB_NFTABLES: u16 = 81;
pub const WEB_HAPROXY: u16 = 82;
pub const BULK: u16 = 5201;
/// Where the server of exchanges listens.
pub const EXCHANGE: u16 = 5202;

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

/// Published ports of one way.
pub struct Ports {
    pub web: u16,
    pub bulk: u16,
    pub exchange: u16,
}

impl Ports {
    pub const DIRECT: Self = Self { web: WEB, bulk: BULK, exchange: EXCHANGE };
    pub const SHOAL: Self = Self { web: 8080, bulk: 8201, exchange: 8202 };
    pub const NFTABLES: Self = Self { web: 9001, bulk: 9201, exchange: 9301 };
    pub const HAPROXY: Self = Self { web: 9002, bulk: 9202, exchange: 9302 };

    pub fn at(&self, address: impl Into<IpAddr>) -> Target {
        let address = address.into();
        Target {
            web: SocketAddr::new(address, self.web),
            bulk: SocketAddr::new(address, self.bulk),
            exchange: SocketAddr::new(address, self.exchange),
        }
    }
}

/// Makes a host translate [`Ports::NFTABLES`] to the plain task.
pub fn add_nftables(lab: &Lab, host: &str) -> Result<()> {
    lab.run(host, &["nft", &nft_rules()]).map(drop)
}

pub fn remove_nftables(lab: &Lab, host: &str) -> Result<()> {
    lab.run(host, &["nft", "delete table ip bench"]).map(drop)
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

/// Proxies [`Ports::HAPROXY`] to the plain task.
pub fn haproxy_config() -> String {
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
