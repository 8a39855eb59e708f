//! The keys of a service that describe its container's process and surroundings.
//!
//! Source: `docker/cli`, cli/compose/convert/service.go.

use std::net::IpAddr;

use shoal_api::{ContainerSpec, DnsConfig, HealthConfig, Privileges, Ulimit};

use crate::at::{Error, Note};
use crate::fields::{Fields, ignored};
use crate::node::{Node, Value};
use crate::{devices, units};

/// Reads all that refers to no other section of the file.
pub(crate) fn read(
    fields: &mut Fields<'_>,
    image: &str,
    notes: &mut Vec<Note>,
) -> Result<ContainerSpec, Error> {
    let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
    let mut dns = DnsConfig {
        nameservers: fields.each_usable("dns", notes, nameserver),
        search: fields.texts("dns_search")?,
        options: fields.texts("dns_opt")?,
    };
    // What a variable that is not set leaves.
    dns.search.retain(|domain| !domain.is_empty());
    Ok(ContainerSpec {
        image: image.to_owned(),
        command: fields.texts("entrypoint")?,
        args: fields.texts("command")?,
        env: environment(fields)?,
        dir: text(fields.text("working_dir")?),
        stop_grace_period_ns: fields.nanos("stop_grace_period")?,
        user: user(fields.text("user")?.unwrap_or_default()),
        groups: fields.texts("group_add")?,
        hostname: text(fields.text("hostname")?),
        labels: fields.pairs("labels")?,
        stop_signal: text(fields.text("stop_signal")?),
        hosts: hosts(fields)?,
        dns: (dns != DnsConfig::default()).then_some(dns),
        tty: fields.truth("tty")?.unwrap_or_default(),
        read_only: fields.truth("read_only")?.unwrap_or_default(),
        init: fields.truth("init")?,
        ulimits: ulimits(fields)?,
        cap_add: capabilities(fields, "cap_add")?,
        cap_drop: capabilities(fields, "cap_drop")?,
        sysctls: fields.pairs("sysctls")?,
        oom_score_adj: fields.number("oom_score_adj")?.unwrap_or_default(),
        healthcheck: health(fields)?,
        devices: devices::read(fields, notes),
        privileges: privileges(fields, notes)?,
        open_stdin: fields.truth("stdin_open")?.unwrap_or_default(),
        // These refer to other sections of the file; the caller adds them.
        mounts: Vec::new(),
        secrets: Vec::new(),
        configs: Vec::new(),
        // A file has no registry login.
        pull_options: None,
        // The managers derive it from a label.
        api_read_only: false,
    })
}

fn nameserver(node: &Node) -> Result<String, String> {
    let text = node.as_text().unwrap_or_default();
    text.parse::<IpAddr>()
        .map(|_| text.to_owned())
        .map_err(|_| "it is not an IP address".to_owned())
}

/// Without blanks, and without what a variable that is not set leaves.
fn capabilities(fields: &mut Fields<'_>, key: &'static str) -> Result<Vec<String>, Error> {
    let names = fields.texts(key)?.into_iter().map(|name| name.trim().to_owned());
    Ok(names.filter(|name| !name.is_empty()).collect())
}

/// As in Docker, either half of `$UID:$GID` may be empty.
fn user(text: &str) -> String {
    match text.split_once(':') {
        Some((user, "")) => user.to_owned(),
        Some(("", group)) => format!("0:{group}"),
        _ => text.to_owned(),
    }
}

/// Swarm ignores `security_opt`. Here an option applies or is refused, unless the task is no less
/// restricted without it.
fn privileges(fields: &mut Fields<'_>, notes: &mut Vec<Note>) -> Result<Option<Privileges>, Error> {
    const KEY: &str = "security_opt";
    let mut privileges = Privileges::default();
    for node in fields.items(KEY) {
        let Some(option) = node.as_text() else {
            return Err(fields.fault(KEY, node, "write NAME:VALUE, without a blank"));
        };
        match privileges.set(option) {
            Ok(()) => {}
            Err(help) if restricts_nothing(option) => {
                notes.push(ignored(&format!("{}: {KEY}", fields.what()), node, help));
            }
            Err(help) => {
                let why = format!("{option:?} cannot be applied: remove it, and {help}");
                return Err(fields.fault(KEY, node, why));
            }
        }
    }
    Ok((!privileges.is_default()).then_some(privileges))
}

