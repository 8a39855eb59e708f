//! A service's `ContainerSpec` as keys of a Compose file.

use serde_json::{Map, Value, json};
use shoal_api::{AppArmorMode, Privileges, SeLinuxContext, SeccompMode, Words as _};
use shoal_docker_model::{ContainerSpec, HealthConfig};

use super::fields::{Fields, compact, duration};
use super::sections::{Sections, labels};
use super::swarm::text;

/// * `it` - the `ContainerSpec`.
pub fn container(mut it: Fields<'_>, sections: &mut Sections<'_>) -> Value {
    it.skip("Isolation", "default");
    let ulimits = it.each("Ulimits", |mut it| {
        Some((it.text("Name"), json!({ "soft": it.take("Soft"), "hard": it.take("Hard") })))
    });
    let converted = json!({
        "labels": it.convert("Labels", labels),
        "stop_grace_period": it.convert("StopGracePeriod", duration),
        "healthcheck": healthcheck(it.part("Healthcheck")),
        "extra_hosts": it.convert("Hosts", hosts),
        "dns": it.take("DNSConfig.Nameservers"),
        "dns_search": it.take("DNSConfig.Search"),
        "dns_opt": it.take("DNSConfig.Options"),
        "ulimits": Map::from_iter(ulimits),
        "security_opt": security_options(it.part("Privileges")),
        "devices": it.each("Devices", device),
        "volumes": it.each("Mounts", |it| mount(it, sections)),
        "secrets": it.each("Secrets", |it| file(it, "Secret", sections)),
        "configs": it.each("Configs", |it| file(it, "Config", sections)),
    });
    it.compose::<ContainerSpec>(converted)
}

fn healthcheck(mut it: Fields<'_>) -> Value {
    let converted = json!({
        "interval": it.convert("Interval", duration),
        "timeout": it.convert("Timeout", duration),
        "start_period": it.convert("StartPeriod", duration),
        "start_interval": it.convert("StartInterval", duration),
    });
    it.compose::<HealthConfig>(converted)
}

/// A custom seccomp profile and a credential spec are left.
fn security_options(mut it: Fields<'_>) -> Vec<String> {
    let no_new_privileges = it.take("NoNewPrivileges") == true;
    let mut privileges = Privileges { no_new_privileges, ..Privileges::default() };
    if it.peek("Seccomp.Mode") != "custom" {
        privileges.seccomp = SeccompMode::from_word(&it.text("Seccomp.Mode")).map(Into::into);
    }
    privileges.apparmor = AppArmorMode::from_word(&it.text("AppArmor.Mode")).map(Into::into);
    let mut label = it.part("SELinuxContext");
    privileges.selinux = Some(SeLinuxContext {
        disable: label.take("Disable") == true,
        user: label.text("User"),
        role: label.text("Role"),
        r#type: label.text("Type"),
        level: label.text("Level"),
    });
    privileges.options()
}

/// Only Shoal's own API shows devices. A file's are always optional.
fn device(mut it: Fields<'_>) -> Option<Value> {
    it.skip("Optional", true);
    let source = it.take("PathOnHost");
    source.is_string().then(|| {
        compact(json!({
            "source": source,
            "target": it.take("PathInContainer"),
            "permissions": it.take("CgroupPermissions"),
        }))
    })
}

/// Lines of /etc/hosts as `NAMES:ADDRESS`.
fn hosts(lines: &Value) -> Option<Vec<String>> {
    let host = |line: &Value| {
        let (address, names) = line.as_str()?.split_once([' ', '\t'])?;
        Some(format!("{names}:{address}"))
    };
    lines.as_array()?.iter().map(host).collect()
}

fn octal(mode: &Value) -> Option<String> {
    Some(format!("0{:o}", mode.as_u64()?))
}

/// A type that Shoal lacks is kept, so that the service is refused and does not start without its
/// data.
fn mount(mut it: Fields<'_>, sections: &mut Sections<'_>) -> Option<Value> {
    // A Compose file would take a leading placeholder for a relative path.
    if it.peek("Type") == "bind" && !text(it.peek("Source")).starts_with('/') {
        return None;
    }
    let (kind, mut source) = (it.text("Type"), it.text("Source"));
    if kind == "volume" && !source.is_empty() {
        let volume = compact(json!({
            "name": source,
            "labels": it.take("VolumeOptions.Labels"),
            "driver": it.take("VolumeOptions.DriverConfig.Name"),
            "driver_opts": it.take("VolumeOptions.DriverConfig.Options"),
        }));
        source = sections.add("volume", volume);
    }
    it.skip("Consistency", "default");
    it.skip("VolumeOptions.DriverConfig", json!({}));
    let recursive = |is_not: &Value| Some(if is_not.as_bool()? { "disabled" } else { "enabled" });
    Some(compact(json!({
        "type": kind,
        "source": source,
        "target": it.take("Target"),
        "read_only": it.take("ReadOnly"),
        "bind": compact(json!({
            "propagation": it.take("BindOptions.Propagation"),
            "recursive": it.convert("BindOptions.NonRecursive", recursive),
        })),
        "volume": compact(json!({
            "nocopy": it.take("VolumeOptions.NoCopy"),
            "subpath": it.take("VolumeOptions.Subpath"),
        })),
        "tmpfs": compact(json!({
            "size": it.take("TmpfsOptions.SizeBytes"),
            "mode": it.convert("TmpfsOptions.Mode", octal),
            "options": it.convert("TmpfsOptions.Options", tmpfs_options),
        })),
    })))
}

/// Converts `[["exec"], ["uid", "9"]]` to `["exec", "uid=9"]`.
fn tmpfs_options(options: &Value) -> Option<Vec<String>> {
    let options: Vec<Vec<String>> = serde_json::from_value(options.clone()).ok()?;
    Some(options.iter().map(|words| words.join("=")).collect())
}

/// A reference to a `Secret` or a `Config`. One for the runtime has no file, and is left.
fn file(mut it: Fields<'_>, kind: &str, sections: &mut Sections<'_>) -> Option<Value> {
    it.peek("File").as_object()?;
    it.state(&[&format!("{kind}ID")]);
    it.skip("File.Mode", 0o444);
    Some(compact(json!({
        "source": sections.refer(&kind.to_lowercase(), &it.text(&format!("{kind}Name"))),
        "target": it.take("File.Name"),
        "mode": it.convert("File.Mode", octal),
        "uid": it.unless("File.UID", "0"),
        "gid": it.unless("File.GID", "0"),
    })))
}
