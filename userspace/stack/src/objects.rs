//! The objects of a stack beside its services: networks, secrets, configs and volumes.
//!
//! Each is called `STACK_NAME` unless the file gives it a `name`, and bears the stack's label. What
//! is `external` belongs to somebody else and keeps its name.

use std::net::IpAddr;
use std::path::Path;

use shoal_api::{FileKind, FileSpec, Mount, NetworkSpec, validate};

use crate::at::{At, Error, Note};
use crate::fields::Fields;
use crate::host_context::HostContext;
use crate::names::{NAMESPACE_LABEL, scoped};
use crate::node::{Node, Value};
use crate::positions;

/// A network that services of the stack are on.
#[derive(Clone, Debug, PartialEq)]
pub struct Network {
    /// Of an external one, the name alone.
    pub spec: NetworkSpec,
    /// Whether it must be there already.
    pub external: bool,
    /// Where the file describes it.
    pub at: At,
}

/// A secret or a config.
#[derive(Clone, Debug, PartialEq)]
pub struct File {
    /// Of an external one, the name alone.
    pub spec: FileSpec,
    /// Who says what it is called.
    pub origin: Origin,
    /// Where the file describes it.
    pub at: At,
}

/// Who says what a secret or a config is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The stack, so that other data can have another name.
    Stack,
    /// The file, by `name`.
    Named,
    /// Somebody else, who made it.
    External,
}

/// The name that an object has in the cluster, and whether it must be there already.
fn name(fields: &mut Fields<'_>, stack: &str, key: &str) -> Result<(String, Origin), Error> {
    let name = fields.text("name")?.filter(|name| !name.is_empty()).map(str::to_owned);
    let external = match fields.take("external") {
        None => None,
        // The older form.
        Some(node @ Node { value: Value::Map(_), .. }) => {
            let old = node.text_of("name").filter(|name| !name.is_empty()).unwrap_or(key);
            Some(name.clone().unwrap_or_else(|| old.to_owned()))
        }
        Some(_) => match fields.truth("external")? {
            Some(true) => Some(name.clone().unwrap_or_else(|| key.to_owned())),
            _ => None,
        },
    };
    Ok(match (external, name) {
        (Some(name), _) => (name, Origin::External),
        (None, Some(name)) => (name, Origin::Named),
        (None, None) => (scoped(stack, key), Origin::Stack),
    })
}

/// Reads a network.
pub(crate) fn network(
    stack: &str,
    key: &str,
    node: &Node,
    notes: &mut Vec<Note>,
) -> Result<Network, Error> {
    let what = format!("network {key}");
    let mut fields = Fields::of(node, &what)?;
    let (name, origin) = name(&mut fields, stack, key)?;
    let mut spec = NetworkSpec { name, ..NetworkSpec::default() };
    if origin == Origin::External {
        return Ok(Network { spec, external: true, at: node.at.clone() });
    }
    fields.read("driver", |driver| match driver {
        "" | "overlay" => Ok(()),
        _ => Err(format!("'{driver}' is not a cluster network driver: omit it, or use overlay")),
    })?;
    spec.options = fields.pairs("driver_opts")?;
    spec.internal = fields.truth("internal")?.unwrap_or_default();
    spec.ipv6 = fields.truth("enable_ipv6")?.unwrap_or_default();
    fields.truth("enable_ipv4")?;
    spec.labels = fields.pairs("labels")?;
    spec.labels.insert(NAMESPACE_LABEL.to_owned(), stack.to_owned());
    spec.attachable = fields.truth("attachable")?.unwrap_or_default();
    if let Some(mut ipam) = fields.part("ipam")? {
        ipam.text("driver")?;
        for pool in ipam.list("config")? {
            addresses(pool, &what, &mut spec, notes)?;
        }
        ipam.end()?;
    }
    fields.end()?;
    validate::network_spec(&spec).map_err(|why| node.at.error(format!("{what}: {why}")))?;
    for warning in validate::network_warnings(&spec) {
        notes.push(positions::nearest(node, warning.keys).note(format!("{what}: {warning}")));
    }
    Ok(Network { spec, external: false, at: node.at.clone() })
}

