//! What no task can serve is refused at once and counted, although the hosts' firewalls drop it.

use std::io::ErrorKind::{self, ConnectionRefused, TimedOut, WouldBlock};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::ensure;
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::needs_root;

/// Below the first retransmission of a SYN.
const TIMEOUT: Duration = Duration::from_millis(800);

/// The errors of a connection and of a datagram.
fn errors(cluster: &Cluster, to: SocketAddr) -> [Option<ErrorKind>; 2] {
    cluster.must(cluster.lab.inside(CLIENT, || {
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.connect(to).and_then(|()| socket.send(b"?")).unwrap();
        [TcpStream::connect_timeout(&to, TIMEOUT).err(), socket.recv(&mut [0; 256]).err()]
            .map(|error| error.map(|it| it.kind()))
    }))
}

#[test]
fn a_port_without_tasks_refuses_and_counts_its_clients_behind_the_firewall() {
    needs_root!();
    let cluster = Cluster::up_with("rf", 1, 1);
    let ports = ["8080:80", "8080:80/udp", "10.88.0.2:8081:80", "10.88.0.2:8081:80/udp"];
    cluster.responders("web", &ports.map(|port| ["-p", port]).concat());
    let targets = ["10.88.0.2:8080", "[fd88::2]:8080", "10.88.0.2:8081"];
    let becomes = |expected| {
        for to in targets {
            cluster.wait(to, 20, || {
                let found = errors(&cluster, to.parse()?);
                ensure!(found == expected, "{found:?}, not {expected:?}");
                Ok(())
            });
        }
    };
    becomes([None; 2]);
    cluster.shoal(&["service", "scale", "web=0"]);
    // Until the node has the empty ring, the stopping task's own stack refuses.
    cluster.wait("the node to refuse", 20, || {
        errors(&cluster, targets[0].parse()?);
        let reasons = cluster.lab.shoal("n2", &["metrics"])?;
        ensure!(reasons.lines().any(|it| it.contains("tc_reset") && !it.ends_with(" 0")));
        Ok(())
    });
    (0..10).for_each(|_| becomes([Some(ConnectionRefused); 2]));
    for (family, reason) in [("dropped_packets", "tc_reset"), ("dropped_packets", "tc_no_task")] {
        cluster.wait("the refusals to be counted", 20, || {
            let metrics = cluster.lab.shoal("n2", &["metrics"])?;
            let name = format!("shoal_datapath_{family}_total");
            let series = metrics.lines().find(|it| it.starts_with(&name) && it.contains(reason));
            let count = series.and_then(|it| it.rsplit(' ').next()?.parse::<f64>().ok());
            ensure!(count >= Some(30.0), "{name} of {reason} is {count:?}");
            Ok(())
        });
    }
    cluster.shoal(&["service", "scale", "web=1"]);
    becomes([None; 2]);

    // A client that is not allowed does not learn that the service is down.
    cluster.shoal(&["service", "update", "--replicas=0", "--allow-from-add=10.99.0.0/16", "web"]);
    becomes([Some(TimedOut), Some(WouldBlock)]);
}
