//! Every field of a service's spec is stated by a stack file or survives its deployment.
//!
//! No struct here ends in `..Default::default()`: a new field needs a value, and that value must
//! come from the file or from `carry_over`.

use std::collections::BTreeMap;

use shoal_api::{
    Affinity, BindPropagation, ContainerSpec, DnsConfig, EndpointMode, FailureAction,
    FileReference, GenericResource, HealthConfig, LogDriver, Mount, MountType,
    NetworkAttachmentConfig, Placement, PlacementPreference, PortConfig, Protocol, PublishMode,
    PullOptions, ResourceLimits, ResourceReservations, RestartCondition, RestartPolicy,
    ServiceMode, Ulimit, UpdateConfig, UpdateOrder, generic_resource, validate,
};
use shoal_stack::{IMAGE_LABEL, NAMESPACE_LABEL};

use super::*;
use crate::stack::plan::tests::stack;

const FILE: &str = "
services:
  web:
    image: web:1
    entrypoint: [run]
    command: [fast]
    environment: [A=1]
    working_dir: /srv
    stop_grace_period: 1s
    user: web
    group_add: [mail]
    hostname: www
    stop_signal: SIGQUIT
    extra_hosts: ['db:192.0.2.1']
    dns: 192.0.2.2
    dns_search: example.org
    dns_opt: rotate
    tty: true
    read_only: true
    init: true
    ulimits: {nofile: {soft: 1, hard: 2}}
    cap_add: [NET_ADMIN]
    cap_drop: [CHOWN]
    sysctls: {net.core.somaxconn: 9}
    oom_score_adj: 1
    secrets: [{source: key, target: /key, uid: 1, gid: 2, mode: 0400}]
    configs: [{source: key, target: /key.conf, uid: 1, gid: 2, mode: 0400}]
    healthcheck:
      {test: [CMD, ok], interval: 1s, timeout: 1s, retries: 2, start_period: 1s, start_interval: 1s}
    logging: {driver: local, options: {max-file: 2}}
    ports: [{target: 80, published: 80, protocol: udp, mode: host}]
    volumes:
      - {type: bind, source: /a, target: /a, read_only: true,
         bind: {propagation: rslave, recursive: disabled}}
      - {type: volume, source: data, target: /b, volume: {nocopy: true, subpath: sub}}
      - {type: tmpfs, target: /c, tmpfs: {size: 1m, mode: 0700}}
    deploy:
      replicas: 2
      endpoint_mode: dnsrr
      update_config: &update {parallelism: 2, delay: 1s, failure_action: continue, monitor: 1s,
                              max_failure_ratio: 0.5, order: start-first}
      rollback_config: *update
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 2, window: 1s}
      placement:
        {constraints: [node.role==worker], preferences: [spread: node.labels.zone],
         max_replicas_per_node: 2}
      resources:
        limits: {cpus: 1, memory: 1g, pids: 9}
        reservations:
          {cpus: 1, memory: 1g, generic_resources: [discrete_resource_spec: {kind: SSD, value: 2}]}
volumes:
  data: {driver: local, driver_opts: {type: tmpfs, device: tmpfs}}
secrets:
  key: {external: true}
configs:
  key: {external: true}
";

const SECOND_NS: u64 = 1_000_000_000;

fn one(text: &str) -> Vec<String> {
    vec![text.to_owned()]
}

fn pairs<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

fn mounts() -> Vec<Mount> {
    let bind = Mount {
        r#type: MountType::Bind.into(),
        source: "/a".into(),
        target: "/a".into(),
        read_only: true,
        propagation: BindPropagation::Rslave.into(),
        non_recursive: true,
        // The other two types have these.
        no_copy: false,
        driver: String::new(),
        driver_options: BTreeMap::new(),
        labels: BTreeMap::new(),
        subpath: String::new(),
        tmpfs_size_bytes: 0,
        tmpfs_mode: None,
    };
    let [mut volume, mut tmpfs] = [Mount::default(), Mount::default()];
    volume.set_type(MountType::Volume);
    (volume.source, volume.target, volume.subpath) = ("s_data".into(), "/b".into(), "sub".into());
    (volume.no_copy, volume.driver) = (true, "local".into());
    volume.driver_options = pairs([("type", "tmpfs"), ("device", "tmpfs")]);
    volume.labels = pairs([(NAMESPACE_LABEL, "s")]);
    tmpfs.set_type(MountType::Tmpfs);
    (tmpfs.target, tmpfs.tmpfs_size_bytes, tmpfs.tmpfs_mode) = ("/c".into(), 1 << 20, Some(0o700));
    vec![bind, volume, tmpfs]
}

