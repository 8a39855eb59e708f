//! Whole objects as JSON with Docker's field names, for `inspect`.
//!
//! An array with an object for each word, as Docker prints it. A word that means nothing is told on
//! stderr after the objects that were found.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use shoal_api::{
    Attachment, Config, FileSpec, Meta, Network, Node, PortConfig, Secret, Service, Task,
    UpdateStatus, VirtualIp, escape,
};
use shoal_docker_model::job_status;

use crate::human::rfc3339;
use crate::listing::Format;
use crate::output::{json_line, printable_json};
use crate::resolve::{Named, resolve};
use crate::{Usage, say};

pub mod spec;

/// An object that can be shown whole.
pub trait Document: Named {
    /// All of it, with Docker's names.
    fn document(&self) -> Value;
}

/// Prints the objects that the words mean.
///
/// # Errors
/// The first word that means nothing, or too much.
pub fn print<T: Document>(
    words: &[String],
    all: &[T],
    format: Option<&Format>,
) -> anyhow::Result<()> {
    let found: Vec<_> = words.iter().map(|word| resolve(word, all)).collect();
    let documents: Vec<Value> = found.iter().flatten().map(|object| object.document()).collect();
    say(&formatted(&documents, format)?);
    for object in found {
        object?;
    }
    Ok(())
}

/// How `inspect` prints objects.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Style {
    /// Print human-readable text instead of JSON.
    #[arg(long)]
    pretty: bool,
    /// Output format: json, or a Go template such as '{{.ID}}'.
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<Format>,
}

impl Style {
    /// Whether it is for people.
    pub fn is_pretty(&self) -> bool {
        self.pretty
    }

    /// Checks that the flags go together.
    ///
    /// # Errors
    /// A template for people's eyes, in Docker's words.
    pub fn check(&self) -> Result<(), Usage> {
        if self.pretty && self.format.is_some() {
            let text = "cannot supply extra formatting options to the pretty template";
            return Err(Usage(text.to_owned()));
        }
        Ok(())
    }

    /// The text of some documents; `pretty` lays one out for people.
    pub fn text(
        &self,
        documents: &[Value],
        pretty: impl Fn(&Value) -> String,
    ) -> anyhow::Result<String> {
        if self.pretty {
            let texts = documents.iter().map(|document| pretty(&escaped(document)));
            return Ok(texts.collect::<Vec<_>>().join("\n"));
        }
        formatted(documents, self.format.as_ref())
    }
}

/// A document with each text on one line, but the root certificate, which is the managers'.
fn escaped(value: &Value) -> Value {
    let field = |(key, value): (&String, &Value)| match key.as_str() {
        "TLSInfo" if value.is_object() => (key.clone(), value.clone()),
        _ => (escape::terminal(key).into_owned(), escaped(value)),
    };
    match value {
        Value::String(text) => escape::terminal(text).into(),
        Value::Array(items) => items.iter().map(escaped).collect(),
        Value::Object(fields) => Value::Object(fields.iter().map(field).collect()),
        other => other.clone(),
    }
}

/// The text of some documents in a format; without one, an array laid out over lines.
///
/// # Errors
/// None that a document of JSON could have.
pub fn formatted(documents: &[Value], format: Option<&Format>) -> anyhow::Result<String> {
    let all = documents.iter();
    Ok(match format {
        None | Some(Format::Table) => {
            printable_json(&serde_json::to_string_pretty(documents)?) + "\n"
        }
        Some(Format::Json) => all.map(|document| json_line(document) + "\n").collect(),
        Some(Format::Template(template) | Format::Columns(template)) => {
            all.map(|document| format!("{}\n", template.render(document))).collect()
        }
    })
}

/// A document with the fields that every object has, and `rest`.
pub fn with_meta(id: &str, meta: Option<&Meta>, rest: Value) -> Value {
    let meta = meta.copied().unwrap_or_default();
    let mut document = json!({
        "ID": id,
        "Version": { "Index": meta.version },
        "CreatedAt": rfc3339(meta.created_at_ns),
        "UpdatedAt": rfc3339(meta.updated_at_ns),
    });
    if let (Value::Object(document), Value::Object(rest)) = (&mut document, rest) {
        document.extend(rest);
    }
    document
}

