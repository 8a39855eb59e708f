//! The addresses of a new membership, and of an old one on a machine whose addresses changed.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context as _;
use shoal_api::NodeAvailability;
use shoal_config::{Advertise, IpOrInterface};
use tracing::{info, warn};

use super::Cluster;
use crate::daemon::advertise::{self, Hint};
use crate::daemon::state::{Availability, FORMAT, Phase, Record, Role, Token};

/// Ports that VXLAN may use.
const DATA_PATH_PORTS: std::ops::RangeInclusive<u32> = 1024..=49_151;

/// What `shoal init` or `shoal join` says about this node; what is empty comes from the daemon's
/// configuration.
#[derive(Clone, Debug, Default)]
pub struct AddressRequest {
    /// Address or interface, and maybe a port.
    pub advertise_addr: String,
    /// `IP:PORT`.
    pub listen_addr: String,
    /// Address or interface.
    pub data_path_addr: String,
    /// 0 means the configured one.
    pub data_path_port: u32,
    /// Whether tasks may run here.
    pub availability: Availability,
    /// Where the managers are that the node is to join.
    pub managers: Vec<SocketAddr>,
    /// The address to take if none is named, in the place of the best one.
    pub preferred: Option<IpAddr>,
}

/// What the wire says, in ours.
pub fn availability(wanted: i32) -> anyhow::Result<Availability> {
    match NodeAvailability::try_from(wanted) {
        Ok(NodeAvailability::Active) => Ok(Availability::Active),
        Ok(NodeAvailability::Pause) => Ok(Availability::Pause),
        Ok(NodeAvailability::Drain) => Ok(Availability::Drain),
        Err(_) => anyhow::bail!("invalid Availability: \"{wanted}\""),
    }
}

/// What we say, on the wire.
pub fn on_the_wire(availability: Availability) -> NodeAvailability {
    match availability {
        Availability::Active => NodeAvailability::Active,
        Availability::Pause => NodeAvailability::Pause,
        Availability::Drain => NodeAvailability::Drain,
    }
}

impl Cluster {
    /// A new membership with the addresses that this machine has.
    pub(super) fn record(
        &self,
        phase: Phase,
        role: Role,
        wishes: &AddressRequest,
    ) -> anyhow::Result<Record> {
        let config = &self.0.config;
        let record = Record {
            format: FORMAT,
            phase,
            node_id: String::new(),
            role,
            listen_addr: config.listen_addr,
            listen_wish: wishes.listen_addr.clone(),
            advertise_addr: wishes
                .preferred
                .map(|ip| SocketAddr::new(ip, 0).to_string())
                .unwrap_or_default(),
            advertise_wish: wishes.advertise_addr.clone(),
            advertise_interface: None,
            advertise_private: None,
            data_path_addr: config.listen_addr.ip(),
            data_path_private: None,
            data_path_wish: wishes.data_path_addr.clone(),
            data_path_port: self.data_path_port(wishes)?,
            availability: wishes.availability,
            cluster_id: String::new(),
            raft_id: 0,
            managers: wishes.managers.iter().map(ToString::to_string).collect(),
            heard: Vec::new(),
            token: Token::default(),
        };
        self.addressed(record)
    }

    /// The port that is wished for, else the configured one.
    pub(super) fn data_path_port(&self, wishes: &AddressRequest) -> anyhow::Result<u16> {
        match wishes.data_path_port {
            0 => Ok(self.0.config.data_path_port),
            port => {
                u16::try_from(port).ok().filter(|_| DATA_PATH_PORTS.contains(&port)).with_context(
                    || format!("Datapath port number is not in valid range (1024-49151) : {port}"),
                )
            }
        }
    }

