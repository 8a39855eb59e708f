//! Debian's PostgreSQL with its volume, and the dump that the scheduled job makes of it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use shoal_tests::cluster::Cluster;
use shoal_tests::images::Layer;
use shoal_tests::lab::roots::{libraries, which};
use shoal_tests::lab::tasks::Task;
use shoal_tests::needs_root;

use super::{deploy, mirror, push};

/// What the public image does with the variables that the example sets.
const ENTRY: &[u8] = br#"#!/bin/sh -e
as="setpriv --reuid postgres --regid postgres --clear-groups"
mkdir -p /var/run/postgresql
chown postgres:postgres "$PGDATA" /var/run/postgresql
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    $as initdb --no-sync --locale C --auth trust --pwfile "$POSTGRES_PASSWORD_FILE"
    echo "CREATE DATABASE $POSTGRES_DB" | $as postgres --single postgres
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec $as postgres -c listen_addresses='*'
"#;

/// The README's command, in a job that has the volume of the backups.
const RESTORE: &str = "PGPASSWORD=$(cat /run/secrets/postgres-password) pg_restore --host=db \
                       --username=postgres --dbname=app --clean --if-exists --single-transaction";

/// Pushes the test image, and gives the directory of its programs.
fn push_image(cluster: &Cluster) -> Result<PathBuf> {
    let home = crate::programs::postgres()?;
    let bin = home.join("bin");
    let own = ["postgres", "initdb", "psql", "pg_isready", "pg_dump", "pg_restore"];
    let mut programs = Vec::from(own.map(|name| bin.join(name)));
    programs.extend(["plpgsql.so", "dict_snowball.so"].map(|name| home.join("lib").join(name)));
    programs.push("/bin/sh".into());
    for tool in ["cat", "chown", "date", "find", "mkdir", "mv", "setpriv"] {
        programs.push(which(tool)?);
    }
    let shared = Path::new("/usr/share/postgresql").join(home.file_name().context("a version")?);
    let mut files = BTreeSet::from([shared, "/usr/share/zoneinfo/UTC".into()]);
    for program in programs {
        files.extend(libraries(&program)?.into_iter().map(PathBuf::from));
        files.insert(program);
    }
    let tar = Command::new("tar").args(["-ch", "--hard-dereference"]).args(files).output()?;
    ensure!(tar.status.success(), "{}", String::from_utf8_lossy(&tar.stderr));
    let rest = Layer::default()
        .file("entry", ENTRY)
        .file("etc/passwd", b"root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/:/bin/sh\n")
        .file("etc/group", b"root:x:0:\npostgres:x:999:\n");
    let path = format!("PATH={}:/usr/bin:/bin", bin.display());
    let env = [&path, "PGDATA=/var/lib/postgresql/data"];
    let config = json!({ "Entrypoint": ["/entry"], "Env": env, "StopSignal": "SIGINT" });
    push(cluster, "library/postgres:17", &config, &[tar.stdout, rest.bytes()])?;
    Ok(bin)
}

fn database(cluster: &Cluster) -> Result<Task> {
    let mut tasks = cluster.lab.tasks().into_iter();
    tasks.find(|task| task.name == "postgres_db.1").context("the database does not run")
}

/// The names of the finished dumps.
fn dumps(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let inspect = ["volume", "inspect", "--format", "{{.Mountpoint}}", "postgres_backups"];
    let files = std::fs::read_dir(cluster.lab.shoal("n1", &inspect)?.trim())?;
    let names = files.flatten().map(|file| file.file_name().to_string_lossy().into_owned());
    Ok(names.filter(|name| name.starts_with("app-")).collect())
}

#[test]
fn postgres_keeps_its_data_in_a_new_task_and_a_scheduled_backup_restores_it() {
    needs_root!();
    let mut cluster = Cluster::hosts("exp", 1);
    let _mirror = mirror(&mut cluster).expect("the lab has its tools");
    let (cluster, lab) = (&cluster, &cluster.lab);
    let psql = cluster.must(push_image(cluster)).join("psql").display().to_string();
    let sql = |query: &str| {
        let psql = [&psql, "-XAt", "--host=127.0.0.1", "--username=postgres", "app", "-c", query];
        cluster.must(database(cluster).and_then(|task| lab.run_in(&task, &psql))).trim().to_owned()
    };
    cluster.must(lab.form());
    cluster.shoal(&["node", "update", "--label-add", "postgres=true", "n1"]);
    cluster.must(lab.shoal_with_input("n1", &["secret", "create", "postgres-password", "-"], "pw"));
    cluster.must(deploy(cluster, "postgres", ("BACKUP_SCHEDULE", "* * * * *")));
    sql("CREATE TABLE numbers AS SELECT generate_series(1, 1000) AS n");

    // A dump is named when it ends, so one that is under way now may lack the table.
    let date = cluster.must(lab.run("n1", &["date", "-ud", "5 seconds", "+app-%Y%m%dT%H%M%SZ"]));
    let dump = cluster.wait("a scheduled backup", 150, || {
        dumps(cluster)?.into_iter().find(|dump| *dump > date).context("no new dump")
    });

    let first = cluster.must(database(cluster));
    cluster.shoal(&["service", "update", "--quiet", "--force", "postgres_db"]);
    assert_ne!(cluster.must(database(cluster)).id, first.id);
    assert_eq!(sql("SELECT sum(n) FROM numbers"), "500500", "the volume keeps the data");

    sql("DROP TABLE numbers");
    let create = "service create --name restore --mode replicated-job --restart-condition none \
                  --network database --secret postgres-password \
                  --constraint node.labels.postgres==true \
                  --mount source=postgres_backups,target=/backups,readonly \
                  --entrypoint sh postgres:17 -c";
    let restore = format!("{RESTORE} /backups/{dump}");
    cluster.shoal(&create.split_whitespace().chain([&*restore]).collect::<Vec<_>>());
    assert_eq!(sql("SELECT sum(n) FROM numbers"), "500500", "the backup restores the data");
}
