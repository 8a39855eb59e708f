//! Runs the client's checks of a spec, and prints their warnings.

use shoal_api::{Platform, PortConfig, PullOptions};
use shoal_client::{Client, spec};

use crate::warn;

/// Pins an image to its digest, and returns its platforms.
pub async fn pin(
    client: &Client,
    image: &mut String,
    login: Option<&PullOptions>,
) -> Vec<Platform> {
    let pinned = spec::pin_image(client, image, login.map_or("", |it| &it.registry_auth)).await;
    pinned.inspect_err(|warning| eprintln!("{warning}")).unwrap_or_default()
}

/// Warns of ports on addresses that no node is known to have.
pub async fn check_addresses(client: &Client, ports: &[PortConfig]) {
    warn::print_each(spec::unknown_addresses(client, ports).await);
}