/// Whether a security option of Docker or Podman is empty, or only grants something.
fn restricts_nothing(option: &str) -> bool {
    let (name, value) = option.split_once(['=', ':']).unwrap_or((option, ""));
    matches!(
        (name, value.trim()),
        (_, "unconfined")
            | ("", "")
            | ("credentialspec" | "unmask" | "writable-cgroups", _)
            | ("label", "nested")
    )
}

/// Variables with their values. A name alone had its chance to get one, and takes that of the image
/// away.
fn environment(fields: &mut Fields<'_>) -> Result<Vec<String>, Error> {
    let Some(node) = fields.take("environment") else { return Ok(Vec::new()) };
    let Value::Map(map) = &node.value else {
        return Err(fields.fault(
            "environment",
            node,
            "write NAME: VALUE, or a list of NAME=VALUE",
        ));
    };
    let mut env = Vec::new();
    for (name, value) in map {
        match &value.value {
            Value::Null => env.push(name.clone()),
            Value::Text(text) => env.push(format!("{name}={text}")),
            _ => {
                let why = format!("the value must be a string, not {}", value.kind());
                return Err(fields.fault(&format!("environment: {name}"), value, why));
            }
        }
    }
    Ok(env)
}

/// Lines of /etc/hosts.
fn hosts(fields: &mut Fields<'_>) -> Result<Vec<String>, Error> {
    let mut hosts = Vec::new();
    for node in fields.list("extra_hosts")? {
        let text = node.as_text().unwrap_or_default();
        let (name, address) = text.split_once(':').unwrap_or((text, ""));
        let bare = address.trim_start_matches('[').trim_end_matches(']');
        if bare.parse::<IpAddr>().is_err() && bare != shoal_api::HOST_GATEWAY {
            let why = format!("'{address}' is not an IP address: write NAME:ADDRESS");
            return Err(fields.fault("extra_hosts", node, why));
        }
        hosts.push(format!("{bare} {name}"));
    }
    Ok(hosts)
}

fn ulimits(fields: &mut Fields<'_>) -> Result<Vec<Ulimit>, Error> {
    let Some(node) = fields.take("ulimits") else { return Ok(Vec::new()) };
    let Value::Map(map) = &node.value else {
        return Err(fields.fault("ulimits", node, "write NAME: NUMBER"));
    };
    let mut limits = Vec::new();
    for (name, node) in map {
        let number = |node: Option<&Node>| units::number::<i64>(node?.as_text()?).ok();
        let (soft, hard) = match &node.value {
            Value::Map(_) => (number(node.get("soft")), number(node.get("hard"))),
            _ => (number(Some(node)), number(Some(node))),
        };
        let (Some(soft), Some(hard)) = (soft, hard) else {
            let why = "write one number, or both `soft` and `hard`";
            return Err(fields.fault(&format!("ulimits: {name}"), node, why));
        };
        limits.push(Ulimit { name: name.clone(), soft, hard });
    }
    Ok(limits)
}

fn health(fields: &mut Fields<'_>) -> Result<Option<HealthConfig>, Error> {
    let Some(mut check) = fields.part("healthcheck")? else { return Ok(None) };
    let config = HealthConfig {
        test: check.texts("test")?,
        interval_ns: check.nanos("interval")?.unwrap_or_default(),
        timeout_ns: check.nanos("timeout")?.unwrap_or_default(),
        retries: check.number("retries")?.unwrap_or_default(),
        start_period_ns: check.nanos("start_period")?.unwrap_or_default(),
        start_interval_ns: check.nanos("start_interval")?.unwrap_or_default(),
    };
    let disabled = check.truth("disable")? == Some(true);
    let at = check.at.clone();
    check.end()?;
    if disabled && !config.test.is_empty() {
        let why = "healthcheck: 'test' and 'disable' are mutually exclusive: keep one";
        return Err(at.error(format!("{}: {why}", fields.what())));
    }
    Ok(Some(match disabled {
        true => HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() },
        false => config,
    }))
}
