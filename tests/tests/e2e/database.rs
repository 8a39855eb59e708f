//! Debian's PostgreSQL keeps its rows, with default settings and no constraint.
//!
//! `SHOAL_FULL_LOAD=1` moves a database of 1 GB at rest, and one of 2 GB under writes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{Layer, saved};
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

/// A row has 1 KB.
const CHECKSUM: &str = "SELECT count(*), sum(hashtext(filler)::bigint) FROM orders";

struct Database<'a> {
    cluster: &'a Cluster,
    psql: String,
}

/// The programs and directories of this machine that the server needs.
fn installation() -> Result<([PathBuf; 5], Vec<PathBuf>)> {
    let home = crate::programs::postgres()?;
    let [server, initdb, psql] = ["postgres", "initdb", "psql"].map(|it| home.join("bin").join(it));
    let shared = Path::new("/usr/share/postgresql").join(home.file_name().context("a version")?);
    let programs = [server, initdb, psql, "/usr/bin/setpriv".into(), "/bin/chown".into()];
    Ok((programs, vec![home.join("lib"), shared, "/usr/share/zoneinfo".into()]))
}

impl<'a> Database<'a> {
    fn create(cluster: &'a Cluster) -> Result<Self> {
        let (programs, directories) = installation()?;
        // That image has the `chown` of busybox.
        let programs = [0, 1, 2, 3].map(|at| &*programs[at]);
        let image = cluster.lab.image_of_programs(&programs, &directories)?;
        Self::create_from(cluster, &image, "/data")
    }

    /// Uses an image whose `VOLUME` lies below the named volume, as in the well-known mistake with
    /// the public image.
    fn create_below_a_volume(cluster: &'a Cluster) -> Result<Self> {
        let (programs, mut directories) = installation()?;
        directories.extend(["/etc/passwd", "/etc/group"].map(PathBuf::from));
        let programs = programs.each_ref().map(|it| &**it);
        let layers = [
            Layer::default().busybox()?.bytes(),
            cluster.lab.layer_of_programs(&programs, &directories)?,
        ];
        let (image, file) = ("localhost:1/postgres:1", cluster.lab.dir().join("postgres.tar"));
        std::fs::write(&file, saved(image, &json!({ "Volumes": { "/data/pg": {} } }), &layers))?;
        cluster
            .lab
            .shoal("n1", &["image", "load", "--all-nodes", "-i", &file.to_string_lossy()])?;
        Self::create_from(cluster, image, "/data/pg")
    }

    /// * `data` - the server's data directory.
    fn create_from(cluster: &'a Cluster, image: &str, data: &str) -> Result<Self> {
        let bin = crate::programs::postgres()?.join("bin").display().to_string();
        let as_user = "/usr/bin/setpriv --reuid postgres --regid postgres --clear-groups";
        // JIT would load LLVM, which the image lacks.
        let script = format!(
            "[ -s {data}/PG_VERSION ] || {{ chown postgres:postgres {data}; {as_user} {bin}/initdb \
             -D {data} --no-sync --auth trust --locale C; }}; exec {as_user} {bin}/postgres -D \
             {data} -c listen_addresses='*' -c unix_socket_directories= -c max_wal_size=64MB -c \
             jit=off"
        );
        let create = "service create -d --name db --mount src=data,dst=/data --publish 5432:5432 \
                      --stop-signal SIGINT --restart-delay 200ms --no-resolve-image";
        let create: Vec<_> =
            create.split_whitespace().chain([image, "sh", "-c", &script]).collect();
        cluster.lab.shoal("n1", &create)?;
        Ok(Self { cluster, psql: format!("{bin}/psql") })
    }

    fn task(&self) -> Result<Task> {
        self.cluster.lab.tasks().into_iter().next().context("the database does not run")
    }

    fn query(&self, sql: &str) -> Result<String> {
        let psql = [&self.psql, "-XAt", "--host=127.0.0.1", "--username=postgres", "-c", sql];
        self.cluster.lab.run_in(&self.task()?, &psql)
    }

