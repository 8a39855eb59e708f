//! Programs that people run, under load, through updates, a drained host and a killed one: nginx, a
//! server as slow as many in Java, a stream of events, Redis, and PostgreSQL behind PgBouncer.
//!
//! One update and a server that is ready after three seconds by default, which takes a minute.
//! `SHOAL_UPDATES=10` is the whole: ten updates, and a server that needs 20 seconds.

mod clients;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::{CLIENT, netns, roots};
use shoal_tests::needs_root;

use clients::{Address, Client, Events, Http, Postgres, Redis};

const NGINX: u16 = 8080;
const SLOW: u16 = 8081;
const EVENTS: u16 = 8082;
const REDIS: u16 = 6379;
const POOL: u16 = 6432;

/// The host with the volumes, which is drained and killed.
const HOME: &str = "n2";
/// Between two things that a client does.
const PAUSE: Duration = Duration::from_millis(10);
/// How long requests may fail after a host was killed: until the others notice.
const NOTICED: Duration = Duration::from_secs(12);
/// How long the stream's tasks may take to stop, and do.
const GRACE: Duration = Duration::from_secs(5);
/// Clients of each kind.
const CLIENTS: usize = 3;

const NGINX_CONF: &str = "
    daemon off; worker_processes 2; pid /tmp/nginx.pid;
    events { worker_connections 256; }
    http {
        access_log off; client_body_temp_path /tmp/1; proxy_temp_path /tmp/2;
        fastcgi_temp_path /tmp/3; uwsgi_temp_path /tmp/4; scgi_temp_path /tmp/5;
        server { listen 80; listen [::]:80; location / { return 200 'here'; } }
    }";

const POOL_INI: &str = "
[databases]
postgres = host=db port=5432 user=postgres
[pgbouncer]
listen_addr = *
listen_port = 6432
auth_type = any
pool_mode = transaction
default_pool_size = 4
server_login_retry = 1
server_connect_timeout = 2
dns_nxdomain_ttl = 1
unix_socket_dir =
";

/// Who finds another process at the data ends with 99.
const ALONE: &str = "exec 9>/data/lock; flock -n 9 || exit 99;";

/// When something failed, and why.
type Failure = (Instant, String);

/// What clients of a kind saw.
#[derive(Default)]
struct Tally {
    done: usize,
    failed: Vec<Failure>,
    longest: Duration,
}

/// Clients at work.
struct Crowd<C> {
    name: &'static str,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Result<(C, Tally)>>>,
}

impl<C: Client + 'static> Crowd<C> {
    fn start(cluster: &Cluster, name: &'static str, clients: Vec<C>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let begin = |client: C| {
            let (netns, stop) = (cluster.lab.netns(CLIENT), Arc::clone(&stop));
            std::thread::spawn(move || netns::inside(&netns, || work(client, &stop)))
        };
        let clients = clients.into_iter().map(begin).collect();
        Self { name, stop, clients }
    }

    /// Ends them, and gives them with all that failed.
    fn stop(self) -> Result<(Vec<C>, Vec<Failure>)> {
        self.stop.store(true, Ordering::Relaxed);
        let (mut clients, mut all) = (Vec::new(), Tally::default());
        for client in self.clients {
            let (client, tally) = client.join().ok().context("a client ended badly")??;
            clients.push(client);
            all.done += tally.done;
            all.failed.extend(tally.failed);
            all.longest = all.longest.max(tally.longest);
        }
        let Tally { done, failed, longest } = all;
        println!("{}: {done} done, {} tries failed, longest {longest:?}", self.name, failed.len());
        ensure!(done > 100, "{}: hardly a load: {done}", self.name);
        Ok((clients, failed))
    }
}

/// Lets a client do one thing after the other, each until it is done.
fn work<C: Client>(mut client: C, stop: &AtomicBool) -> (C, Tally) {
    let mut tally = Tally::default();
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        while let Err(error) = client.act() {
            tally.failed.push((Instant::now(), format!("{error:#}")));
            if stop.load(Ordering::Relaxed) {
                return (client, tally);
            }
            sleep(PAUSE);
        }
        tally.done += 1;
        tally.longest = tally.longest.max(begun.elapsed());
        sleep(PAUSE);
    }
    (client, tally)
}