    /// The membership with the addresses that it has on this machine now.
    ///
    /// # Errors
    /// None can be chosen, or a wish names one that is not this machine's.
    pub(super) fn addressed(&self, record: Record) -> anyhow::Result<Record> {
        let config = &self.0.config;
        let addresses = advertise::addresses()?;
        let mut listen_addr = match parsed::<Advertise>(&record.listen_wish, "ListenAddr")? {
            None => config.listen_addr,
            Some(wanted) => advertise::listen(&wanted, config.listen_addr.port(), &addresses)?,
        };
        let wanted = parsed::<Advertise>(&record.advertise_wish, "advertise address")?;
        let wanted = wanted.as_ref().or(config.advertise_addr.as_ref());
        let managers = record.managers.iter().filter_map(|addr| addr.parse().ok());
        let sources: Vec<_> = managers.filter_map(advertise::source_towards).collect();
        let hint = match record.advertise_addr.parse::<SocketAddr>() {
            Ok(had) => Hint::Member(had.ip(), record.advertise_interface.as_deref()),
            Err(_none_yet) => Hint::New(&sources),
        };
        let advertised = advertise::advertise(wanted, listen_addr, hint, &addresses)?;
        let advertise_interface = advertise::interface_among_several(advertised.ip(), &addresses);
        let data_path = parsed::<IpOrInterface>(&record.data_path_wish, "data path address")?;
        let data_path = data_path.as_ref().or(config.data_path_addr.as_ref());
        let data_path_addr = advertise::data_path(data_path, advertised, &addresses)?;
        let had = match hint {
            Hint::Member(had, _) => [Some(had), Some(record.data_path_addr)],
            Hint::New(_) => [None; 2],
        };
        let is_named = |wish: Option<&IpOrInterface>| matches!(wish, Some(IpOrInterface::Ip(_)));
        let private = |new: IpAddr, had: Option<IpAddr>, was_behind_nat: bool, is_named: bool| {
            if let Some(had) = had.filter(|_| !is_named) {
                anyhow::ensure!(
                    !advertise::is_premature(had, new, &addresses),
                    "{had} is not configured yet, and {new} cannot replace it"
                );
            }
            // An address that the host had itself is not public now: its interface is late.
            let may_be_public = is_named && (was_behind_nat || had != Some(new));
            let source = match listen_addr.ip() {
                own if !own.is_unspecified() && own.is_ipv4() == new.is_ipv4() => Some(own),
                _ => advertise::source_towards(SocketAddr::new(new, advertised.port())),
            };
            Ok(advertise::behind_nat(new, source.filter(|_| may_be_public), &addresses)?)
        };
        let host = wanted.map(|wanted| &wanted.host);
        let advertise_private =
            private(advertised.ip(), had[0], record.advertise_private.is_some(), is_named(host))?;
        let was_behind_nat = record.data_path_private.is_some();
        let data_path_private =
            private(data_path_addr, had[1], was_behind_nat, is_named(data_path.or(host)))?;
        if advertised.is_ipv6() && listen_addr.ip() == Ipv4Addr::UNSPECIFIED {
            listen_addr.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
        Ok(Record {
            listen_addr,
            advertise_addr: advertised.to_string(),
            advertise_interface,
            advertise_private,
            data_path_addr,
            data_path_private,
            ..record
        })
    }

    /// The membership of a daemon that starts again: its machine may have other addresses by now.
    pub(super) fn readdressed(&self, record: Record) -> anyhow::Result<Record> {
        match self.addressed(record.clone()) {
            Ok(new) if new == record => Ok(record),
            Ok(new) => {
                let (before, now) = (&record.advertise_addr, &new.advertise_addr);
                if before != now {
                    info!(before, now, "host IP address changed");
                }
                self.save(&new)?;
                Ok(new)
            }
            // They may come back; the others know this node by them.
            Err(error) => {
                warn!(%error, address = record.advertise_addr, "keeping the previous IP address");
                Ok(record)
            }
        }
    }
}

fn parsed<T: std::str::FromStr<Err = String>>(text: &str, what: &str) -> anyhow::Result<Option<T>> {
    if text.is_empty() {
        return Ok(None);
    }
    let parsed = text.parse().map_err(|error| anyhow::anyhow!("invalid {what} {text:?}: {error}"));
    parsed.map(Some)
}
