//! Wrong files get a message with file, line, cause and what to do, at once and never a panic.

use std::time::{Duration, Instant};

use crate::reading::{checked, container, read};

fn refused(texts: &[&str], expected: &str) {
    let error = read(texts, &[]).map(|_| ()).unwrap_err();
    assert!(error.contains(expected), "{error}\ninstead of\n{expected}");
}

/// A service with more keys, from line 4 on.
fn service(more: &str, expected: &str) {
    refused(&[&format!("services:\n  web:\n    image: a\n    {more}\n")], expected);
}

#[test]
fn a_file_must_describe_services() {
    refused(&[""], "a.yml: the file is empty: define services under `services:`");
    refused(&["a"], "a.yml:1: a Compose file has keys such as `services:`, not a text");
    refused(&["services:\n"], "a.yml: there are no services");
    refused(&["services: [a]\n"], "a.yml:1: services: expected a mapping of names, not a list");
    refused(&["services:\n  web: nginx\n"], "a.yml:2: service web: expected a mapping, not a text");
    refused(
        &["service:\n  web: {}\n"],
        "a.yml:1: the file: 'service' is not a valid key here: did you mean 'services'?",
    );
    refused(&["services:\n  web: {}\n"], "a.yml:2: service web: there is no image: set `image`");
    refused(
        &["services:\n  web: {build: .}\n"],
        "image builds are not supported: push the image to a registry",
    );
    refused(
        &["include: [b.yml]\n"],
        "a.yml:1: the file: include: it is not supported: give each file with -c",
    );
    refused(&["services:\n  web: {image: a, profiles: [x]}\n"], "select one with --profile");
}

#[test]
fn a_wrong_key_or_value_is_told_with_its_line() {
    service(
        "enviroment: {}",
        "a.yml:4: service web: 'enviroment' is not a valid key here: did you mean 'environment'?",
    );
    service(
        "mem_limit: 1g",
        "a.yml:4: service web: mem_limit: set deploy.resources.limits.memory instead",
    );
    service(
        "ports: [\"80:http\"]",
        "a.yml:4: service web: ports: 'http' is not a valid port: use a number from 1 to 65535",
    );
    service(
        "ports: [localhost:80:80]",
        "a.yml:4: service web: ports: host_ip: invalid IP \"localhost\"",
    );
    service("ports: [{published: 80}]", "a.yml:4: service web: ports: 'target' is missing");
    service(
        "volumes: [data:/data]",
        "a.yml:4: service web: volumes: undefined volume 'data': add it to the top-level `volumes`",
    );
    service(
        "networks: [back]",
        "a.yml:4: service web: networks: undefined network 'back': add it to the top-level \
         `networks`",
    );
    service(
        "secrets: [key]",
        "a.yml:4: service web: secrets: 'key' is undefined: add it to the top-level `secrets`",
    );
    service(
        "environment:\n      - A: 1",
        "a.yml:5: service web: environment: write KEY=VALUE, or leave out the '-'",
    );
    service(
        "stop_grace_period: 10",
        "a.yml:4: service web: stop_grace_period: '10' has no unit: use 10s for seconds",
    );
    service(
        "healthcheck: {test: a, disable: true}",
        "a.yml:4: service web: healthcheck: 'test' and 'disable' are mutually exclusive",
    );
    service(
        "command: sh -c 'a",
        "a.yml:4: service web: command: unterminated quote in the command",
    );
    service(
        "read_only: maybe",
        "a.yml:4: service web: read_only: 'maybe' is neither true nor false",
    );
    service("env_file: web.env", "a.yml:4: service web: env_file: cannot read /srv/web.env: ");
    service(
        "restart: sometimes",
        "a.yml:4: service web: restart: 'sometimes' is not one of no, always",
    );
    service(
        "deploy: {mode: global, replicas: 2}",
        "a.yml:4: service web: deploy: 'replicas' does not apply to a global service",
    );
    service(
        "deploy:\n      resources:\n        limits: {memory: lots}",
        "a.yml:6: service web: deploy: resources: limits: memory: invalid size 'lots'",
    );
    service(
        "deploy: {update_config: {order: any}}",
        "order: 'any' is not one of stop-first, start-first",
    );
    service("image: b", "a.yml:4: duplicate key 'image', also on line 3: keep one of them");
    refused(
        &["services:\n  Web.x: {image: a}\n"],
        "a.yml:2: service Web.x: name must be valid as a DNS name component",
    );
}

