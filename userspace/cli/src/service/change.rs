//! The one way that a service is written: read, change, compare and swap.

use shoal_api::{Service, ServiceSpec, UpdateServiceRequest};
use shoal_client::preflight::{check_write, require_added};
use shoal_client::{Client, out_of_sequence};

/// Writers that take turns with others give up after so many lost races.
const ATTEMPTS: usize = 5;

/// What a service becomes.
pub enum Change {
    /// This.
    Spec(Box<ServiceSpec>),
    /// What it was before. With `force`, also while members are unavailable.
    Rollback { force: bool },
    /// The same, spread evenly. With `force`, also while members are unavailable.
    Rebalance { force: bool },
    /// The rest of an update that waits as a canary.
    Promote,
    /// The same, with a paused update resumed.
    Resume,
}

/// Reads the service that a word means, lets `edit` say what it becomes and writes that; again
/// when another writer was faster.
///
/// # Errors
/// A word that means nothing, or what `edit` or the daemon answered.
pub async fn change(
    client: &Client,
    word: &str,
    mut edit: impl FnMut(&Service) -> anyhow::Result<Change>,
) -> anyhow::Result<Service> {
    let mut control = client.control().await?;
    for attempt in 1.. {
        let service: &Service = &client.resolve(word).await?;
        let mut request = UpdateServiceRequest {
            service_id: service.id.clone(),
            version: service.version(),
            ..UpdateServiceRequest::default()
        };
        match edit(service)? {
            Change::Spec(spec) => {
                if attempt == 1 {
                    require_added(client, service.spec.as_ref(), &spec).await?;
                    crate::warn::print_each(
                        check_write(client, service.spec.as_ref(), &spec).await?,
                    );
                }
                request.spec = Some(*spec);
            }
            Change::Rollback { force } => (request.rollback, request.force) = (true, force),
            Change::Rebalance { force } => (request.rebalance, request.force) = (true, force),
            Change::Promote => request.promote = true,
            Change::Resume => (request.resume, request.spec) = (true, service.spec.clone()),
        }
        match control.update_service(request).await {
            Ok(answer) => {
                crate::warn::print(&answer.get_ref().warnings);
                return Ok(answer.into_inner().service.unwrap_or_default());
            }
            Err(status) if attempt < ATTEMPTS && out_of_sequence(&status) => {}
            Err(status) => return Err(status.into()),
        }
    }
    unreachable!("the last attempt returns")
}
