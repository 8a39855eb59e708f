//! Follows a change of encryption, or a key rotation, and says on stderr what it waits for.

use std::time::Duration;

use anyhow::bail;
use shoal_api::constraint::abridged;
use shoal_api::escape::terminal;
use shoal_api::{Cluster, Encryption, EncryptionPhase, NodeState};
use shoal_client::Client;
use shoal_terminal::output::sentence;
use shoal_terminal::say;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A step that takes this long is explained.
const SLOW: Duration = Duration::from_secs(5);
/// After this long without a step the command gives up. The cluster does not.
const STALLED: Duration = Duration::from_secs(60);
/// Nodes that are named at a time.
const NAMED_MAX: usize = 10;

/// Returns when every node that is up does what the cluster's spec says.
///
/// * `rotates` - also waits for a key rotation.
///
/// # Errors
/// A step has stalled.
pub async fn wait(client: &Client, rotates: bool) -> anyhow::Result<()> {
    let (mut step, mut since, mut told) = (None, Instant::now(), Vec::new());
    loop {
        // A change of leader interrupts nothing but these calls.
        let holdups = match look(client).await {
            Ok((cluster, holdups)) => {
                let (now, spec) =
                    (cluster.encryption.unwrap_or_default(), cluster.spec.unwrap_or_default());
                // Keys rotate only after the last phase.
                let is_done = if now.is_rotating() {
                    !rotates && now.standby.is_some()
                } else {
                    holdups.is_empty()
                };
                let but_keys = Encryption { standby: None, wanted_generation: 0, ..now };
                if is_done && but_keys.fulfils(&spec) {
                    say(outcome(&now));
                    return warn_of_down_nodes(client).await;
                }
                if step.replace(now.step) != Some(now.step) {
                    since = Instant::now();
                    eprintln!("{}", progress(&now));
                }
                holdups
            }
            Err(error) => vec![format!("a manager: {}", sentence(&error))],
        };
        if since.elapsed() >= SLOW && holdups != told {
            holdups.iter().for_each(|holdup| eprintln!("  waiting for {holdup}"));
            told = holdups;
        }
        if since.elapsed() >= STALLED {
            bail!(
                "the change has stalled, and traffic is unaffected. It continues when the nodes \
                 above are repaired or removed; \"shoal network doctor\" shows what it waits for"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn warn_of_down_nodes(client: &Client) -> anyhow::Result<()> {
    let nodes = client.nodes().await?;
    let down = nodes.iter().filter(|node| node.state() == NodeState::Down);
    let down: Vec<_> = down.map(|node| terminal(node.hostname()).into_owned()).collect();
    if !down.is_empty() {
        eprintln!(
            "Warning: nodes that are down keep their previous setting until they are back: {}",
            abridged(down.into_iter())
        );
    }
    Ok(())
}

/// The cluster, and why each node holds it up.
async fn look(client: &Client) -> anyhow::Result<(Cluster, Vec<String>)> {
    let cluster = client.cluster().await?;
    let (nodes, progress) = tokio::try_join!(client.nodes(), client.kernels())?;
    let waiting = progress.iter().filter(|it| !it.holds_up_encryption.is_empty());
    let holdups = waiting.take(NAMED_MAX).map(|it| {
        let node = nodes.iter().find(|node| node.id == it.node_id);
        let name = node.map_or(it.node_id.as_str(), |node| node.hostname());
        let troubles = it.kernel.iter().flat_map(|kernel| &kernel.troubles);
        let troubles: String = troubles.map(|trouble| format!("; {trouble}")).collect();
        terminal(&format!("{name}: {}{troubles}", it.holds_up_encryption)).into_owned()
    });
    Ok((cluster, holdups.collect()))
}

fn progress(now: &Encryption) -> String {
    match now.standby {
        Some(standby) if standby > now.generation => {
            format!("key generation {standby}: connecting on port {}/udp", now.port_of(standby))
        }
        _ if now.is_rotating() => format!("key generation {}: in use", now.generation),
        _ => format!("phase {}: {}", now.phase().word(), now.phase().meaning()),
    }
}

fn outcome(now: &Encryption) -> &'static str {
    match now.phase() {
        EncryptionPhase::Enforce => "All traffic between nodes is encrypted.\n",
        _ if now.port != 0 => "Only the traffic of encrypted networks is encrypted.\n",
        _ => "Traffic between nodes is not encrypted.\n",
    }
}
