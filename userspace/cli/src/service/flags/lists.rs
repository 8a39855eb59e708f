//! Repeatable flags: `--env` of `create`, and `--env-add` and `--env-rm` of `update`, from one
//! table.

use std::collections::{BTreeMap, HashSet};
use std::str::FromStr as _;

use ipnetwork::IpNetwork;
use shoal_api::policy::AllowRule;
use shoal_api::{
    ContainerSpec, Device, EndpointSpec, FileReference, GenericResource, Mount,
    NetworkAttachmentConfig, PlacementPreference, PortConfig, ServiceSpec, TaskSpec, Ulimit,
    deny_list, single_ports, validate,
};

use super::network_policy::{self, Rules};
use super::{container, task};
use crate::parse;
use crate::publish::{self, Ports};
use crate::service::mount::mount;
use crate::service::{files, networks};

type Pair = (String, String);

const WHOLE_ENTRY: &str = "it must equal an entry of the list, and not be a part of one";

/// One entry of an allow list: a CIDR, or those that `all` stands for.
#[derive(Clone, Debug, PartialEq)]
struct Allowed {
    word: String,
    networks: Vec<IpNetwork>,
}

fn allowed(word: &str) -> Result<Allowed, String> {
    let networks = validate::allowed_networks(word).into_iter().map(parse::network);
    Ok(Allowed { word: word.to_owned(), networks: networks.collect::<Result<_, _>>()? })
}

/// Any text.
fn any(text: &str) -> Result<String, String> {
    match text {
        "" => Err("value is empty".to_owned()),
        text => Ok(text.to_owned()),
    }
}