#[test]
fn a_protection_that_would_be_lost_is_refused() {
    let bind = |more: &str| format!("volumes: [{{type: bind, source: /a, target: /b, {more}}}]");
    for (more, expected) in [
        ("network_mode: none", "network_mode: \"none\" is not supported, and the task would have"),
        ("network_mode: service:vpn", "network_mode: \"service:vpn\" is not supported"),
        ("network_mode: container:vpn", "network_mode: \"container:vpn\" is not supported"),
        ("runtime: runsc", "runtime: \"runsc\" is not supported, and the task would run without"),
        ("runtime: io.containerd.kata.v2", "runtime: \"io.containerd.kata.v2\" is not supported"),
        ("volumes: ['/a:/b:r0']", "volumes: \"r0\" is not a mount option: use ro"),
        ("volumes: ['/a:/b:z,readonly']", "volumes: \"readonly\" is not a mount option"),
        (&bind("bind: {read_only: true}"), "volumes: bind: read_only: move it up one level"),
        (&bind("bind: {a: 1, recursiv: disabled}"), "volumes: bind: 'recursiv' is not a valid"),
        ("volumes: [{target: /a, volume: {sub_path: b}}]", "volumes: volume: 'sub_path' is not"),
        ("volumes: [{target: /a, volume: {read_only: true}}]", "volumes: volume: read_only: move"),
        ("volumes: [{type: tmpfs, target: /a, tmpfs: {sise: 1m}}]", "volumes: tmpfs: 'sise' is"),
        (
            "security_opt: [seccomp=own.json]",
            "security_opt: \"seccomp=own.json\" cannot be applied: remove it, and set a profile",
        ),
        ("security_opt: ['apparmor:own']", "security_opt: \"apparmor:own\" cannot be applied"),
        ("security_opt: [no-new-privilege]", "security_opt: \"no-new-privilege\" cannot be"),
        ("security_opt: [no-new-privileges: true]", "security_opt: write NAME:VALUE, without"),
        ("tmpfs: /run:uid=www", "tmpfs: 'uid=www' needs a numeric id"),
        ("tmpfs: /run:mod=700", "tmpfs: 'mod=700' is not a tmpfs option"),
        ("tmpfs: run", "tmpfs: the path must be absolute"),
        ("ports: [{target: 80, mode: hots}]", "ports: mode: 'hots' is not one of ingress, host"),
        ("ports: [{target: 80, mode: localhost}]", "ports: mode: 'localhost' is not one of"),
    ] {
        service(more, &format!("a.yml:4: service web: {expected}"));
    }
    service(
        "secrets: [{source: key, mod: 0400}]\nsecrets: {key: {external: true}}",
        "a.yml:4: secrets: 'mod' is not a valid key here: did you mean 'mode'?",
    );
}

#[test]
fn variables_and_other_services_must_be_there() {
    service(
        "hostname: ${NAME:?call it something}",
        "a.yml:4: required variable NAME is missing a value: call it something",
    );
    service(
        "hostname: $(hostname)",
        "a.yml:4: a '$' does not begin a variable here: write '$$' for a dollar sign",
    );
    service(
        "replicas: 2",
        "a.yml:4: service web: 'replicas' is not a valid key here: move it under",
    );
    service("extends: base", "a.yml:4: service web: extends: there is no service 'base' in a.yml");
    service("extends: web", "a.yml:4: service web: extends: it is circular");
    service(
        "extends: {file: other.yml}",
        "a.yml:4: service web: extends: cannot read /srv/other.yml: ",
    );
    let alone = "services:\n  a:\n    image: a\n    depends_on: [db]\n";
    let note = read(&[alone], &[]).unwrap().1.notes[0].to_string();
    assert!(note.starts_with("a.yml:4: service a: depends_on: db: there is no such"), "{note}");
    let unset = read(&["services:\n  web:\n    image: a:$TAG\n    hostname: ${TAG}x\n"], &[]);
    assert_eq!(
        unset.map(|_| ()).unwrap_err(),
        "a.yml:2: service web: ContainerSpec: \"a:\" is not a valid repository/tag"
    );
    let (_, stack) =
        read(&["services:\n  web:\n    image: a\n    hostname: x$TAG\n"], &[]).unwrap();
    let note = stack.notes[0].to_string();
    assert_eq!(note, "a.yml:4: the variable TAG is not set, and defaults to an empty string");
}

