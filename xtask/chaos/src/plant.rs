//! Planted faults: real damage, one kind for each oracle, to show that it fires.

use anyhow::Result;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::netns::Netns;

use crate::cluster::Cluster;
use crate::plan::{Oracle, PolicyEdit, Service};

pub fn plant(cluster: &Cluster, oracle: Oracle) -> Result<()> {
    let (lab, operator) = (&cluster.lab, cluster.operator(None));
    let inside = |service: Service, script: &str| {
        Netns::open(&cluster.process(service)?.netns())?.try_sh(script)
    };
    let filter = |rule| {
        format!(
            "nft 'table inet planted {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}'"
        )
    };
    let briefly = |service, rule| {
        inside(service, &format!("{}; sleep 2; nft delete table inet planted", filter(rule)))
    };
    match oracle {
        Oracle::Connections => briefly(Service::Web, "tcp flags psh reject with tcp reset"),
        Oracle::Sessions => inside(Service::Web, &filter("udp dport 80 drop")),
        // It needs the feature `affinity`, and stops no task.
        Oracle::Moves => operator.run("service update -d --affinity none web"),
        Oracle::Requests => briefly(Service::Web, "tcp flags syn reject with tcp reset"),
        Oracle::Names => briefly(Service::Edge, "meta l4proto udp reject"),
        Oracle::Tasks => operator.run("service update -d --force web"),
        Oracle::Rows => inside(Service::Db, "redis-cli LPOP rows"),
        Oracle::Access => operator.run("service update --allow-from-add 0.0.0.0/0 db"),
        Oracle::Policy => {
            let [grant, _] = cluster.rules().flags(PolicyEdit::Grant);
            operator.run(&format!("service update {grant} web"))
        }
        Oracle::Balance => {
            let host = cluster.process(Service::Web)?.host;
            operator.run(&format!("node update --weight 200 {host}"))
        }
        Oracle::Status => inside(Service::Web, &filter("tcp flags syn reject with tcp reset")),
        // No node can see a fault in the client's host.
        Oracle::Doctor => {
            let rule = "ipproto tcp dport 8080 prohibit";
            lab.sh(CLIENT, &format!("ip rule add {rule}; sleep 25; ip rule delete {rule}"))
        }
        Oracle::Leaks => {
            lab.sh("n1", "ip link add shleaked type bridge; ip -4 address flush dev docker0")?;
            // The run does not remove it, so its frontend and endpoints stay in the maps.
            let flags = "--name stray --mode global -p 6379:6379/udp";
            operator.run(&format!("service create -d {flags} rootfs:/ sleep 600"))
        }
    }
    .map(drop)
}
