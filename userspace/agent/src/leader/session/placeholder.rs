//! A session that only sends heartbeats, while the daemon is not ready for a real one.
//!
//! After an upgrade, the kernel takes seconds to verify the new programs. A leader of an older
//! release would replace the node's tasks meanwhile.

use std::convert::Infallible;
use std::fs::File;
use std::time::Duration;

use futures::future::BoxFuture;
use shoal_api::{HeartbeatRequest, SessionRequest};
use shoal_transport::Credentials;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::call::{Ended, answer, open, refused};
use super::heartbeat::every;
use crate::config::Config;
use crate::host::layout::{MANAGERS, STARTING};
use crate::leader::dial::connect_any;
use crate::leader::managers::Managers;

/// Before each try. A start that reuses its programs is over before the first one.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How long a start may take. A node must not look ready for ever while it starts no task.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Keeps the node ready until it is dropped. The managers learn only that the node's tasks may
/// have ended, and its assignments are ignored.
///
/// Does nothing if the last start failed after this call: a daemon in a crash loop is not ready.
pub fn hold_session(config: &Config) -> BoxFuture<'static, ()> {
    let request = SessionRequest {
        node_id: config.node_id.clone(),
        instance: config.instance.clone(),
        members_unchecked: true,
        ..SessionRequest::default()
    };
    let marker = config.state_dir.join(STARTING);
    let managers = Managers::open(config.state_dir.join(MANAGERS), config.managers.clone());
    let (credentials, own) = (config.credentials.clone(), config.addr.clone());
    let is_first = File::create_new(marker).is_ok();
    Box::pin(async move {
        if is_first && let Ok(managers) = managers {
            let _ = timeout(START_TIMEOUT, keep(&credentials, managers, &own, request)).await;
        }
    })
}

/// * `own` - this node's address, which followers name until they have elected another leader. Its
///   port is bound but not served yet, so a handshake there would only time out.
async fn keep(
    credentials: &Credentials,
    mut managers: Managers,
    own: &str,
    request: SessionRequest,
) {
    loop {
        sleep(RETRY_INTERVAL).await;
        for _ in 0..2 {
            let mut addrs = managers.next(&[]);
            addrs.retain(|addr| addr != own);
            let Some((_, Ok(channel))) = connect_any(credentials, addrs).await else { break };
            let Err(Ended::Redirected(leader)) = hold(channel, request.clone()).await else {
                break;
            };
            managers.prefer(leader);
        }
    }
}

async fn hold(channel: Channel, request: SessionRequest) -> Result<Infallible, Ended> {
    let (mut client, start, mut stream) = open(channel, request).await?;
    let mut ticks = every(start.heartbeat_period_ns);
    let heartbeat = HeartbeatRequest {
        session_id: start.session_id,
        members_unchecked: true,
        ..Default::default()
    };
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(answer(client.heartbeat(heartbeat.clone())).await?.map_err(refused)?),
            message = stream.message() => drop(message.map_err(refused)?.ok_or(Ended::Closed)?),
        }
    }
}
