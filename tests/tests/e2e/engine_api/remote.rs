//! `docker --tlsverify` from another machine.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::{CLIENT, checked};
use shoal_tests::needs_root;

use super::client;

/// Nothing but what the arguments say.
const REQUESTS: &str = "[req]\ndistinguished_name = name\n[name]\n";

/// Makes an authority, and a certificate by it for the first host and for whoever asks, and one for
/// a worker, as if the authority were the cluster's.
fn certificates(dir: &Path, addr: &str) -> Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join("requests"), REQUESTS)?;
    let make = |name: &str, key: &str, subject: &str, more: &[&str]| {
        let mut openssl = Command::new("openssl");
        openssl.args(["req", "-x509", "-config", "requests", "-days", "2", "-nodes", "-subj"]);
        openssl.args([subject, "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]);
        openssl.args(["-out", name, "-keyout", key]).args(more).current_dir(dir);
        checked(&format!("openssl for {name}"), &openssl.output()?)
    };
    make("ca.pem", "ca-key.pem", "/CN=ca", &["-addext", "basicConstraints=critical,CA:TRUE"])?;
    let host = format!("subjectAltName=IP:{addr}");
    let signed = ["-CA", "ca.pem", "-CAkey", "ca-key.pem", "-addext", &host];
    make("worker.pem", "worker-key.pem", "/O=cluster/OU=swarm-worker/CN=w1", &signed)?;
    make("cert.pem", "key.pem", "/CN=alice", &signed).map(drop)
}

#[test]
fn docker_asks_from_another_machine_with_a_certificate_and_not_without() {
    needs_root!();
    let mut cluster = Cluster::hosts("er", 1);
    let addr = cluster.lab.addr("n1").to_string();
    let dir = cluster.lab.dir().join("tls");
    cluster.must(certificates(&dir, &addr));
    cluster.lab.set("SHOAL_API_ADDR", &format!("{addr}:2376"));
    cluster.must(cluster.lab.open_port(2376));
    cluster.lab.set("SHOAL_API_TLS", &dir.display().to_string());
    cluster.must(cluster.lab.form_with(1, 0));

    let ask = |with: &[&str]| {
        let mut docker = cluster.lab.command(CLIENT, client());
        docker.arg("--host").arg(format!("tcp://{addr}:2376")).args(with);
        docker.args(["node", "ls", "--format", "{{.Hostname}}"]).current_dir(&dir);
        checked("docker node ls", &cluster.lab.output(CLIENT, &mut docker)?)
    };
    let own = ["--tlscert", "cert.pem", "--tlskey", "key.pem"];
    let nodes = ask(&[&["--tlsverify", "--tlscacert", "ca.pem"], &own[..]].concat());
    assert_eq!(cluster.must(nodes).trim(), "n1");
    let write =
        "DOCKER_CERT_PATH=tls docker --tlsverify -H tcp://$ADDR:2376 node update --label-add a n1
                 prints user=CN=alice@n1 shoal events --since 1h --until 0s";
    cluster.script("n1", &[("ADDR", &addr)], write);
    let refused = ask(&["--tls", "--tlscacert", "ca.pem"]).unwrap_err().to_string();
    assert!(refused.contains("certificate required"), "{refused}");

    let worker = ["--tls", "--tlscert", "worker.pem", "--tlskey", "worker-key.pem"];
    ask(&[&worker[..], &["--tlscacert", "ca.pem"]].concat()).expect_err("a worker is no client");
    let log = || fs::read_to_string(cluster.lab.log("n1"));
    cluster.wait("the log to say who came", 10, || {
        let log = log()?;
        ensure!(
            log.contains("subject=\"CN=alice\"") && log.contains("subject of node w1"),
            "{log}"
        );
        Ok(())
    });

    // A stranger's silent connections are dropped long before their 10 s are over.
    let connect = || (0..300).map(|_| TcpStream::connect((&*addr, 2376))).collect();
    let silent: std::io::Result<Vec<_>> = cluster.must(cluster.lab.inside("n1", connect));
    let silent = silent.unwrap();
    let is_open = |mut stream: &TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    cluster.wait("one address to hold 128 handshakes at most", 5, || {
        let open = silent.iter().filter(|stream| is_open(stream)).count();
        ensure!(open <= 128, "{open} are open");
        Ok(())
    });
    cluster.must(ask(&[&["--tlsverify", "--tlscacert", "ca.pem"], &own[..]].concat()));
    drop(silent);
    let refusals = log().unwrap().matches("unlogged=").count();
    assert!(refusals <= 20, "{refusals} lines");
}
