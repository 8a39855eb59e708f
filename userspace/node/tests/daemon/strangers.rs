//! Refused joins: one sentence, and nothing stays of the try.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;
use std::process::Stdio;
use std::time::{Duration, Instant};

use shoal_api::SigningCa;
use shoal_api::time::Timestamp;
use shoal_identity::{JoinToken, Root};
use shoal_tests::needs_root;

use crate::hosts::{Hosts, until};

/// A minute in seconds is enough for a name; a day in nanoseconds for a clock.
const DAY_NS: u64 = 86_400_000_000_000;

#[test]
fn a_wrong_token_is_one_sentence_and_leaves_nothing() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    hosts.start("n2");
    hosts.ok("n1", &["init"]);
    let old = hosts.token("n1", "worker");
    let refused = |token: &str, expected: &str| {
        let said = hosts.fails("n2", &["join", "--token", token, "10.88.0.1"]);
        assert!(said.contains(expected), "{token}: {said}");
        assert_eq!(said.lines().count(), 1, "{said}");
        assert!(!said.contains(token), "a token is a secret: {said}");
        hosts.assert_untouched("n2");
    };
    refused("SWMTKN-1-nonsense", "invalid join token");
    let foreign = JoinToken::new(&[7; 32], &[9; 16]).to_string();
    refused(&foreign, "remote CA does not match fingerprint. Expected: 0707");
    let digest = JoinToken::parse(&old).unwrap().root_digest;
    let guessed = JoinToken::new(&digest, &[9; 16]).to_string();
    refused(&guessed, "invalid join token");

    hosts.ok("n1", &["join-token", "--rotate", "worker"]);
    refused(&old, "invalid join token");
    let new = hosts.token("n1", "worker");
    assert_ne!(new, old);
    hosts.ok("n2", &["join", "--token", &new, "10.88.0.1:2377"]);
    hosts.until_ready(2);
    assert!(hosts.fails("n2", &["join", "--token", &new, "10.88.0.1"]).contains("shoal leave"));
}

#[test]
fn what_is_no_manager_is_not_joined() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n2");
    let token = JoinToken::new(&[7; 32], &[9; 16]).to_string();
    let mut web = hosts.command("n1", &["responder", "--port", "9999"]);
    let mut web = hosts.lab.inside("n1", || web.stdin(Stdio::null()).spawn()).unwrap().unwrap();
    until("the web server answers", || hosts.get("n2", "10.88.0.1:9999").ok());
    let said = hosts.fails("n2", &["join", "--token", &token, "10.88.0.1:9999"]);
    web.kill().unwrap();
    web.wait().unwrap();
    assert!(said.contains("10.88.0.1:9999"), "{said}");
    // A web server does not take our greeting for a request; some say so, some hang up.
    let hangs_up = said.contains("closed the connection") || said.contains("closed the connection");
    assert!(hangs_up || said.contains("is not a Shoal manager"), "{said}");
    hosts.assert_untouched("n2");

    let said = hosts.fails("n2", &["join", "--token", &token, "10.88.0.1:9999,10.88.0.1:9998"]);
    assert!(said.contains("no manager answered: "), "{said}");
    assert!(said.contains("10.88.0.1:9999") && said.contains("10.88.0.1:9998"), "{said}");
    assert!(said.contains("Connection refused"), "{said}");
    hosts.assert_untouched("n2");

    // Nobody has this address.
    let begun = Instant::now();
    let said = hosts.fails("n2", &["join", "--token", &token, "10.88.0.9"]);
    assert!(begun.elapsed() < Duration::from_secs(20), "{said}");
    assert!(said.contains("10.88.0.9:2377"), "{said}");
    hosts.assert_untouched("n2");
}