#[test]
fn an_unset_variable_changes_neither_a_mount_nor_the_user() {
    let volume = |more: &str| format!("volumes: ['v:/a']\nvolumes: {{v: {more}}}");
    for (more, place) in [
        ("volumes: ['${X}/:/data']", "4: service web: volumes"),
        ("volumes: ['/srv/$X:/data']", "4: service web: volumes"),
        ("volumes: ['/srv:/data:${X}']", "4: service web: volumes"),
        ("volumes: ['${Y:-${X}}/etc:/data']", "4: service web: volumes"),
        ("volumes: [{type: bind, source: '$X', target: /a}]", "4: service web: volumes"),
        ("volumes: [{type: volume, source: '$X', target: /a}]", "4: service web: volumes"),
        ("volumes: [{target: /a, volume: {subpath: '$X'}}]", "4: service web: volumes"),
        (&volume("{name: '$X'}"), "5: volume v"),
        (&volume("{external: {name: 'db$X'}}"), "5: volume v"),
        (&volume("{driver_opts: {type: none, o: bind, device: '$X/'}}"), "5: volume v"),
        ("user: '${X}:${X}'", "4: service web: user"),
        ("user: $X", "4: service web: user"),
        ("deploy: {labels: {shoal.deny-from: '::1,$X'}}", "4: service web: shoal.deny-from"),
        ("deploy: {labels: ['shoal.deny-from=::1,$X']}", "4: service web: shoal.deny-from"),
    ] {
        let expected = format!("a.yml:{place}: the variable X is unset or empty: export a value");
        service(more, &expected);
        // Only an empty default is the author's choice.
        let text = format!("services:\n  web:\n    image: a\n    {more}\n");
        read(&[&text.replace("${X}", "$X").replace("$X", "${X:-}")], &[]).unwrap();
        let error = read(&[&text], &[("X", "")]).unwrap_err().to_string();
        assert!(error.contains(&expected), "{more}: {error}");
    }
    let source = |variable: &str, value: &str| {
        let text = format!("services: {{web: {{image: a, volumes: ['{variable}/:/data']}}}}");
        let (_, stack) = read(&[&text], &[("X", value)]).ok()?;
        Some(container(&stack, "web").mounts[0].source.clone())
    };
    for variable in ["${X}", "${X-/srv}", "${X?}"] {
        assert_eq!(source(variable, ""), None, "{variable}");
        assert_eq!(source(variable, "/opt").as_deref(), Some("/opt"), "{variable}");
    }
    assert_eq!(source("${X:-/srv}", "").as_deref(), Some("/srv"));
    assert_eq!(source("/srv${X-}", "").as_deref(), Some("/srv"));
}

#[test]
fn an_unset_variable_counts_only_in_what_is_deployed() {
    let base = "services:
  web: {image: a, user: $X, volumes: ['$X/:/data']}
  debug: {image: a, user: $X, profiles: [debug]}
volumes: {unused: {name: $X}}";
    let over = "services: {web: {user: web, volumes: ['/srv:/data']}}";
    let (_, stack) = read(&[base, over], &[]).unwrap();
    assert_eq!(container(&stack, "web").mounts[0].source, "/srv");
    let over = "services: {web: {user: $X}}";
    refused(&["services: {web: {image: a, user: web}}", over], "b.yml:1: service web: user: the");
}

#[test]
fn files_are_checked_where_the_data_of_their_secrets_is_not() {
    let file = "services:\n  a:\n    image: a\nsecrets:\n  key: {file: ./key}\n";
    assert_eq!(checked(file), Ok(vec![]));
    let notes = checked(&file.replace("image: a", "image: a\n    privileged: on")).unwrap();
    assert!(notes[0].starts_with("a.yml:4: service a: 'privileged' is ignored"), "{notes:?}");
    let error = checked(&file.replace("image: a", "image: a\n    port: [80]")).unwrap_err();
    assert!(error.ends_with("did you mean 'ports'?"), "{error}");
}