    /// Waits until the database responds, and returns its host and the checksum of its rows.
    fn state(&self) -> (String, String) {
        self.cluster.wait("PostgreSQL to respond", 60, || self.query("SELECT 1"));
        (self.cluster.must(self.task()).host, self.cluster.must(self.query(CHECKSUM)))
    }
}

#[test]
fn postgres_keeps_its_rows_through_a_crash_loop_a_drain_and_an_interrupted_move() {
    needs_root!();
    let cluster = Cluster::up_with("db", 1, 2);
    let lab = &cluster.lab;
    let stderr = |line: &str| {
        let output = cluster.must(lab.shoal_output("n1", &Vec::from_iter(line.split(' '))));
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let events =
        |filter| cluster.shoal(&["events", "--since", "1h", "--until", "0s", "-f", filter]);
    cluster.shoal(&["node", "update", "--availability", "drain", "n1"]);
    let db = cluster.must(Database::create(&cluster));
    cluster.wait("PostgreSQL to start", 60, || db.query("CREATE TABLE orders (filler text)"));
    let is_large = std::env::var_os("SHOAL_FULL_LOAD").is_some();
    for _ in 0..if is_large { 20 } else { 1 } {
        let rows = "SELECT repeat(md5(random()::text), 32) FROM generate_series(1, 50000)";
        cluster.must(db.query(&format!("INSERT INTO orders {rows}")));
    }
    let before = db.state();
    let (home, target) = (&*before.0, if before.0 == "n2" { "n3" } else { "n2" });

    // A typing error, for more starts than the task history holds.
    let directory = cluster.shoal(&["volume", "inspect", "--format", "{{.Mountpoint}}", "data"]);
    let settings = format!("{}/postgresql.auto.conf", directory.trim());
    std::fs::write(&settings, "shared_bufers = 1MB\n").unwrap();
    cluster.must(db.task().and_then(|task| lab.kill_task(&task)));
    cluster.wait("eight failed starts", 90, || {
        ensure!(events("event=fail").lines().count() > 8);
        Ok(())
    });
    std::fs::write(&settings, "").unwrap();
    assert_eq!(db.state(), before);

    let task = cluster.must(db.task());
    let warning = stderr(&format!("node update --availability drain {home}"));
    assert!(
        warning.contains("db.1 keeps running") && warning.contains("volume move data"),
        "{warning}"
    );
    assert_eq!((db.state(), cluster.must(db.task()).id), (before.clone(), task.id));

    let start_move = || {
        let mut command = lab.command("n1", &lab.binary().to_string_lossy());
        cluster.must(lab.background("n1", command.args(["volume", "move", "data", target])))
    };
    let killed = start_move();
    cluster.must(killed.line_with("Copying data"));
    cluster.wait("a part of the copy to arrive", 30, || {
        let state = lab.host_dir(target).display().to_string();
        let find = ["find", &state, "-name", "PG_VERSION"];
        // A small one could be complete by then.
        ensure!(!is_large || !lab.run(target, &find)?.is_empty());
        Ok(())
    });
    drop(killed);
    assert_eq!(db.state(), before);

    let second = start_move();
    let began = Instant::now();
    let copied = cluster.wait("the copy", 300, || second.line_with("verified the copy"));
    println!("{copied} in {:?}", began.elapsed());
    cluster.must(second.line_with("Moved data"));
    assert_eq!(db.state(), (target.to_owned(), before.1.clone()));
    let copies = cluster.shoal(&["volume", "ls", "--format", "{{.Node}} {{.Copy}}"]);
    for copy in [format!("{home} outdated"), format!("{target} bound to db")] {
        assert!(copies.contains(&copy), "{copies}");
    }
    assert_eq!(events("event=empty").lines().count(), 1, "only the very first start");
}

#[test]
fn postgres_moves_under_writes_and_is_stopped_only_for_what_has_changed() {
    needs_root!();
    let cluster = Cluster::up_with("dm", 1, 2);
    let lab = &cluster.lab;
    cluster.shoal(&["node", "update", "--availability", "drain", "n1"]);
    let db = cluster.must(Database::create(&cluster));
    let tables =
        "CREATE TABLE orders (id serial PRIMARY KEY, filler text); CREATE TABLE log (id int)";
    cluster.wait("PostgreSQL to start", 60, || db.query(tables));
    let is_large = std::env::var_os("SHOAL_FULL_LOAD").is_some();
    let (batches, rewritten) = if is_large { (35, 10) } else { (1, 1) };
    for _ in 0..batches {
        let rows = "SELECT repeat(md5(random()::text), 32) FROM generate_series(1, 50000)";
        cluster.must(db.query(&format!("INSERT INTO orders (filler) {rows}")));
    }
    // Otherwise the server itself rewrites the new table during the move.
    cluster.must(db.query("VACUUM FREEZE").and_then(|_| db.query("CHECKPOINT")));
    let home = db.state().0;
    let target = if home == "n2" { "n3" } else { "n2" };

    // Each transaction also rewrites rows all over the table.
    let write = |number: usize| {
        db.query(&format!(
            "INSERT INTO log VALUES ({number}); UPDATE orders SET filler = reverse(filler) WHERE id \
             = ANY (ARRAY(SELECT (random() * {batches} * 50000)::int FROM generate_series(1, {rewritten})))"
        ))
    };
    let is_over = AtomicBool::new(false);
    let (acknowledged, moved) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let numbers = (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
            Vec::from_iter(numbers.filter(|it| write(*it).is_ok()).map(|it| (it, Instant::now())))
        });
        let moved = lab.shoal_output("n1", &["volume", "move", "data", target]);
        is_over.store(true, Ordering::Relaxed);
        (writer.join().unwrap(), cluster.must(moved))
    });
    let said = String::from_utf8_lossy(&moved.stderr);
    let downtime = acknowledged.array_windows().map(|[one, next]| next.1 - one.1).max();
    println!("{said}{} writes, with a longest pause of {downtime:?}", acknowledged.len());
    assert!(moved.status.success(), "{said}");
    let check_rows = || {
        let (host, checksum) = db.state();
        assert!(checksum.starts_with(&format!("{}|", batches * 50_000)), "{checksum}");
        let stored = cluster.must(db.query("SELECT id FROM log"));
        let stored = BTreeSet::from_iter(stored.lines().map(|id| id.parse::<usize>().unwrap()));
        assert!(acknowledged.iter().all(|(number, _)| stored.contains(number)), "rows are lost");
        host
    };
    assert_eq!(check_rows(), target);
    let bytes_in = |line: Option<&str>| {
        let size = line.unwrap().split(' ').find(|word| word.ends_with('B')).unwrap();
        let (number, unit) = size.split_at(size.find(char::is_alphabetic).unwrap());
        let thousands = ["B", "kB", "MB", "GB"].into_iter().zip(0..).find(|it| it.0 == unit);
        number.parse::<f64>().unwrap() * 1e3_f64.powi(thousands.unwrap().1)
    };
    let whole = said.lines().find(|line| line.starts_with("Copied ") && !line.contains(" of "));
    let last = said.lines().find(|line| line.starts_with("Copied the last "));
    assert!(bytes_in(last) < bytes_in(whole) / 2.0, "{said}");

    // Whether the command dies before or after its commit, one whole copy is in use.
    let mut back = lab.command("n1", &lab.binary().to_string_lossy());
    let back = cluster
        .must(lab.background("n1", back.args(["volume", "move", "--replace", "data", &home])));
    cluster.wait("the task to be stopped", 300, || back.line_with("Stopping db.1"));
    let stopped = db.task().map(|task| task.id).ok();
    drop(back);
    cluster.wait("the next task", 60, || {
        ensure!(Some(db.task()?.id) != stopped);
        Ok(())
    });
    check_rows();
}

