//! The round trip of a service's spec with every field set: through Docker's JSON, the flags of
//! `service create`, a Compose file and `migrate`.
//!
//! No struct here ends in `..Default::default()`, so a new field does not compile without a value.
//! The value must not be the default, and each form must carry it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use clap::Parser;
use serde_json::json;
use shoal_api::{
    Affinity, AppArmorMode, BindPropagation, ContainerSpec, Device, DnsConfig, EndpointMode,
    EndpointSpec, FailureAction, FileReference, GenericResource, HealthConfig, LogDriver, Mount,
    MountType, NetworkAttachmentConfig, Placement, PlacementPreference, PortConfig, Privileges,
    Protocol, PublishMode, PullOptions, ResourceLimits, ResourceRequirements, ResourceReservations,
    RestartCondition, RestartPolicy, SeLinuxContext, SeccompMode, ServiceMode, ServiceSpec,
    TaskSpec, Ulimit, UpdateConfig, UpdateOrder, generic_resource, validate,
};
use shoal_client::stack::carry_over::carry_over;
use shoal_docker_model as docker;
use shoal_stack::{HostContext, IMAGE_LABEL, NAMESPACE_LABEL, Project, Stack, Text};
use shoal_tools::migrate::{Args, run};

use crate::inspect;
use crate::service::create;

#[allow(dead_code, reason = "the tests of `migrate` use the rest")]
#[path = "../../../tools/src/migrate/tests/harness.rs"]
mod migration;

pub fn stack(text: &str) -> Stack {
    let outside = HostContext {
        directory: Path::new("/srv"),
        profiles: &[],
        variable: &|_| None,
        read: &|_, _| Err(io::ErrorKind::NotFound.into()),
    };
    let text = Text { name: "f.yml".into(), bytes: text.into() };
    Project::read(&[text], &outside).unwrap().stack("s", &outside).unwrap()
}

pub const FILE: &str = "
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
    cap_add: [CAP_NET_ADMIN]
    cap_drop: [CAP_CHOWN]
    sysctls: {net.core.somaxconn: 9}
    oom_score_adj: 1
    stdin_open: true
    devices: ['/dev/a:/dev/b:r']
    security_opt: [no-new-privileges, apparmor=unconfined, label=disable,
                   'label=user:u', 'label=role:r', 'label=type:t', 'label=level:l']
    networks: {default: {driver_opts: {a: b}}}
    secrets: [{source: key, target: /key, uid: 1, gid: 2, mode: 0400}]
    configs: [{source: key, target: /key.conf, uid: 1, gid: 2, mode: 0400}]
    healthcheck:
      {test: ok, interval: 1s, timeout: 2s, retries: 2, start_period: 3s, start_interval: 4s}
    logging: {driver: local, options: {max-file: 2}}
    ports: [{target: 80, published: 8080, protocol: udp, mode: host, name: dns}]
    volumes:
      - {type: bind, source: /a, target: /a, read_only: true,
         bind: {propagation: rslave, recursive: disabled}}
      - {type: volume, source: data, target: /b, volume: {nocopy: true, subpath: sub}}
      - {type: tmpfs, target: /c, tmpfs: {size: 1m, mode: 0700, options: [exec, uid=9, gid=8]}}
    deploy:
      replicas: 2
      endpoint_mode: dnsrr
      update_config: &update {parallelism: 2, delay: 1s, failure_action: continue, monitor: 2s,
                              max_failure_ratio: 0.5, order: start-first}
      rollback_config: *update
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 2, window: 2s}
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

