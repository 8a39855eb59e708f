//! Secrets and configs as users ask for them, and the services that refer to them.
//!
//! The data of a secret or config never changes. To change it, a user creates a new one and updates
//! the service to refer to it. So the tasks are replaced as by any update, and a rollback restores
//! the old data.
//!
//! Source: `SwarmKit`, manager/controlapi/{secret,config}.go.

use shoal_api::id::IdSource;
use shoal_api::{Config, ContainerSpec, FileKind, FileSpec, Meta, Secret, ServiceSpec, validate};

use crate::answer::WriteAnswer;
use crate::draft::Draft;
use crate::refusal::Refusal;
use crate::store::{Claim, Store};

pub(crate) fn create(
    draft: &mut Draft<'_>,
    ids: &mut IdSource,
    kind: FileKind,
    spec: Option<FileSpec>,
) -> Result<WriteAnswer, Refusal> {
    let spec = spec.ok_or(Refusal::Empty)?;
    validate::file_spec(kind, &spec)?;
    if draft.holder(&Claim::FileName(kind, spec.name.clone())).is_some() {
        return Err(Refusal::FileExists { what: kind.word(), name: spec.name });
    }
    let id = draft.fresh_id(ids);
    put(draft, kind, &id, None, spec);
    Ok(WriteAnswer::File(kind, id))
}

/// Changes the labels, the only part that may change. The data is compared before the version:
/// `stack deploy` relies on that to learn whether a secret has changed.
pub(crate) fn update(
    draft: &mut Draft<'_>,
    kind: FileKind,
    id: &str,
    version: u64,
    spec: Option<FileSpec>,
) -> Result<WriteAnswer, Refusal> {
    let spec = spec.ok_or(Refusal::Empty)?;
    let (id, old) = find(draft, kind, id)?;
    if spec.name != old.name || !(spec.data.is_empty() || spec.data == old.data) {
        return Err(Refusal::OnlyLabels);
    }
    let spec = FileSpec { labels: spec.labels, ..old.clone() };
    validate::file_spec(kind, &spec)?;
    let stored = draft.stored(kind.into(), &id);
    // An object that was written in this very step has no version yet that a user could have seen.
    let written = draft.committed().stored(kind.into(), &id) != stored;
    let meta = stored.and_then(|stored| stored.meta().copied());
    if written || meta.is_none_or(|meta| meta.version != version) {
        return Err(Refusal::OutOfSequence);
    }
    put(draft, kind, &id, meta, spec);
    Ok(WriteAnswer::File(kind, id))
}

pub(crate) fn remove(
    draft: &mut Draft<'_>,
    kind: FileKind,
    id: &str,
) -> Result<WriteAnswer, Refusal> {
    let (id, spec) = find(draft, kind, id)?;
    // Users do not see services that are being removed.
    let services = draft.services().filter(|service| !service.pending_delete);
    let users = services.filter(|service| {
        service
            .spec
            .iter()
            .chain(service.stable_spec())
            .any(|spec| files(spec).any(|(of, reference)| (of, &reference.id) == (kind, &id)))
    });
    let services: Vec<String> = users.map(|service| service.name().to_owned()).collect();
    if !services.is_empty() {
        return Err(Refusal::FileInUse { what: kind.word(), name: spec.name.clone(), services });
    }
    draft.remove(kind.into(), &id);
    Ok(WriteAnswer::Removed)
}

/// Checks that all secrets and configs exist that a service refers to.
pub(crate) fn are_there(store: &Store, spec: &ServiceSpec) -> Result<(), Refusal> {
    for kind in [FileKind::Secret, FileKind::Config] {
        let missing = files(spec).filter(|(of, reference)| {
            let found = store.file(kind, &reference.id);
            *of == kind && found.is_none_or(|found| found.name != reference.name)
        });
        let names: Vec<String> = missing.map(|(_, reference)| reference.name.clone()).collect();
        if !names.is_empty() {
            return Err(Refusal::NoSuchFiles { what: kind.word(), names });
        }
    }
    Ok(())
}

fn files(spec: &ServiceSpec) -> impl Iterator<Item = (FileKind, &shoal_api::FileReference)> {
    let task = spec.task.as_ref();
    task.and_then(|task| task.container.as_ref()).into_iter().flat_map(ContainerSpec::files)
}

/// Finds a secret or config by id, else by name.
fn find<'s>(store: &'s Store, kind: FileKind, id: &str) -> Result<(String, &'s FileSpec), Refusal> {
    let by_name = || store.holder(&Claim::FileName(kind, id.to_owned()));
    let id = if store.file(kind, id).is_some() { id } else { by_name().unwrap_or(id) };
    match store.file(kind, id) {
        Some(spec) => Ok((id.to_owned(), spec)),
        None => Err(Refusal::NotFound { what: kind.word(), id: id.to_owned() }),
    }
}

fn put(draft: &mut Draft<'_>, kind: FileKind, id: &str, meta: Option<Meta>, spec: FileSpec) {
    let (id, spec) = (id.to_owned(), Some(spec));
    match kind {
        FileKind::Secret => draft.put(Secret { id, meta, spec }),
        FileKind::Config => draft.put(Config { id, meta, spec }),
    }
}