impl Document for Service {
    fn document(&self) -> Value {
        let shown = self.spec.as_ref().map(spec::service).unwrap_or_default();
        let wished = shown["EndpointSpec"].clone();
        let mut endpoint =
            json!({ "Spec": wished, "Ports": shoal_docker_model::service_ports(self) });
        if !self.virtual_ips.is_empty() {
            let virtual_ip =
                |it: &VirtualIp| json!({ "NetworkID": it.network_id, "Addr": it.address });
            endpoint["VirtualIPs"] = self.virtual_ips.iter().map(virtual_ip).collect();
        }
        let mut rest = json!({ "Spec": shown, "Endpoint": endpoint });
        if let Some(previous) = &self.previous_spec {
            rest["PreviousSpec"] = spec::service(previous);
        }
        if let Some(update) = self.update_status.as_ref().and_then(update_status) {
            rest["UpdateStatus"] = update;
        }
        if let Some(scaling) = &self.last_scaling {
            rest["LastScaling"] = crate::overview::scaling(scaling);
        }
        if let Some(job) = &self.job_status {
            rest["JobStatus"] = job_status(job, &json!({ "Index": job.iteration }), rfc3339);
        }
        with_meta(&self.id, self.meta.as_ref(), rest)
    }
}

/// Nothing where there was no update yet.
fn update_status(status: &UpdateStatus) -> Option<Value> {
    let word = status.state().word()?;
    let mut document = json!({ "State": word, "Message": status.message });
    let times = [("StartedAt", status.started_at_ns), ("CompletedAt", status.completed_at_ns)];
    for (name, at) in times.into_iter().filter(|(_, at)| *at != 0) {
        document[name] = rfc3339(at).into();
    }
    if status.stable_version != 0 {
        document["Canary"] = true.into();
    }
    Some(document)
}

impl Document for Task {
    fn document(&self) -> Value {
        let status = self.status.clone().unwrap_or_default();
        let container = json!({
            "ContainerID": status.container_id,
            "PID": status.pid,
            "ExitCode": status.exit_code.unwrap_or(0),
        });
        let own: Vec<PortConfig> = self.ports.iter().filter(|p| p.is_host()).copied().collect();
        let mut shown = json!({
            "Timestamp": rfc3339(status.timestamp_ns),
            "State": status.state().word(),
            "Message": status.message,
            "ContainerStatus": container,
            "PortStatus": if own.is_empty() { json!({}) } else { json!({ "Ports": spec::ports(&own) }) },
        });
        if !status.err.is_empty() {
            shown["Err"] = status.err.into();
        }
        if let Some(traffic) = self.traffic() {
            shown["Traffic"] = traffic.into();
        }
        let attachments: Value = self
            .attachments
            .iter()
            .map(|attachment| {
                json!({
                    "Network": { "ID": attachment.network_id },
                    "Addresses": addresses(attachment),
                    "MacAddress": attachment.mac,
                })
            })
            .collect();
        let mut rest = json!({
            "Name": self.name(),
            "Spec": self.spec.as_deref().map(spec::task).unwrap_or_default(),
            "ServiceID": self.service_id,
            "Slot": self.slot,
            "NodeID": self.node_id,
            "Status": shown,
            "DesiredState": self.desired_state().word(),
            "NetworksAttachments": attachments,
        });
        if !self.generic.is_empty() {
            rest["AssignedGenericResources"] = spec::generic(&self.generic);
        }
        if self.job_iteration != 0 {
            rest["JobIteration"] = json!({ "Index": self.job_iteration });
        }
        with_meta(&self.id, self.meta.as_ref(), rest)
    }
}

fn addresses(attachment: &Attachment) -> Vec<&String> {
    let both = [&attachment.address, &attachment.address6];
    both.into_iter().filter(|address| !address.is_empty()).collect()
}

impl Document for Node {
    fn document(&self) -> Value {
        let spec = self.spec.clone().unwrap_or_default();
        let description = self.description.clone().unwrap_or_default();
        let status = self.status.clone().unwrap_or_default();
        let addr = match status.addr.as_str() {
            "" => &self.data_path_addr,
            addr => addr,
        };
        let mut resources = json!({
            "NanoCPUs": description.nano_cpus,
            "MemoryBytes": description.memory_bytes,
        });
        if !description.generic.is_empty() {
            resources["GenericResources"] = spec::generic(&description.generic);
        }
        let mut engine = json!({ "EngineVersion": description.version });
        if !description.labels.is_empty() {
            engine["Labels"] = json!(description.labels);
        }
        if !description.runtime.is_empty() {
            engine["Runtime"] = description.runtime.as_str().into();
        }
        let obstacle = status.obstacle().sentence();
        let message = if status.message.is_empty() { obstacle } else { &status.message };
        let rest = json!({
            "Spec": {
                "Name": spec.name,
                "Labels": spec.labels,
                "Role": spec.role().word(),
                "Availability": spec.availability().word(),
            },
            "Description": {
                "Hostname": description.hostname,
                "Platform": { "Architecture": description.arch, "OS": description.os },
                "Resources": resources,
                "Engine": engine,
            },
            "Status": {
                "State": status.state().word(),
                "Message": message,
                "Addr": addr,
            },
        });
        with_meta(&self.id, self.meta.as_ref(), rest)
    }
}

