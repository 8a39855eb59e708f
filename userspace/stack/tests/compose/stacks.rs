//! Stacks of ten kinds, as people write them, become what they mean.

use shoal_api::{
    EndpointMode, FailureAction, MountType, Protocol, PublishMode, RestartCondition, ServiceMode,
    UpdateOrder, generic_resource,
};
use shoal_stack::{NAMESPACE_LABEL, Origin, Stack};

use crate::reading::{container, directory, read, spec, task, with_env_file};

const COMPOSE: &[&str] = &["compose.yml"];

fn names(stack: &Stack) -> Vec<&str> {
    stack.services.iter().map(|service| service.spec.name.as_str()).collect()
}

fn notes(stack: &Stack) -> Vec<String> {
    stack.notes.iter().map(ToString::to_string).collect()
}

fn ports(stack: &Stack, name: &str) -> Vec<(u32, u32, Protocol)> {
    let ports = spec(stack, name).ports().iter();
    ports.map(|port| (port.published_port, port.target_port, port.protocol())).collect()
}

#[test]
fn a_web_service_with_its_database() {
    let stack = directory("web", COMPOSE, &[], &[]);
    assert_eq!((names(&stack), notes(&stack)), (vec!["s_db", "s_web"], vec![]));
    let web = spec(&stack, "web");
    assert_eq!(container(&stack, "web").image, "registry.example:5000/shop/web:1.4");
    assert_eq!((web.replicas, web.labels[NAMESPACE_LABEL].as_str()), (3, "s"));
    assert_eq!(ports(&stack, "web"), [(8080, 80, Protocol::Tcp), (8443, 443, Protocol::Tcp)]);
    let update = web.update.unwrap();
    assert_eq!((update.order(), update.delay_ns), (UpdateOrder::StartFirst, 5_000_000_000));
    assert_eq!(update.failure_action(), FailureAction::Rollback);
    assert_eq!(web.rollback.unwrap().parallelism, Some(0));
    let restart = task(&stack, "web").restart.unwrap();
    assert_eq!((restart.condition(), restart.max_attempts), (RestartCondition::OnFailure, 3));
    let resources = task(&stack, "web").resources.clone().unwrap();
    let limits = resources.limits.unwrap();
    assert_eq!((limits.nano_cpus, limits.memory_bytes), (500_000_000, 512 << 20));
    let check = container(&stack, "web").healthcheck.clone().unwrap();
    assert_eq!(check.test, ["CMD-SHELL", "curl --fail http://localhost/ || exit 1"]);
    assert_eq!((check.retries, check.start_period_ns), (5, 60_000_000_000));
    assert_eq!(container(&stack, "web").stop_grace_period_ns, Some(90_000_000_000));

    let db = container(&stack, "db");
    let secret = &db.secrets[0];
    assert_eq!((secret.name.as_str(), secret.target.as_str()), ("s_db-password", "db-password"));
    assert_eq!((secret.uid, secret.mode), (999, Some(0o400)));
    assert_eq!(
        (db.mounts[0].source.as_str(), db.mounts[0].r#type()),
        ("s_data", MountType::Volume)
    );
    let network = &task(&stack, "db").networks[0];
    assert_eq!(
        (network.target.as_str(), &network.aliases[..]),
        ("s_back", &["postgres".into(), "db".to_owned()][..])
    );
    assert_eq!(spec(&stack, "db").constraints(), ["node.labels.disk == ssd"]);
    let network = |name: &str| stack.networks.iter().find(|it| it.spec.name == name).unwrap();
    assert!(network("s_back").spec.internal && !network("s_front").spec.internal);
    let secret = &stack.secrets[0];
    assert_eq!((&secret.spec.data[..], secret.origin), (&b"first password"[..], Origin::Stack));
}

#[test]
fn monitoring_on_every_node() {
    let stack = directory("monitoring", COMPOSE, &[], &[]);
    let exporter = container(&stack, "node-exporter");
    assert_eq!(spec(&stack, "node-exporter").mode(), ServiceMode::Global);
    assert!(exporter.args[2].ends_with("|etc)($|/)"), "{:?}", exporter.args);
    assert_eq!(exporter.hostname, "{{.Node.Hostname}}");
    let mounts = exporter.mounts.iter().map(|it| (it.source.as_str(), it.read_only));
    assert_eq!(mounts.collect::<Vec<_>>(), [("/proc", true), ("/sys", true), ("/", true)]);
    let grafana = container(&stack, "grafana");
    assert_eq!(grafana.env[1], "GF_USERS_ALLOW_SIGN_UP=false");
    assert_eq!(
        (grafana.secrets[0].name.as_str(), grafana.secrets[0].target.as_str()),
        ("grafana-admin", "admin")
    );
    assert_eq!(stack.secrets[0].origin, Origin::External);
    let config = &container(&stack, "prometheus").configs[0];
    assert_eq!(config.target, "/etc/prometheus/prometheus.yml");
    assert_eq!(container(&stack, "prometheus").mounts[0].labels["backup"], "no");
    assert_eq!(stack.networks[0].spec.name, "s_default");
}

#[test]
fn a_reverse_proxy_that_goes_by_labels() {
    let stack = directory("proxy", COMPOSE, &[("DOMAIN", "shop.example")], &[]);
    let labels = &spec(&stack, "whoami").labels;
    assert_eq!(labels["traefik.http.routers.whoami.rule"], "Host(`shop.example`)");
    assert_eq!(labels["traefik.http.services.whoami.loadbalancer.server.port"], "80");
    let port = spec(&stack, "traefik").ports()[1];
    assert_eq!((port.published_port, port.publish_mode()), (443, PublishMode::Host));
    assert_eq!(container(&stack, "traefik").args.len(), 3);
    assert!(stack.networks[0].external);
    assert_eq!(task(&stack, "whoami").networks[0].target, "traefik-public");
}

#[test]
fn a_queue_whose_workers_share_their_settings() {
    let stack = directory("queue", COMPOSE, &[], &[]);
    assert_eq!(names(&stack), ["s_images", "s_rabbit", "s_mails"]);
    assert_eq!(
        stack.services[2].after,
        [("s_rabbit".to_owned(), shoal_stack::Condition::Healthy)].into()
    );
    assert_eq!(container(&stack, "mails").env, ["BROKER=amqp://rabbit", "CONCURRENCY=4"]);
    assert_eq!(container(&stack, "images").env, ["BROKER=amqp://rabbit", "CONCURRENCY=1"]);
    assert_eq!(container(&stack, "images").args, ["worker", "--queue", "images"]);
    assert_eq!(container(&stack, "images").stop_signal, "SIGQUIT");
    assert_eq!(task(&stack, "images").log_driver.clone().unwrap().options["max-size"], "10m");
    let placement = spec(&stack, "images").placement().unwrap();
    assert_eq!((placement.max_replicas, placement.preferences.len()), (2, 1));
    let generic = &task(&stack, "images").reservations().unwrap().generic[0];
    assert_eq!(generic.value, Some(generic_resource::Value::Discrete(1)));
    assert_eq!(container(&stack, "rabbit").ulimits[0].soft, 65536);
    assert_eq!(stack.networks[0].spec.subnet, "10.20.0.0/16");
}

#[test]
fn jobs_that_run_to_their_end() {
    let stack = directory("jobs", COMPOSE, &[], &[]);
    let modes = ["backup", "convert", "migrate"].map(|name| {
        let spec = spec(&stack, name);
        (spec.mode(), spec.replicas)
    });
    let expected = [
        (ServiceMode::GlobalJob, 0),
        (ServiceMode::ReplicatedJob, 10),
        (ServiceMode::ReplicatedJob, 1),
    ];
    assert_eq!(modes, expected);
    let backup = container(&stack, "backup");
    assert_eq!(backup.command, ["/bin/sh", "-c", "backup \"$(hostname)\" /data"]);
    let mounts = backup.mounts.iter().map(|it| (it.r#type(), it.target.as_str()));
    assert_eq!(
        mounts.collect::<Vec<_>>(),
        [(MountType::Bind, "/data"), (MountType::Tmpfs, "/tmp")]
    );
}

#[test]
fn logs_from_a_file_of_windows() {
    let stack = directory("logs", COMPOSE, &[], &[]);
    assert_eq!(container(&stack, "elasticsearch").env[2], "xpack.security.enabled=no");
    let udp_too = [(24224, 24224, Protocol::Tcp), (24224, 24224, Protocol::Udp)];
    assert_eq!(ports(&stack, "fluentd"), udp_too);
    assert_eq!(ports(&stack, "kibana"), [(5601, 5601, Protocol::Tcp)]);
    assert_eq!(&stack.configs[0].spec.data[..], b"<source>\n  @type forward\n</source>\n");
    let notes = notes(&stack);
    assert!(
        notes[0].starts_with("compose.yml:26: service kibana: 'container_name' is ignored:"),
        "{notes:?}"
    );
    assert!(
        notes[1].starts_with("compose.yml:27: service kibana: 'links' is ignored:"),
        "{notes:?}"
    );
    assert_eq!(notes.len(), 2);
}

#[test]
fn a_blog_with_files_of_variables() {
    let stack = directory("blog", COMPOSE, &[("WORDPRESS_DEBUG", "1")], &[]);
    let wordpress = container(&stack, "wordpress");
    assert_eq!(wordpress.image, "wordpress:6.6");
    let env = [
        "MYSQL_DATABASE=blog",
        "MYSQL_PASSWORD=a \"b\" $c",
        "WORDPRESS_DB_HOST=db",
        "WORDPRESS_DEBUG=1",
    ];
    assert_eq!(wordpress.env, env);
    assert_eq!(ports(&stack, "wordpress"), [(8090, 80, Protocol::Tcp)]);
    assert!(wordpress.mounts[0].source.ends_with("/tests/stacks/blog/uploads.ini"));
    assert_eq!(task(&stack, "db").restart.unwrap().condition(), RestartCondition::Any);
    assert_eq!(
        notes(&stack),
        ["compose.yml:2: the file: 'name' is ignored: the stack name is set on the command line"]
    );
}

#[test]
fn what_a_shell_would_take_off_a_value_of_an_env_file_stays_and_is_told_once() {
    let text = "services:\n  a: {image: a, env_file: x.env}\n  b: {image: a, env_file: x.env}\n";
    let stack = with_env_file(text, "A=\"1\"\nB=2 # two\nC=3 \nD=4\r\n");
    assert_eq!(container(&stack, "b").env, ["A=\"1\"", "B=2 # two", "C=3 ", "D=4"]);
    let expected = [
        "/srv/x.env:1: the value of A includes its quotes, as it does in Docker",
        "/srv/x.env:2: the value of B includes the # and what follows it, as it does in Docker",
        "/srv/x.env:3: the value of C includes the whitespace around it, as it does in Docker",
    ];
    assert_eq!(notes(&stack), expected);
}

#[test]
fn a_variable_without_a_value_has_the_users_or_takes_that_of_the_image_away() {
    let text = "services:\n  a:\n    image: a\n    environment: [MINE, NONE, EMPTY=]\n";
    let (_, stack) = read(&[text], &[("MINE", "1")]).unwrap();
    assert_eq!(container(&stack, "a").env, ["EMPTY=", "MINE=1", "NONE"]);
}

#[test]
fn a_name_server_with_all_that_a_container_can_have() {
    let stack = directory("names", COMPOSE, &[("VERSION", "4")], &[]);
    let dns = container(&stack, "dns");
    assert_eq!(dns.hosts, ["10.0.0.1 gateway", "fd00::1 six"]);
    assert_eq!(dns.dns.clone().unwrap().nameservers, ["9.9.9.9"]);
    assert_eq!(
        (&dns.cap_add[..], &dns.cap_drop[..]),
        (&["NET_BIND_SERVICE".to_owned()][..], &["ALL".to_owned()][..])
    );
    assert_eq!((dns.read_only, dns.init, dns.user.as_str()), (true, Some(true), "1000:1000"));
    assert_eq!(dns.sysctls["net.core.somaxconn"], "1024");
    assert_eq!(dns.configs[0].name, "corefile-4");
    assert_eq!(stack.configs[0].origin, Origin::Named);
    let mode = spec(&stack, "dns").endpoint.clone().unwrap().mode();
    assert_eq!((mode, ports(&stack, "dns").len()), (EndpointMode::Vip, 4));
}

#[test]
fn a_shop_with_settings_for_production_and_parts_of_other_files() {
    let files = &["compose.yml", "production.yml"];
    let stack = directory("shop", files, &[], &[]);
    assert_eq!(names(&stack), ["s_web", "s_worker"]);
    let web = container(&stack, "web");
    assert_eq!(
        (&web.env[..], &web.args[..]),
        (&["DEBUG=1".into(), "MODE=production".to_owned()][..], &["serve".to_owned()][..])
    );
    assert_eq!(ports(&stack, "web"), [(80, 8080, Protocol::Tcp), (443, 8443, Protocol::Tcp)]);
    assert_eq!((web.mounts.len(), web.mounts[0].source.as_str()), (1, "s_site"));
    assert_eq!((web.labels["a"].as_str(), web.labels["b"].as_str()), ("1", "2"));
    assert_eq!(spec(&stack, "web").replicas, 4);
    let worker = container(&stack, "worker");
    assert_eq!(worker.env, ["QUEUE=orders", "RETRIES=3"]);
    assert!(worker.mounts[0].source.ends_with("/shop/common/scripts"), "{worker:?}");
    assert_eq!(spec(&stack, "worker").replicas, 2);
    let development = directory("shop", files, &[], &["development"]);
    assert_eq!(names(&development), ["s_mailbox", "s_web", "s_worker"]);
}

#[test]
fn dockers_own_example() {
    let stack = directory("voting", COMPOSE, &[], &[]);
    assert_eq!(names(&stack), ["s_db", "s_redis", "s_vote", "s_worker"]);
    let networks = task(&stack, "worker").networks.iter().map(|it| it.target.as_str());
    assert_eq!(networks.collect::<Vec<_>>(), ["s_backend", "s_frontend"]);
    assert_eq!(spec(&stack, "worker").labels["APP"], "VOTING");
    let notes = notes(&stack);
    assert!(notes.is_empty(), "what is off is not worth a word: {notes:?}");
    assert!(container(&stack, "db").open_stdin);
}