#[test]
fn an_operators_root_is_used_or_refused_with_its_reason() {
    needs_root!();
    let hosts = Hosts::new(2);
    hosts.start("n1");
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let now = u64::try_from(now.as_nanos()).unwrap();
    let files = |name: &str, root: &Root, key: &Root| {
        let cert = hosts.lab.dir().join(format!("{name}.crt"));
        let SigningCa { cert_pem, .. } = root.signing_ca();
        std::fs::write(&cert, cert_pem).unwrap();
        let file = hosts.lab.dir().join(format!("{name}.key"));
        std::fs::write(&file, key.signing_ca().key_pem).unwrap();
        (cert.to_str().unwrap().to_owned(), file.to_str().unwrap().to_owned())
    };
    let root = |seed: u8, at: u64| Root::found(&[seed; 32], Timestamp(at));
    let refused = |(cert, key): (String, String), expected: &str| {
        let said = hosts.fails("n1", &["init", "--ca-cert", &cert, "--ca-key", &key]);
        assert!(said.contains(expected), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
        hosts.assert_untouched("n1");
    };
    let (good, other) = (root(1, now), root(2, now));
    // A clock that is off: valid for twenty years that are over, or have not begun.
    let over = root(3, now - 21 * 365 * DAY_NS);
    refused(files("over", &over, &over), "expired");
    let ahead = root(4, now + 30 * DAY_NS);
    refused(files("ahead", &ahead, &ahead), "not valid");
    refused(files("mixed", &good, &other), "key");

    let (cert, key) = files("good", &good, &good);
    hosts.ok("n1", &["init", "--ca-cert", &cert, "--ca-key", &key]);
    let token = JoinToken::parse(&hosts.token("n1", "worker")).unwrap();
    assert_eq!(token.root_digest, good.digest());
}

#[test]
fn a_host_with_rules_in_docker_user_enters_a_cluster_only_once_they_are_acknowledged() {
    needs_root!();
    let hosts = Hosts::new(3);
    let chain = |host: &str, program: &str, rule: &str| {
        hosts.sh(host, &format!("{program} -N DOCKER-USER; {program} -A DOCKER-USER {rule}"));
        hosts.start(host);
    };
    chain("n1", "iptables-nft", "-d 192.0.2.9/32 -j DROP");
    chain("n2", "ip6tables-legacy", "-s 2001:db8::/32 -j DROP");
    chain("n3", "iptables-nft", "-j RETURN");
    let (egress, deny) =
        ("`shoal update --egress 'deny 192.0.2.9, all'`", "`shoal deny add 2001:db8::/32`");
    let enters = |host: &str, command: &[&str], rule: &str, equivalent: &str| {
        let said = hosts.fails(host, command);
        assert!(said.contains(rule) && said.contains("--ignore-docker-user"), "{said}");
        assert!(said.contains(equivalent), "{said}");
        hosts.assert_untouched(host);
        hosts.ok(host, &[command, &["--ignore-docker-user"]].concat());
    };
    let script = migrated(&hosts, "n1");
    assert!(script.contains(egress), "{script}");
    enters("n1", &["init"], "-A DOCKER-USER -d 192.0.2.9/32 -j DROP", egress);
    let join = ["join", "--token", &hosts.token("n1", "worker"), "10.88.0.1"];
    enters("n2", &join, "-A DOCKER-USER -s 2001:db8::/32 -j DROP", deny);
    // Docker's own rule restricts nothing.
    hosts.ok("n3", &join);

    // The doctor warns about each rule until its equivalent has been run.
    let doctor = || String::from_utf8(hosts.shoal("n1", &["doctor"]).stdout).unwrap();
    let said = until("both nodes have reported their rules", || {
        Some(doctor()).filter(|it| it.contains(egress) && it.contains(deny))
    });
    assert!(
        said.contains("node n1: these rules") && said.contains("node n2: these rules"),
        "{said}"
    );
    hosts.ok("n1", &["update", "--egress", "deny 192.0.2.9, all"]);
    let said = doctor();
    assert!(!said.contains("192.0.2.9") && said.contains(deny), "{said}");
    hosts.ok("n1", &["deny", "add", "2001:db8::/32"]);
    let said = doctor();
    assert!(said.contains("its runtime is") && !said.contains("DOCKER-USER"), "{said}");
}

/// The script that `shoal migrate` writes on a host, for a mock engine with an empty Swarm.
fn migrated(hosts: &Hosts, host: &str) -> String {
    let directory = tempfile::tempdir().expect("there is room");
    let [socket, out] = ["docker.sock", "out"].map(|it| directory.path().join(it));
    let listener = UnixListener::bind(&socket).expect("the path is free");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]");
        }
    });
    let [socket_arg, out_arg] = [&socket, &out].map(|it| it.to_str().expect("UTF-8"));
    let mut command = hosts.command(host, &["migrate", "--docker-socket", socket_arg, out_arg]);
    // Unlike `Hosts::ok`, this runs in the host's network namespace.
    let output = hosts.lab.output(host, &mut command).expect("it is built");
    assert!(output.status.success(), "{output:?}");
    std::fs::read_to_string(out.join("commands.sh")).expect("it was written")
}
