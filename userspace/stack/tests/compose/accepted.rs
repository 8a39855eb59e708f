//! What `docker stack deploy` accepts is accepted: it works, or is ignored with a note.

use shoal_api::{Device, LogDriver};
use shoal_stack::Stack;

use crate::reading::{container, read, spec, task};

/// A stack whose service `web` has more keys, from line 4 on.
fn with(more: &str) -> Stack {
    let text = format!("services:\n  web:\n    image: a\n    {more}\n");
    read(&[&text], &[]).unwrap_or_else(|error| panic!("{more}: {error}")).1
}

fn notes(stack: &Stack) -> Vec<String> {
    stack.notes.iter().map(ToString::to_string).collect()
}

#[test]
fn what_has_no_effect_gets_one_note_with_its_line() {
    for (more, expected) in [
        ("command: migrate && serve", "command: '&&' is passed as an argument"),
        ("extra_hosts: [a]", "extra_hosts: \"a\" is ignored: write NAME:ADDRESS"),
        ("extra_hosts: ['a:']", "extra_hosts: \"a:\" is ignored: write NAME:ADDRESS"),
        ("extra_hosts: {a: }", "extra_hosts: an entry is ignored: write NAME:ADDRESS"),
        ("labels: ['', a=b]", "labels: an entry without a name is ignored"),
        ("environment: ['=a']", "environment: an entry without a name is ignored"),
        ("deploy: {labels: ['']}", "deploy: labels: an entry without a name is ignored"),
        (
            "networks: {default: {aliases: ['{{.Task.Slot}}']}}",
            "network default: \"{{.Task.Slot}}\" is ignored: placeholders are not expanded",
        ),
        ("dns: [9.9.9.9, consul]", "dns: \"consul\" is ignored: it is not an IP address"),
        ("runtime: nvidia", "'runtime' is ignored"),
        ("network_mode: bridge", "'network_mode' is ignored"),
        ("network_mode: host", "'network_mode' is ignored"),
        (
            "volumes: [{type: bind, source: /a, target: /b, bind: {a: 1}}]",
            "volumes: bind: 'a' is no",
        ),
        ("tmpfs: /run:uid=9,noatime", "tmpfs: \"/run\" is mounted without \"noatime\""),
        ("tmpfs: [/run, '/run:ro']", "tmpfs: \"/run:ro\" is ignored: another mount has"),
        ("ports: [{target: 80, mode: overlay}]", "ports: mode: 'overlay' is not one of"),
        ("devices: [fuse]", "devices: \"fuse\" is ignored: invalid device"),
        ("security_opt: [systempaths=unconfined]", "security_opt: \"systempaths=unconfined\" is"),
        ("security_opt: ['seccomp: unconfined']", "security_opt: \"seccomp: unconfined\" is"),
        ("security_opt: [writable-cgroups=true]", "security_opt: \"writable-cgroups=true\" is"),
        ("security_opt: ['']", "security_opt: \"\" is ignored"),
        ("credential_spec: {file: a.json}", "'credential_spec' is ignored"),
        ("healthcheck: {test: [CMD-SHELL, a, b]}", "CMD-SHELL runs only its first argument"),
        ("networks: {default: {driver_opts: {a: 1}}}", "the network's driver option \"a\" has no"),
        ("deploy: {placement: {preferences: [spread: node.id]}}", "the spread over \"node.id\""),
        ("deploy: {mode: global-job, rollback_config: {}}", "a job's rollback config has no"),
    ] {
        let notes = notes(&with(more));
        let expected = format!("a.yml:4: service web: {expected}");
        assert!(matches!(&notes[..], [note] if note.starts_with(&expected)), "{more}: {notes:?}");
    }
    let stack = with("networks: [n]\nnetworks:\n  n:\n    driver_opts: {secure: 1}");
    let expected = "a.yml:7: network n: the network option \"secure\" has no effect, so the \
        network is not encrypted: the option is \"encrypted\"";
    assert_eq!(notes(&stack), [expected]);
}

#[test]
fn what_an_unset_variable_leaves_empty_is_not_set() {
    let empty = with(
        "user: ':'\n    dns_search: ''\n    networks: {default: {aliases: ['']}}\n    \
         logging: {driver: ''}\n    deploy: {mode: '', endpoint_mode: ''}",
    );
    assert_eq!(spec(&empty, "web"), spec(&with(""), "web"));
    assert_eq!(container(&with("user: '1000:'"), "web").user, "1000");
}

#[test]
fn other_spellings_give_the_same_service() {
    for (other, usual) in [
        ("extra_hosts: ['a: 10.0.0.1']", "extra_hosts: ['a:10.0.0.1']"),
        ("cap_add: [' NET_ADMIN', '']", "cap_add: [NET_ADMIN]"),
        ("tmpfs: ['/a:uid=9,gid=9,suid,size=1m', '']", "tmpfs: /a:gid=9,uid=9,size=1m"),
        ("shm_size: ''", "shm_size: 0"),
        ("shm_size: 256m", "tmpfs: /dev/shm:size=256m"),
        ("tmpfs: /a:uid=0,mode=700", "tmpfs: /a:mode=700"),
        ("restart: 'on-failure:'", "restart: on-failure"),
        ("ulimits: {nofile: 65_536}", "ulimits: {nofile: 65536}"),
        ("deploy: {resources: {limits: {pids: -1}}}", "deploy: {resources: {limits: {pids: 0}}}"),
        (
            "networks: [n]\nnetworks: {n: {external: {name: ''}}}",
            "networks: [n]\nnetworks: {n: {external: true}}",
        ),
    ] {
        assert_eq!(spec(&with(other), "web"), spec(&with(usual), "web"), "{other}");
    }
}