fn addresses(
    pool: &Node,
    what: &str,
    spec: &mut NetworkSpec,
    notes: &mut Vec<Note>,
) -> Result<(), Error> {
    let mut fields = Fields::of(pool, format!("{what}: ipam"))?;
    let mut text = |key| fields.text(key).map(|text| text.unwrap_or_default().to_owned());
    let (subnet, gateway, range) = (text("subnet")?, text("gateway")?, text("ip_range")?);
    let aux = fields.pairs("aux_addresses")?;
    fields.end()?;
    let is_six = subnet.contains(':');
    let (to_subnet, to_gateway) = match is_six {
        true => (&mut spec.subnet6, &mut spec.gateway6),
        false => (&mut spec.subnet, &mut spec.gateway),
    };
    if !to_subnet.is_empty() {
        let why = "a network can have at most one IPv4 subnet and one IPv6 subnet";
        notes.push(pool.at.note(format!("{what}: the subnet {subnet:?} is ignored: {why}")));
        return Ok(());
    }
    (*to_subnet, *to_gateway) = (masked(&subnet).unwrap_or(subnet), gateway);
    if is_six {
        spec.ipv6 = true;
    } else {
        (spec.ip_range, spec.aux_addresses) = (range, aux);
    }
    Ok(())
}

/// Swarm reads `10.5.0.1/24` as `10.5.0.0/24`.
fn masked(subnet: &str) -> Option<String> {
    let (address, prefix) = subnet.split_once('/')?;
    let length: u32 = prefix.parse().ok()?;
    let first = match address.parse().ok()? {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(32_u32.checked_sub(length)?)?;
            IpAddr::V4((address.to_bits() & mask).into())
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(128_u32.checked_sub(length)?)?;
            IpAddr::V6((address.to_bits() & mask).into())
        }
    };
    // A stored network keeps its spelling.
    (address.parse() != Ok(first)).then(|| format!("{first}/{prefix}"))
}

/// Reads a secret or a config with its data.
pub(crate) fn file(
    kind: FileKind,
    stack: &str,
    key: &str,
    node: &Node,
    outside: &HostContext<'_>,
) -> Result<File, Error> {
    let what = format!("{} {key}", kind.word());
    let mut fields = Fields::of(node, &what)?;
    let (name, origin) = name(&mut fields, stack, key)?;
    let mut spec = FileSpec { name, ..FileSpec::default() };
    if origin == Origin::External {
        return Ok(File { spec, origin, at: node.at.clone() });
    }
    fields.refuse(&[("driver", "secrets are stored in the Raft store: omit it")])?;
    // Without a driver, Docker ignores them, too.
    fields.take("driver_opts");
    spec.labels = fields.pairs("labels")?;
    spec.labels.insert(NAMESPACE_LABEL.to_owned(), stack.to_owned());
    spec.template_driver = fields.text("template_driver")?.unwrap_or_default().to_owned();
    let from = (fields.text("file")?, fields.text("content")?, fields.text("environment")?);
    let data = match from {
        (Some(path), None, None) => {
            let most = u64::try_from(kind.too_large()).unwrap_or(u64::MAX);
            (outside.read)(Path::new(path), most)
                .map_err(|error| node.at.error(format!("{what}: cannot read {path}: {error}")))?
        }
        (None, Some(content), None) => content.as_bytes().to_vec(),
        (None, None, Some(variable)) => (outside.variable)(variable)
            .ok_or_else(|| node.at.error(format!("{what}: the variable {variable} is not set")))?
            .into_bytes(),
        (None, None, None) => {
            return Err(node.at.error(format!(
                "{what}: there is no data: give a `file`, or `external: true` if it already exists"
            )));
        }
        _ => {
            let one = "give one of `file`, `content` and `environment`";
            return Err(node.at.error(format!("{what}: {one}")));
        }
    };
    spec.data = data.into();
    fields.end()?;
    validate::file_spec(kind, &spec).map_err(|why| node.at.error(format!("{what}: {why}")))?;
    Ok(File { spec, origin, at: node.at.clone() })
}

/// Makes a mount one of a volume of the stack.
pub(crate) fn volume(
    stack: &str,
    key: &str,
    node: &Node,
    mount: &mut Mount,
    notes: &mut Vec<Note>,
) -> Result<(), Error> {
    let mut fields = Fields::of(node, format!("volume {key}"))?;
    node.require_variables(fields.what(), &["name", "external.name", "driver_opts.device"])?;
    let (name, origin) = name(&mut fields, stack, key)?;
    mount.source = name;
    if origin == Origin::External {
        return Ok(());
    }
    fields.text("driver")?.unwrap_or_default().clone_into(&mut mount.driver);
    mount.driver_options = fields.pairs("driver_opts")?;
    mount.labels = fields.pairs("labels")?;
    mount.labels.insert(NAMESPACE_LABEL.to_owned(), stack.to_owned());
    fields.ignore(&[("x-cluster-spec", "volumes are node-local")], notes);
    fields.end()
}