const FLAGS: &str = "create --name s_web --replicas 2
    --label com.docker.stack.namespace=s --label com.docker.stack.image=web:1
    --container-label com.docker.stack.namespace=s
    --entrypoint run --env A=1 --workdir /srv --stop-grace-period 1s --user web --group mail
    --hostname www --stop-signal SIGQUIT --host db:192.0.2.1
    --dns 192.0.2.2 --dns-search example.org --dns-option rotate
    --tty --read-only --init --ulimit nofile=1:2 --cap-add NET_ADMIN --cap-drop CHOWN
    --sysctl net.core.somaxconn=9 --oom-score-adj 1 --device /dev/a:/dev/b:r
    --security-opt no-new-privileges --security-opt apparmor=unconfined --security-opt label=disable
    --security-opt label=user:u --security-opt label=role:r --security-opt label=type:t
    --security-opt label=level:l
    --secret source=key,target=/key,uid=1,gid=2,mode=0400
    --config source=key,target=/key.conf,uid=1,gid=2,mode=0400
    --health-cmd ok --health-interval 1s --health-timeout 2s --health-retries 2
    --health-start-period 3s --health-start-interval 4s
    --log-driver local --log-opt max-file=2 --network name=s_default,alias=web,driver-opt=a=b
    --publish target=80,published=8080,protocol=udp,mode=host --endpoint-mode dnsrr
    --affinity client-ip --allow-from 10.0.0.0/8 --deny-from 10.1.0.0/16
    --limit-rate 5000/s --limit-client-rate 50/s
    --mount type=bind,src=/a,dst=/a,readonly,bind-propagation=rslave,bind-recursive=disabled
    --mount src=s_data,dst=/b,volume-nocopy,volume-subpath=sub,volume-driver=local,\
            volume-opt=type=tmpfs,volume-opt=device=tmpfs,volume-label=com.docker.stack.namespace=s
    --mount type=tmpfs,dst=/c,tmpfs-size=1m,tmpfs-mode=700,tmpfs-exec,tmpfs-uid=9,tmpfs-gid=8
    --update-parallelism 2 --update-delay 1s --update-failure-action continue
    --update-monitor 2s --update-max-failure-ratio 0.5 --update-order start-first
    --rollback-parallelism 2 --rollback-delay 1s --rollback-failure-action continue
    --rollback-monitor 2s --rollback-max-failure-ratio 0.5 --rollback-order start-first
    --restart-condition on-failure --restart-delay 1s --restart-max-attempts 2 --restart-window 2s
    --constraint node.role==worker --placement-pref spread=node.labels.zone
    --replicas-max-per-node 2 --reschedule-after 1ns --volume-overlap allow
    --limit-cpu 1 --limit-memory 1g --limit-pids 9 --memory-swap 0 --memory-swappiness 10
    --reserve-cpu 1 --reserve-memory 1g --generic-resource SSD=2
    web:1 fast";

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
        propagation: Some(BindPropagation::Rslave.into()),
        non_recursive: true,
        // The other two types have these.
        no_copy: false,
        driver: String::new(),
        driver_options: BTreeMap::new(),
        labels: BTreeMap::new(),
        subpath: String::new(),
        tmpfs_size_bytes: 0,
        tmpfs_mode: None,
        tmpfs_exec: false,
        tmpfs_uid: 0,
        tmpfs_gid: 0,
        // Only the Engine API sets it, and it does not affect the task.
        notation: None,
    };
    let [mut volume, mut tmpfs] = [Mount::default(), Mount::default()];
    volume.set_type(MountType::Volume);
    (volume.source, volume.target, volume.subpath) = ("s_data".into(), "/b".into(), "sub".into());
    (volume.no_copy, volume.driver) = (true, "local".into());
    volume.driver_options = pairs([("type", "tmpfs"), ("device", "tmpfs")]);
    volume.labels = pairs([(NAMESPACE_LABEL, "s")]);
    tmpfs.set_type(MountType::Tmpfs);
    (tmpfs.target, tmpfs.tmpfs_size_bytes, tmpfs.tmpfs_mode) = ("/c".into(), 1 << 20, Some(0o700));
    (tmpfs.tmpfs_exec, tmpfs.tmpfs_uid, tmpfs.tmpfs_gid) = (true, 9, 8);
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
        cap_add: one("CAP_NET_ADMIN"),
        cap_drop: one("CAP_CHOWN"),
        sysctls: pairs([("net.core.somaxconn", "9")]),
        oom_score_adj: 1,
        secrets: vec![file.clone()],
        configs: vec![FileReference { target: "/key.conf".into(), ..file }],
        pull_options: Some(PullOptions { registry_auth: String::new() }),
        healthcheck: Some(HealthConfig {
            test: vec!["CMD-SHELL".into(), "ok".into()],
            interval_ns: SECOND_NS,
            timeout_ns: 2 * SECOND_NS,
            retries: 2,
            start_period_ns: 3 * SECOND_NS,
            start_interval_ns: 4 * SECOND_NS,
        }),
        devices: vec![Device {
            source: "/dev/a".into(),
            target: "/dev/b".into(),
            permissions: "r".into(),
            optional: true,
        }],
        privileges: Some(Privileges {
            no_new_privileges: true,
            seccomp: Some(SeccompMode::Custom.into()),
            seccomp_profile: "{}".into(),
            apparmor: Some(AppArmorMode::Disabled.into()),
            selinux: Some(SeLinuxContext {
                disable: true,
                user: "u".into(),
                role: "r".into(),
                r#type: "t".into(),
                level: "l".into(),
            }),
        }),
        open_stdin: true,
        // The managers derive it from a label.
        api_read_only: false,
    }
}

