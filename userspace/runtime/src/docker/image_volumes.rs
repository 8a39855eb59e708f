//! An image's `VOLUME`s that lie inside a container's mounts.
//!
//! An engine creates an anonymous volume at each `VOLUME` unless something is mounted at that very
//! path. So the container gets a tmpfs there, which the shim takes off before the task begins.
//! That needs neither subpaths, which engines have only since release 26, nor the volume's path on
//! the host, which NFS and plugins lack. `docker cp` mounts no tmpfs, and sees what the task sees.

use std::collections::BTreeMap;

use bollard::models::{
    ContainerCreateBody, ImageConfig, Mount, MountTmpfsOptions, MountType, Volume,
};
use shoal_shim::protocol::{PLACEHOLDER_BYTES, Uncover};

use super::engine::{Engine, EngineError};
use super::responses::MountPoint;
use crate::Stranded;
use crate::container::image_volumes::{Place, clean, inside, place};
use crate::native::volumes::is_local;

/// Adds the placeholders to a container, and returns what the shim is to be told of them.
///
/// * `mounts` - the service's.
pub(super) fn add_placeholders(
    body: &mut ContainerCreateBody,
    mounts: &[shoal_api::Mount],
    image: &ImageConfig,
) -> Uncover {
    let declared = image.volumes.iter().flatten();
    let volumes = inside(mounts, declared);
    let told = body.host_config.get_or_insert_default().mounts.get_or_insert_default();
    let targets = told.iter().filter_map(|mount| Some(clean(mount.target.as_ref()?.as_ref())));
    let others = targets.collect();
    told.extend(volumes.iter().map(|path| Mount {
        typ: Some(MountType::TMPFS),
        target: Some(path.to_string_lossy().into_owned()),
        tmpfs_options: Some(MountTmpfsOptions {
            size_bytes: Some(PLACEHOLDER_BYTES.into()),
            ..MountTmpfsOptions::default()
        }),
        ..Mount::default()
    }));
    Uncover { volumes, others }
}

/// The anonymous volumes that a container has where it would now get placeholders.
pub(super) async fn stranded(
    engine: &Engine,
    container_id: &str,
    mounts: &[shoal_api::Mount],
) -> Result<Vec<Stranded>, EngineError> {
    let container = engine.inspect(container_id).await?;
    let mut points = container.and_then(|container| container.mounts).unwrap_or_default();
    // Outer ones first.
    points.sort_by(|a, b| a.destination.cmp(&b.destination));
    let mut stranded = Vec::new();
    for point in points {
        let MountPoint { name: Some(name), destination: Some(target), .. } = point else {
            continue;
        };
        let Place::Inside { mount, path } = place(mounts, target.as_ref()) else { continue };
        let Some(own) = local_volume(engine, &name).await? else { continue };
        let source = mounts[mount].source.clone();
        let (root, options) = match mounts[mount].r#type() {
            shoal_api::MountType::Bind => (Some(source.clone().into()), BTreeMap::new()),
            _ => local_volume(engine, &source).await?.map_or_else(Default::default, |volume| {
                (Some(volume.mountpoint.into()), volume.options.into_iter().collect())
            }),
        };
        let outer = shoal_api::Volume { options, ..shoal_api::Volume::default() };
        let is_shared = mounts[mount].r#type() == shoal_api::MountType::Bind || !outer.is_local();
        let (files, options) = (own.mountpoint.into(), outer.options);
        stranded.push(Stranded { files, source, root, options, path, is_shared });
    }
    Ok(stranded)
}

/// A volume whose files can be reached without the engine: no plugin's, no tmpfs, and no quota.
async fn local_volume(engine: &Engine, name: &str) -> Result<Option<Volume>, EngineError> {
    let found = engine.client().await?.inspect_volume(name).await;
    let volume = match found.map_err(|error| engine.error(error)) {
        Err(error) if error.is_missing() => return Ok(None),
        found => found?,
    };
    let is_lasting = volume.options.get("type").is_some_and(|kind| kind != "tmpfs");
    Ok((is_local(&volume.driver) && (volume.options.is_empty() || is_lasting)).then_some(volume))
}
