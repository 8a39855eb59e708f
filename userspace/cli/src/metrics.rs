//! `shoal metrics`.

use shoal_api::MetricsRequest;
use shoal_client::Client;

use crate::say;

/// Prints this node's metrics.
///
/// # Errors
/// What the daemon answered.
pub async fn run(client: &Client) -> anyhow::Result<()> {
    let mut local = client.local().await?.max_decoding_message_size(usize::MAX);
    let scrape = local.metrics(MetricsRequest {}).await?.into_inner();
    say(&shoal_metrics::classic(&scrape.text));
    Ok(())
}
