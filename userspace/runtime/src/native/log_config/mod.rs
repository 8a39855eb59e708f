//! The native runtime's log drivers: from a service's driver and options to what the shim is told.
//!
//! Every driver but `none` keeps the output in files, for `service logs`. `json-file` has them
//! where log shippers look, and in their format; `journald` and `syslog` send on what is in them.
//!
//! Source: moby, `daemon/logger`.

mod identity;
mod options;
mod syslog;
mod tag;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use shoal_api::{ContainerSpec, LogDriver, Task, size};
use shoal_images::{Ready, remove_tree};
use shoal_shim::logs::files::{FILES_MAX, Limits};
use shoal_shim::logs::{Address, Config, Entry, Format, Protocol, Receiver};

use self::identity::Identity;
use self::options::{LogOptions, boolean};
use super::Options;
use crate::ExecutorError;

/// The log drivers of the native runtime; the first is the default.
pub(crate) const DRIVERS: [&str; 5] = ["json-file", "local", "journald", "syslog", "none"];
/// What tasks see as `/var/lib/docker/containers`, in the daemon's directory.
pub const CONTAINERS: &str = "containers";

/// Where systemd's journal listens.
const JOURNAL: &str = "/run/systemd/journal/socket";
/// The tag of a driver that needs one.
const DEFAULT_TAG: &str = "{{.ID}}";
/// Options of all drivers.
const COMMON: [&str; 7] =
    ["tag", "labels", "labels-regex", "env", "env-regex", "mode", "max-buffer-size"];
/// Options of the drivers that only write files.
const FILES: [&str; 3] = ["max-size", "max-file", "compress"];
/// The same for the files of the other drivers, which Docker calls their cache.
const CACHE: [&str; 4] = ["cache-max-size", "cache-max-file", "cache-compress", "cache-disabled"];

/// Whether a task with this driver could start here.
pub(crate) fn check(driver: &LogDriver) -> Result<(), ExecutorError> {
    convert(driver, &Identity::default()).map(drop)
}

/// What a task's shim is told about its output.
///
/// * `container` - with what the image adds.
pub(super) fn config(
    task: &Task,
    container: &ContainerSpec,
    image: Option<&Ready>,
    options: &Options,
) -> Result<Config, ExecutorError> {
    let driver = task.spec.as_ref().and_then(|spec| spec.log_driver.clone()).unwrap_or_default();
    let identity = Identity::of(task, container, image, &options.node_name);
    let config = convert(&driver, &identity)?;
    let entry = entry(&options.state_dir, &identity, &config.format);
    Ok(Config { entry: Some(entry), ..config })
}

/// Who gets a forwarder's access log, if it has one. All forwarders of a service have the same.
///
/// # Errors
/// Its log driver has invalid options.
pub fn access_log_receiver(
    task: &Task,
    node_name: &str,
) -> Result<Option<Receiver>, ExecutorError> {
    let Some(driver) = task.spec.as_ref().and_then(|spec| spec.log_driver.as_ref()) else {
        return Ok(None);
    };
    let (id, name) = (task.service_id.clone(), task.service_name.clone());
    let identity = Identity { id, name, hostname: node_name.to_owned(), ..Identity::default() };
    Ok(convert(driver, &identity)?.receiver)
}

/// Removes what log shippers see of a task.
pub(super) fn forget(task_id: &str, options: &Options) -> io::Result<()> {
    remove_tree(&options.state_dir.join(CONTAINERS).join(task_id))
}

fn entry(state_dir: &Path, identity: &Identity, format: &Format) -> Entry {
    let id = &identity.id;
    let dir = state_dir.join(CONTAINERS).join(id);
    let file = matches!(format, Format::Json { .. }).then(|| format!("{id}-json.log"));
    let inside = file.as_ref().map(|file| format!("/var/lib/docker/containers/{id}/{file}"));
    let description = identity.description(&inside.unwrap_or_default());
    Entry { output: file.map(|file| dir.join(file)), dir, description }
}

