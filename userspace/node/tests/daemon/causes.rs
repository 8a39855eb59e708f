//! Causes that one command tells.

use shoal_tests::needs_root;

use crate::hosts::{Hosts, until};

/// A service whose task ends with 7, and is not tried again for long.
fn create<'a>(name: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    let create = ["service", "create", "--name", name, "--restart-delay", "1h"];
    [&create[..], more, &["rootfs:/", "sh", "-c", "exit 7"]].concat()
}

#[test]
fn a_wait_ends_at_its_limit_and_events_tell_why_tasks_failed() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.ok("n1", &["init"]);
    let nowhere = create("far", &["--timeout", "1s", "--constraint", "node.hostname==nobody"]);
    let said = hosts.fails("n1", &nowhere);
    assert!(said.contains("service far: not converged after 1s"), "{said}");
    assert!(said.contains("Pending: no suitable node"), "{said}");
    assert!(
        said.contains("no node meets node.hostname==nobody: available values are n1"),
        "{said}"
    );
    assert!(hosts.ok("n1", &["service", "ls"]).contains("far"), "the service was not removed");
    let misspelt = create("odd", &["--constraint", "node.label.disk==ssd"]);
    let said = hosts.fails("n1", &misspelt);
    assert!(said.contains("'node.label.disk' is not known"), "{said}");

    hosts.ok("n1", &create("web", &["--detach"]));
    let events = ["events", "--since", "5m", "--until", "0s", "--filter", "event=fail"];
    let told = until("the task's failure is told", || {
        Some(hosts.ok("n1", &events)).filter(|told| told.contains("web.1"))
    });
    assert!(told.contains(" task fail ") && told.contains("node=n1,"), "{told}");
    assert!(told.contains("(7)"), "{told}");

    a_global_service_is_told_why_no_node_fits(&hosts);
    a_volume_that_two_tasks_would_write_to_is_named(&hosts);
    a_missing_listener_is_the_last_word(&hosts);
    a_task_without_room_is_told_what_is_free(&hosts);
}

/// Stderr of a command that must succeed.
fn warnings(hosts: &Hosts, arguments: &[&str]) -> String {
    let output = hosts.shoal("n1", arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stderr).expect("UTF-8")
}

fn a_global_service_is_told_why_no_node_fits(hosts: &Hosts) {
    let why = "no node meets node.role==worker: available values are manager";
    let global = ["--quiet", "--mode", "global", "--constraint", "node.role==worker"];
    let said = warnings(hosts, &create("each", &global));
    assert!(said.contains(&format!("No suitable node for the service: {why}.")), "{said}");
    let said = warnings(hosts, &["service", "ps", "each"]);
    assert_eq!(said, format!("No suitable node for service each: {why}\n"));
}

fn a_volume_that_two_tasks_would_write_to_is_named(hosts: &Hosts) {
    let volume = ["--detach", "--replicas", "0", "--mount", "type=volume,source=data,target=/data"];
    assert_eq!(warnings(hosts, &create("db", &volume)), "");
    let update = ["service", "update", "--detach", "--rollback-order", "start-first", "db"];
    assert_eq!(
        warnings(hosts, &update),
        "WARNING: service db: its old task stops first despite start-first, because both tasks would \
         write to volume data. If that is safe, set the label shoal.volume-overlap=allow.\n"
    );
}

fn a_missing_listener_is_the_last_word(hosts: &Hosts) {
    let why = "nothing in the task listens on its published port 81/tcp: it listens on 80/tcp";
    let (image, shoal) = hosts.image();
    // A task that listens on none of its published ports would get half a minute.
    let ports = ["-p", "8080:81", "-p", "8081:80"];
    let deaf = [&["service", "create", "-q", "--update-monitor=0s"][..], &ports].concat();
    let said = warnings(hosts, &[&deaf[..], &[&image, &shoal, "responder"]].concat());
    assert!(said.ends_with(&format!(" converged, but {why}\n")), "{said}");
    let port = format!("{}:8080", hosts.swarm("n1")["NodeAddr"].as_str().expect("an address"));
    let way = hosts.lines("n1", &["trace", "--explain", "192.0.2.7:40000", &port, "--format=json"]);
    assert_eq!(way[0]["Problem"], why, "{way:?}");
}

fn a_task_without_room_is_told_what_is_free(hosts: &Hosts) {
    let format = "{{.Description.Resources.MemoryBytes}}";
    let all = hosts.ok("n1", &["node", "inspect", "--format", format, "self"]);
    let most = (all.trim().parse::<u64>().expect("a number") - (64 << 20)).to_string();
    let large = ["service", "create", "-q", "--update-monitor=0s", "--reserve-memory", &most];
    hosts.ok("n1", &[&large[..], &["rootfs:/", "sleep", "900"]].concat());
    let why = "a task reserves 128MiB of memory, more than is free: n1 has 64MiB of memory";
    let said = hosts.fails("n1", &create("late", &["--timeout", "1s", "--reserve-memory", "128m"]));
    assert!(said.contains(why), "{said}");
    let shown = hosts.ok("n1", &["service", "ps", "--no-trunc", "late"]);
    assert!(shown.contains(why) && shown.matches("reserves").count() == 1, "{shown}");
}
