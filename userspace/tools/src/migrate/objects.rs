//! Networks, secrets and configs as a Compose file describes them, and who creates each.
//!
//! A stack file creates those of its stack that only its own services use. The script creates the
//! rest, from the same descriptions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use shoal_api::escape::file_name;

use super::fields::{Fields, compact};
use super::notes::Notes;
use super::swarm::{Swarm, attachments, is_predefined, items, name_of, stack_of, text};

/// The directory where the user puts the data of secrets.
pub const SECRETS: &str = "secrets";
/// The option in which a Swarm records a network's VXLAN ids.
const VXLAN_IDS: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// The subnet of an ingress network that nobody has replaced.
const INGRESS_SUBNET: &str = "10.0.0.0/24";

/// A network, a secret or a config.
pub struct Object<'s> {
    /// `network`, `secret` or `config`.
    pub kind: &'static str,
    pub name: &'s str,
    /// The label of the stack whose file creates it; `None` if the script does.
    pub owner: Option<&'s str>,
    /// Its entry in a Compose file.
    pub description: Value,
}

/// All that must be created. The data of configs is added to `files`.
pub fn objects<'s>(swarm: &'s Swarm, files: &mut Vec<File>, notes: &mut Notes) -> Vec<Object<'s>> {
    let mut objects = Vec::new();
    let mut add = |kind, it: &'s Value, owner, (description, left): (Value, Vec<String>)| {
        notes.left(format!("{kind} {}", name_of(it)), &left);
        objects.push(Object { kind, name: name_of(it), owner, description });
    };
    for it in swarm.networks.iter().filter(|it| it["Ingress"] != true && !is_predefined(it)) {
        let uses = |service: &Value| attachments(service).iter().any(|to| to["Target"] == it["Id"]);
        add("network", it, owner(swarm, it, uses), Fields::read(it, network));
    }
    for it in &swarm.secrets {
        add("secret", it, None, Fields::read(it, |fields| file(fields, SECRETS)));
    }
    for it in &swarm.configs {
        let uses = |service: &Value| {
            let configs = items(&service["Spec"]["TaskTemplate"]["ContainerSpec"]["Configs"]);
            configs.iter().any(|config| config["ConfigName"] == name_of(it))
        };
        add("config", it, owner(swarm, it, uses), Fields::read(it, |it| config(it, files)));
    }
    for it in swarm.networks.iter().filter(|it| it["Ingress"] == true) {
        let (settings, _) = Fields::read(it, network);
        let pools = items(&settings["ipam"]["config"]);
        let is_set = ["driver_opts", "labels"].iter().any(|key| !settings[key].is_null());
        if is_set || pools.iter().any(|pool| pool["subnet"] != INGRESS_SUBNET) {
            let note = "not migrated: the new cluster has its own; to replace that, use `shoal \
                        network create --ingress`";
            notes.add(format!("network {}", name_of(it)), note);
        }
    }
    objects
}

/// The object's stack, if services of that stack use it and no others do.
fn owner<'s>(swarm: &Swarm, object: &'s Value, uses: impl Fn(&Value) -> bool) -> Option<&'s str> {
    let own = stack_of(object);
    let mut users = swarm.services.iter().filter(|it| uses(it)).map(stack_of).peekable();
    (!own.is_empty() && users.peek().is_some() && users.all(|it| it == own)).then_some(own)
}

/// A driver that Shoal lacks is kept, so that the network is refused.
fn network(mut it: Fields<'_>) -> Value {
    it.state(&["Id", "Created", "Scope", "Containers", "Peers", "Services", "Status"]);
    it.skip("Ingress", false);
    it.skip("ConfigOnly", false);
    it.skip("ConfigFrom.Network", "");
    it.skip("EnableIPv4", true);
    it.skip("IPAM.Driver", "default");
    it.skip("IPAM.Options", json!({}));
    let pools = it.each("IPAM.Config", |mut pool| {
        let subnet = pool.text("Subnet");
        // The other addresses of IPv6 follow from those of IPv4.
        if subnet.contains(':') {
            return Some(json!({ "subnet": subnet }));
        }
        Some(compact(json!({
            "subnet": subnet,
            "gateway": pool.text("Gateway"),
            "ip_range": pool.text("IPRange"),
            "aux_addresses": pool.take("AuxiliaryAddresses"),
        })))
    });
    compact(json!({
        "name": it.text("Name"),
        "driver": it.unless("Driver", "overlay"),
        "ipam": compact(json!({ "config": pools })),
        "attachable": it.unless("Attachable", false),
        "internal": it.unless("Internal", false),
        "enable_ipv6": it.unless("EnableIPv6", false),
        "labels": it.take("Labels"),
        "driver_opts": it.convert("Options", |options| without(options, &[VXLAN_IDS])),
    }))
}

/// A secret or a config, whose data is in a file in `directory`.
fn file(mut it: Fields<'_>, directory: &str) -> Value {
    let (id, name) = (it.text("ID"), it.text("Spec.Name"));
    it.state(&["Version", "CreatedAt", "UpdatedAt"]);
    let file = file_name(&name).or_else(|| file_name(&id)).unwrap_or_default();
    compact(json!({
        "name": name,
        "file": format!("./{directory}/{file}"),
        "labels": it.take("Spec.Labels"),
        "template_driver": it.text("Spec.Templating.Name"),
    }))
}

fn config(mut it: Fields<'_>, files: &mut Vec<File>) -> Value {
    let data = STANDARD.decode(text(it.peek("Spec.Data")));
    if data.is_ok() {
        it.text("Spec.Data");
    }
    let description = file(it, "configs");
    files.push((text(&description["file"]).to_owned(), data.unwrap_or_default()));
    description
}

/// A map without some of its keys.
pub fn without(map: &Value, keys: &[&str]) -> Option<Map<String, Value>> {
    let mut map = map.as_object()?.clone();
    map.retain(|key, _| !keys.contains(&key.as_str()));
    Some(map)
}

/// A file to write, by its path in the directory.
pub(super) type File = (String, Vec<u8>);
