//! Prepares a service's spec for the managers: pins its image, and replaces names with IDs.

use anyhow::Result;
use shoal_api::{
    Address, BRIDGE, FileReference, Platform, PortConfig, Reference, ResolveImageRequest,
    ServiceSpec,
};
use shoal_docker_model::resolve::{Named, resolve};

use crate::client::Client;

/// Docker's warning for an image whose registry did not give a digest.
#[derive(Debug, thiserror::Error)]
#[error(
    "image {0} could not be accessed on a registry to record\nits digest. Each node will access \
     {0} independently,\npossibly leading to different nodes running different\nversions of the \
     image.\n"
)]
pub struct Unpinned(String);

/// Adds the registry's current digest to an image, so that all nodes run the same one. Returns the
/// platforms that it supports; an empty list means any.
///
/// # Errors
/// The image keeps its name, which callers report as a warning.
pub async fn pin_image(
    client: &Client,
    image: &mut String,
    registry_auth: &str,
) -> Result<Vec<Platform>, Unpinned> {
    // A directory on the nodes has no digest.
    let Ok(name) = Reference::parse(image) else { return Ok(Vec::new()) };
    let request =
        ResolveImageRequest { image: image.clone(), registry_auth: registry_auth.to_owned() };
    let resolved =
        async { anyhow::Ok(client.images().await?.resolve(request).await?.into_inner()) };
    if name.digest().is_some() {
        return Ok(resolved.await.map(|it| it.platforms).unwrap_or_default());
    }
    let resolved = resolved.await.map_err(|_| Unpinned(image.clone()))?;
    *image = name.pinned(&resolved.digest).familiar();
    Ok(resolved.platforms)
}

/// Restricts a service to the platforms of its image.
pub fn set_platforms(spec: &mut ServiceSpec, platforms: &[Platform]) {
    let task = spec.task.get_or_insert_default();
    if !platforms.is_empty() || task.placement.is_some() {
        task.placement.get_or_insert_default().platforms = platforms.to_vec();
    }
}

/// Replaces the names of networks with their IDs.
///
/// # Errors
/// A name matches no network, or several.
pub async fn resolve_networks(client: &Client, names: Vec<&mut String>) -> Result<()> {
    let networks = if names.is_empty() { Vec::new() } else { client.networks().await? };
    for name in names {
        if name != BRIDGE || networks.iter().any(|network| network.name() == BRIDGE) {
            *name = resolve(name, &networks)?.id.clone();
        }
    }
    Ok(())
}

/// Fills in the ids of the secrets and the configs that references name.
///
/// # Errors
/// No secret or config has the name.
pub async fn resolve_files(
    client: &Client,
    [secrets, configs]: [&mut Vec<FileReference>; 2],
) -> Result<()> {
    if !secrets.is_empty() {
        fill_in(secrets, &client.secrets().await?)?;
    }
    if !configs.is_empty() {
        fill_in(configs, &client.configs().await?)?;
    }
    Ok(())
}

fn fill_in<T: Named>(references: &mut [FileReference], files: &[T]) -> Result<()> {
    for reference in references {
        let found = files.iter().find(|file| file.name() == reference.name);
        // A stack's files have a suffix for each version of their content.
        let mut versions =
            files.iter().filter(|it| shoal_stack::is_version_of(&it.name(), &reference.name));
        let found = found.or_else(|| versions.next().filter(|_| versions.next().is_none()));
        let hint = || shoal_api::suggest::hint(&reference.name, files.iter().map(T::name));
        let missing = || anyhow::anyhow!("{} not found: {}{}", T::WORD, reference.name, hint());
        let file = found.ok_or_else(missing)?;
        (reference.id, reference.name) = (file.id().to_owned(), file.name());
    }
    Ok(())
}

/// Returns a warning for each port's address that no node is known to have. The managers know only
/// one or two addresses of each node, so the port may work anyway.
pub async fn unknown_addresses(client: &Client, ports: &[PortConfig]) -> Vec<String> {
    let mut ips =
        Vec::from_iter(ports.iter().filter_map(PortConfig::ip).filter(|ip| !ip.is_loopback()));
    if ips.is_empty() {
        return Vec::new();
    }
    let (Ok(addresses), Ok(nodes)) = (client.addresses().await, client.nodes().await) else {
        return Vec::new();
    };
    ips.sort_unstable();
    ips.dedup();
    ips.retain(|&ip| {
        !addresses.iter().flat_map(Address::ips).any(|it| it == ip)
            && !nodes.iter().any(|node| node.is_at(ip))
    });
    let warning = |ip| {
        format!(
            "{ip} is not a floating IP, so only a node that has this address serves it. To make it \
             one: shoal address create NAME {ip}"
        )
    };
    ips.iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api::{FileSpec, Secret};

    use super::*;

    #[test]
    fn references_get_the_ids_of_what_they_name() {
        let reference =
            |name: &str| FileReference { name: name.into(), ..FileReference::default() };
        let spec = Some(FileSpec { name: "key".into(), ..FileSpec::default() });
        let secrets = [Secret { id: "s1".into(), spec, ..Secret::default() }];
        let mut there = [reference("key")];
        fill_in(&mut there, &secrets).unwrap();
        assert_eq!(there[0].id, "s1");
        let error = fill_in(&mut [reference("s1")], &secrets).unwrap_err();
        assert_eq!(error.to_string(), "secret not found: s1");
    }
}
