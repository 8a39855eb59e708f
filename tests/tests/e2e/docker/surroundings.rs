//! A task's environment: the same, whether Shoal runs it, by its own means or by an
//! engine, or stock Docker does.
//!
//! Some twenty images of different makes tell it from inside. They are made here, of three roots:
//!
//! * `debian` has this machine's dash and `getent` with glibc and its loader, in a merged `/usr`;
//! * `busybox` is laid out as Alpine is, with links in `/bin`, but is static and has no musl;
//! * `bare` is that one program alone, without `/bin/sh` or users, as distroless images are.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{Layer, saved};
use shoal_tests::lab::engine::STOCK;
use shoal_tests::lab::{CLIENT, checked, roots};
use shoal_tests::needs_root;
use tar::EntryType;

use super::name_server;

/// Tells what is around it, a line for each fact.
const LOOK: &str = r#"
b=$(command -v busybox || echo /busybox)
echo "directory $($b pwd)"
echo "user $($b id -u):$($b id -g) groups $($b id -G)"
echo "umask $($b umask 2>/dev/null || umask)"
echo "terminal $($b tty -s && echo yes || echo no)"
$b env | $b sort | $b sed 's/^/env /'
for limit in "open files" "core file size" "processes" "stack size" "locked memory"; do
    $b grep -i "^max $limit" /proc/self/limits | $b sed 's/  */ /g; s/^/limit /'
