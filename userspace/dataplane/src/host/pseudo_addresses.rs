//! The addresses at which a task's server sees the clients of the other IP family.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use shoal_datapath::steering::{nat64, redirect};

/// The key of pseudo addresses. The boot ID is random, unknown to clients, and outlasts any task.
pub(crate) static SECRET: LazyLock<Option<u64>> = LazyLock::new(|| {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.replace('-', "");
    u64::from_str_radix(boot_id.get(16..32)?, 16).ok()
});

/// Returns the address at which a server of the other IP family sees a client.
pub(crate) fn translated(client: IpAddr) -> Option<IpAddr> {
    Some(match client {
        IpAddr::V4(it) => Ipv6Addr::from(redirect::embedded(it.into())).into(),
        IpAddr::V6(it) => Ipv4Addr::from(nat64::pseudo_address(&it.octets(), (*SECRET)?)).into(),
    })
}