#[test]
fn objects_beside_services_are_checked() {
    let with = |more: &str, expected: &str| {
        refused(
            &["services:\n  web: {image: a, networks: [n]}\nnetworks: {n: }\n", more],
            expected,
        );
    };
    with(
        "networks:\n  n: {driver: bridge}\n",
        "b.yml:2: network n: driver: 'bridge' is not a cluster network driver",
    );
    with(
        "networks:\n  n: {ipam: {config: [{subnet: x}]}}\n",
        "b.yml:2: network n: ipam configuration: invalid subnet x",
    );
    with(
        "networks:\n  n: {driver_opts: {com.docker.network.driver.mtu: big}}\n",
        "b.yml:2: network n: invalid value of com.docker.network.driver.mtu",
    );
    with(
        "secrets:\n  s: {}\n",
        "b.yml:2: secret s: there is no data: give a `file`, or `external: true`",
    );
    with("secrets:\n  s: {file: ./s}\n", "b.yml:2: secret s: cannot read /srv/s: ");
    with("configs:\n  s: {content: ''}\n", "b.yml:2: config s: config data must be larger than 0");
    with("secrets:\n  s: {environment: KEY}\n", "b.yml:2: secret s: the variable KEY is not set");
}

#[test]
fn what_is_too_much_is_refused_quickly() {
    let many = |count: usize| {
        let service = |n: usize| format!("  s{n}:\n    image: a\n");
        format!("services:\n{}", (0..count).map(service).collect::<String>())
    };
    let chain = |n: usize| format!("  s{n}: {{image: a, extends: s{}}}\n", n + 1);
    let chain =
        format!("services:\n{}  s99: {{image: a}}\n", (0..99).map(chain).collect::<String>());
    let long = "x".repeat(60_000);
    let wide = |n: usize| format!("  s{n}: {{image: a, labels: {{a: *x}}}}\n");
    let wide = format!("x-x: &x {long}\nservices:\n{}", (0..3_000).map(wide).collect::<String>());
    for (text, expected) in [
        (
            many(10_000),
            "a.yml:1: there are 10000 services, and a stack can have at most 1000: split it",
        ),
        (chain, "extends: it is circular, or nested too deep"),
        (wide, "the stack exceeds 64 MiB: shorten it"),
        ("x".repeat(5 << 20), "a.yml: the file is larger than 4 MiB"),
        ("a: ".repeat(1 << 20), "a.yml:1: "),
        ("{".repeat(1 << 20), "a.yml:1: "),
        (format!("services: {{web: {{image: {long}{long}}}}}"), "a.yml:1: service web: "),
    ] {
        let begun = Instant::now();
        refused(&[&text], expected);
        // A second where the compiler optimized; tests run without, and beside others.
        assert!(begun.elapsed() < Duration::from_secs(10), "{expected}: {:?}", begun.elapsed());
    }
}

/// Every beginning of a file, and every file that lacks a piece, is an error or a stack.
#[test]
fn no_damaged_file_is_a_panic() {
    let text = include_str!("../stacks/queue/compose.yml");
    let ends = text.char_indices().map(|(at, _)| at);
    for at in ends.clone().step_by(7) {
        let _ = read(&[&text[..at]], &[]);
        let _ = read(&[&format!("{}{}", &text[..at], &text[(at + 9).min(text.len())..])], &[]);
        let _ = read(&[&format!("{}{{[*&!:$", &text[..at])], &[]);
    }
}

#[test]
fn a_stacks_settings_do_not_depend_on_the_order_of_lines() {
    let one = "services:\n  a:\n    image: a\n    ports: [\"1:1\", \"2:2\"]\n    tmpfs: [/a, /b]\n";
    let other =
        "services:\n  a:\n    tmpfs: [/b, /a]\n    ports: [\"2:2\", \"1:1\"]\n    image: a\n";
    let spec = |text: &str| read(&[text], &[]).unwrap().1.services[0].spec.clone();
    assert_eq!(spec(one), spec(other));
    let (_, stack) = read(&[one], &[]).unwrap();
    assert_eq!(container(&stack, "a").mounts[0].target, "/a");
}