fn convert(driver: &LogDriver, identity: &Identity) -> Result<Config, ExecutorError> {
    let name = if driver.name.is_empty() { DRIVERS[0] } else { &driver.name };
    let options = LogOptions(&driver.options);
    let own: &[&str] = match name {
        "json-file" | "local" => &FILES,
        "journald" => &[],
        "syslog" => &syslog::OPTIONS,
        // Docker does not look at its options either.
        "none" => {
            let limits = Limits { max_files: 0, ..Limits::default() };
            return Ok(Config { limits, ..Config::default() });
        }
        _ => {
            return Err(ExecutorError(format!(
                "log driver {name:?} needs a Docker Engine: without one, use one of {}",
                DRIVERS.join(", ")
            )));
        }
    };
    options.only(name, &[own, &COMMON, &CACHE].concat())?;
    let tag = options.read("tag", |template| tag::fill(template, identity))?;
    let default_tag = || tag::fill(DEFAULT_TAG, identity).expect("the field is known");
    let mut attrs = identity.attributes(&options)?;
    let (format, receiver) = match name {
        "json-file" => {
            attrs.extend(tag.filter(|tag| !tag.is_empty()).map(|tag| ("tag".to_owned(), tag)));
            (Format::Json { attrs }, None)
        }
        "journald" => {
            (Format::Records, Some(journal(identity, tag.unwrap_or_else(default_tag), attrs)))
        }
        "syslog" => {
            let tag = tag.unwrap_or_else(default_tag);
            (Format::Records, Some(syslog::receiver(&options, &identity.hostname, &tag)?))
        }
        _ => (Format::Records, None),
    };
    let (limits, compress) = files(&options, receiver.is_some())?;
    Ok(Config { limits, compress, format, entry: None, receiver })
}

/// How much is kept, and whether it is compressed.
///
/// * `is_queue` - the files hold what a receiver has not taken yet.
fn files(options: &LogOptions<'_>, is_queue: bool) -> Result<(Limits, bool), ExecutorError> {
    // No task waits for a receiver in either mode, and the queue cannot be done without.
    options.read("mode", |mode| match mode {
        "blocking" | "non-blocking" => Ok(()),
        _ => Err("use blocking or non-blocking".into()),
    })?;
    options.read("cache-disabled", boolean)?;
    let buffer = options.read("max-buffer-size", size::parse)?.filter(|_| is_queue);
    let [max_size, max_file, compress] = if is_queue { [0, 1, 2].map(|n| CACHE[n]) } else { FILES };
    let max_bytes = options.read(max_size, |text| match size::parse(text)? {
        0 => Err("use a size above 0".into()),
        bytes => Ok(bytes),
    })?;
    let max_files = options.read(max_file, |text| {
        let files = text.parse().ok().filter(|files| (1..=FILES_MAX).contains(files));
        files.ok_or_else(|| format!("use a number from 1 to {FILES_MAX}"))
    })?;
    let default = Limits::default();
    let limits = Limits {
        max_bytes: max_bytes.unwrap_or_else(|| default.max_bytes.max(buffer.unwrap_or_default())),
        max_files: max_files.unwrap_or(default.max_files),
    };
    Ok((limits, options.read(compress, boolean)?.unwrap_or_default()))
}

fn journal(identity: &Identity, tag: String, attrs: BTreeMap<String, String>) -> Receiver {
    let own = [
        ("CONTAINER_ID", identity::short(&identity.id).to_owned()),
        ("CONTAINER_ID_FULL", identity.id.clone()),
        ("CONTAINER_NAME", identity.name.clone()),
        ("CONTAINER_TAG", tag.clone()),
        // Lines are numbered anew in each epoch, and a task has only one.
        ("CONTAINER_LOG_EPOCH", identity.id.clone()),
        ("IMAGE_NAME", identity.image.clone()),
        ("SYSLOG_IDENTIFIER", tag),
    ];
    let mut fields = BTreeMap::from(own.map(|(name, value)| (name.to_owned(), value)));
    for (name, value) in attrs {
        // Names that begin with an underscore are the journal's own.
        let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        fields.insert(name.trim_start_matches('_').to_ascii_uppercase(), value);
    }
    fields.remove("");
    let addresses = vec![Address::Unixgram(JOURNAL.into())];
    Receiver { addresses, protocol: Protocol::Journal { fields } }
}
