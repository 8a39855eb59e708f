//! The fields in which two messages differ, without any value that may be a secret.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, ReflectMessage as _, Value};
use shoal_api::escape;

/// The texts that are shown, by the names of their fields, besides those that end in `_id`.
/// Numbers, booleans and enums are shown too. Of any other field, only the path is.
const SHOWN: [&str; 23] = [
    "add",
    "addr",
    "address",
    "addrs",
    "advertise_addr",
    "allow",
    "allow_from",
    "cap_add",
    "constraints",
    "deny_from",
    "egress",
    "hostname",
    "image",
    "ips",
    "list",
    "name",
    "program",
    "remove",
    "rules",
    "source",
    "target",
    "task",
    "user",
];
/// The labels whose values are shown, because they decide who may call whom.
const POLICY_LABELS: [&str; 3] = ["shoal.allow", "shoal.egress", "shoal.policy-mode"];
/// With these limits, a record fits the journal's longest line.
const FIELDS_MAX: usize = 150;
const FIELD_BYTES_MAX: usize = 200;
/// Variables or labels that are named, so that they leave room for the later fields.
const KEYS_MAX: usize = 30;

/// Changed fields, as `path` or `path=value`.
#[derive(Default)]
pub(crate) struct Fields {
    shown: Vec<String>,
    count: usize,
}

impl Fields {
    /// Adds the fields that a message sets.
    pub(crate) fn add(&mut self, message: &DynamicMessage) {
        self.compare("", &DynamicMessage::new(message.descriptor()), message);
    }

    /// Adds the fields that differ, with their new values.
    ///
    /// * `prefix` - is empty, or ends in a dot.
    pub(crate) fn compare(&mut self, prefix: &str, old: &DynamicMessage, new: &DynamicMessage) {
        for field in new.descriptor().fields() {
            let (before, after) = (old.get_field(&field), new.get_field(&field));
            if before == after && old.has_field(&field) == new.has_field(&field) {
                continue;
            }
            let (path, count) = (format!("{prefix}{}", field.name()), self.count);
            match (&*before, &*after) {
                _ if field.supports_presence() && !new.has_field(&field) => {
                    self.push(&format!("{path}=(removed)"));
                }
                (Value::Message(old), Value::Message(new)) => {
                    self.compare(&format!("{path}."), old, new);
                }
                (Value::Map(old), Value::Map(new)) => {
                    let [old, new] = [old, new].map(|map| map.iter().map(|(k, v)| (key(k), v)));
                    let rules = |key: &str, value: &&Value| {
                        let is_shown = POLICY_LABELS.contains(&key);
                        value.as_str().filter(|_| is_shown).map(|it| it.replace(',', " "))
                    };
                    self.compare_keys(&path, &old.collect(), &new.collect(), rules);
                }
                (Value::List(old), Value::List(new)) if field.name() == "env" => {
                    self.compare_keys(&path, &variables(old), &variables(new), |_, _| None);
                }
                (Value::List(old), Value::List(new)) if field.kind().as_message().is_some() => {
                    self.compare_items(&path, old, new);
                }
                (_, value) => {
                    text(&field, value).inspect(|text| self.push(&format!("{path}={text}")));
                }
            }
            // Its value is hidden, or it differs only in its order or its presence.
            if self.count == count {
                self.push(&path);
            }
        }
    }

    fn compare_keys<V: PartialEq>(
        &mut self,
        path: &str,
        old: &BTreeMap<String, V>,
        new: &BTreeMap<String, V>,
        shown: impl Fn(&str, &V) -> Option<String>,
    ) {
        let mut keys = BTreeSet::from_iter(old.keys().chain(new.keys()));
        keys.retain(|key| old.get(*key) != new.get(*key));
        for key in keys.iter().take(KEYS_MAX) {
            let value = match new.get(*key) {
                Some(value) => shown(key, value).map(|it| format!("={it}")).unwrap_or_default(),
                None => "=(removed)".to_owned(),
            };
            self.push(&format!("{path}.{key}{value}"));
        }
        if keys.len() > KEYS_MAX {
            self.push(&format!("{path}=({} more)", keys.len() - KEYS_MAX));
        }
    }

    fn compare_items(&mut self, path: &str, old: &[Value], new: &[Value]) {
        for index in 0..old.len().max(new.len()) {
            match [old, new].map(|list| list.get(index).and_then(Value::as_message)) {
                [_, None] => self.push(&format!("{path}[{index}]=(removed)")),
                [old, Some(new)] => {
                    let empty = DynamicMessage::new(new.descriptor());
                    self.compare(&format!("{path}[{index}]."), old.unwrap_or(&empty), new);
                }
            }
        }
    }

    fn push(&mut self, field: &str) {
        self.count += 1;
        if self.count <= FIELDS_MAX {
            let kept = escape::truncated(field, FIELD_BYTES_MAX);
            // The log would make these longer, and a comma would begin another field.
            let plain = kept.replace(|it: char| it == ',' || it.escape_debug().len() > 1, "?");
            self.shown.push(format!("{plain}{}", if kept == field { "" } else { "…" }));
        }
    }

    /// `None` if there are none.
    pub(crate) fn joined(mut self) -> Option<String> {
        if self.count > FIELDS_MAX {
            self.shown.push(format!("and {} more", self.count - FIELDS_MAX));
        }
        (self.count > 0).then(|| self.shown.join(", "))
    }
}

fn key(key: &MapKey) -> String {
    key.as_str().map_or_else(|| format!("{key:?}"), str::to_owned)
}

