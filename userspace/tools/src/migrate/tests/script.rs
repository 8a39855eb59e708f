//! The script checks before it creates, goes on in a second run, and waits for no service.

use super::*;

fn swarm() -> Value {
    let own = json!({ "ConfigName": "shop_own", "File": { "Name": "own" } });
    json!({
        "services": [
            service("blog", "blog_web", json!({})),
            service("shop", "shop_web", json!({ "ContainerSpec": { "Configs": [own] } })),
        ],
        "secrets": [{ "Spec": { "Name": "key2" } }, { "Spec": { "Name": "key" } }],
        "configs": [
            { "Spec": { "Name": "motd", "Data": "eA==" } },
            { "Spec": { "Name": "shop_own", "Labels": labels("shop"), "Data": "eA==" } },
        ],
        "networks": [network("", "back"), network("", "front")],
    })
}

#[test]
fn each_missing_file_is_named_before_anything_is_created() {
    let moved = Moved::of(swarm());
    // What a failed `docker exec` leaves.
    fs::write(moved.out().join("secrets/key2"), "").unwrap();
    for path in ["configs/motd", "configs/shop_own", "shop.yml"] {
        fs::remove_file(moved.out().join(path)).unwrap();
    }
    let run = moved.run(&tempfile::tempdir().unwrap(), "");
    assert!(!run.succeeded && run.calls.is_empty(), "{run:?}");
    let missing = run.said.lines().filter_map(|line| line.strip_prefix("missing or empty: "));
    let expected =
        ["./secrets/key2", "./secrets/key", "./configs/motd", "./configs/shop_own", "shop.yml"];
    assert_eq!(missing.collect::<Vec<_>>(), expected);
}

#[test]
fn a_second_run_skips_what_exists_and_needs_no_files_for_it() {
    let (moved, cluster) = (Moved::of(swarm()), tempfile::tempdir().unwrap());
    moved.fetch_secrets();
    let first = moved.run(&cluster, "front");
    assert!(!first.succeeded, "{first:?}");
    assert_eq!(first.names(), ["key2", "key", "motd", "back", "front"]);

    fs::remove_file(moved.out().join("secrets/key")).unwrap();
    let second = moved.run(&cluster, "");
    assert!(second.succeeded, "{second:?}");
    assert_eq!(second.names(), ["front", "blog", "shop"]);
    let skipped = second.said.lines().filter_map(|it| it.strip_suffix(" already exists: skipped"));
    let expected = ["secret key2", "secret key", "config motd", "network back"];
    assert_eq!(skipped.collect::<Vec<_>>(), expected);
}

#[test]
fn a_cluster_that_does_not_answer_stops_the_script() {
    let moved = Moved::of(swarm());
    moved.fetch_secrets();
    let run = moved.run(&tempfile::tempdir().unwrap(), "ls");
    assert!(!run.succeeded && run.calls.is_empty(), "{run:?}");
}

#[test]
fn a_secret_that_no_container_has_gets_a_hint() {
    let script = Moved::of(swarm()).script();
    assert!(script.contains("# No running container has the secret key: "), "{script}");
}

#[test]
fn no_stack_is_waited_for_and_the_end_says_how_to_watch() {
    let moved = Moved::of(swarm());
    moved.fetch_secrets();
    let run = moved.run(&tempfile::tempdir().unwrap(), "");
    let deploys = run.calls.iter().filter(|call| call[0] == "stack");
    assert_eq!(deploys.map(|call| call[2].as_str()).collect::<Vec<_>>(), ["--detach"; 2]);
    assert!(run.said.contains("shoal service ls"), "{run:?}");
}
