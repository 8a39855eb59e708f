//! Whose packets a node takes out of its tunnel.

use std::net::{SocketAddr, UdpSocket};

use anyhow::{Result, ensure};
use shoal_datapath::abi::{NO_PREVIOUS_OWNERS, VNI_RETURN};
use shoal_tests::cluster::Cluster;
use shoal_tests::lab::asker::TIMEOUT;
use shoal_tests::lab::{CLIENT, Lab, http};
use shoal_tests::needs_root;
use shoal_tests::testbed::packet::frame;

/// The client, on the nodes' switch, writing under the second node's address.
struct Stranger {
    forged: UdpSocket,
    own: UdpSocket,
}

impl Stranger {
    fn new(lab: &Lab) -> Result<Self> {
        // The node keeps its address in its neighbours' tables.
        lab.set_sysctl(CLIENT, "net/ipv4/conf/all/arp_ignore", "1")?;
        lab.set_sysctl(CLIENT, "net/ipv4/conf/all/arp_announce", "2")?;
        lab.run(CLIENT, &["ip", "address", "add", &lab.addr("n2").to_string(), "dev", "lo"])?;
        let bind = |host| lab.inside(CLIENT, || UdpSocket::bind((lab.addr(host), 0)));
        let (forged, own) = (bind("n2")??, bind(CLIENT)??);
        own.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { forged, own })
    }

    /// Gives the first node a task's answer to send on; whether that came.
    fn is_believed(&self, lab: &Lab, bytes: usize) -> Result<bool> {
        let answer = frame([2, 0, 0, 0, 0, 1], NO_PREVIOUS_OWNERS)
            .ipv4(lab.addr("n1"), lab.addr(CLIENT))
            .udp(5353, self.own.local_addr()?.port())
            .payload(&vec![7; bytes]);
        let header = [0x0800_0000, VNI_RETURN << 8].map(u32::to_be_bytes).concat();
        self.forged.send_to(&[header, answer.bytes()].concat(), (lab.addr("n1"), 4789))?;
        Ok(self.own.recv(&mut [0; 1500]).is_ok())
    }
}

/// A packet in one part, and one in two.
const SIZES: [usize; 2] = [64, 1460];

#[test]
fn a_stranger_with_a_nodes_address_reaches_nobody_unless_its_network_is_allowed() {
    needs_root!();
    let mut cluster = Cluster::hosts("sn", 2);
    cluster.lab.set("SHOAL_DATA_PATH_ALLOW", "none");
    cluster.must(cluster.lab.form_with(1, 1));
    cluster.create("web", 2, "8080:80", &[]);
    cluster.create("dns", 2, "5353:80/udp", &["--udp"]);

    // Nodes hear each other, also in what goes through the VXLAN device: short and cut packets.
    assert_eq!(cluster.answering("n1", 8080, 40).len(), 2);
    let at = |port| SocketAddr::new(cluster.lab.addr("n1").into(), port);
    let ask = || -> Result<()> {
        for bytes in [1, 1460].repeat(12) {
            let socket = UdpSocket::bind((cluster.lab.addr(CLIENT), 0))?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            socket.send_to(&vec![b'?'; bytes], at(5353))?;
            socket.recv(&mut [0; 1500])?;
            http::get(at(8080), "/bytes/200000", TIMEOUT)?;
        }
        Ok(())
    };
    cluster.must(cluster.lab.inside(CLIENT, ask).and_then(|asked| asked));

    let stranger = cluster.must(Stranger::new(&cluster.lab));
    for bytes in SIZES {
        assert!(!cluster.must(stranger.is_believed(&cluster.lab, bytes)), "{bytes} bytes");
    }
    let format = "{{.Name}} {{.Packets}}";
    let counted = cluster.shoal(&["network", "stats", "--reasons", "--format", format]);
    assert!(counted.lines().any(|line| line == "mesh_wrong_way 2"), "{counted}");

    cluster.lab.set("SHOAL_DATA_PATH_ALLOW", &format!("{}/32", cluster.lab.addr("n2")));
    cluster.must(cluster.lab.kill("n1").and_then(|()| cluster.lab.start("n1")));
    for bytes in SIZES {
        cluster.wait("the same packet to pass", 30, || {
            ensure!(stranger.is_believed(&cluster.lab, bytes)?, "{bytes} bytes did not");
            Ok(())
        });
    }
}

#[test]
fn a_stranger_whom_the_firewall_blocks_never_gets_past_it() {
    needs_root!();
    let cluster = Cluster::up_with("sf", 1, 1);
    let lab = &cluster.lab;
    let mac = cluster.must(lab.sh(CLIENT, "ip -br link show eth0 | awk '{printf $3}'"));
    let rule = format!(
        "table inet own {{ chain in {{ type filter hook input priority 0; ether saddr {mac} udp dport 4789 drop; }}; }}"
    );
    cluster.must(lab.run("n1", &["nft", &rule]));
    cluster.create("web", 2, "8080:80", &[]);
    let stranger = cluster.must(Stranger::new(lab));
    for _ in 0..3 {
        assert!(!cluster.must(stranger.is_believed(lab, 64)));
        assert_eq!(cluster.answering("n1", 8080, 40).len(), 2);
    }
    cluster.must(lab.sh("n1", "nft delete table inet own"));
    assert!(cluster.must(stranger.is_believed(lab, 64)), "the firewall has kept it out");
}
