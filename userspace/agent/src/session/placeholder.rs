//! A session that only sends heartbeats, while the daemon is not ready for a real one.
//!
//! After an upgrade, the kernel takes seconds to verify the new programs. A leader of an older
//! release would replace the node's tasks meanwhile.

use std::convert::Infallible;
use std::time::Duration;

use shoal_api::{HeartbeatRequest, SessionRequest};
use tokio::time::sleep;
use tonic::transport::Channel;

use super::call::{Ended, answer, open, refused};
use super::heartbeat::every;
use crate::Config;
use crate::dial::connect_any;
use crate::managers::Managers;

/// Before each try. A start that reuses its programs is over before the first one.
const PAUSE: Duration = Duration::from_millis(200);

/// Keeps the node ready until it is dropped. The managers learn nothing new about the node, and its
/// assignments are ignored.
pub async fn hold_session(config: Config) -> Infallible {
    let request = SessionRequest {
        node_id: config.node_id.clone(),
        instance: config.instance.clone(),
        ..SessionRequest::default()
    };
    let file = config.state_dir.join(crate::MANAGERS);
    let Ok(mut managers) = Managers::open(file, config.managers.clone()) else {
        return std::future::pending().await;
    };
    loop {
        sleep(PAUSE).await;
        for _ in 0..2 {
            let connected = connect_any(&config.credentials, managers.next(&[])).await;
            let Some((_, Ok(channel))) = connected else { break };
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
    let heartbeat = HeartbeatRequest { session_id: start.session_id, ..Default::default() };
    loop {
        tokio::select! {
            _ = ticks.tick() => drop(answer(client.heartbeat(heartbeat.clone())).await?.map_err(refused)?),
            message = stream.message() => drop(message.map_err(refused)?.ok_or(Ended::Closed)?),
        }
    }
}
