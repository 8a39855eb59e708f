//! Canary updates: their share of real connections, promotion and automatic rollback.

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

use super::{refused, share, shoal};

const HOSTS: [&str; 2] = ["n1", "n2"];

/// A server that says its version as its task's name. Version `resets` resets every connection.
const SERVER: &str = r#"
import json, os, socket, struct
version, server = os.environ["VERSION"], socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
body = json.dumps({"task": version, "node": "", "client": "0.0.0.0:0"})
while True:
    with server.accept()[0] as client:
        client.recv(999)
        if version == "resets":
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        else:
            client.sendall(f"HTTP/1.1 200 OK\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
"#;

#[test]
fn a_canary_gets_its_share_until_it_is_promoted_and_one_that_resets_rolls_itself_back() {
    needs_root!();
    let cluster = Cluster::up_with("iy", 1, 1);
    let create = "service create --quiet --name web -p 8080:80 --replicas 3 --env VERSION=1 \
                  --update-monitor 1s --stop-grace-period 1s";
    let task = ["rootfs:/", "python3", "-c", SERVER];
    cluster.shoal(&create.split_whitespace().chain(task).collect::<Vec<_>>());
    let share_of = |version, times| share(&cluster, &HOSTS, times, |_, it| it.task == version);
    let status = |field| cluster.shoal(&["service", "inspect", "--format", field, "web"]);
    assert!(refused(&cluster, "service promote web").contains("has no canary"));

    shoal(&cluster, "service update --canary 5% --canary-max-failures 1% --env-add VERSION=2 web");
    let got = share_of("2", 8_000);
    println!("the canary gets {got:.2} %");
    assert!((4.0..=6.0).contains(&got), "the canary gets {got:.2} %");
    assert_eq!(status("{{.UpdateStatus.State}} {{.UpdateStatus.Canary}}").trim(), "updating true");
    shoal(&cluster, "service promote web");
    assert!(share_of("2", 200) >= 100.0);

    let stable = || {
        let running = "service ps --quiet --filter desired-state=running web";
        shoal(&cluster, running)
    };
    let before = stable();
    shoal(&cluster, "service update --env-add VERSION=resets web");
    cluster.wait("the canary to be rolled back", 60, || {
        let failed = cluster.ask("n1", 8080, 200).iter().filter(|it| it.is_err()).count();
        let state = status("{{.UpdateStatus.State}}");
        ensure!(state.trim() == "rollback_completed", "it is {state}; {failed} of 200 fail");
        Ok(())
    });
    assert!(status("{{.UpdateStatus.Message}}").contains("refused or reset"));
    assert!(share_of("2", 400) >= 100.0);
    assert_eq!(stable(), before);
}
