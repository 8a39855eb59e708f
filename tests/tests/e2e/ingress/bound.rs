//! Ports that are published on one address.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use shoal_tests::cluster::Cluster;
use shoal_tests::lab::CLIENT;
use shoal_tests::lab::floating::FLOATING;
use shoal_tests::needs_root;

use super::{await_outcome, refused, shoal};

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

#[test]
fn services_share_a_port_on_different_addresses_and_no_client_gets_the_wrong_one() {
    needs_root!();
    let cluster = Cluster::up_with("ib", 1, 1);
    // So that the host's stack refuses what is not published.
    cluster.must(cluster.lab.open_port(443));
    let ([n1, _], [n2, n2_ipv6]) = (cluster.lab.addrs("n1"), cluster.lab.addrs("n2"));
    shoal(&cluster, "address create front 10.88.0.80 fd88::80");
    cluster.responders("shop", &["-p", "10.88.0.80:443:80", "-p", "[fd88::80]:443:80"]);
    cluster.responders("admin", &["-p", "10.88.0.2:443:80", "--constraint", "node.hostname==n1"]);
    cluster.responders("local", &["-p", "127.0.0.1:443:80"]);
    let gets = |from, ip, wanted| await_outcome(&cluster, from, (ip, 443), wanted);
    let all_is_right = |elsewhere| {
        for from in [CLIENT, "n1", "n2"] {
            FLOATING.into_iter().for_each(|ip| gets(from, ip, "shop"));
            gets(from, n2, "admin");
            [n1, n2_ipv6].into_iter().for_each(|ip| gets(from, ip, elsewhere));
        }
        ["n1", "n2"].into_iter().for_each(|host| gets(host, LOCALHOST, "local"));
    };
    all_is_right("refused");
    // The port stays free for the host's servers on its other addresses.
    drop(cluster.must(cluster.lab.inside("n1", || TcpListener::bind((n1, 443)))).unwrap());

    cluster.responders("rest", &["-p", "443:80"]);
    all_is_right("rest");
    let listed = shoal(&cluster, "service ls");
    assert!(listed.contains("10.88.0.80:443->80/tcp, [fd88::80]:443->80/tcp"), "{listed}");
    let taken = refused(&cluster, "service update --publish-add 10.88.0.80:443:80 rest");
    assert!(taken.contains("already in use by service 'shop'"), "{taken}");
    let in_use = refused(&cluster, "address rm front");
    assert!(in_use.contains("in use by service shop"), "{in_use}");

    // Docker's client drops the address from what it sends back.
    let mut docker = cluster.lab.command("n1", "docker");
    let update = ["service", "update", "--detach", "--label-add", "a=b", "local"];
    assert!(docker.args(update).output().unwrap().status.success());
    cluster.must(cluster.lab.kill("n2").and_then(|()| cluster.lab.start("n2")));
    all_is_right("rest");

    shoal(&cluster, "service scale shop=0");
    gets(CLIENT, FLOATING[0], "refused");
    shoal(&cluster, "service rm shop");
    gets(CLIENT, FLOATING[0], "rest");
}