/// An entry that is not `NAME=VALUE` may be a mistyped secret, and so has no name here.
fn variables(list: &[Value]) -> BTreeMap<String, &str> {
    let is_name = |name: &&str| name.chars().all(|it| it.is_alphanumeric() || "_.-".contains(it));
    let name = |entry: &str| Some(entry.split_once('=')?.0).filter(is_name).map(str::to_owned);
    let entries = list.iter().filter_map(Value::as_str);
    entries.map(|it| (name(it).unwrap_or_else(|| "(unnamed)".to_owned()), it)).collect()
}

/// `None` for a value that is hidden.
fn text(field: &FieldDescriptor, value: &Value) -> Option<String> {
    let is_shown = SHOWN.contains(&field.name()) || field.name().ends_with("_id");
    Some(match (value, field.kind()) {
        // Users mistake the program for a command line.
        (Value::String(text), _) if field.name() == "program" => {
            text.split_whitespace().next()?.to_owned()
        }
        (Value::String(text), _) if is_shown => text.clone(),
        (Value::List(items), _) if is_shown => {
            Vec::from_iter(items.iter().filter_map(|it| text(field, it))).join(" ")
        }
        (Value::EnumNumber(number), Kind::Enum(values)) => {
            // `NODE_AVAILABILITY_DRAIN` becomes `drain`.
            let value = values.get_value(*number)?.name().to_lowercase();
            let words = values.name().matches(char::is_uppercase).count();
            value.splitn(words + 1, '_').last()?.to_owned()
        }
        (Value::Bool(it), _) => it.to_string(),
        (Value::F64(it), _) => it.to_string(),
        (Value::I32(it), _) => it.to_string(),
        (Value::I64(it), _) => it.to_string(),
        (Value::U32(it), _) => it.to_string(),
        (Value::U64(it), _) => it.to_string(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_reflect::MessageDescriptor;
    use shoal_api::{ContainerSpec, CreateServiceRequest, Mount, ServiceSpec, TaskSpec};

    use super::*;
    use crate::methods::descriptor;

    fn request(replicas: u64, container: ContainerSpec) -> DynamicMessage {
        let task = Some(TaskSpec { container: Some(container), ..<_>::default() }.into());
        let spec = Some(ServiceSpec { task, replicas, ..<_>::default() });
        let bytes = CreateServiceRequest { spec }.encode_to_vec();
        DynamicMessage::decode(descriptor("Control/CreateService").unwrap().input(), &*bytes)
            .unwrap()
    }

    fn changes(old: &DynamicMessage, new: &DynamicMessage) -> String {
        let mut fields = Fields::default();
        fields.compare("", old, new);
        fields.joined().unwrap_or_default().replace("spec.", "").replace("task.container.", "")
    }

    #[test]
    fn a_change_names_its_variables_and_shows_its_mounts() {
        let container = |env: &[&str], source: &str| ContainerSpec {
            env: env.iter().map(|&it| it.into()).collect(),
            mounts: vec![Mount { source: source.into(), ..<_>::default() }],
            args: vec![format!("--password={source}")],
            ..<_>::default()
        };
        let old = request(3, container(&["KEPT=1", "PASSWORD=a", "GONE=1"], "data"));
        let new = request(0, container(&["PASSWORD=b", "KEPT=1"], "/"));
        let all = changes(&old, &new);
        let expected = ["args", "env.GONE=(removed)", "env.PASSWORD", "mounts[0].source=/"];
        assert_eq!(
            BTreeSet::from_iter(all.split(", ")),
            expected.into_iter().chain(["replicas=0"]).collect()
        );
        assert_eq!(changes(&old, &old), "");
    }

    #[test]
    fn a_record_has_a_limited_length_and_variables_hide_no_mount() {
        let env = (0..1_000).map(|it| format!("V{it}=1")).collect();
        let mount = Mount { source: "\u{1}, a=".repeat(100), ..<_>::default() };
        let new = request(0, ContainerSpec { env, mounts: vec![mount; 200], ..<_>::default() });
        let all = changes(&request(0, ContainerSpec::default()), &new);
        assert!(all.contains("env=(970 more), mounts[0].source=?? a=?? a="), "{all}");
        assert!(format!("{all:?}").len() < 32 << 10 && all.ends_with("…, and 81 more"), "{all}");
    }

    #[test]
    fn a_mistyped_variable_is_not_shown() {
        for entry in ["hunter2", "PASSWORD:hunter2", "PASSWORD:hunter2=="] {
            let new = request(0, ContainerSpec { env: vec![entry.into()], ..<_>::default() });
            assert_eq!(changes(&request(0, ContainerSpec::default()), &new), "env.(unnamed)");
        }
    }

    /// A message with the name of each text's field as its value, up to this depth.
    fn filled(descriptor: &MessageDescriptor, depth: u32) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields().filter(|it| !it.is_map()) {
            let marker = format!("X=<{}>", field.name());
            let value = match field.kind() {
                Kind::String => Value::String(marker),
                Kind::Bytes => Value::Bytes(marker.into()),
                Kind::Message(inner) if depth > 0 => Value::Message(filled(&inner, depth - 1)),
                _ => continue,
            };
            message
                .set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
        }
        message
    }

    #[test]
    fn no_request_shows_a_key_a_token_or_data() {
        let pool = descriptor("Control/CreateService").unwrap().parent_pool().clone();
        let mut all = String::new();
        for method in pool.services().flat_map(|it| Vec::from_iter(it.methods())) {
            let mut fields = Fields::default();
            fields.add(&filled(&method.input(), 6));
            all.extend(fields.joined());
        }
        assert!(all.contains("registry_auth"), "{all}");
        for name in SHOWN {
            assert!(all.contains(&format!("<{name}>")), "{name}");
        }
        for word in ["key>", "key_pem>", "token>", "<data>", "auth>", "<env>", "<args>", "<test>"] {
            assert!(!all.contains(word), "{word}");
        }
    }
}