impl Document for Network {
    fn document(&self) -> Value {
        let spec = self.spec.clone().unwrap_or_default();
        let gateway = self.gateway.split('/').next().unwrap_or_default();
        let subnet = self.cidr().map(|subnet| subnet.to_string()).unwrap_or_default();
        let mut config = json!({ "Subnet": &subnet, "Gateway": gateway });
        if !spec.ip_range.is_empty() {
            config["IPRange"] = spec.ip_range.into();
        }
        if !spec.aux_addresses.is_empty() {
            config["AuxiliaryAddresses"] = json!(spec.aux_addresses);
        }
        let mut configs = if subnet.is_empty() { Vec::new() } else { vec![config] };
        if let Some((subnet, gateway)) = self.cidr6().zip(self.gateway6()) {
            configs.push(json!({ "Subnet": subnet.to_string(), "Gateway": gateway.to_string() }));
        }
        let extensions = self.extension_cidrs();
        configs
            .extend(extensions.map(|it| json!({ "Subnet": it.to_string(), "Gateway": it.nth(1) })));
        let mut document = with_meta(
            &self.id,
            self.meta.as_ref(),
            json!({
                "Name": spec.name,
                "Scope": self.scope(),
                "Driver": self.driver(),
                "EnableIPv4": true,
                "EnableIPv6": configs.len() > 1,
                "Internal": spec.internal,
                "Ingress": spec.ingress,
                "Attachable": spec.attachable,
                "Labels": spec.labels,
                "Options": spec.options,
                "IPAM": { "Driver": "default", "Config": configs },
            }),
        );
        document["Id"] = self.id.clone().into();
        document
    }
}

impl Document for Secret {
    fn document(&self) -> Value {
        with_meta(&self.id, self.meta.as_ref(), json!({ "Spec": file_spec(self.spec.as_ref()) }))
    }
}

impl Document for Config {
    fn document(&self) -> Value {
        let mut spec = file_spec(self.spec.as_ref());
        spec["Data"] = self.spec.as_ref().map(|spec| STANDARD.encode(&spec.data)).into();
        with_meta(&self.id, self.meta.as_ref(), json!({ "Spec": spec }))
    }
}

/// All but the data.
fn file_spec(spec: Option<&FileSpec>) -> Value {
    let spec = spec.cloned().unwrap_or_default();
    let mut document = json!({ "Name": spec.name, "Labels": spec.labels });
    if !spec.template_driver.is_empty() {
        document["Templating"] = json!({ "Name": spec.template_driver });
    }
    document
}

#[cfg(test)]
mod tests {
    use shoal_api::{
        ContainerSpec, EndpointSpec, JobStatus, Protocol, ServiceSpec, TaskSpec, TaskState,
        TaskStatus, UpdateState,
    };

    use super::*;

    #[test]
    fn a_service_shows_defaults_and_both_port_lists() {
        let port = |published_port| PortConfig {
            protocol: Protocol::Tcp.into(),
            target_port: 80,
            published_port,
            ..PortConfig::default()
        };
        let service = Service {
            id: "s".into(),
            meta: Some(Meta { version: 9, ..Meta::default() }),
            spec: Some(ServiceSpec {
                name: "web".into(),
                replicas: 3,
                task: Some(
                    TaskSpec {
                        container: Some(ContainerSpec {
                            image: "rootfs:/".into(),
                            ..ContainerSpec::default()
                        }),
                        ..TaskSpec::default()
                    }
                    .into(),
                ),
                endpoint: Some(EndpointSpec { ports: vec![port(0)], ..EndpointSpec::default() }),
                ..ServiceSpec::default()
            }),
            ports: vec![port(30_000)],
            ..Service::default()
        };
        let document = service.document();
        assert_eq!(document["Version"]["Index"], 9);
        assert_eq!(document["Spec"]["Mode"]["Replicated"]["Replicas"], 3);
        let template = &document["Spec"]["TaskTemplate"];
        assert_eq!(template["ContainerSpec"]["StopGracePeriod"], 10_000_000_000u64);
        assert_eq!(template["RestartPolicy"]["Delay"], 5_000_000_000u64);
        assert_eq!(document["Endpoint"]["Ports"][0]["PublishedPort"], 30_000);
        assert_eq!(document["Endpoint"]["Spec"]["Ports"][0].get("PublishedPort"), None);
    }

    #[test]
    fn a_task_shows_an_error_only_when_there_is_one() {
        let mut task = Task {
            service_name: "web".into(),
            slot: 2,
            status: Some(TaskStatus { state: TaskState::Running.into(), ..TaskStatus::default() }),
            ..Task::default()
        };
        let document = task.document();
        assert_eq!(document["Status"]["State"], "running");
        assert_eq!(document["Status"].get("Err"), None);
        assert_eq!(document["Name"], "web.2");
        task.status = Some(TaskStatus { err: "boom".into(), ..TaskStatus::default() });
        assert_eq!(task.document()["Status"]["Err"], "boom");
    }