/// The newest PostgreSQL of this machine.
pub fn postgres() -> Result<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").context("no PostgreSQL")?;
    let versions = versions.flatten().map(|entry| entry.path());
    versions.max().context("no PostgreSQL: `cargo xtask setup` installs it")
}

/// Creates all services, and waits until they run.
fn create(cluster: &Cluster, seconds: u64) {
    let lab = &cluster.lab;
    let own = Path::new(env!("CARGO_BIN_EXE_server"));
    let postgres = cluster.must(postgres());
    let version = postgres.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let [server, initdb] = ["postgres", "initdb"].map(|name| postgres.join("bin").join(name));
    let programs = [
        "/usr/sbin/nginx",
        "/usr/bin/redis-server",
        "/usr/sbin/pgbouncer",
        "/usr/bin/setpriv",
        "/usr/bin/flock",
    ];
    let programs = programs.iter().map(Path::new).chain([own, &server, &initdb]);
    let directories = [
        postgres.join("lib"),
        Path::new("/usr/share/postgresql").join(&version),
        "/usr/share/zoneinfo".into(),
    ];
    let image = cluster.must(lab.image_of_programs(&programs.collect::<Vec<_>>(), &directories));
    let (own_image, own) = match lab.has_engines() {
        true => (image.clone(), own.display().to_string()),
        false => cluster.must(roots::image(own, &lab.dir().join("server"))),
    };
    for (name, text) in [("nginx", NGINX_CONF), ("pool", POOL_INI)] {
        cluster.must(lab.shoal_with_input("n1", &["config", "create", name, "-"], text));
    }
    cluster.shoal(&["network", "create", "back"]);
    let service = |name: &str, flags: &str, image: &str, command: &[&str]| {
        let create = ["service", "create", "--detach", "--name", name, "--update-monitor", "1s"];
        let flags: Vec<&str> = flags.split_whitespace().collect();
        cluster.shoal(&[&create, &*flags, &[image], command].concat());
    };
    let serving = |port: u16, more: &str| {
        format!("--replicas 3 --update-order start-first --publish {port}:80 {more}")
    };
    let home = format!("--constraint node.hostname=={HOME} --restart-delay 1s");
    let file = "--config source=nginx,target=/etc/nginx.conf --stop-signal SIGQUIT";
    let nginx = ["nginx", "-e", "stderr", "-c", "/etc/nginx.conf"];
    service("nginx", &serving(NGINX, file), &image, &nginx);
    service("slow", &serving(SLOW, ""), &own_image, &[&own, "80", &seconds.to_string()]);
    let grace = format!("--stop-grace-period {}s", GRACE.as_secs());
    service("events", &serving(EVENTS, &grace), &own_image, &[&own, "80", "0"]);
    let redis = format!(
        "{ALONE} exec redis-server --dir /data --save '' --appendonly yes --appendfsync always \
         --protected-mode no"
    );
    let volume = "--mount type=volume,source=redis,target=/data";
    let flags = format!("{home} {volume} --publish {REDIS}:6379");
    service("redis", &flags, &image, &["sh", "-c", &redis]);
    let (server, initdb) = (server.display(), initdb.display());
    let as_user = "/usr/bin/setpriv --reuid postgres --regid postgres --clear-groups";
    let db = format!(
        "{ALONE} mkdir -p /data/db; chown postgres:postgres /data/db; chmod 700 /data/db; \
         [ -s /data/db/PG_VERSION ] || {as_user} {initdb} -D /data/db --no-sync --auth trust \
         --locale C --encoding UTF8 >/dev/null || exit 98; \
         echo 'host all all all trust' >>/data/db/pg_hba.conf; \
         exec {as_user} {server} -D /data/db -c listen_addresses='*' -c unix_socket_directories="
    );
    let volume = "--mount type=volume,source=db,target=/data --network back";
    service("db", &format!("{home} {volume} --stop-signal SIGINT"), &image, &["sh", "-c", &db]);
    let flags = format!(
        "--replicas 2 --update-order start-first --publish {POOL}:6432 --network back \
         --user postgres --config source=pool,target=/etc/pool.ini --stop-signal SIGINT"
    );
    service("pool", &flags, &image, &["pgbouncer", "/etc/pool.ini"]);
    all_run(cluster, 60 + seconds);
}

