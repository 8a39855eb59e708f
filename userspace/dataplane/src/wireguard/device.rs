//! One WireGuard interface: its creation, its key, its port and its MTU.
//!
//! Its alias names the key's generation and is written last, so a daemon that is killed midway
//! leaves a device that the next one finishes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

use parking_lot::Mutex;
use shoal_datapath::abi::programs::DECRYPTED_TC;
use shoal_routing::encryption::Device;
use tracing::{debug, info};

use super::config::{Change, Held};
use crate::attach::links::Links;
use crate::error::Error;
use crate::host::net::{Interface, Net, failed};
use crate::options::Options;

/// What devices are made with.
#[derive(Clone, Copy)]
pub(super) struct Host<'a> {
    pub(super) net: &'a Net,
    pub(super) options: &'a Options,
    pub(super) links: &'a Mutex<Links>,
}

impl Host<'_> {
    /// Makes a device what the plan says, but for its peers.
    pub(super) async fn ensure(
        self,
        wanted: &Device,
        mtu: u32,
    ) -> Result<(Interface, Held), Error> {
        let (net, driver) = (self.net, &self.options.wireguard);
        let name = &self.options.wireguard_name(wanted.generation);
        let missing = || Error::Missing { interface: name.clone() };
        let mut held = match net.by_name(name).await? {
            Some(_) => driver.get(name).await?,
            None => None,
        };
        if held.is_none() {
            self.remove(wanted.generation % 2).await?;
        }
        if held.as_ref().is_none_or(|held| held.port != wanted.port) {
            check_port(wanted.port)?;
        }
        if held.is_none() {
            driver.create(net, name).await?;
        }
        let device = net.by_name(name).await?.ok_or_else(missing)?;
        if device.mtu != mtu {
            net.set_mtu(device.index, mtu).await.map_err(failed(name, "set its MTU"))?;
        }
        let alias = alias(wanted);
        let is_right = |held: &Held| held.port == wanted.port && held.public_key.is_some();
        if device.alias != alias || !held.as_ref().is_some_and(is_right) {
            // In place: a new `wireguard-go` would find its port still taken by the old one.
            attach(self.links, wanted.generation % 2, &device)?;
            if let Err(error) = net.no_own_address(device.index).await {
                debug!(%error, interface = name, "failed to disable IPv6 address generation");
            }
            let identity = Some((rand::random::<[u8; 32]>().into(), wanted.port));
            driver.set(name, Change { identity, ..Change::default() }).await?;
            net.set_alias(device.index, &alias).await.map_err(failed(name, "set its alias"))?;
            held = driver.get(name).await?;
            info!(interface = name, port = wanted.port, "WireGuard key installed");
        }
        if !device.up {
            net.set_up(device.index).await.map_err(failed(name, "set the link up"))?;
        }
        Ok((device, held.ok_or_else(missing)?))
    }

    /// Deletes a slot's device, and with it its key.
    pub(super) async fn remove(self, slot: u32) -> Result<(), Error> {
        let Some(device) = self.net.by_name(&self.options.wireguard_name(slot)).await? else {
            return Ok(());
        };
        self.net.remove(device.index).await?;
        info!(interface = device.name, "WireGuard device removed");
        self.links.lock().forget(&link_name(slot))
    }
}

/// The alias of a device that has its key.
pub(super) fn alias(device: &Device) -> String {
    format!("key generation {}", device.generation)
}

/// `wireguard-go` would only log that it cannot listen.
fn check_port(port: u16) -> Result<(), Error> {
    let is_taken = |bound: io::Result<UdpSocket>| {
        bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
    };
    match is_taken(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)))
        || is_taken(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)))
    {
        true => Err(Error::WireguardPort { port }),
        false => Ok(()),
    }
}

pub(super) fn attach(links: &Mutex<Links>, slot: u32, device: &Interface) -> Result<bool, Error> {
    links.lock().attach_tc(DECRYPTED_TC, &link_name(slot), device)
}

/// Name of a device's pinned link, without the interface's index.
pub(super) fn link_name(slot: u32) -> String {
    format!("wireguard{slot}-tc")
}
