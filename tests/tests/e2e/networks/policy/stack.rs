//! A stack of real programs goes from open to closed under load, by `shoal policy suggest`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::tasks::Task;
use shoal_tests::lab::{CLIENT, http};
use shoal_tests::needs_root;

use super::{IO_TIMEOUT, addresses, connects, tasks};
use crate::programs::postgres;

/// Each program runs below a shell, because it overwrites the environment by which the lab finds
/// tasks.
const STACK: &str = r#"
x-program: &program
  image: "${IMAGE}"
  entrypoint: [sh, -c, 'eval "$$0" & wait $$!']
services:
  front:
    <<: *program
    command: [nginx -e stderr -c /etc/nginx.conf]
    configs: [{source: front, target: /etc/nginx.conf}]
    ports: ["8080:80"]
  api:
    <<: *program
    command: [nginx -e stderr -c /etc/nginx.conf]
    configs: [{source: api, target: /etc/nginx.conf}]
    deploy: {replicas: 2}
  worker:
    <<: *program
    command: [sleep 1d]
  cache:
    <<: *program
    command: [redis-server --save '' --protected-mode no]
  pool:
    <<: *program
    user: postgres
    command: [pgbouncer /etc/pool.ini]
    configs: [{source: pool, target: /etc/pool.ini}]
  db:
    <<: *program
    user: postgres
    command:
      - >-
        ${BIN}/initdb -D /tmp/db --no-sync --auth trust --locale C &&
        echo 'host all all all trust' >>/tmp/db/pg_hba.conf &&
        ${BIN}/postgres -D /tmp/db -c listen_addresses='*' -c unix_socket_directories=
configs:
  front: {file: front.conf}
  api: {file: api.conf}
  pool: {file: pool.ini}
"#;

/// The pool opens a new connection to the database about once a second.
const POOL: &str = "[databases]\npostgres = host=db user=postgres\n[pgbouncer]\nlisten_addr = *\n\
    auth_type = any\nserver_lifetime = 1\nserver_login_retry = 1\ndns_nxdomain_ttl = 1\n\
    unix_socket_dir =\n";
const FRONT: &str = "listen 80; resolver 127.0.0.11 ipv6=off; \
    location / { set $api api; proxy_pass http://$api; }";
/// No service calls the second port.
const API: &str = "listen 80; listen 9000; location / { return 200 'here'; }";

const SERVICES: [&str; 6] = ["api", "cache", "db", "front", "pool", "worker"];
/// The ports above 1024 that the programs listen on.
const HIGH_PORTS: [u16; 4] = [5432, 6379, 6432, 9000];
const REAL_PATHS: [(&str, &str, u16); 4] = [
    ("front", "api", 80),
    ("pool", "db", 5432),
    ("worker", "cache", 6379),
    ("worker", "pool", 6432),
];

fn nginx(server: &str) -> String {
    format!(
        "daemon off; pid /tmp/nginx.pid; events {{}} http {{ access_log off; \
         client_body_temp_path /tmp/1; proxy_temp_path /tmp/2; fastcgi_temp_path /tmp/3; \
         uwsgi_temp_path /tmp/4; scgi_temp_path /tmp/5; server {{ {server} }} }}"
    )
}

/// Writes the stack's files, and gives the path of `psql`.
fn write_stack(cluster: &Cluster) -> Result<String> {
    let postgres = postgres()?;
    let bin = postgres.join("bin");
    let own = ["postgres", "initdb", "psql"].map(|name| bin.join(name));
    let others =
        ["/usr/sbin/nginx", "/usr/sbin/pgbouncer", "/usr/bin/redis-server", "/usr/bin/redis-cli"];
    let programs = Vec::from_iter(others.iter().map(Path::new).chain(own.iter().map(|it| &**it)));
    let shared = Path::new("/usr/share/postgresql").join(postgres.file_name().unwrap_or_default());
    let directories = [postgres.join("lib"), shared, "/usr/share/zoneinfo".into()];
    let image = cluster.lab.image_of_programs(&programs, &directories)?;
    let stack = STACK.replace("${IMAGE}", &image).replace("${BIN}", &bin.to_string_lossy());
    for (name, text) in [
        ("shop.yml", stack),
        ("front.conf", nginx(FRONT)),
        ("api.conf", nginx(API)),
        ("pool.ini", POOL.to_owned()),
    ] {
        fs::write(cluster.lab.dir().join(name), text)?;
    }
    Ok(own[2].display().to_string())
}