fn task() -> TaskSpec {
    let (nano_cpus, memory_bytes) = (1_000_000_000, 1 << 30);
    let value = Some(generic_resource::Value::Discrete(2));
    let generic = vec![GenericResource { kind: "SSD".into(), value }];
    TaskSpec {
        // Only a standalone container has them.
        engine_networks: 0,
        volume_overlap: true,
        container: Some(container()),
        restart: Some(RestartPolicy {
            condition: RestartCondition::OnFailure.into(),
            delay_ns: Some(SECOND_NS),
            max_attempts: 2,
            window_ns: Some(2 * SECOND_NS),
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
        networks: vec![NetworkAttachmentConfig {
            target: "s_default".into(),
            aliases: one("web"),
            driver_options: pairs([("a", "b")]),
        }],
        // No service has one.
        attached_container: String::new(),
        // Docker's JSON has it only as labels.
        readiness: None,
        external_backend: String::new(),
        proxy_protocol: false,
    }
}

/// The file's service after `service update` has set all that the file cannot.
pub fn stored() -> ServiceSpec {
    let update = UpdateConfig {
        parallelism: Some(2),
        delay_ns: SECOND_NS,
        failure_action: FailureAction::Continue.into(),
        monitor_ns: Some(2 * SECOND_NS),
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
                published_port: 8080,
                publish_mode: PublishMode::Host.into(),
                // It follows from many ports in a row.
                count: 0,
                // Host mode takes none. The tests of `publish.rs` and the stack's `ports.rs` do.
                host_ip: None,
            }],
            mode: EndpointMode::Dnsrr.into(),
            affinity: Affinity::ClientIp.into(),
            allow_from: one("10.0.0.0/8"),
            deny_from: one("10.1.0.0/16"),
            rate_limit: 5_000,
            client_rate_limit: 50,
            port_names: pairs([("8080:80/udp", "dns")]),
        }),
        // Jobs have no update configuration, so these two have a test of their own.
        mode: ServiceMode::Replicated.into(),
        max_concurrent: None,
        schedule: None,
        // Docker's JSON has these only as labels; `carry_over_tests` has them.
        autoscale: None,
        balancing: None,
        policy: None,
        update: Some(update),
        rollback: Some(update),
    }
}

/// The spec after an edit, and without the registry login, which is sent separately.
fn without(edit: impl FnOnce(&mut TaskSpec)) -> ServiceSpec {
    let mut spec = stored();
    let task = spec.task.as_deref_mut().unwrap();
    task.container.as_mut().unwrap().pull_options = None;
    edit(task);
    spec
}

