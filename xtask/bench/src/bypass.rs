//! The tunnel bypass of a two-node cluster: waits for it, turns it off, and reads counters.
//!
//! A release without the bypass can be measured too: there is nothing to wait for.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use shoal_tests::lab::{Lab, wait_for};

/// The counter of packets that left by the bypass.
pub const SENT: &str = "bypass_sent";
const FLAG: &str = "--tunnel-bypass";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until each node uses the bypass toward the other.
pub fn wait_until_open(lab: &Lab, hosts: [&str; 2]) -> Result<()> {
    if is_supported(lab, hosts[0])? { wait(lab, hosts, true) } else { Ok(()) }
}

/// Turns it off, and waits until neither node uses it.
pub fn turn_off(lab: &Lab, hosts: [&str; 2]) -> Result<()> {
    if is_supported(lab, hosts[0])? {
        lab.shoal(hosts[0], &["update", FLAG, "off"])?;
    }
    wait(lab, hosts, false)
}

/// The sum of a packet counter over both nodes.
pub fn counted(lab: &Lab, hosts: [&str; 2], counter: &str) -> Result<u64> {
    let of = |host| Ok(info(lab, host)?["Counters"][counter]["Packets"].as_u64().unwrap_or(0));
    hosts.into_iter().map(of).sum()
}

fn is_supported(lab: &Lab, host: &str) -> Result<bool> {
    Ok(lab.shoal(host, &["update", "--help"])?.contains(FLAG))
}

fn wait(lab: &Lab, hosts: [&str; 2], is_open: bool) -> Result<()> {
    let change = if is_open { "open" } else { "close" };
    hosts.into_iter().try_for_each(|host| {
        wait_for(&format!("the tunnel bypass of {host} to {change}"), TIMEOUT, || {
            let bypass = &info(lab, host)?["TunnelBypass"];
            ensure!((bypass["Peers"][0]["Form"] == "tagged") == is_open, "it is {bypass}");
            Ok(())
        })
    })
}

fn info(lab: &Lab, host: &str) -> Result<Value> {
    lab.shoal_json(host, &["info", "--format", "json"])?.pop().context("`info` printed nothing")
}