done
$b grep -E '^(Cap|NoNewPrivs|Seccomp:|Umask|SigIgn|SigBlk)' /proc/self/status | $b sed 's/^/status /'
$b awk '{ print "mount", $5, $6, $(NF-2) }' /proc/self/mountinfo | $b sort
for file in /dev/*; do
    echo "device $($b stat -c '%n %A %t,%T' "$file" 2>/dev/null) $($b readlink "$file")"
done
for file in /.dockerenv /etc/mtab /etc/hostname /etc/hosts /etc/resolv.conf /data /srv /tmp; do
    echo "file $($b stat -c '%n %A %u:%g' "$file" 2>&1 | $b tail -n 1) $($b readlink "$file")"
done
$b find /srv /app 2>/dev/null | $b sort | while read file; do
    echo "tree $($b stat -c '%n %A %u:%g' $file)"
done
echo "names $($b grep -c nameserver /etc/resolv.conf) $($b grep -w localhost /etc/hosts | $b tr '\n\t' ',  ')"
$b grep -E '^(search|options)' /etc/resolv.conf
echo "found $($b nslookup -type=a db.lab.test | $b grep -A 1 '^Name:' | $b xargs $b echo)"
if [ -e /bin/getent ]; then
    for name in db localhost; do
        echo "glibc $name $(/bin/getent hosts $name | $b xargs $b echo)"
    done
fi
echo "hidden $($b cat /proc/interrupts /sys/devices/system/cpu/*/thermal_throttle/* 2>/dev/null | $b wc -c)"
echo "score $($b cat /proc/self/oom_score_adj)"
for key in kernel/shmmax net/ipv4/ip_unprivileged_port_start net/ipv4/ping_group_range; do
    echo "parameter $key $($b cat /proc/sys/$key | $b tr '\t' ' ')"
done
echo "end"
exec $b sleep 1000
"#;

/// The layers of an image, as those who make images pile them up.
fn layers(kind: &str) -> Vec<Vec<u8>> {
    match kind {
        // What a container has changed: something new, and a sign for what is gone.
        "buildah" => {
            let change = Layer::default().file("srv/.wh.index.html", b"").file("srv/new.html", b"");
            vec![root("debian"), change.bytes()]
        }
        // A layer for each package, with files alone: the directories around them are implied.
        "bazel" => {
            let package = |name: &str| Layer::default().file(name, b"x").bytes();
            vec![
                root("busybox"),
                package("app/lib/one"),
                package("app/lib/two"),
                package("srv/three"),
            ]
        }
        kind => vec![root(kind)],
    }
}

/// Three kinds of roots.
fn root(kind: &str) -> Vec<u8> {
    let busybox = std::fs::read("/bin/busybox").expect("busybox-static is installed");
    let groups = b"root:x:0:\nweb:x:34:\nmore:x:50:web\n";
    let layer = match kind {
        // Nothing but the program.
        "bare" => return Layer::default().file("busybox", &busybox).bytes(),
        "debian" => debian(&busybox).expect("this machine has glibc, dash and getent"),
        _ => Layer::default().busybox().expect("busybox-static is installed"),
    };
    layer.file("etc/group", groups).file("srv/index.html", b"hi").bytes()
}

/// A root whose shell starts only if links to the loader are followed inside of it.
fn debian(busybox: &[u8]) -> Result<Layer> {
    let link = |layer: Layer, name: &str, to: &str| layer.entry(EntryType::Symlink, name, to, b"");
    let merged = |path: &str| format!("usr{}", path.trim_start_matches("/usr"));
    let mut layer = Layer::default()
        .file("usr/bin/busybox", busybox)
        .file("etc/nsswitch.conf", b"hosts: files dns\n")
        .file("etc/passwd", b"root:x:0:0::/root:/bin/sh\nweb:x:33:34::/srv:/bin/sh\n");
    let mut libraries = BTreeSet::new();
    for name in ["dash", "getent"] {
        let program = roots::which(name)?;
        layer = layer.file(&format!("usr/bin/{name}"), &std::fs::read(&program)?);
        libraries.extend(roots::libraries(&program)?);
    }
    for library in libraries {
        let file = Path::new(&library).canonicalize()?;
        let (name, place) = (merged(&library), merged(&file.to_string_lossy()));
        layer = layer.file(&place, &std::fs::read(&file)?);
        if name != place {
            layer = link(layer, &name, &format!("/{place}"));
        }
    }
    for directory in ["bin", "lib", "lib64"] {
        layer = link(layer, directory, &format!("usr/{directory}"));
    }
    Ok(link(layer, "usr/bin/sh", "dash"))
}

/// Each with another habit of those who make images.
fn images() -> Vec<(&'static str, &'static str, Value)> {
    let shell = json!(["/bin/sh", "-c", LOOK]);
    let bare = json!(["/busybox", "sh", "-c", LOOK]);
    vec![
        ("plain", "debian", json!({ "Cmd": shell })),
        ("busybox", "busybox", json!({ "Cmd": shell })),
        ("distroless", "bare", json!({ "Cmd": bare })),
        ("entry", "debian", json!({ "Entrypoint": ["/bin/sh", "-c"], "Cmd": [LOOK] })),
        ("entry-alone", "busybox", json!({ "Entrypoint": shell })),
        ("named-user", "debian", json!({ "Cmd": shell, "User": "web" })),
        ("named-group", "debian", json!({ "Cmd": shell, "User": "web:more" })),
        ("number", "bazel", json!({ "Cmd": shell, "User": "1000" })),
        ("numbers", "bare", json!({ "Cmd": bare, "User": "65532:65532" })),
        ("directory", "buildah", json!({ "Cmd": shell, "WorkingDir": "/srv" })),
        ("new-directory", "busybox", json!({ "Cmd": shell, "WorkingDir": "/app/deep" })),
        ("variables", "bazel", json!({ "Cmd": shell, "Env": ["A=1", "PATH=/bin:/own", "B=x y"] })),
        ("home", "buildah", json!({ "Cmd": shell, "Env": ["HOME=/srv"], "User": "web" })),
        ("volume", "debian", json!({ "Cmd": shell, "Volumes": { "/data": {} } })),
        (
            "full-volume",
            "debian",
            json!({ "Cmd": shell, "Volumes": { "/srv": {} }, "User": "web" }),
        ),
        ("check", "busybox", json!({ "Cmd": shell, "Healthcheck": { "Test": ["CMD", "true"] } })),
        (
            "own-shell",
            "bare",
            json!({ "Cmd": bare, "Shell": ["/busybox", "sh", "-c"],
                "Healthcheck": { "Test": ["CMD-SHELL", "exit 0"], "Interval": 200_000_000 } }),
        ),
        ("signal", "buildah", json!({ "Cmd": shell, "StopSignal": "SIGQUIT" })),
        ("ports", "bazel", json!({ "Cmd": shell, "ExposedPorts": { "80/tcp": {} } })),
        ("labels", "busybox", json!({ "Cmd": shell, "Labels": { "a": "b" }, "OnBuild": [] })),
        ("empty", "debian", json!({ "Cmd": shell, "Env": null, "User": "", "WorkingDir": "" })),
    ]
}

/// What is to be the same. The rest is each one's own:
///
/// * Shoal's variables, host names, and the directory by which it reaches a container;
/// * mounts of cgroups: a task has its own, as with engines on version 2; this engine shows the
///   host's;
/// * ignored signals: those that the daemon's starter ignores;
/// * flags of mounts but the right to write: Shoal lets no device be opened but those in `/dev`,
///   which it binds there;
/// * what is hidden below `/proc` and `/sys`: as much as newer engines hide.
fn facts(output: &str) -> BTreeSet<String> {
    let own = ["env SHOAL_", "env HOSTNAME", "device /dev/shoal ", "status SigIgn", "hidden "];
    let lines = output.lines().filter(|line| !own.iter().any(|start| line.starts_with(start)));
    let fact = |line: &str| {
        let Some(mount) = line.strip_prefix("mount ") else {
            return Some(line.to_owned());
        };
        let mut words = mount.split(' ');
        let (path, flags) = (words.next()?, words.next()?);
        let own = ["full", "null", "random", "shoal/", "tty", "urandom", "zero"];
        let below =
            |place: &str| path.strip_prefix("/dev/").is_some_and(|it| it.starts_with(place));
        let is_own =
            path.starts_with("/proc/") || path.starts_with("/sys/") || own.into_iter().any(below);
        let is_covered = path == "/dev" && flags.starts_with("ro");
        let access = flags.split(',').next()?;
        (!is_covered && !is_own)
            .then(|| format!("mount {path} {access} {}", words.collect::<Vec<_>>().join(" ")))
    };
    lines.filter_map(fact).collect()
}

fn differences(stock: &str, own: &str) -> Vec<String> {
    let (stock, own) = (facts(stock), facts(own));
    let missing = stock.difference(&own).map(|fact| format!("- {fact}"));
    missing.chain(own.difference(&stock).map(|fact| format!("+ {fact}"))).collect()
}

#[test]
fn programs_find_the_same_around_them_as_in_stock_docker() {
    needs_root!();
    let cluster = Cluster::hosts("ds", 2);
    let lab = &cluster.lab;
    // The host routes for stock Docker's containers, and not for tasks.
    for rule in ["iifname docker0", "oifname docker0"] {
        cluster.must(lab.accept("forward", rule));
    }
    // The first host has its name server where no task can ask it.
    let (near, far) = (Ipv4Addr::LOCALHOST, lab.addr(CLIENT));
    cluster.must(name_server::serve(lab, "n1", near));
    cluster.must(name_server::serve(lab, CLIENT, far));
    cluster.must(name_server::asked_by(lab, near, || lab.start("n1")));
    let with_engine = || lab.start_engine("n2", &STOCK).and_then(|()| lab.start("n2"));
    cluster.must(name_server::asked_by(lab, far, with_engine));
    cluster.shoal(&["init"]);
    cluster.must(lab.join("n2", "worker"));
    let mut wrong = Vec::new();
    for (name, made, config) in images() {
        let image = format!("localhost:1/{name}:latest");
        let archive = cluster.lab.dir().join("image.tar");
        std::fs::write(&archive, saved(&image, &config, &layers(made))).unwrap();
        let archive = archive.to_str().unwrap();
        cluster.must(cluster.lab.shoal("n1", &["image", "load", "-i", archive]));
        cluster.must(cluster.lab.docker("n2", &["load", "-i", archive]));
        cluster.must(cluster.lab.docker("n2", &["run", "--detach", "--name", name, &image]));
        for host in ["n1", "n2"] {
            let place = format!("node.hostname=={host}");
            let service = format!("{name}-{host}");
            let create = ["service", "create", "--detach", "--no-resolve-image", "--name"];
            let rest = [service.as_str(), "--constraint", &place, &image];
            cluster.shoal(&[create.as_slice(), &rest].concat());
        }
        let whole = |output: String| -> Result<String> {
            ensure!(output.lines().any(|line| line == "end"), "{name} says {output}");
            Ok(output)
        };
        let stock = cluster.wait("stock Docker's", 30, || {
            let mut logs = Command::new("docker");
            logs.arg("--host").arg(format!("unix://{}", cluster.lab.engine_socket("n2").display()));
            whole(checked("docker logs", &logs.args(["logs", name]).output()?)?)
        });
        assert!(
            stock.contains(&format!("db.lab.test Address: {}", name_server::ANSWER)),
            "{stock}"
        );
        let by_glibc = format!("glibc db {} db.lab.test", name_server::ANSWER);
        assert_eq!(stock.contains(&by_glibc), ["debian", "buildah"].contains(&made), "{stock}");
        for host in ["n1", "n2"] {
            let service = format!("{name}-{host}");
            let own = cluster.wait("a task's", 30, || {
                whole(cluster.lab.shoal("n1", &["service", "logs", "--raw", &service])?)
            });
            // It runs once its check has passed, for which there is no `/bin/sh`.
            if name == "own-shell" {
                cluster.wait("the check to pass", 30, || {
                    let state = ["service", "ps", "--format", "{{.CurrentState}}", &service];
                    let state = lab.shoal("n1", &state)?;
                    ensure!(state.starts_with("Running"), "{state}");
                    Ok(())
                });
            }
            // Debian's engine is older than the hiding of these.
            assert!(host == "n2" || own.lines().any(|line| line == "hidden 0"), "{own}");
            let found = differences(&stock, &own);
            if !found.is_empty() {
                wrong.push(format!("{service}:\n  {}", found.join("\n  ")));
            }
            cluster.shoal(&["service", "rm", &service]);
        }
        cluster.must(cluster.lab.docker("n2", &["rm", "--force", name]));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
