//! Entitlements: every field that a worker can send, and what the managers make of it.
//!
//! A new field or method fails the test here until it has a decision. `requests.rs` then holds the
//! managers to it.

use std::collections::BTreeSet;

use Decision::{Checked, Ignored, Nested, Stated};

use super::schema::{Field, fields, leaves, methods};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It names something or proves something. It has an effect only if that is the caller's own,
    /// or open to all nodes.
    Checked,
    /// The node's word about itself, its tasks or its containers. It is bounded, and text in it is
    /// escaped; a task's output is passed on unchanged.
    Stated,
    /// A message whose fields have decisions of their own.
    Nested,
    /// It has no effect, and is not stored or passed on.
    Ignored,
}

const DECISIONS: &[(&str, Decision, &str)] = &[
    // Ca
    ("JoinRequest", Checked, "node_id token csr data_path_addr data_path_port"),
    ("JoinRequest", Stated, "addr"),
    ("JoinRequest", Nested, "spec description"),
    ("NodeSpec", Stated, "name availability"),
    ("NodeSpec", Ignored, "labels role"),
    ("NodeDescription", Stated, "hostname os arch version runtime labels subnets no_ipv6"),
    ("NodeDescription", Stated, "nano_cpus memory_bytes feature_level metrics_addr"),
    ("NodeDescription", Stated, "wireguard wireguard_endpoint"),
    ("NodeDescription", Nested, "generic"),
    ("GenericResource", Stated, "kind discrete named"),
    ("RenewRequest", Checked, "csr"),
    // Dispatcher
    ("SessionRequest", Checked, "node_id data_path_addr"),
    ("SessionRequest", Stated, "instance addr obstacle members_unchecked"),
    ("SessionRequest", Ignored, "source_addr"),
    ("SessionRequest", Nested, "description"),
    ("HeartbeatRequest", Checked, "session_id issuer_digest"),
    ("HeartbeatRequest", Stated, "held_index obstacle restarts members_unchecked"),
    ("HeartbeatRequest", Nested, "kernel reachability volumes"),
    ("VolumeReport", Stated, "local remote truncated stamps"),
    ("Reachability", Stated, "reached unreachable"),
    (
        "KernelReport",
        Stated,
        "repairs troubles warnings answers_probes silent_nodes narrow_nodes lost_nodes",
    ),
    ("KernelReport", Stated, "dataplane_pairs xdp_percent kernel_release serves_ipv6"),
    ("KernelReport", Stated, "docker_user_rules"),
    ("KernelReport", Nested, "dataplane floating encryption bypass nics"),
    ("DataplaneStatus", Stated, "xdp xdp_setting tc uplinks replies mtu vxlan_device vxlan_port"),
    ("DataplaneStatus", Stated, "flows_max abi flows_max_after_reboot not_served"),
    ("NicReport", Stated, "name driver bond hook reason awaits_boot"),
    ("BypassReport", Stated, "slow_path_percent tagged_percent"),
    ("BypassReport", Nested, "groups"),
    ("BypassGroup", Stated, "state count nodes"),
    ("EncryptionReport", Stated, "step unreached unreached_by_standby unreached_in_clear narrow"),
    ("EncryptionReport", Nested, "devices"),
    ("WireguardDevices", Stated, "mtu"),
    ("WireguardDevices", Nested, "keys"),
    ("TaskSpec", Ignored, "external_backend volume_overlap proxy_protocol"),
    ("WireguardKey", Checked, "generation public_key"),
    ("FloatingReport", Stated, "ip state mac interface"),
    ("UpdateTaskStatusRequest", Checked, "session_id"),
    ("UpdateTaskStatusRequest", Nested, "updates"),
    ("TaskStatusUpdate", Checked, "task_id"),
    ("TaskStatusUpdate", Nested, "status"),
    ("TaskStatus", Stated, "state timestamp_ns message err exit_code pid container_id obstacle"),
    ("TaskStatus", Stated, "condition reason closed_port nat64 nat46"),
    ("AttachRequest", Checked, "task_id"),
    ("AttachRequest", Stated, "name"),
    ("AttachRequest", Nested, "spec"),
    ("TaskSpec", Stated, "attached_container engine_networks"),
    ("TaskSpec", Nested, "container networks"),
    ("TaskSpec", Ignored, "restart force_update resources placement log_driver readiness"),
    ("NetworkAttachmentConfig", Checked, "target"),
    ("NetworkAttachmentConfig", Stated, "aliases"),
    ("NetworkAttachmentConfig", Ignored, "driver_options"),
    ("ContainerSpec", Stated, "hostname"),
    ("ContainerSpec", Nested, "dns"),
    ("ContainerSpec", Ignored, "secrets configs pull_options image command args env dir user"),
    ("ContainerSpec", Ignored, "groups labels mounts hosts tty read_only init ulimits sysctls"),
    ("ContainerSpec", Ignored, "stop_grace_period_ns stop_signal cap_add cap_drop"),
    ("ContainerSpec", Ignored, "oom_score_adj healthcheck devices privileges open_stdin"),
    ("ContainerSpec", Ignored, "api_read_only"),
    ("DnsConfig", Stated, "nameservers search options"),
    ("NodeSample", Nested, "tasks ingress drops host calls"),
    ("CallReport", Stated, "is_complete"),
    ("CallReport", Checked, "since_ns"),
    ("CallReport", Nested, "records"),
    ("CallRecord", Checked, "service"),
    ("CallRecord", Stated, "kind peer protocol port accepted denied logged last_ns"),
    ("CallRecord", Ignored, "rate denial_rate"),
    ("TaskSample", Checked, "task_id"),
    ("TaskSample", Nested, "usage"),
    ("Usage", Stated, "accepted refused task_resets client_resets open received_bytes sent_bytes"),
    ("Usage", Stated, "segments retransmits handshakes handshake_seconds cpu memory_bytes"),
    ("IngressSample", Checked, "service_id"),
    ("IngressSample", Stated, "packets bytes"),
    ("DropSample", Stated, "reason packets total"),
    ("HostSample", Stated, "cpu memory_bytes flow_table_fill"),
    ("TrafficReport", Stated, "elapsed_ns"),
    ("TrafficReport", Nested, "tasks cookies"),
    ("TaskLoad", Checked, "task_id cookie_key"),
    ("TaskLoad", Stated, "open accepted forged_rate"),
    ("CookieTraffic", Checked, "service_id"),
    ("CookieTraffic", Stated, "cookies connections"),
    // LogBroker
    ("ListenRequest", Ignored, "session_id"),
    ("PublishRequest", Checked, "subscription_id"),
    ("PublishRequest", Stated, "done warning"),
    ("PublishRequest", Nested, "messages"),
    ("PublishRequest", Ignored, "session_id"),
    ("LogMessage", Stated, "stream timestamp_ns data"),
    ("LogMessage", Nested, "context"),
    ("LogContext", Checked, "node_id task_id"),
    ("LogContext", Ignored, "service_id"),
    // ProxyBroker
    ("ProxyPiece", Checked, "connection_id"),
    ("ProxyPiece", Stated, "data done"),
    ("ProxyPiece", Ignored, "node_id user"),
];