/// The value of a flag that removes an entry.
trait Removal {
    /// The value as text, and how entries are matched with it.
    fn described(&self) -> (String, &'static str);
}

impl Removal for String {
    fn described(&self) -> (String, &'static str) {
        (self.clone(), "the service has no such entry")
    }
}

impl Removal for PlacementPreference {
    fn described(&self) -> (String, &'static str) {
        format!("spread={}", self.spread).described()
    }
}

impl Removal for IpNetwork {
    fn described(&self) -> (String, &'static str) {
        (self.to_string(), WHOLE_ENTRY)
    }
}

impl Removal for Rules {
    fn described(&self) -> (String, &'static str) {
        (self.0.join(","), WHOLE_ENTRY)
    }
}

impl Removal for Allowed {
    fn described(&self) -> (String, &'static str) {
        (self.word.clone(), WHOLE_ENTRY)
    }
}

impl Removal for Ports {
    fn described(&self) -> (String, &'static str) {
        (self.text().to_owned(), "no port has this target port, protocol and mode")
    }
}

macro_rules! lists {
    ($(
        $(#[$doc:meta])*
        $field:ident: $create:literal $([$short:literal])?, $add:literal
            => $type:ty, $parse:path, $value:literal;
        $rm:literal => $by:ty, $by_parse:path, $by_value:literal;
    )*) => {
        /// As `create` names them.
        #[derive(clap::Args, Clone, Debug, Default, PartialEq)]
        #[group(skip)]
        pub struct Given {
            $(
                $(#[$doc])*
                #[arg(id = $create, $(short = $short,)? long = $create, value_parser = $parse,
                    value_name = $value)]
                $field: Vec<$type>,
            )*
        }

        /// As `update` names what is added.
        #[derive(clap::Args, Clone, Debug, Default, PartialEq)]
        #[group(skip)]
        pub struct Added {
            $(
                $(#[$doc])*
                #[arg(id = $add, long = $add, value_parser = $parse, value_name = $value)]
                $field: Vec<$type>,
            )*
        }

        /// As `update` names what is taken away.
        #[derive(clap::Args, Clone, Debug, Default, PartialEq)]
        #[group(skip)]
        pub struct Removed {
            $(
                #[arg(help = concat!("Remove an entry that --", $create, " or --", $add, " set"), id = $rm, long = $rm, value_parser = $by_parse, value_name = $by_value)]
                $field: Vec<$by>,
            )*
        }

        impl Removed {
            /// Each removal alone, with its flag and its value.
            fn each(&self) -> Vec<(Self, &'static str, &dyn Removal)> {
                let mut all: Vec<(_, _, &dyn Removal)> = Vec::new();
                $(for value in &self.$field {
                    all.push((Self { $field: vec![value.clone()], ..Self::default() }, $rm, value));
                })*
                all
            }
        }

        impl From<Given> for Added {
            fn from(given: Given) -> Self {
                Self { $($field: given.$field,)* }
            }
        }
    };
}

lists! {
    /// Set a service label.
    labels: "label" ['l'], "label-add" => Pair, parse::label, "KEY[=VALUE]";
        "label-rm" => String, any, "KEY";
    /// Set a container label.
    container_labels: "container-label", "container-label-add" => Pair, parse::label, "KEY[=VALUE]";
        "container-label-rm" => String, any, "KEY";
    /// Set an environment variable; without a value, it is copied from the current environment.
    env: "env" ['e'], "env-add" => String, parse::env, "NAME[=VALUE]";
        "env-rm" => String, any, "NAME";
    /// Add a bind mount, volume or tmpfs: type=bind,source=/srv,target=/data,readonly.
    mounts: "mount", "mount-add" => Mount, mount, "MOUNT";
        "mount-rm" => String, any, "TARGET";
    /// Add a host device to the tasks: /dev/fuse, /dev/sdb:/dev/xvdb:r, or a CDI name such as
    /// nvidia.com/gpu=all.
    devices: "device", "device-add" => Device, Device::from_str, "DEVICE";
        "device-rm" => String, any, "DEVICE";
    /// Mount a secret as a file in /run/secrets: key, or
    /// source=key,target=tls/key,uid=1000,gid=1000,mode=0400.
    secrets: "secret", "secret-add" => FileReference, files::reference, "SECRET";
        "secret-rm" => String, any, "SECRET";
    /// Mount a config as a file: conf, or source=conf,target=/etc/conf,mode=0440.
    configs: "config", "config-add" => FileReference, files::reference, "CONFIG";
        "config-rm" => String, any, "CONFIG";
    /// Add a placement constraint, such as node.labels.disk==ssd.
    constraints: "constraint", "constraint-add" => String, any, "EXPRESSION";
        "constraint-rm" => String, any, "EXPRESSION";
    /// Add a placement preference, such as spread=node.labels.zone.
    preferences: "placement-pref", "placement-pref-add"
            => PlacementPreference, parse::preference, "spread=LABEL";
        "placement-pref-rm" => PlacementPreference, parse::preference, "spread=LABEL";
    /// Publish a port: 8080:80, 8080:80/udp, 80, 192.0.2.80:443:8443 (on that address only), or
    /// published=8080,target=80,protocol=tcp,mode=ingress|host,host_ip=192.0.2.80.
    ports: "publish" ['p'], "publish-add" => Ports, publish::parse, "PORT";
        "publish-rm" => Ports, publish::parse, "TARGET";
    /// Allow only this source CIDR, such as 10.0.0.0/8 or 2001:db8::/32, to reach published ports;
    /// drop other traffic. A node's own processes are always allowed through that node. The word
    /// all opens a restricted service to everyone. Repeatable [default: all].
    allow_from: "allow-from", "allow-from-add" => Allowed, allowed, "NETWORK";
        "allow-from-rm" => Allowed, allowed, "NETWORK";
    /// Drop traffic to published ports from this address or CIDR, even if --allow-from matches it.
    /// Repeatable.
    deny_from: "deny-from", "deny-from-add" => IpNetwork, deny_list::network, "NETWORK";
        "deny-from-rm" => IpNetwork, deny_list::network, "NETWORK";
    /// Let only these callers reach the service on its overlay networks: api:5432, dns:53/udp,
    /// shop/*:8000-8010 (a whole stack), all:80, or admin (every port). The word none allows
    /// nobody, and all opens the service again. Repeatable [default: all].
    allow: "allow", "allow-add" => Rules, network_policy::allow, "RULES";
        "allow-rm" => Rules, network_policy::allow, "RULES";
    /// Attach the tasks to a network: backend, or name=backend,alias=db.
    networks: "network", "network-add" => NetworkAttachmentConfig, networks::attachment, "NETWORK";
        "network-rm" => String, any, "NETWORK";
    /// Add a supplementary group.
    groups: "group", "group-add" => String, any, "GROUP";
        "group-rm" => String, any, "GROUP";
    /// Add a DNS server.
    dns: "dns", "dns-add" => String, parse::ip, "IP";
        "dns-rm" => String, any, "IP";
    /// Set a DNS resolver option.
    dns_options: "dns-option", "dns-option-add" => String, any, "OPTION";
        "dns-option-rm" => String, any, "OPTION";
    /// Add a DNS search domain.
    dns_search: "dns-search", "dns-search-add" => String, parse::domain, "DOMAIN";
        "dns-search-rm" => String, any, "DOMAIN";
    /// Add an entry to /etc/hosts.
    hosts: "host", "host-add" => String, parse::host, "NAME:IP";
        "host-rm" => String, any, "NAME[:IP]";
    /// Set a kernel parameter (sysctl) in the task.
    sysctls: "sysctl", "sysctl-add" => Pair, parse::option, "KEY=VALUE";
        "sysctl-rm" => String, any, "KEY";
    /// Set a resource limit (ulimit), such as nofile=1024:2048.
    ulimits: "ulimit", "ulimit-add" => Ulimit, parse::ulimit, "NAME=SOFT[:HARD]";
        "ulimit-rm" => String, any, "NAME";
    /// Reserve generic resources of a node, such as GPU=1.
    generic_resources: "generic-resource", "generic-resource-add"
            => GenericResource, parse::counted, "KIND=N";
        "generic-resource-rm" => String, any, "KIND";
}

impl Removed {
    /// A warning for each removal that matches nothing in a spec.
    pub fn warnings(&self, spec: &ServiceSpec) -> Vec<String> {
        let without = |removed: &Self| {
            let mut spec = spec.clone();
            Added::default().apply(removed, &mut spec, |_| None).ok().map(|()| spec)
        };
        let unchanged = without(&Self::default());
        let unmatched = self.each().into_iter().filter(|(one, ..)| without(one) == unchanged);
        let warnings = unmatched.map(|(_, flag, value)| {
            let (value, why) = value.described();
            format!("--{flag} {value} has no effect: {why}")
        });
        warnings.collect()
    }

    /// What the user calls the networks.
    pub fn network_names(&mut self) -> impl Iterator<Item = &mut String> {
        self.networks.iter_mut()
    }
}

impl Added {
    /// The warnings about the addresses of ports.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.ports.iter().filter_map(Ports::warning)
    }

    /// Checks that the clients of each `--allow-from-rm` lose their access, or had none.
    ///
    /// # Errors
    /// They are only a part of an entry, which stays.
    pub fn check_revocations(
        &self,
        removed: &Removed,
        before: &ServiceSpec,
        now: &ServiceSpec,
    ) -> anyhow::Result<()> {
        // A rule that stays must not pass for revoked. Repeating a command is no error.
        for rule in removed.allow.iter().flat_map(|it| &it.0) {
            let Ok(revoked) = rule.parse::<AllowRule>() else { continue };
            let mut kept = now.policy().allow_rules().into_iter().flatten();
            let wider =
                kept.find(|it| it.caller == revoked.caller && it.ports.covers(revoked.ports));
            if let Some(wider) =
                wider.filter(|it| !self.allow.iter().any(|new| new.0.contains(&it.to_string())))
            {
                anyhow::bail!(
                    "--allow-rm {rule} would leave that call allowed by the rule {wider}: replace that rule"
                );
            }
        }
        let (old, new) = (before.access(), now.access());
        for network in removed.allow_from.iter().flat_map(|it| &it.networks) {
            let Some(entry) = new.still_admitting(&old, *network) else { continue };
            // A command that replaces an entry with a wider one can be repeated.
            anyhow::ensure!(
                self.allow_from.iter().any(|it| it.networks.contains(&entry)),
                "--allow-from-rm {network} would leave those clients allowed by the entry \
                 {entry}: replace that entry, or use --deny-from-add {network}"
            );
        }
        Ok(())
    }

    /// What the user calls the networks.
    pub fn network_names(&mut self) -> impl Iterator<Item = &mut String> {
        self.networks.iter_mut().map(|network| &mut network.target)
    }

    /// The secrets and the configs that are added.
    pub fn files(&mut self) -> [&mut Vec<FileReference>; 2] {
        [&mut self.secrets, &mut self.configs]
    }

    /// Puts variables before those that are there, which count more.
    pub fn precede_env(&mut self, mut entries: Vec<String>) {
        entries.append(&mut self.env);
        self.env = entries;
    }

    /// Changes a spec: what is removed goes first, what is added replaces what it is named like.
    ///
    /// `variable` gives the value of an environment variable of the caller's.
    ///
    /// # Errors
    /// A generic resource to take away that is not there, in Docker's words.
    pub fn apply(
        &self,
        removed: &Removed,
        spec: &mut ServiceSpec,
        variable: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<()> {
        put(&mut spec.labels, &removed.labels, &self.labels);
        self.ports(removed, &mut spec.endpoint);
        self.clients(removed, &mut spec.endpoint);
        network_policy::edit_allowed(spec, &removed.allow, &self.allow);
        self.container(removed, container(spec), variable);
        let target = |network: &NetworkAttachmentConfig| network.target.clone();
        let networks = self.networks.iter().cloned();
        keyed(&mut task(spec).networks, &removed.networks, networks, target);
        self.placement(removed, task(spec));
        self.resources(removed, task(spec))
    }

    fn container(
        &self,
        removed: &Removed,
        spec: &mut ContainerSpec,
        variable: impl Fn(&str) -> Option<String>,
    ) {
        put(&mut spec.labels, &removed.container_labels, &self.container_labels);
        put(&mut spec.sysctls, &removed.sysctls, &self.sysctls);
        let named = |entry: &String| entry.split('=').next().unwrap_or_default().to_owned();
        let env = self.env.iter().filter_map(|entry| given_env(entry, &variable));
        keyed(&mut spec.env, &removed.env, env, named);
        // Two that are added at one target both stay, for the managers to refuse.
        let is_new = |mount: &Mount| self.mounts.iter().any(|new| new.target == mount.target);
        spec.mounts.retain(|mount| !removed.mounts.contains(&mount.target) && !is_new(mount));
        spec.mounts.extend(self.mounts.iter().cloned());
        let is_named = |device: &Device, word: &str| {
            word == device.source || word == device.path() || word == device.to_string()
        };
        spec.devices.retain(|device| !removed.devices.iter().any(|word| is_named(device, word)));
        keyed(&mut spec.devices, &[], self.devices.iter().cloned(), |it| it.path().to_owned());
        // By name, and not by target: one that takes another's place is added while that one goes.
        spec.secrets.retain(|secret| !removed.secrets.contains(&secret.name));
        spec.secrets.extend(self.secrets.iter().cloned());
        spec.configs.retain(|config| !removed.configs.contains(&config.name));
        spec.configs.extend(self.configs.iter().cloned());
        let name = |limit: &Ulimit| limit.name.clone();
        keyed(&mut spec.ulimits, &removed.ulimits, self.ulimits.iter().cloned(), name);
        let plain = |list: &mut Vec<String>, removed: &[String], added: &[String]| {
            keyed(list, removed, added.iter().cloned(), String::clone);
        };
        plain(&mut spec.groups, &removed.groups, &self.groups);
        for name in &removed.hosts {
            remove_host(&mut spec.hosts, name);
        }
        plain(&mut spec.hosts, &[], &self.hosts);
        let mut dns = spec.dns.take().unwrap_or_default();
        plain(&mut dns.nameservers, &removed.dns, &self.dns);
        plain(&mut dns.options, &removed.dns_options, &self.dns_options);
        plain(&mut dns.search, &removed.dns_search, &self.dns_search);
        spec.dns = (dns != shoal_api::DnsConfig::default()).then_some(dns);
    }

    fn placement(&self, removed: &Removed, task: &mut TaskSpec) {
        let any = !(self.constraints.is_empty() && self.preferences.is_empty());
        if task.placement.is_none() && !any {
            return;
        }
        let placement = task.placement.get_or_insert_default();
        let constraints = self.constraints.iter().cloned();
        // As they are typed: an expression may be removed in the very words that it was added in.
        keyed(&mut placement.constraints, &removed.constraints, constraints, String::clone);
        placement.preferences.retain(|preference| !removed.preferences.contains(preference));
        placement.preferences.extend(self.preferences.iter().cloned());
    }

    /// A port is removed by its target, protocol and mode: on one address, or on whichever it is.
    fn ports(&self, removed: &Removed, endpoint: &mut Option<EndpointSpec>) {
        let all = |ports: &[Ports]| ports.iter().flat_map(|p| p.0.clone()).collect::<Vec<_>>();
        let (added, removed) = (all(&self.ports), all(&removed.ports));
        if endpoint.is_none() && added.is_empty() {
            return;
        }
        let key = |port: &PortConfig| (port.target_port, port.protocol, port.publish_mode);
        let removed: HashSet<_> = removed.iter().map(|port| (key(port), port.host_ip)).collect();
        let goes = |port: &PortConfig| {
            [None, port.host_ip].into_iter().any(|ip| removed.contains(&(key(port), ip)))
        };
        let ports = &mut endpoint.get_or_insert_default().ports;
        *ports = single_ports(ports).filter(|port| !goes(port)).collect();
        let before: HashSet<_> = ports.iter().copied().collect();
        ports.extend(added.into_iter().filter(|port| !before.contains(port)));
    }

    fn clients(&self, removed: &Removed, endpoint: &mut Option<EndpointSpec>) {
        if endpoint.is_none() && self.allow_from.is_empty() && self.deny_from.is_empty() {
            return;
        }
        let change = |list: &mut Vec<String>, networks: [&Vec<IpNetwork>; 2]| {
            let [added, removed] =
                networks.map(|it| it.iter().map(IpNetwork::to_string).collect::<Vec<_>>());
            keyed(list, &removed, added.into_iter(), String::clone);
        };
        let endpoint = endpoint.get_or_insert_default();
        let allowed = [&self.allow_from, &removed.allow_from]
            .map(|list| Vec::from_iter(list.iter().flat_map(|it| it.networks.iter().copied())));
        change(&mut endpoint.allow_from, allowed.each_ref());
        change(&mut endpoint.deny_from, [&self.deny_from, &removed.deny_from]);
    }

    fn resources(&self, removed: &Removed, task: &mut TaskSpec) -> anyhow::Result<()> {
        if self.generic_resources.is_empty() && removed.generic_resources.is_empty() {
            return Ok(());
        }
        let resources = task.resources.get_or_insert_default();
        let generic = &mut resources.reservations.get_or_insert_default().generic;
        let kind = |resource: &GenericResource| resource.kind.clone();
        keyed(generic, &[], self.generic_resources.iter().cloned(), kind);
        for kind in &removed.generic_resources {
            let at = generic.iter().position(|resource| resource.kind == *kind);
            let missing = || format!("could not find generic-resource `{kind}` to remove it");
            generic.remove(at.ok_or_else(|| anyhow::anyhow!(missing()))?);
        }
        Ok(())
    }
}

/// `NAME` alone takes its value from here; one that is not set here is left out.
fn given_env(entry: &str, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    match entry.contains('=') {
        true => Some(entry.to_owned()),
        false => variable(entry).map(|value| format!("{entry}={value}")),
    }
}

fn put(map: &mut BTreeMap<String, String>, removed: &[String], added: &[Pair]) {
    for key in removed {
        // Docker takes `KEY=VALUE` here, too.
        map.remove(key.split('=').next().unwrap_or(key));
    }
    map.extend(added.iter().cloned());
}

/// Takes away by key; adds in the place of what has the same key, or at the end.
fn keyed<T>(
    list: &mut Vec<T>,
    removed: &[String],
    added: impl Iterator<Item = T>,
    key: impl Fn(&T) -> String,
) {
    list.retain(|item| !removed.contains(&key(item)));
    for item in added {
        match list.iter_mut().find(|old| key(old) == key(&item)) {
            Some(old) => *old = item,
            None => list.push(item),
        }
    }
}

/// Takes a name, or a name of one address, out of lines of /etc/hosts.
fn remove_host(lines: &mut Vec<String>, what: &str) {
    let (gone, of) = match what.split_once(':') {
        Some((name, ip)) => (name, Some(ip)),
        None => (what, None),
    };
    lines.retain_mut(|line| {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        if of.is_none_or(|of| words.first() == Some(&of)) && words.len() > 1 {
            let mut at = 0;
            words.retain(|word| {
                at += 1;
                at == 1 || *word != gone
            });
            *line = words.join(" ");
        }
        line.contains(' ')
    });
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shoal_api::{PortConfig, PublishMode};

    use super::*;

    #[derive(Parser)]
    struct Update {
        #[command(flatten)]
        added: Added,
        #[command(flatten)]
        removed: Removed,
    }

    fn changed(spec: &mut ServiceSpec, flags: &str) -> anyhow::Result<()> {
        let words = std::iter::once("update").chain(flags.split_whitespace());
        let update = Update::try_parse_from(words).unwrap_or_else(|e| panic!("{flags}: {e}"));
        let home = |name: &str| (name == "HOME").then(|| "/root".to_owned());
        update.added.apply(&update.removed, spec, home)
    }

    fn check<T: PartialEq + std::fmt::Debug>(
        steps: &[&str],
        part: impl Fn(&mut ServiceSpec) -> T,
        expected: T,
    ) {
        let mut spec = ServiceSpec::default();
        for flags in steps {
            changed(&mut spec, flags).unwrap();
        }
        assert_eq!(part(&mut spec), expected, "{steps:?}");
    }

    fn strings(words: &[&str]) -> Vec<String> {
        words.iter().map(|&word| word.to_owned()).collect()
    }

    #[test]
    fn variables_keep_their_places_and_take_values_from_here() {
        check(
            &[
                "--env-add A=1 --env-add B=2 --env-add HOME --env-add GONE",
                "--env-rm B --env-add A=3 --env-add C=",
            ],
            |spec| container(spec).env.clone(),
            strings(&["A=3", "HOME=/root", "C="]),
        );
    }

    #[test]
    fn labels_and_parameters_go_by_their_keys() {
        check(
            &["--label-add a=1 --label-add b", "--label-rm a --label-rm none --label-add b=2"],
            |spec| spec.labels.clone(),
            [("b".to_owned(), "2".to_owned())].into(),
        );
        check(
            &["--sysctl-add net.core.somaxconn=1 --sysctl-add x=2", "--sysctl-rm x"],
            |spec| container(spec).sysctls.clone(),
            [("net.core.somaxconn".to_owned(), "1".to_owned())].into(),
        );
        check(
            &[
                "--ulimit-add nofile=1 --ulimit-add core=0",
                "--ulimit-add nofile=2:3 --ulimit-rm core",
            ],
            |spec| container(spec).ulimits.clone(),
            vec![Ulimit { name: "nofile".into(), soft: 2, hard: 3 }],
        );
    }

    #[test]
    fn a_mount_is_replaced_by_its_target() {
        let at = |spec: &mut ServiceSpec| {
            let mounts = &container(spec).mounts;
            mounts.iter().map(|m| format!("{}:{}", m.source, m.target)).collect::<Vec<_>>()
        };
        check(
            &[
                "--mount-add type=bind,src=/a,dst=/x --mount-add type=bind,src=/b,dst=/y",
                "--mount-rm /y --mount-add type=bind,src=/c,dst=/x",
            ],
            at,
            strings(&["/c:/x"]),
        );
        check(
            &["--mount-add type=bind,src=/a,dst=/x --mount-add type=bind,src=/b,dst=/x"],
            at,
            strings(&["/a:/x", "/b:/x"]),
        );
    }

    #[test]
    fn a_device_is_replaced_by_its_target_and_removed_by_either_path() {
        check(
            &[
                "--device-add /dev/a:/dev/x --device-add /dev/b:/dev/y --device-add /dev/c:/dev/z",
                "--device-rm /dev/a --device-rm /dev/y --device-add /dev/d:/dev/z:r",
            ],
            |spec| container(spec).devices.iter().map(ToString::to_string).collect(),
            strings(&["/dev/d:/dev/z:r"]),
        );
    }

    #[test]
    fn secrets_and_configs_are_removed_by_name_and_added_beside_the_others() {
        let at = |files: &[FileReference]| {
            files.iter().map(|it| format!("{}:{}", it.name, it.target)).collect::<Vec<_>>()
        };
        check(
            &[
                "--secret-add key1 --secret-add source=key1,target=again --secret-add other",
                "--secret-rm key1 --secret-add source=key2,target=key1",
            ],
            |spec| at(&container(spec).secrets),
            strings(&["other:other", "key2:key1"]),
        );
        check(
            &["--config-add a --config-add b", "--config-rm a"],
            |spec| at(&container(spec).configs),
            strings(&["b:b"]),
        );
    }

    #[test]
    fn a_port_is_removed_by_its_target_protocol_and_mode() {
        let port = |published_port, target_port| PortConfig {
            published_port,
            target_port,
            ..PortConfig::default()
        };
        let host = PortConfig { publish_mode: PublishMode::Host.into(), ..port(81, 80) };
        check(
            &[
                "--publish-add 8080:80 --publish-add 53:53/udp --publish-add target=80,published=81,mode=host",
                "--publish-rm 80 --publish-rm 53 --publish-add 9090:90 --publish-add 9090:90",
            ],
            |spec| spec.endpoint.clone().unwrap().ports,
            vec![
                PortConfig { protocol: shoal_api::Protocol::Udp.into(), ..port(53, 53) },
                host,
                port(9090, 90),
                port(9090, 90),
            ],
        );
    }

    #[test]
    fn clients_are_allowed_by_network() {
        let allowed = |spec: &mut ServiceSpec| spec.endpoint.clone().map(|it| it.allow_from);
        check(
            &[
                "--allow-from-add 10.0.0.0/8 --allow-from-add 192.0.2.7 --allow-from-add 2001:DB8::/32",
                "--allow-from-rm 10.0.0.0/8 --allow-from-add 192.0.2.7/32 --allow-from-add 10.1.0.0/16",
            ],
            allowed,
            Some(strings(&["192.0.2.7/32", "2001:db8::/32", "10.1.0.0/16"])),
        );
        check(&["--allow-from-rm 10.0.0.0/8"], allowed, None);
        check(&["--allow-from-add all"], allowed, Some(strings(&["0.0.0.0/0", "::/0"])));
        check(&["--allow-from-add all", "--allow-from-rm all"], allowed, Some(Vec::new()));
    }

    #[test]
    fn constraints_and_preferences_go_by_their_words() {
        check(
            &[
                "--constraint-add node.role==worker --constraint-add node.id!=x",
                "--constraint-rm node.role==worker --constraint-add node.id!=x",
            ],
            |spec| task(spec).placement.clone().unwrap().constraints,
            strings(&["node.id!=x"]),
        );
        check(
            &[
                "--placement-pref-add spread=node.labels.a --placement-pref-add spread=node.labels.b",
                "--placement-pref-rm spread=node.labels.a",
            ],
            |spec| task(spec).placement.clone().unwrap().preferences,
            vec![PlacementPreference { spread: "node.labels.b".into() }],
        );
        check(&["--constraint-rm a==b"], |spec| task(spec).placement.clone(), None);
    }

    #[test]
    fn hosts_go_by_name_or_by_name_and_address() {
        let hosts = |spec: &mut ServiceSpec| container(spec).hosts.clone();
        let add = "--host-add a:10.0.0.1 --host-add b:10.0.0.1 --host-add a:10.0.0.2";
        check(&[add, "--host-rm a"], hosts, strings(&["10.0.0.1 b"]));
        check(&[add, "--host-rm a:10.0.0.2"], hosts, strings(&["10.0.0.1 a", "10.0.0.1 b"]));
        let mut lines = strings(&["10.0.0.1 a b a", "10.0.0.2 a"]);
        remove_host(&mut lines, "a");
        assert_eq!(lines, ["10.0.0.1 b"]);
    }

    #[test]
    fn names_of_the_resolver_are_gone_when_the_last_is() {
        check(
            &[
                "--dns-add 10.0.0.1 --dns-search-add a.b --dns-option-add ndots:2",
                "--dns-rm 10.0.0.1 --dns-search-rm a.b",
            ],
            |spec| container(spec).dns.clone().unwrap().options,
            strings(&["ndots:2"]),
        );
        check(
            &["--dns-add 10.0.0.1", "--dns-rm 10.0.0.1"],
            |spec| container(spec).dns.clone(),
            None,
        );
    }

    #[test]
    fn a_generic_resource_that_is_not_there_cannot_be_removed() {
        let mut spec = ServiceSpec::default();
        changed(&mut spec, "--generic-resource-add SSD=3 --generic-resource-add GPU=1").unwrap();
        changed(&mut spec, "--generic-resource-rm GPU --generic-resource-add SSD=4").unwrap();
        let generic = spec
            .task
            .clone()
            .unwrap()
            .into_inner()
            .resources
            .unwrap()
            .reservations
            .unwrap()
            .generic;
        assert_eq!(generic, [parse::counted("SSD=4").unwrap()]);
        let error = changed(&mut spec, "--generic-resource-rm GPU").unwrap_err().to_string();
        assert_eq!(error, "could not find generic-resource `GPU` to remove it");
    }
}
