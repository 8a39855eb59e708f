//! The commands that are timed, as lines of shell.
//!
//! In each line, `$N` is the scale: 1 for a usual size, or 10. `$CLI` is `shoal` or `docker`, and
//! `$TASK` is what that calls the task of the service `app`.

use self::Line::{Alone, Docker, Each, Plain, Shared};

/// Cases that share their inputs.
pub struct Group {
    pub name: &'static str,
    /// Makes the files that all sides read.
    pub inputs: &'static str,
    /// Runs on Shoal and on the stock Swarm, before the first case and after the last.
    pub set_up: &'static str,
    pub tear_down: &'static str,
    pub cases: &'static [Case],
}

/// One row of the table.
pub struct Case {
    /// What is done, at the usual size.
    pub name: &'static str,
    /// Runs before each measurement, and may fail.
    pub reset: &'static str,
    pub line: Line,
}

/// A command, and what it is compared with.
pub enum Line {
    /// It runs through `shoal`, through `docker` on Shoal, and through `docker` on the stock Swarm.
    Shared(&'static str),
    /// The two command lines differ: the one for `shoal`, and the one for `docker` on both.
    Each(&'static str, &'static str),
    /// Only `docker` has it.
    Docker(&'static str),
    /// Only `shoal` has it. The second line does the same job with plain tools.
    Plain(&'static str, &'static str),
    /// Nothing else does this job.
    Alone(&'static str),
}

/// Functions for all lines.
pub const PRELUDE: &str = r#"
random() { head -c $(($1 * N))M /dev/urandom; }
many() { mkdir -p $1; head -c $((2000 * N))K /dev/urandom | (cd $1 && split -a5 -b1K); }
image() {
    tar -C $1 -cf layer.tar .; id=$(sha256sum <layer.tar | cut -c-64); ${3:-cat} <layer.tar >blob
    echo '{"architecture":"'$ARCH'","os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:'$id'"]}}' >c.json
    echo '[{"Config":"c.json","RepoTags":["localhost:1/loaded:1"],"Layers":["blob"]}]' >manifest.json
    tar -cf $2 blob c.json manifest.json
}
serve() { $CLI service create -d --no-resolve-image --stop-signal SIGKILL --constraint node.role==manager "$@"; }
soon() { for _ in $(seq 2400); do eval "$1" >/dev/null 2>&1 && return; sleep 0.05; done; eval "$1"; }
stack() {
    echo "version: '3.8'"; echo services:
    for i in $(seq $1); do echo "  s$i: {image: '$IMAGE', command: sleep 1d, stop_signal: SIGKILL, deploy: {$2}}"; done
}
deploy() { $CLI stack deploy --detach --resolve-image never -c $1.yml $1; }
task() { docker ps -q --no-trunc --filter name=app; }
running() { [ $(docker ps -q | wc -l) = $1 ]; }
"#;

const fn case(name: &'static str, reset: &'static str, line: Line) -> Case {
    Case { name, reset, line }
}

const NO_VOLUME: &str = "shoal volume rm copy; rm -rf copy; mkdir copy";
const NO_IMAGE: &str = "$CLI image rm localhost:1/loaded:1";

pub const GROUPS: [Group; 5] = [VOLUMES, IMAGES, STREAMS, LOGS, LISTS];

const VOLUMES: Group = Group {
    name: "volumes",
    inputs: "mkdir big holes; random 32 >big/file; many files
        truncate -s ${N}G holes/disk; random 8 >>holes/disk
        for it in big files holes; do tar -C $it -cSf $it.tar .; shoal volume import -q --node n1 $it $it.tar; done
        seq $((4000000 * N)) >text; tar -czf text.tgz text; shoal volume import -q --node n2 far big.tar",
    set_up: "",
    tear_down: "shoal volume rm --force --all-nodes big files holes far copy || true",
    cases: &[
        case("volume export, 32 MiB", "rm out", Plain("shoal volume export -q big >out", "tar -C big -c . >out")),
        case("volume export, 2,000 files", "rm out", Plain("shoal volume export -q files >out", "tar -C files -c . >out")),
        case("volume export, sparse 1 GiB", "rm out", Plain("shoal volume export -q holes >out", "tar -C holes -cS . >out")),
        case("volume export from a worker, 32 MiB", "rm out", Plain("shoal volume export -q far >out", "tar -C big -c . >out")),
        case("volume import, 32 MiB", NO_VOLUME, Plain("shoal volume import -q copy big.tar", "tar -C copy -xf big.tar; sync -f copy")),
        case("volume import, 2,000 files", NO_VOLUME, Plain("shoal volume import -q copy files.tar", "tar -C copy -xf files.tar; sync -f copy")),
        case("volume import, 30 MB of text in gzip", NO_VOLUME, Plain("shoal volume import -q copy text.tgz", "tar -C copy -xf text.tgz; sync -f copy")),
        case(
            "volume move, 32 MiB",
            "shoal service rm mover; soon '! shoal task ls | grep mover'; shoal volume rm --force --all-nodes moved
            shoal volume import -q --node n1 moved big.tar; rm -rf copy; mkdir copy
            shoal service create -d --name mover --no-resolve-image --stop-signal SIGKILL --mount src=moved,dst=/data $IMAGE sleep 1d
            soon 'shoal task exec mover.1 true'",
            Plain("shoal volume move -q -d moved n2", "tar -C big -c . | tar -C copy -x; sync -f copy; diff -r big copy"),
        ),
        case("volume ls", "shoal service rm mover", Each("shoal volume ls", "docker volume ls")),
    ],
};

const IMAGES: Group = Group {
    name: "images",
    inputs: "mkdir big text; random 32 >big/file; many files; seq $((4000000 * N)) >text/file
        image big big.tar; image files files.tar; image text text.tar 'gzip -1'
        for it in big files; do
            skopeo --insecure-policy copy -q --dest-tls-verify=false docker-archive:$it.tar docker://$REGISTRY/$it:$N
        done",
    set_up: "",
    tear_down: "$CLI image rm localhost:1/loaded:1 $REGISTRY/big:$N $REGISTRY/files:$N || true",
    cases: &[
        case("image load, 32 MiB", NO_IMAGE, Shared("$CLI image load -q -i big.tar")),
        case("image load, 2,000 files", NO_IMAGE, Shared("$CLI image load -q -i files.tar")),
        case("image load, 30 MB of text in gzip", NO_IMAGE, Shared("$CLI image load -q -i text.tar")),
        case("image pull, 32 MiB", "$CLI image rm $REGISTRY/big:$N", Shared("$CLI image pull -q $REGISTRY/big:$N")),
        case("image pull, 2,000 files", "$CLI image rm $REGISTRY/files:$N", Shared("$CLI image pull -q $REGISTRY/files:$N")),
        case("image ls", "", Shared("$CLI image ls")),
        case(
            "image load --all-nodes, 32 MiB, 2 nodes",
            "shoal image rm localhost:1/loaded:1; SHOAL_SOCKET=$WORKER shoal image rm localhost:1/loaded:1",
            Alone("shoal image load -q --all-nodes -i big.tar"),
        ),
    ],
};

const STREAMS: Group = Group {
    name: "streams",
    inputs: "random 32 >big; many files; seq $((4000000 * N)) >text
        shoal service create -d --name far --no-resolve-image --stop-signal SIGKILL --constraint node.role==worker $IMAGE sleep 1d
        soon 'shoal task exec far.1 true'",
    set_up: "serve --name app $IMAGE sleep 1d; soon 'docker exec $(task) true'
        for it in big files text; do docker cp $it $(task):/; done",
    tear_down: "$CLI service rm app far || true; soon 'running 0'",
    cases: &[
        case("exec -i from a file, 32 MiB", "", Each("shoal task exec -i $TASK sh -c 'cat >/dev/null' <big", "docker exec -i $TASK sh -c 'cat >/dev/null' <big")),
        case("exec -i from a pipe, 32 MiB", "", Each("cat big | shoal task exec -i $TASK sh -c 'cat >/dev/null'", "cat big | docker exec -i $TASK sh -c 'cat >/dev/null'")),
        case("exec, 30 MB of text out", "", Each("shoal task exec $TASK cat /text | cat", "docker exec $TASK cat /text | cat")),
        case("exec -i on a worker, 32 MiB", "", Alone("shoal task exec -i far.1 sh -c 'cat >/dev/null' <big")),
        case("cp in, 32 MiB", "docker exec $TASK rm /in", Docker("docker cp big $TASK:/in")),
        case("cp in, 2,000 files", "docker exec $TASK rm -r /in", Docker("docker cp files $TASK:/in")),
        case("cp out, 32 MiB", "", Docker("docker cp $TASK:/big -")),
        case("cp out, 2,000 files", "", Docker("docker cp $TASK:/files -")),
    ],
};

const LOGS: Group = Group {
    name: "logs",
    inputs: "",
    set_up: r#"keep="$LOG_DRIVER --log-opt max-size=1g"
        serve --name app $keep $IMAGE sh -c "yes $(printf %099d 0) | head -n $((50000 * N)); echo last; exec sleep 1d"
        serve --name long $keep $IMAGE sh -c "yes $(printf %049999d 0) | head -n $((100 * N)); echo last; exec sleep 1d"
        for it in app long; do soon "$CLI service logs --tail 1 $it | grep last"; done"#,
    tear_down: "$CLI service rm app long; soon 'running 0'",
    cases: &[
        case("service logs, 50,000 lines", "", Shared("$CLI service logs app")),
        case("service logs, 100 lines of 50 kB", "", Shared("$CLI service logs long")),
        case("service logs --tail 10", "", Shared("$CLI service logs --tail 10 app")),
        case("service logs --since 1s", "", Shared("$CLI service logs --since 1s app")),
        case(
            "logs of one task, 50,000 lines",
            "",
            Each("shoal task logs --raw $TASK", "docker logs $TASK"),
        ),
    ],
};

const LISTS: Group = Group {
    name: "lists",
    // These services have no addresses, of which a network has too few.
    inputs: "stack $((100 * N)) 'replicas: 10, endpoint_mode: dnsrr, placement: {constraints: [node.labels.no==node]}' >many.yml
        stack $((5 * N)) 'placement: {constraints: [node.role==manager]}' >few.yml",
    set_up: "deploy many; serve --name app $IMAGE sleep 1d; soon 'running 1'
        for i in $(seq $((10 * N))); do echo text | $CLI secret create s$i -; echo text | $CLI config create c$i -; done",
    tear_down: "$CLI stack rm many few; $CLI service rm app one || true; soon 'running 0'
        $CLI secret rm $($CLI secret ls -q); $CLI config rm $($CLI config ls -q)",
    cases: &[
        case("service ls, 100 services", "", Shared("$CLI service ls")),
        case("stack ls", "", Shared("$CLI stack ls")),
        case("stack services", "", Shared("$CLI stack services many")),
        case("stack ps, 1,000 tasks", "", Shared("$CLI stack ps many")),
        case("node ls", "", Shared("$CLI node ls")),
        case("node ps", "", Shared("$CLI node ps")),
        case("network ls", "", Shared("$CLI network ls")),
        case("secret ls, 10 secrets", "", Shared("$CLI secret ls")),
        case("config ls, 10 configs", "", Shared("$CLI config ls")),
        case("service ps of one", "", Shared("$CLI service ps app")),
        case("service inspect of one", "", Shared("$CLI service inspect app")),
        case("service logs of one", "", Shared("$CLI service logs app")),
        case("task ls", "", Alone("shoal task ls")),
        case("events", "", Shared("$CLI events --since 1h --until 0s")),
        case("top", "", Alone("shoal top --format table")),
        case("metrics", "", Alone("shoal metrics")),
        case("doctor", "", Alone("shoal doctor || true")),
        case("cluster backup", "rm backup", Alone("shoal backup backup")),
        case("service create", "$CLI service rm one", Shared("serve --name one --replicas 0 $IMAGE")),
        case("service update --label-add", "", Shared("$CLI service update -q --no-resolve-image --label-add at=$RANDOM app")),
        case("stack deploy until 5 tasks run", "$CLI stack rm few; soon 'running 1'; soon '! $CLI network ls | grep few'", Shared("deploy few; soon 'running $((5 * N + 1))'")),
    ],
};