fn container() -> ContainerSpec {
    let file = FileReference {
        id: "key".into(),
        name: "key".into(),
        target: "/key".into(),
        uid: 1,
        gid: 2,
        mode: Some(0o400),
    };
    ContainerSpec {
        image: "web:1".into(),
        command: one("run"),
        args: one("fast"),
        env: one("A=1"),
        dir: "/srv".into(),
        stop_grace_period_ns: Some(SECOND_NS),
        user: "web".into(),
        groups: one("mail"),
        hostname: "www".into(),
        labels: pairs([(NAMESPACE_LABEL, "s")]),
        mounts: mounts(),
        stop_signal: "SIGQUIT".into(),
        hosts: one("192.0.2.1 db"),
        dns: Some(DnsConfig {
            nameservers: one("192.0.2.2"),
            search: one("example.org"),
            options: one("rotate"),
        }),
        tty: true,
        read_only: true,
        init: Some(true),
        ulimits: vec![Ulimit { name: "nofile".into(), soft: 1, hard: 2 }],
        cap_add: one("NET_ADMIN"),
        cap_drop: one("CHOWN"),
        sysctls: pairs([("net.core.somaxconn", "9")]),
        oom_score_adj: 1,
        secrets: vec![file.clone()],
        configs: vec![FileReference { target: "/key.conf".into(), ..file }],
        pull_options: Some(PullOptions { registry_auth: String::new() }),
        healthcheck: Some(HealthConfig {
            test: vec!["CMD".into(), "ok".into()],
            interval_ns: SECOND_NS,
            timeout_ns: SECOND_NS,
            retries: 2,
            start_period_ns: SECOND_NS,
            start_interval_ns: SECOND_NS,
        }),
    }
}

fn task() -> TaskSpec {
    let (nano_cpus, memory_bytes) = (1_000_000_000, 1 << 30);
    let value = Some(generic_resource::Value::Discrete(2));
    let generic = vec![GenericResource { kind: "SSD".into(), value }];
    TaskSpec {
        container: Some(container()),
        restart: Some(RestartPolicy {
            condition: RestartCondition::OnFailure.into(),
            delay_ns: Some(SECOND_NS),
            max_attempts: 2,
            window_ns: SECOND_NS,
        }),
        force_update: 3,
        resources: Some(ResourceRequirements {
            limits: Some(ResourceLimits { nano_cpus, memory_bytes, pids: 9 }),
            reservations: Some(ResourceReservations { nano_cpus, memory_bytes, generic }),
            swap_bytes: Some(0),
            memory_swappiness: Some(10),
        }),
        placement: Some(Placement {
            constraints: one("node.role==worker"),
            preferences: vec![PlacementPreference { spread: "node.labels.zone".into() }],
            max_replicas: 2,
            // They follow the image: the deployment looks them up, or keeps both.
            platforms: Vec::new(),
            reschedule_after_ns: Some(1),
        }),
        log_driver: Some(LogDriver { name: "local".into(), options: pairs([("max-file", "2")]) }),
        networks: vec![NetworkAttachmentConfig { target: "s_default".into(), aliases: one("web") }],
        // No service has one.
        attached_container: String::new(),
    }
}

/// The file's service after `service update` has set all that the file cannot.
fn stored() -> ServiceSpec {
    let update = UpdateConfig {
        parallelism: Some(2),
        delay_ns: SECOND_NS,
        failure_action: FailureAction::Continue.into(),
        monitor_ns: Some(SECOND_NS),
        max_failure_ratio: 0.5,
        order: UpdateOrder::StartFirst.into(),
    };
    ServiceSpec {
        name: "s_web".into(),
        labels: pairs([(NAMESPACE_LABEL, "s"), (IMAGE_LABEL, "web:1")]),
        task: Some(task().into()),
        replicas: 2,
        endpoint: Some(EndpointSpec {
            ports: vec![PortConfig {
                protocol: Protocol::Udp.into(),
                target_port: 80,
                published_port: 80,
                publish_mode: PublishMode::Host.into(),
                // It follows from many ports in a row.
                count: 0,
            }],
            mode: EndpointMode::Dnsrr.into(),
            affinity: Affinity::ClientIp.into(),
            allow_from: one("10.0.0.0/8"),
        }),
        // Jobs have no update configuration, so these two have a test of their own.
        mode: ServiceMode::Replicated.into(),
        max_concurrent: None,
        update: Some(update),
        rollback: Some(update),
    }
}

fn deployed(file: &str, old: &ServiceSpec) -> ServiceSpec {
    let mut spec = stack(file).services.remove(0).spec;
    carry_over(old, &mut spec);
    validate::service_spec(&spec).unwrap();
    spec
}

#[test]
fn every_field_is_stated_by_the_file_or_survives_its_deployment() {
    assert_eq!(deployed(FILE, &stored()), stored());
}

#[test]
fn a_job_keeps_its_limit_of_concurrent_tasks() {
    let file = "services:\n  web: {image: a, deploy: {mode: replicated-job, replicas: 500}}\n";
    let mut job = stack(file).services.remove(0).spec;
    job.max_concurrent = Some(2);
    assert_eq!(deployed(file, &job), job);
}

#[test]
fn allowed_clients_and_affinity_outlast_a_time_without_ports() {
    let without = deployed("services:\n  web: {image: a}\n", &stored());
    assert_eq!(without.endpoint.as_ref().unwrap().ports, []);
    assert_eq!(deployed(FILE, &without).endpoint, stored().endpoint);
}

#[test]
fn swap_goes_with_the_memory_limit_and_swappiness_stays() {
    let spec = deployed("services:\n  web: {image: a}\n", &stored());
    let resources = spec.task.unwrap().resources.clone().unwrap();
    assert_eq!((resources.swap_bytes, resources.memory_swappiness), (None, Some(10)));
}
