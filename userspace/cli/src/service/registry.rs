//! Registry lookup of a service's image: its digest, so that all nodes run the same one, and its
//! platforms, so that none is asked to run what it cannot.

use shoal_api::{Platform, PullOptions, Reference, ResolveImageRequest};

use crate::client::Client;

/// Adds the digest that the image's registry knows it by now, and gives the machines that it is
/// for: none means any. Where the registry does not say, the name stays as it is and a warning goes
/// to standard error, in Docker's words.
pub async fn pin(
    client: &Client,
    image: &mut String,
    login: Option<&PullOptions>,
) -> Vec<Platform> {
    // Directories of nodes have no digest.
    let Ok(name) = Reference::parse(image) else {
        return Vec::new();
    };
    let registry_auth = login.map(|login| login.registry_auth.clone()).unwrap_or_default();
    let asked = async {
        let request = ResolveImageRequest { image: image.clone(), registry_auth };
        anyhow::Ok(client.images().await?.resolve(request).await?.into_inner())
    };
    if name.digest().is_some() {
        return asked.await.map(|it| it.platforms).unwrap_or_default();
    }
    if let Ok(resolved) = asked.await {
        *image = name.pinned(&resolved.digest).familiar();
        return resolved.platforms;
    }
    eprintln!(
        "image {image} could not be accessed on a registry to record\nits digest. Each node will \
         access {image} independently,\npossibly leading to different nodes running different\n\
         versions of the image.\n"
    );
    Vec::new()
}