    #[test]
    fn an_update_and_a_job_are_shown_when_there_are_any() {
        let spec = || ServiceSpec { name: "web".into(), ..ServiceSpec::default() };
        let mut service = Service { spec: Some(spec()), ..Service::default() };
        service.update_status = Some(UpdateStatus::default());
        let document = service.document();
        for name in ["PreviousSpec", "UpdateStatus", "JobStatus"] {
            assert_eq!(document.get(name), None, "{name}");
        }
        service.previous_spec = Some(spec());
        service.job_status =
            Some(JobStatus { iteration: 3, started_at_ns: 1_000_000_000, ..<_>::default() });
        service.update_status = Some(UpdateStatus {
            state: UpdateState::Paused.into(),
            started_at_ns: 1_000_000_000,
            message: "why".into(),
            ..UpdateStatus::default()
        });
        let document = service.document();
        assert_eq!(document["PreviousSpec"]["Name"], "web");
        let status =
            json!({ "State": "paused", "Message": "why", "StartedAt": "1970-01-01T00:00:01Z" });
        assert_eq!(document["UpdateStatus"], status);
        assert_eq!(document["JobStatus"]["JobIteration"]["Index"], 3);
    }

    #[test]
    fn a_task_shows_the_ports_of_its_node() {
        let port = |publish_mode| PortConfig {
            target_port: 80,
            published_port: 8080,
            publish_mode,
            ..PortConfig::default()
        };
        let task = Task { ports: vec![port(0), port(1)], job_iteration: 2, ..Task::default() };
        let document = task.document();
        let ports = &document["Status"]["PortStatus"]["Ports"];
        assert_eq!(
            (ports.as_array().unwrap().len(), &ports[0]["PublishMode"]),
            (1, &json!("host"))
        );
        assert_eq!(document["JobIteration"]["Index"], 2);
        assert_eq!(Task::default().document()["Status"]["PortStatus"], json!({}));
    }

    #[test]
    fn a_network_with_ipv6_shows_both_subnets() {
        let mut network = Network {
            subnet: "10.1.0.0/24".into(),
            gateway: "10.1.0.1/24".into(),
            ..Network::default()
        };
        let four = json!({ "Subnet": "10.1.0.0/24", "Gateway": "10.1.0.1" });
        let document = network.document();
        assert_eq!(
            (&document["EnableIPv6"], &document["IPAM"]["Config"]),
            (&json!(false), &json!([four]))
        );
        network.subnet6 = "fd00:1::/64".into();
        let six = json!({ "Subnet": "fd00:1::/64", "Gateway": "fd00:1::a01:1" });
        let document = network.document();
        assert_eq!(
            (&document["EnableIPv6"], &document["IPAM"]["Config"]),
            (&json!(true), &json!([four, six]))
        );
    }

    #[test]
    fn documents_are_printed_as_the_flags_say() {
        let documents = [json!({ "ID": "a" }), json!({ "ID": "b" })];
        let text = |format: Option<&str>, pretty| {
            let format = format.map(|format| format.parse().unwrap());
            let id = |document: &Value| format!("ID: {}\n", document["ID"]);
            Style { pretty, format }.text(&documents, id).unwrap()
        };
        assert_eq!(text(Some("{{.ID}}"), false), "a\nb\n");
        assert_eq!(text(Some("json"), false), "{\"ID\":\"a\"}\n{\"ID\":\"b\"}\n");
        assert_eq!(text(None, true), "ID: \"a\"\n\nID: \"b\"\n");
        assert!(text(None, false).starts_with("[\n  {\n"));
        let both = Style { pretty: true, format: Some(Format::Json) };
        assert!(both.check().unwrap_err().to_string().contains("pretty template"));
    }

    #[test]
    fn people_see_control_characters_escaped_and_programs_get_them_exactly() {
        let documents = [json!({ "Labels": { "k\u{7}": ["a\nb\u{202e}"] } })];
        let label = |document: &Value| {
            let (key, values) = document["Labels"].as_object().unwrap().iter().next().unwrap();
            format!("{key}={}", values[0].as_str().unwrap())
        };
        let pretty = Style { pretty: true, format: None }.text(&documents, label).unwrap();
        assert_eq!(pretty, r"k\u{7}=a\nb\u{202e}");
        for format in [None, Some(Format::Json)] {
            let text = formatted(&documents, format.as_ref()).unwrap();
            assert!(text.contains(r#""a\nb\u202e""#), "{text}");
        }
    }
}
