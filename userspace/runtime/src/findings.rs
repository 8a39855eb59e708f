//! Findings of a dry run, as each runtime collects them.

use shoal_api::{ContainerSpec, Device, Finding, Mount, Subject};

use crate::ExecutorError;

/// Those about one spec.
#[derive(Debug, Default)]
pub(crate) struct Findings(pub(crate) Vec<Finding>);

impl Findings {
    /// Notes an error that would reject the task.
    pub(crate) fn add<T>(
        &mut self,
        subject: Subject,
        key: &str,
        checked: Result<T, ExecutorError>,
    ) {
        self.0.extend(checked.err().map(|error| finding(subject, key, error)));
    }

    /// Notes why a device cannot be had.
    pub(crate) fn add_device<T>(&mut self, device: &Device, found: Result<T, ExecutorError>) {
        let finding = found.err().map(|error| finding(Subject::Device, &device.source, error));
        self.0.extend(finding.map(|finding| Finding { rejects: !device.optional, ..finding }));
    }
}

fn finding(subject: Subject, key: &str, ExecutorError(message): ExecutorError) -> Finding {
    Finding { spec: 0, subject: subject.into(), key: key.to_owned(), message, rejects: true }
}

/// The mounts without placeholders, which only a task can fill in.
pub(crate) fn literal_mounts(container: &ContainerSpec) -> impl Iterator<Item = &Mount> {
    container.mounts.iter().filter(|mount| {
        let texts = [&mount.source].into_iter().chain(mount.driver_options.values());
        texts.into_iter().all(|text| !text.contains("{{"))
    })
}
