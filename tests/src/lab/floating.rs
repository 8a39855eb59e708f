//! The lab's floating IPs, and who has them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Result, bail};

use super::Lab;

/// Addresses on the LAN that no host has.
pub const FLOATING: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(10, 88, 0, 80)),
    IpAddr::V6(Ipv6Addr::new(0xfd88, 0, 0, 0, 0, 0, 0, 0x80)),
];

impl Lab {
    /// The nodes that have an IP on an interface, as their kernels say.
    ///
    /// # Errors
    /// The lab is not up.
    pub fn holders(&self, ip: IpAddr) -> Result<Vec<String>> {
        let mut holders = Vec::new();
        for host in self.nodes() {
            if !self.sh(&host, &format!("ip -oneline address show to {ip}"))?.is_empty() {
                holders.push(host);
            }
        }
        Ok(holders)
    }

    /// The only one.
    ///
    /// # Errors
    /// There are none or several.
    pub fn holder(&self, ip: IpAddr) -> Result<String> {
        match <[String; 1]>::try_from(self.holders(ip)?) {
            Ok([holder]) => Ok(holder),
            Err(holders) => bail!("{holders:?} have {ip}"),
        }
    }
}