fn decision(field: &Field) -> Decision {
    let is_it = |(of, _, names): &&(&str, _, &str)| {
        *of == field.of && names.split(' ').any(|name| name == field.name)
    };
    let found: Vec<_> = DECISIONS.iter().filter(is_it).collect();
    let [(_, decision, _)] = found[..] else {
        panic!("a worker can send {}.{}: give it one decision", field.of, field.name)
    };
    assert!(!field.is_message() || matches!(decision, Nested | Ignored), "{field:?}");
    *decision
}

/// The first field on a scalar's path that is not nested, as the path to it, and its decision.
pub fn of(path: &[Field]) -> (Vec<&'static str>, Decision) {
    let at = path.iter().position(|it| decision(it) != Nested).expect("a scalar is not nested");
    (path[..=at].iter().map(|field| field.name).collect(), decision(&path[at]))
}

#[test]
fn every_field_that_a_worker_can_send_has_a_decision() {
    let mut sent = BTreeSet::new();
    for path in methods().into_iter().flat_map(|(_, request)| leaves(request)) {
        of(&path);
        sent.extend(path.iter().map(|field| field.of));
    }
    for (message, _, names) in DECISIONS {
        assert!(sent.contains(message), "no worker sends {message}");
        let fields = fields(message).unwrap();
        for name in names.split(' ') {
            assert!(fields.iter().any(|field| field.name == name), "{message}.{name} is gone");
        }
    }
}
