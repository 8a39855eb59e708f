//! Follows the host's address when it changes while the daemon runs.
//!
//! Manager, agent and data plane start again at the new address, as they would with the daemon.
//! Tasks and flows stay.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use shoal_client::error::sentence;
use shoal_loops::End;

use super::Cluster;
use crate::daemon::state::{Phase, Record};
use crate::daemon::{advertise, interfaces};

/// Between two looks at the addresses. A new one must be there in two of them, so that a lease that
/// is renewed moves nothing.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Runs as long as the daemon.
    pub async fn follow_address(self) -> End {
        let (mut candidate, mut interface) = (None, None);
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let Ok(_changing) = self.0.changing.try_lock() else { continue };
            let seen = self.look();
            let record = seen.record.filter(|it| it.phase == Phase::Active && seen.agent.is_some());
            let Some(record) = record else {
                (candidate, interface) = (None, None);
                continue;
            };
            if interface.is_none() {
                interface = interface_of(&record);
            }
            let moved = Some(record).filter(may_have_moved).and_then(|record| {
                // Never to another interface: a VPN's address stays while a lease is lost.
                let advertise_interface =
                    interface.clone().or_else(|| record.advertise_interface.clone());
                let new = self.addressed(Record { advertise_interface, ..record.clone() }).ok()?;
                (places(&new) != places(&record)).then_some((record, places(&new)))
            });
            let before = std::mem::replace(&mut candidate, moved.clone());
            if let Some((record, _)) = moved.filter(|_| before == candidate) {
                let advertise_interface = interface.take().or(record.advertise_interface);
                let (record, vault) =
                    (Record { advertise_interface, ..record }, self.vault().await);
                self.stop().await;
                if let Err(error) = self.go_on(record, vault).await {
                    return End::Failed(sentence(
                        &error.context("failed to change the node's IP address"),
                    ));
                }
            }
        }
    }
}

/// The interface that has the advertised address.
fn interface_of(record: &Record) -> Option<String> {
    let [(advertised, private), _] = places(record);
    let address = private.or(advertised)?;
    let own = advertise::addresses().ok()?.into_iter().find(|it| it.address == address);
    own.map(|it| it.interface)
}

/// The advertised and the data-path address, each with the private one behind it.
fn places(record: &Record) -> [(Option<IpAddr>, Option<IpAddr>); 2] {
    let advertised = record.advertise_addr.parse().ok().map(|addr: SocketAddr| addr.ip());
    [
        (advertised, record.advertise_private),
        (Some(record.data_path_addr), record.data_path_private),
    ]
}

/// Whether the host has lost an address of the membership, or has got one that it was behind.
fn may_have_moved(record: &Record) -> bool {
    let Ok(addresses) = interfaces::addresses() else { return false };
    let has = |address: Option<IpAddr>| address.is_some_and(|it| addresses.contains_key(&it));
    places(record).into_iter().any(|(known, private)| match private {
        None => !has(known),
        private => !has(private) || has(known),
    })
}