#[test]
fn every_field_is_set() {
    // Whether each path of the debug output has a value; for a list, in any of its items.
    let (text, mut path, mut is_set) = (format!("{:#?}", stored()), Vec::new(), BTreeMap::new());
    for line in text.lines() {
        let Some((name, value)) = line.trim_start().split_once(": ") else { continue };
        let depth = line.len() - line.trim_start().len();
        path.retain(|(above, _)| *above < depth);
        path.push((depth, name));
        let names: Vec<&str> = path.iter().map(|(_, name)| *name).collect();
        *is_set.entry(names.join(".")).or_insert(false) |=
            !["0,", "0.0,", "false,", "None,", "\"\",", "[],", "{},"].contains(&value);
    }
    is_set.retain(|_, is_set| !*is_set);
    // The comments at these fields give the reasons.
    let unset = [
        "autoscale",
        "balancing",
        "endpoint.ports.count",
        "endpoint.ports.host_ip",
        "max_concurrent",
        "policy",
        "schedule",
        "task.attached_container",
        "task.container.api_read_only",
        "task.container.mounts.notation",
        "task.container.pull_options.registry_auth",
        "task.engine_networks",
        "task.external_backend",
        "task.placement.platforms",
        "task.proxy_protocol",
        "task.readiness",
    ];
    assert_eq!(Vec::from_iter(is_set.keys()), unset);
}

#[test]
fn every_field_comes_back_from_the_json_of_the_api_and_of_inspect() {
    // Docker's clients set these by labels.
    let expected = without(|task| {
        task.placement.as_mut().unwrap().reschedule_after_ns = None;
        task.volume_overlap = false;
    });
    for json in [json!(docker::ServiceSpec::from(stored())), inspect::spec::service(&stored())] {
        let sent: docker::ServiceSpec = serde_json::from_value(json).unwrap();
        assert_eq!(sent.clone().into_cluster(None).unwrap(), expected);
        assert_eq!(sent.into_cluster(Some(&stored())).unwrap(), without(|_| ()));
    }
}

#[test]
fn every_field_has_a_flag() {
    #[derive(Parser)]
    struct Create {
        #[command(flatten)]
        args: create::Args,
    }
    let profile = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&profile, "{}").unwrap();
    let seccomp = format!("--security-opt seccomp={} --name", profile.path().display());
    let args = Create::try_parse_from(FLAGS.replace("--name", &seccomp).split_whitespace());
    let args = args.unwrap().args;
    let mut spec = create::spec(args, |_| None).unwrap();
    let container = spec.task.as_deref_mut().unwrap().container.as_mut().unwrap();
    for file in container.secrets.iter_mut().chain(&mut container.configs) {
        // The managers are asked for the id.
        file.id.clone_from(&file.name);
    }
    let mut expected = without(|task| {
        // Only `service update --force` raises it.
        task.force_update = 0;
        // Only files and the API state these, and the names of ports.
        let container = task.container.as_mut().unwrap();
        (container.open_stdin, container.devices[0].optional) = (false, false);
    });
    expected.endpoint.as_mut().unwrap().port_names.clear();
    assert_eq!(spec, expected);
}

#[test]
fn every_field_is_stated_by_the_file_or_survives_its_deployment() {
    let mut spec = stack(FILE).services.remove(0).spec;
    carry_over(&stored(), &mut spec);
    validate::service_spec(&spec).unwrap();
    assert_eq!(spec, stored());
}

#[test]
fn migrate_writes_every_field_that_a_file_can_state() {
    let file = [json!({ "ID": "key", "Spec": { "Name": "key", "Data": "eA==" } })];
    let swarm = json!({
        "services": [{ "Spec": docker::ServiceSpec::from(stored()) }],
        "networks": [{ "Id": "s_default", "Name": "s_default", "Scope": "swarm" }],
        "secrets": file,
        "configs": file,
    });
    let migrated = migration::Moved::of(swarm).services().into_values().next().unwrap();
    assert_eq!(migrated, stack(FILE).services.remove(0).spec);
}