const SERVICES: [&str; 6] = ["nginx", "slow", "events", "redis", "db", "pool"];

/// Waits until every service has all its tasks.
fn all_run(cluster: &Cluster, seconds: u64) {
    cluster.wait("all services to run", seconds, || {
        let listed = cluster.lab.shoal_json("n1", &["service", "ls", "--format", "json"])?;
        for service in &listed {
            let replicas = service["Replicas"].as_str().unwrap_or_default();
            let (runs, wanted) = replicas.split_once('/').unwrap_or_default();
            ensure!(runs == wanted, "{} has {replicas}", service["Name"]);
        }
        Ok(())
    });
}

/// Updates all services at once.
fn update(cluster: &Cluster, round: usize, seconds: u64) {
    for name in SERVICES {
        let version = format!("VERSION={round}");
        cluster.shoal(&["service", "update", "--detach", "--env-add", &version, name]);
    }
    cluster.wait("the updates to end", 120 + 4 * seconds, || {
        let text = cluster.lab.shoal("n1", &[&["service", "inspect"], &SERVICES[..]].concat())?;
        let services: Vec<serde_json::Value> = serde_json::from_str(&text)?;
        for service in services {
            let status = &service["UpdateStatus"];
            ensure!(status["State"] == "completed", "{}: {status}", service["Spec"]["Name"]);
        }
        Ok(())
    });
}

/// Drains the host of all but the tasks with volumes, and lets it take tasks again.
fn drain(cluster: &Cluster, seconds: u64) {
    cluster.shoal(&["node", "update", "--availability", "drain", HOME]);
    cluster.wait("the stateless tasks to leave", 60 + seconds, || {
        // Redis overwrites the environment by which the lab finds a task's process.
        let tasks = cluster
            .lab
            .shoal("n1", &["node", "ps", "--format", "{{.Name}} {{.CurrentState}}", HOME])?;
        let mut left: Vec<_> =
            tasks.lines().filter_map(|it| Some(it.split_once(" Running")?.0)).collect();
        left.sort();
        ensure!(left == ["db.1", "redis.1"], "{left:?}");
        Ok(())
    });
    cluster.shoal(&["node", "update", "--availability", "active", HOME]);
    all_run(cluster, 60 + seconds);
}

