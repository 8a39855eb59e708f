//! `shoal task exec`: further commands in a running task, with what they hear and say.

use std::process::{Command, Output, Stdio};

use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

use crate::engine_api::DOCKER;

/// Shows the size of a terminal once it has one.
const SIZE: &str = "until stty size 2>/dev/null | grep -v ^0; do :; done";

/// Runs a line of shell on a host, in which `$EXEC` is the command line's `task exec`.
fn shell(cluster: &Cluster, host: &str, line: &str) -> Output {
    let lab = &cluster.lab;
    let exec =
        format!("{} --socket {} task exec", lab.binary().display(), lab.socket(host).display());
    let mut sh = Command::new("sh");
    sh.args(["-c", line])
        .env("EXEC", exec)
        .env("GREETING", "hello")
        .env("SIZE", SIZE)
        .stdin(Stdio::null());
    cluster.must(lab.output(host, &mut sh))
}

fn check(cluster: &Cluster, host: &str, line: &str, expected: (i32, &str, &str)) {
    let (code, stdout, stderr) = expected;
    let output = shell(cluster, host, line);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let got = (output.status.code(), text(&output.stdout), text(&output.stderr));
    let expected = (Some(code), stdout.to_owned(), stderr.to_owned());
    assert_eq!(got, expected, "{host}: {line}");
}

/// Makes `web.1`, a task with a shell.
fn task(cluster: &Cluster, more: &[&str]) {
    let create = ["service", "create", "--quiet", "--name", "web", "--hostname", "inside"];
    let task =
        ["--env", "A=b", "--update-monitor", "0s", cluster.lab.image_of_tools(), "sleep", "1d"];
    cluster.shoal(&[&create[..], more, &task].concat());
}

/// What holds for a command in `web.1`, wherever it is asked for.
fn converse(cluster: &Cluster, host: &str) {
    let check = |line, expected| check(cluster, host, line, expected);
    let line = "$EXEC web.1 sh -c 'hostname; echo $A; echo no >&2; exit 7'";
    check(line, (7, "inside\nb\n", "no\n"));
    let line =
        "$EXEC -e GREETING -e A=c -u daemon -w /etc web.1 sh -c 'echo $GREETING $A $(id -un) $PWD'";
    check(line, (0, "hello c daemon /etc\n", ""));
    check("$EXEC web.1 sh -c 'kill -9 $$'", (137, "", ""));
    // More than all buffers on the way hold, both ways at once.
    let line = "head -c 3000000 /dev/zero | $EXEC -i web.1 cat | wc -c";
    check(line, (0, "3000000\n", ""));
    check("echo unheard | $EXEC web.1 cat", (0, "", ""));
    check("head -c 3000000 /dev/zero | $EXEC -i web.1 head -c 5 | wc -c", (0, "5\n", ""));

    // The terminal is the task's own, as large as the caller's; in a container it becomes so soon
    // after. `script` types an end of its own.
    let line = "script -qec 'stty rows 33 cols 77; $EXEC -it web.1 sh -c \"$SIZE; tty\"' /dev/null \
                | tr -d '^@'";
    check(line, (0, "33 77\r\n/dev/pts/0\r\n", ""));
    check("$EXEC -it web.1 sh", (1, "", "the input device is not a TTY\n"));

    let unknown = "Error response from daemon: no task \"web.2\" on this node: `shoal task ls` on a \
                   manager shows where it runs\n";
    check("$EXEC web.2 true", (1, "", unknown));
    let words = "exec: \"nothing\": executable file not found in $PATH";
    if cluster.lab.has_engines() {
        // Docker says more, and on standard output.
        let output = shell(cluster, host, "$EXEC web.1 nothing");
        assert!(String::from_utf8_lossy(&output.stdout).contains(words), "{output:?}");
        assert_eq!(output.status.code(), Some(126));
        // And it lets a command run on whose caller is killed.
        return;
    }
    let words = format!("{words}\n");
    check("$EXEC web.1 nothing", (126, "", &words));
    let line =
        "script -qec 'stty rows 33 cols 77; $EXEC -it web.1 stty size' /dev/null | tr -d '^@'";
    for _ in 0..10 {
        check(line, (0, "33 77\r\n", ""));
    }
    // A caller that is killed leaves nothing running.
    for exec in ["$EXEC web.1", "$EXEC -i web.1"] {
        let line = format!(
            "{exec} sleep 98765 </dev/null & \
             $EXEC web.1 sh -c 'until pgrep -xf \"sleep 98765\"; do sleep 0.02; done' >/dev/null; \
             kill $!; wait $!; echo $?; \
             $EXEC web.1 sh -c 'while pgrep -xf \"sleep 98765\"; do sleep 0.02; done'"
        );
        let output = shell(cluster, host, &line);
        assert!(output.stdout.starts_with(b"143\n") && output.status.success(), "{output:?}");
    }
}

#[test]
fn a_command_in_a_task_hears_and_says_what_its_caller_does() {
    needs_root!();
    let cluster = Cluster::up("ex", 1);
    task(&cluster, &[]);
    converse(&cluster, "n1");
}

#[test]
fn a_command_reaches_tasks_of_other_nodes_through_any_manager() {
    needs_root!();
    let cluster = Cluster::hosts("ew", 3);
    cluster.must(cluster.lab.form_with(2, 1));
    task(&cluster, &["--constraint", "node.hostname==n3"]);
    // The leader and another manager.
    converse(&cluster, "n1");
    converse(&cluster, "n2");

    let docker = |args: &[&str]| {
        let mut command = cluster.lab.command("n2", DOCKER);
        cluster.must(cluster.lab.output("n2", command.args(args)))
    };
    let task = cluster.lab.tasks().into_iter().find(|task| task.name == "web.1").unwrap();
    for word in ["web.1", &task.id, &format!("web.1.{}", task.id)] {
        let output = docker(&["exec", word, "sh", "-c", "hostname; exit 7"]);
        let got = (output.status.code(), &*output.stdout);
        assert_eq!(got, (Some(7), &b"inside\n"[..]), "{word}: {output:?}");
    }
    let node = docker(&["inspect", "--format", "{{.NodeID}}", &task.id]);
    assert!(node.stdout.len() > 20, "it is still a task: {node:?}");
    let unknown = docker(&["exec", "web.2", "true"]);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("web.2"), "{unknown:?}");
    // A worker knows no other node's tasks.
    let refused = shell(&cluster, "n3", "$EXEC web.2 true");
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");

    // The worker's daemon is killed once the command has spoken.
    let daemon = cluster.lab.daemon_pid("n3").unwrap();
    let line = format!(
        "{{ $EXEC web.1 sh -c 'echo runs; exec sleep 60'; echo $? >&2; }} \
         | {{ read -r _; kill -9 {daemon}; }}"
    );
    let node = String::from_utf8_lossy(&node.stdout);
    let lost = format!(
        "the connection to node {} was lost: see `shoal node ls` for its state\n1\n",
        node.trim()
    );
    check(&cluster, "n1", &line, (0, "", &lost));
}