/// Uses each real path once.
fn use_paths(cluster: &Cluster, worker: &Task, psql: &str) -> Result<()> {
    let lab = &cluster.lab;
    let front = SocketAddr::from((lab.addr("n2"), 8080));
    let page = lab.inside(CLIENT, || http::get(front, "/", IO_TIMEOUT))??;
    let pong = lab.run_in(worker, &["redis-cli", "-h", "cache", "ping"])?;
    let sum =
        lab.run_in(worker, &[psql, "postgres://postgres@pool:6432", "-Atc", "select 1 + 1"])?;
    ensure!([&*page, pong.trim(), sum.trim()] == ["here", "PONG", "2"], "{page}, {pong}, {sum}");
    Ok(())
}

/// The ports of other services that a task can connect to, at any of their addresses.
fn scan(cluster: &Cluster, task: &Task, own: &str) -> Result<Vec<(&'static str, u16)>> {
    let mut open = Vec::new();
    for service in SERVICES.into_iter().filter(|it| *it != own) {
        let mut targets = BTreeSet::<IpAddr>::new();
        for name in [service.to_owned(), format!("tasks.{service}")] {
            targets.extend(addresses(cluster, task, &name, "ahostsv4")?);
        }
        task.inside(|| {
            for (to, port) in
                targets.iter().flat_map(|to| (1..=1024).chain(HIGH_PORTS).map(|it| (*to, it)))
            {
                open.extend(connects((to, port).into())?.then_some((service, port)));
            }
            Ok(())
        })?;
    }
    Ok(open)
}

#[test]
fn suggested_labels_keep_every_real_path_and_close_all_others() {
    needs_root!();
    let cluster = Cluster::up_with("ps", 1, 2);
    let psql = cluster.must(write_stack(&cluster));
    cluster.script("n1", &[], "shoal stack deploy --compose-file shop.yml shop");
    let worker = tasks(&cluster, "shop_worker").remove(0);
    cluster.wait("the stack to serve", 60, || use_paths(&cluster, &worker, &psql));
    let before = cluster.lab.tasks();

    let (rounds, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                use_paths(&cluster, &worker, &psql)?;
                rounds.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        let closing = scope.spawn(|| {
            let close = "shoal policy suggest shop | tee policy.yml
                shoal stack deploy --compose-file shop.yml --compose-file policy.yml shop";
            cluster.script("n1", &[], close);
            let enough = rounds.load(Ordering::Relaxed) + 30;
            cluster.wait("requests to the closed stack", 60, || {
                ensure!(load.is_finished() || rounds.load(Ordering::Relaxed) >= enough, "too few");
                Ok(())
            });
            load
        });
        let load = closing.join();
        is_over.store(true, Ordering::Relaxed);
        cluster.must(load.expect("the stack is closed").join().expect("the load does not panic"));
    });
    assert_eq!(cluster.lab.tasks(), before, "the labels restart no task");

    let mut found = BTreeSet::new();
    for caller in SERVICES {
        for task in tasks(&cluster, &format!("shop_{caller}")) {
            let open = cluster.must(scan(&cluster, &task, caller));
            found.extend(open.into_iter().map(|(service, port)| (caller, service, port)));
        }
    }
    assert_eq!(found, REAL_PATHS.into());
    let api = &tasks(&cluster, "shop_api")[0];
    assert!(cluster.must(api.inside(|| connects(([127, 0, 0, 1], 9000).into()))), "it listens");

    // The scan has filled the records with denials, which displace no real path.
    let labels =
        "shoal policy suggest shop | grep shoal.allow | diff - <(grep shoal.allow policy.yml)";
    cluster.script("n1", &[], labels);
    cluster.must(use_paths(&cluster, &worker, &psql));
}