#[test]
fn a_network_gets_the_first_subnet_of_each_family_without_its_host_bits() {
    let stack = with(
        "networks: [n]\nnetworks:\n  n:\n    ipam:\n      config:\n      - subnet: 10.5.0.1/24\n      \
         - subnet: 10.6.0.0/24\n      - subnet: fd00::1/64",
    );
    let network = &stack.networks[0].spec;
    assert_eq!((&*network.subnet, &*network.subnet6), ("10.5.0.0/24", "fd00::/64"));
    let [note] = &notes(&stack)[..] else { panic!("{:?}", stack.notes) };
    assert!(
        note.starts_with("a.yml:10: network n: the subnet \"10.6.0.0/24\" is ignored"),
        "{note}"
    );
}

#[test]
fn a_restart_policy_makes_restart_irrelevant() {
    let stack = with("restart: any\n    deploy: {restart_policy: {max_attempts: 2}}");
    assert_eq!(task(&stack, "web").restart_policy().attempts(), Some(2));
}

#[test]
fn a_circle_of_dependencies_is_cut_and_the_rest_keeps_its_order() {
    let text = "services:
  a: {image: a, depends_on: [b]}
  b: {image: a, depends_on: [c]}
  c: {image: a, depends_on: [b]}
  d: {image: a, depends_on: [a, d]}";
    let stack = read(&[text], &[]).unwrap().1;
    let names: Vec<&str> = stack.services.iter().map(|it| it.spec.name.as_str()).collect();
    assert_eq!(names, ["s_b", "s_a", "s_c", "s_d"]);
    let why = "is ignored: the services have a circular dependency";
    let expected = [
        format!("a.yml:3: service b: depends_on: c {why}"),
        format!("a.yml:5: service d: depends_on: d {why}"),
    ];
    assert_eq!(notes(&stack), expected);
}

#[test]
fn log_options_without_a_driver_are_for_the_default_driver() {
    let stack = with("logging: {options: {tag: a}}");
    let options = [("tag".to_owned(), "a".to_owned())].into();
    assert_eq!(task(&stack, "web").log_driver, Some(LogDriver { name: String::new(), options }));
}

#[test]
fn the_nodes_own_networks_take_no_alias_and_the_host_discards_ports() {
    let on = |name: &str| {
        with(&format!(
            "ports: [{{target: 80, published: 81, mode: host}}]\n    networks: [n]\n\
             networks: {{n: {{external: true, name: {name}}}}}"
        ))
    };
    let (bridge, host) = (on("bridge"), on("host"));
    let network = &task(&bridge, "web").networks[0];
    assert!(network.is_bridge() && network.aliases.is_empty(), "{network:?}");
    assert_eq!((spec(&bridge, "web").ports().len(), spec(&host, "web").ports().len()), (1, 0));
    assert!(notes(&host)[0].starts_with("a.yml:4: service web: port 80 is ignored"));
}

#[test]
fn devices_are_optional_and_requested_gpus_are_not() {
    let devices = |more: &str| -> Vec<String> {
        let shown = |it: &Device| format!("{it}{}", if it.optional { "?" } else { "" });
        container(&with(more), "web").devices.iter().map(shown).collect()
    };
    assert_eq!(
        devices("devices: [/dev/a, '/dev/b:/dev/a:r', {source: /dev/c, permissions: w}, a.b/c=d]"),
        ["/dev/b:/dev/a:r?", "/dev/c:w?", "a.b/c=d?"]
    );
    assert_eq!(devices("gpus: all"), ["nvidia.com/gpu=all"]);
    assert_eq!(
        devices(
            "deploy: {resources: {reservations: {devices: [{count: 2, capabilities: [gpu]}, \
             {driver: cdi, device_ids: [a.b/c=d]}]}}}"
        ),
        ["nvidia.com/gpu=0", "nvidia.com/gpu=1", "a.b/c=d"]
    );
}

#[test]
fn a_part_of_a_service_has_its_file_and_line() {
    let first = "services:
  web:
    image: a
    volumes:
      - /b:/a
      - /a:/b
    devices:
      - /dev/a
      - /dev/b:/dev/c";
    let second = "services:\n  web:\n    logging:\n      driver: gelf";
    let positions = read(&[first, second], &[]).unwrap().1.positions;
    let at = |keys: &[&str]| positions.position("s_web", keys).unwrap();
    assert_eq!(at(&["volumes", "/b"]), "a.yml:6");
    assert_eq!(at(&["devices", "/dev/b"]), "a.yml:9");
    assert_eq!(at(&["logging", "driver"]), "b.yml:4");
    assert_eq!(at(&["logging", "options", "tag"]), "b.yml:3");
    assert_eq!(positions.position("web", &[]), None);
}
