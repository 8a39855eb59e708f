//! Frees the flow table's entries of connections that their tasks no longer have.
//!
//! Nothing evicts an open connection. But one that times out inside its task ends without a packet,
//! so such entries would fill the table. Only the task's own sockets tell them from idle ones.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use shoal_loops::End;
use shoal_routing::meter::{FlowKey, Meter, TaskKey};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::source::Source;
use super::tasks::MeasuredTasks;
use crate::host::sock_diag::SockDiag;

const INTERVAL: Duration = Duration::from_secs(5);
/// A large table is swept for this fraction of the time at most.
const SHARE: u32 = 20;

/// The percentages from which new connections avoid this node, and below which they return.
const FULL: [u64; 2] = [95, 85];

/// Sweeps the table until the agent ends.
pub(crate) async fn sweep_flows(tasks: MeasuredTasks) -> End {
    let Some(meter) = tasks.meter.clone() else { return std::future::pending().await };
    loop {
        let (began, tasks, meter) = (Instant::now(), tasks.clone(), Arc::clone(&meter));
        let _ = spawn_blocking(move || sweep(&tasks, meter.as_ref())).await;
        sleep(INTERVAL.max(began.elapsed() * SHARE)).await;
    }
}

fn sweep(tasks: &MeasuredTasks, meter: &dyn Meter) {
    // A table with room asks about no flow, and then no namespace is entered.
    let sockets = OnceCell::new();
    let open = || {
        let sources: Vec<Arc<Source>> =
            tasks.lock().running.values().filter_map(|task| task.source.clone()).collect();
        let mut sockets = BTreeMap::new();
        for (source, socket) in sources.iter().filter_map(|it| Some((it, it.sockets()?))) {
            let socket = Arc::new((socket, source.steered_to()));
            sockets.extend(source.keys.iter().map(|key| (*key, Arc::clone(&socket))));
        }
        sockets
    };
    let used = meter.sweep_flows(&|flow: &FlowKey| {
        let socket = sockets.get_or_init(open).get(&TaskKey::of(flow));
        socket.is_some_and(|it| is_abandoned(flow, &it.0, &it.1, meter).unwrap_or(false))
    });
    tasks.is_table_full.send_if_modified(|is_full| {
        let was_full = *is_full;
        *is_full = used >= Some(FULL[usize::from(was_full)]);
        *is_full != was_full
    });
}

/// Whether a flow's server still listens, and has no connection for it.
///
/// * `addresses` - those to which steering may have led the flow.
fn is_abandoned(
    flow: &FlowKey,
    sockets: &SockDiag,
    addresses: &[IpAddr],
    meter: &dyn Meter,
) -> io::Result<bool> {
    let [own, client] = [flow.task, flow.client].map(|it| Ipv6Addr::from(it).to_canonical());
    let mut has_listener = false;
    for own in [own].into_iter().chain(addresses.iter().copied().filter(|it| *it != own)) {
        let seen =
            if own.is_ipv4() == client.is_ipv4() { Some(client) } else { meter.translated(client) };
        let Some(seen) = seen else { continue };
        let client = (seen, u16::from_be(flow.client_port)).into();
        match sockets.is_listener((own, u16::from_be(flow.task_port)).into(), Some(client))? {
            Some(false) => return Ok(false),
            found => has_listener |= found.is_some(),
        }
    }
    Ok(has_listener)
}