#[test]
fn postgres_has_one_server_and_loses_no_row_in_a_start_first_update() {
    needs_root!();
    let cluster = Cluster::up("dw", 1);
    let db = cluster.must(Database::create(&cluster));
    cluster.wait("PostgreSQL to start", 60, || db.query("CREATE TABLE orders (filler text)"));
    let first = cluster.must(db.task());
    let (mut acknowledged, mut most_servers) = (0, 0);
    let output = std::thread::scope(|scope| {
        let update = ["service", "update", "--update-order", "start-first", "--force", "db"];
        let lab = &cluster.lab;
        let update = scope.spawn(move || lab.shoal_output("n1", &update));
        while !update.is_finished() {
            acknowledged += usize::from(db.query("INSERT INTO orders VALUES ('row')").is_ok());
            most_servers = most_servers.max(lab.tasks().len());
        }
        cluster.must(update.join().unwrap())
    });
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("its old task stops first"), "{said}");
    assert_ne!(cluster.must(db.task()).id, first.id);
    assert_eq!(most_servers, 1);

    // Rows that two servers have written over each other are lost only at the next start.
    cluster.shoal(&["task", "restart", "db.1"]);
    let rows = cluster.wait("PostgreSQL to start", 60, || db.query("SELECT count(*) FROM orders"));
    let rows: usize = rows.trim().parse().unwrap();
    assert!(acknowledged > 0 && rows >= acknowledged, "{rows} of {acknowledged} rows");
}

