//! What commands cost, in bytes and system calls. `cargo xtask bench commands` has their times.

use serde_json::json;
use shoal_tests::cluster::Cluster;
use shoal_tests::images::{Layer, saved};
use shoal_tests::needs_root;

/// `daemon FIELD COMMAND...` prints by how much a counter of the daemon's `/proc/PID/io` rises
/// during a command. `client FIELD COMMAND...` does the same for the command itself, on descriptor
/// 3.
const COUNTERS: &str = r#"
counter() { awk "/^$1:/ { print \$2 }" /proc/$2/io; }
daemon() { local before=$(counter $1 $DAEMON); "${@:2}" >/dev/null || return; echo $(($(counter $1 $DAEMON) - before)); }
client() { ("${@:2}" && own=$BASHPID && counter $1 $own >&3); }
at_most() { local count; count=$("${@:2}") && ((count <= $1)); }
serve() { shoal service create -q --update-monitor 0s --stop-signal SIGKILL --name "$@"; }
"#;

fn check(cluster: &Cluster, script: &str) {
    let daemon = cluster.lab.daemon_pid("n1").unwrap().to_string();
    let variables = [("DAEMON", &*daemon), ("IMAGE", cluster.lab.image_of_tools())];
    cluster.script("n1", &variables, &[COUNTERS, script].concat());
}

#[test]
fn logs_are_read_as_far_as_they_are_printed_and_a_silent_task_is_not_read_at_all() {
    needs_root!();
    check(
        &Cluster::up("cl", 1),
        r#"
serve app --log-opt max-size=1g $IMAGE sh -c "yes $(printf %099d 0) | head -n 100000; echo last
    until [ -e /tmp/go ]; do sleep 0.1; done; echo later; exec sleep 1d"
soon prints last shoal service logs --tail 1 app
at_most 200000 daemon rchar shoal service logs --tail 10 app
at_most 2000000 daemon rchar shoal service logs --since "$(date +%s.%N)" app
client syscw shoal service logs --tail 20000 app >lines 3>writes
[[ $(wc -l <lines) == 20000 ]]; (($(<writes) < 1000))

shoal service logs --follow --tail 1 app >followed & trap "kill $!" EXIT
soon prints last cat followed
watched() { grep -qs "ino:$(printf %x "$(stat -c %i "$(dirname "$(find . -name output.log)")")") " /proc/$DAEMON/fdinfo/*; }
soon watched
shoal task exec app.1 touch /tmp/go
soon prints later cat followed
"#,
    );
}

#[test]
fn a_command_about_one_object_gets_no_others() {
    needs_root!();
    check(
        &Cluster::up("co", 1),
        r#"
serve one $IMAGE sh -c 'echo hello; exec sleep 1d'
long="long=$(printf %060000d 0)"
for it in other:1000 third:0; do
    shoal service create -d --name ${it%:*} --replicas ${it#*:} --constraint node.labels.no==node \
        --label $long $IMAGE sleep 1d
done
all_exist() { [[ $(shoal service ps -q other | wc -l) == 1000 ]]; }
soon all_exist
for command in 'service logs one' 'service ps one' 'service inspect one' 'task logs one.1' 'task inspect one.1'; do
    at_most 100000 daemon wchar shoal $command
done
prints hello shoal task logs "$(shoal service logs one | cut -d@ -f1)"
fails '(did you mean other?)' shoal service ps othre
fails '(did you mean one.1?)' shoal task inspect one.2
"#,
    );
}

#[test]
fn an_update_that_replaces_no_task_is_not_monitored() {
    needs_root!();
    check(
        &Cluster::up("cu", 1),
        r#"
serve app --replicas 2 $IMAGE sleep 1d
timeout 60 shoal service update --update-monitor 1h --label-add a=b app
timeout 60 shoal service scale app=1
status=0; timeout 3 shoal service scale app=2 || status=$?
((status == 124))
"#,
    );
}

#[test]
fn bulk_data_is_written_once_and_in_large_pieces() {
    needs_root!();
    let cluster = Cluster::up("cb", 1);
    let layer = Layer::default().file("file", &vec![7; 16 << 20]).bytes();
    std::fs::write(cluster.lab.dir().join("layer.tar"), &layer).unwrap();
    let image = saved("localhost:1/big:1", &json!({}), &[layer]);
    std::fs::write(cluster.lab.dir().join("big.tar"), image).unwrap();
    check(
        &cluster,
        r#"
at_most $((20 << 20)) daemon wchar shoal image load -q -i big.tar
at_most 1000 daemon syscw shoal volume import -q data layer.tar
at_most 1000 daemon syscr shoal volume export -q data

serve app $IMAGE sleep 1d
# Files and pipes are spliced. Some files of /dev and /proc cannot be.
sum=$(md5sum <layer.tar)
[[ $(shoal task exec -i app.1 md5sum <layer.tar) == "$sum" ]]
[[ $(cat layer.tar | shoal task exec -i app.1 cat | md5sum) == "$sum" ]]
[[ $(shoal task exec -i app.1 wc -c </dev/null) == 0 ]]
[[ $(shoal task exec -i app.1 wc -l </proc/self/mounts) -gt 0 ]]
yes | prints y shoal task exec -i app.1 head -n 1
client syscr shoal task exec -i app.1 sh -c 'dd of=/dev/null bs=1M' <layer.tar 3>reads
(($(<reads) < 1000))
"#,
    );
}

#[test]
fn exec_delivers_all_input_or_fails_on_this_node_and_on_another() {
    needs_root!();
    check(
        &Cluster::up_with("cx", 1, 1),
        r#"
nonblocking() { perl -MFcntl -e 'fcntl($_, F_SETFL, O_NONBLOCK) for STDIN, STDOUT; exec @ARGV' "$@"; }
for node in n1 n2; do
    serve on-$node --constraint node.hostname==$node $IMAGE sleep 1d
    task=on-$node.1
    [[ $(seq 300000 | nonblocking shoal task exec -i $task cat | dd bs=100 status=none | tail -n 1) == 300000 ]]
    fails 'Is a directory' shoal task exec -i $task sh -c 'cat && touch /tmp/whole' </
    fails '' shoal task exec $task ls /tmp/whole
    for _ in 1 2 3 4 5; do
        status=0; yes | docker exec -i $task sh -c 'head -n 1; exit 7' || status=$?
        ((status == 7))
    done
done
"#,
    );
}