#[test]
fn programs_lose_no_request_and_no_write_through_updates_a_drain_and_a_killed_host() {
    needs_root!();
    let updates: usize =
        std::env::var("SHOAL_UPDATES").map_or(1, |it| it.parse().expect("a number"));
    let seconds = if updates < 10 { 3 } else { 20 };
    let cluster = Cluster::up("pg", 3);
    let lab = &cluster.lab;
    create(&cluster, seconds);

    let addresses = |port: u16| -> Vec<SocketAddr> {
        let hosts = lab.nodes().into_iter().flat_map(|host| lab.addrs(&host));
        hosts.map(|ip| SocketAddr::new(ip, port)).collect()
    };
    let address = |port: u16, id: usize| Address::new(addresses(port), id);
    let mut first = Postgres { address: address(POOL, 0), id: 0, written: 0, connection: None };
    let totals: Vec<String> = (0..CLIENTS).map(|id| format!("({id}, 0)")).collect();
    let tables = format!(
        "CREATE TABLE written (client int, number int, PRIMARY KEY (client, number)); \
         CREATE TABLE total (client int PRIMARY KEY, count int); \
         INSERT INTO total VALUES {}",
        totals.join(", ")
    );
    cluster.wait("PostgreSQL to answer", 30, || lab.inside(CLIENT, || first.ask(&tables))?);

    let ids = || 0..CLIENTS;
    let http =
        |port| ids().map(|id| Http::new(address(port, id), [1, 20, 1_000][id % 3])).collect();
    let (nginx, slow) = (http(NGINX), http(SLOW));
    let nginx = Crowd::start(&cluster, "nginx", nginx);
    let slow = Crowd::start(&cluster, "slow", slow);
    let events = ids().map(|id| Events::new(address(EVENTS, id), GRACE)).collect();
    let events = Crowd::start(&cluster, "events", events);
    let redis =
        ids().map(|id| Redis { address: address(REDIS, id), id, written: 0, connection: None });
    let redis = Crowd::start(&cluster, "redis", redis.collect());
    let postgres =
        ids().map(|id| Postgres { address: address(POOL, id), id, written: 0, connection: None });
    let postgres = Crowd::start(&cluster, "postgres", postgres.collect());

    let begun = Instant::now();
    let say = |what: &str| println!("{:>5.1} s: {what}", begun.elapsed().as_secs_f32());
    for round in 1..=updates {
        update(&cluster, round, seconds);
        say("updated");
        // Later updates bring tasks of every kind back to the host, which then die with it.
        if round == updates.div_ceil(2) {
            drain(&cluster, seconds);
            say("drained and active again");
        }
    }
    let serves = lab.tasks().iter().any(|task| task.host == HOME && task.name.starts_with("slow"));
    assert!(serves || updates == 1, "the host would die without a web server");
    let killed = Instant::now();
    cluster.must(lab.kill_host(HOME));
    sleep(Duration::from_secs(6));
    cluster.must(lab.heal(HOME));
    cluster.must(lab.start(HOME));
    all_run(&cluster, 60 + seconds);
    say("killed and back");
    sleep(Duration::from_secs(2));

    for (name, crowd) in [("nginx", nginx), ("slow", slow)] {
        let (_, failed) = cluster.must(crowd.stop());
        let is_excused = |at: Instant| at > killed && at < killed + NOTICED;
        let (died, lost): (Vec<_>, Vec<_>) = failed.iter().partition(|(at, _)| is_excused(*at));
        assert!(lost.is_empty(), "{name} lost {}: {:?}", lost.len(), lost.first());
        for (at, why) in &died {
            println!("{name}: {:?} after the host was killed: {why}", at.duration_since(killed));
        }
        // A host takes with it what was asked of it, and answers no new connection. The next try
        // is for another one. Its tasks get their share until it is missed, which takes two tries.
        let tries = if serves { 4 } else { 2 };
        assert!(died.len() <= tries * CLIENTS, "{name} went on to fail: {died:?}");
    }
    let (listeners, _) = cluster.must(events.stop());
    for listener in listeners {
        println!("events: at most {:?} without a stream", listener.gap);
        // The one that the killed host had.
        assert!(listener.early.len() <= 1, "streams ended early: {:?}", listener.early);
    }
    // One write may have been under way.
    let is_all = |there: &str, written: usize| {
        let there: usize = there.parse().expect("a number");
        there == written || there == written + 1
    };
    let (clients, _) = cluster.must(redis.stop());
    for mut client in clients {
        let count = format!("SCARD client:{}", client.id);
        let there =
            cluster.wait("Redis to count", 30, || lab.inside(CLIENT, || client.ask(&count))?);
        assert!(is_all(&there, client.written), "{there} of {}", client.written);
    }
    let (clients, _) = cluster.must(postgres.stop());
    for mut client in clients {
        let id = client.id;
        let count = format!(
            "SELECT count(*) FROM written WHERE client = {id} \
             UNION ALL SELECT count FROM total WHERE client = {id}"
        );
        let there = cluster
            .wait("PostgreSQL to count", 30, || lab.inside(CLIENT, || client.ask(&count))?);
        let [rows, total] = &there[..] else { panic!("{there:?}") };
        assert!(rows == total && is_all(rows, client.written), "{there:?} of {}", client.written);
    }
    for name in ["redis", "db"] {
        let tasks =
            cluster.must(lab.shoal_json("n1", &["service", "ps", "--format", "json", name]));
        let shared = tasks.iter().any(|task| task["Error"].to_string().contains("(99)"));
        assert!(!shared, "two at one volume: {tasks:?}");
    }
}
