//! Deploying from a laptop or CI: the CLI over SSH, registry logins, and who made a change.

use std::process::Command;

use shoal_tests::cluster::Cluster;
use shoal_tests::images::{LOGIN, Layer, saved};
use shoal_tests::lab::CLIENT;
use shoal_tests::needs_root;

use crate::images::{push, registry};

/// An SSH server whose only account is in the lab's directory. Its login shell prints a message,
/// as some do.
const SERVER: &str = r#"
    mkdir -p home/.ssh && ssh-keygen -qt ed25519 -N '' -f key && cp key.pub home/.ssh/authorized_keys
    chmod -R go-w home && dropbearkey -t ed25519 -f host_key
    echo "ops:x:0:0::$PWD/home:/bin/sh" >passwd && mount --bind passwd /etc/passwd
    exec dropbear -FEs -r host_key -P pid -p 10.88.0.1:2222 \
        -c "echo Welcome; PATH='$0'; eval \"\$SSH_ORIGINAL_COMMAND\""
"#;

#[test]
fn a_private_image_is_deployed_over_ssh_and_events_name_the_user() {
    needs_root!();
    let mut cluster = Cluster::hosts("rs", 2);
    let registry = registry(&mut cluster, 5000, true);
    let layer = cluster.must(Layer::default().busybox()).bytes();
    push(&cluster, &registry, "app:1", &saved("app", &serde_json::json!({}), &[layer]));
    let lab = &cluster.lab;
    cluster.must(lab.open_port(2222).and_then(|()| lab.form_with(2, 0)));
    let mut server = Command::new("unshare");
    server.args(["--mount", "sh", "-ec", SERVER]).arg(lab.binary().parent().unwrap());
    let _server = cluster.must(lab.background("n1", server.current_dir(lab.dir())));
    // That of a follower, so that the user is forwarded to the leader.
    let host = format!("ssh://ops@10.88.0.1:2222{}", lab.socket("n2").display());
    let variables = [
        ("SHOAL_HOST", &*host),
        ("REGISTRY", &registry.addr.to_string()),
        ("NAME", LOGIN.0),
        ("PASSWORD", LOGIN.1),
    ];
    cluster.script(CLIENT, &variables, include_str!("remote.sh"));
    if !lab.has_engines() {
        let login = "fails 'incorrect username' docker login -u $NAME -p wrong $REGISTRY
                     docker login -u $NAME -p $PASSWORD $REGISTRY";
        cluster.script("n1", &variables, login);
    }
}
