//! `shoal service rm`.

use shoal_api::{RemoveServiceRequest, Service};
use shoal_client::Client;
use shoal_docker_model::resolve::resolve;

use crate::each::each;

/// Removes what the words mean.
///
/// # Errors
/// The first word that means nothing or could not be removed.
pub async fn run(client: &Client, words: &[String]) -> anyhow::Result<()> {
    let services: Vec<Service> = client.candidates(words).await?;
    let control = client.control().await?;
    each(words, async |word| {
        let service_id = resolve(word, &services)?.id.clone();
        control.clone().remove_service(RemoveServiceRequest { service_id }).await?;
        Ok(())
    })
    .await
}