#[test]
fn postgres_loses_no_row_through_a_constraint_a_scale_a_restore_a_new_engine_and_a_node_removal() {
    needs_root!();
    let cluster = Cluster::up_with("dt", 1, 2);
    let lab = &cluster.lab;
    cluster.script("n1", &[], "shoal node update --availability drain n1");
    cluster.script("n1", &[], "shoal node update --availability pause n3");
    let db = cluster.must(Database::create_below_a_volume(&cluster));
    cluster.wait("PostgreSQL to start", 90, || db.query("CREATE TABLE orders (filler text)"));
    // Each step runs its script, finds every earlier row on this host, and adds a row.
    let mut rows = 0;
    let mut step = |host: &str, script: &str| {
        cluster.script("n1", &[], script);
        let found = cluster.wait("one server", 60, || {
            ensure!(lab.tasks().len() == 1, "{:?}", lab.tasks());
            db.query("SELECT count(*) FROM orders")
        });
        assert_eq!((found.trim(), &*cluster.must(db.task()).host), (&*rows.to_string(), host));
        cluster.must(db.query("INSERT INTO orders VALUES ('row')"));
        rows += 1;
    };
    let replace = "shoal service update -q --update-monitor 0s --force db";
    step("n2", "shoal node update --availability active n3");
    step("n2", replace);
    step(
        "n2",
        "for client in shoal /usr/bin/docker; do
            fails 'volume move data' $client service update -d --constraint-add node.hostname==n3 db
        done",
    );
    step(
        "n2",
        "fails 'cannot have several replicas' shoal service scale -d db=2
        shoal service update -d --volume-overlap allow --replicas 2 db
        soon prints 2/2 shoal service ls
        prints 'db.1 keeps running' shoal node update --availability drain n2
        shoal node update --availability active n2
        shoal service update -d --volume-overlap deny --replicas 1 db",
    );

    step("n3", "shoal backup --key-file key backup; shoal volume move --replace data n3");
    cluster.must(lab.kill("n1"));
    std::fs::rename(lab.state_dir("n1"), lab.host_dir("n1").join("lost")).unwrap();
    cluster.must(lab.start("n1"));
    step(
        "n3",
        "shoal restore --key-file key backup; shoal init --force-new-cluster
        soon fails 'is newer on node n3 than on node n2' shoal doctor
        soon prints 'move --use-existing data n3' shoal service ps --no-trunc db
        soon shoal volume move --use-existing data n3",
    );

    cluster.must(lab.start_engine("n3", &["--live-restore"]));
    for settings in [&[][..], &[("SHOAL_RUNTIME", "docker")]] {
        cluster.must(lab.kill("n3").and_then(|()| lab.start_with("n3", settings)));
        step("n3", replace);
    }

    cluster.must(lab.cut("n3"));
    let remove = "soon prints Down shoal node ls; fails 'volume abandon data' shoal node rm n3";
    cluster.script("n1", &[], remove);
    cluster.must(lab.heal("n3"));
    step("n3", &format!("soon eval '! prints Down shoal node ls'; {replace}"));
}
