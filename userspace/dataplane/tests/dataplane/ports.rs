//! Published ports and the host's own sockets.

use shoal_tests::needs_root;
use std::io::ErrorKind;
use std::net::TcpListener;

use crate::common::{BlockOn as _, Host, PORT, load, plan, task};
use aya::maps::{Array, Map, MapData};
use shoal_datapath::abi::{ANY_IPV4, LEFT_TO_HOST, Mark, maps};
use shoal_routing::{DataplaneDriver, Plan};

#[test]
fn who_listens_on_a_port_keeps_it_and_who_comes_later_cannot_have_it() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let listen = || TcpListener::bind(("0.0.0.0", PORT));
        let published = |held: &Plan| {
            let served = held.frontends.iter().filter(|(_, it)| it.flags & LEFT_TO_HOST == 0);
            served.map(|(key, _)| *key).collect::<Vec<_>>()
        };
        let (tcp, udp) = (u32::from(PORT), 1 << 16 | u32::from(PORT));

        let listener = listen().unwrap();
        let mut dataplane = load(&host.options).await;
        let all = plan(1, 2, &[task(8, 2)]);
        dataplane.apply(&all).await.unwrap();
        assert_eq!(published(&dataplane.held().unwrap()), [udp]);
        let told = dataplane.troubles();
        assert!(
            told.len() == 1 && told[0].starts_with("port 8080/tcp is not published"),
            "{told:?}"
        );

        // Published anew, it finds the port free.
        drop(listener);
        let unpublished = Plan { frontends: <_>::default(), ..plan(1, 2, &[]) };
        dataplane.apply(&unpublished).await.unwrap();
        dataplane.apply(&all).await.unwrap();
        assert_eq!(published(&dataplane.held().unwrap()), [tcp, udp]);
        assert!(dataplane.troubles().is_empty());
        assert_eq!(listen().unwrap_err().kind(), ErrorKind::AddrInUse);

        // While no daemon is there somebody may take it; the service was first.
        drop(dataplane);
        let _late = listen().unwrap();
        let mut dataplane = load(&host.options).await;
        dataplane.apply(&all).await.unwrap();
        assert_eq!(published(&dataplane.held().unwrap()), [tcp, udp]);

        // It keeps its ports while it has no task.
        dataplane.apply(&plan(1, 2, &[])).await.unwrap();
        assert_eq!(published(&dataplane.held().unwrap()), [tcp, udp]);
        dataplane.apply(&unpublished).await.unwrap();
        assert_eq!(published(&dataplane.held().unwrap()), [0; 0]);
    });
}

#[test]
fn who_listens_on_one_address_keeps_that_one_alone() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let _metrics = TcpListener::bind(("127.0.0.1", PORT)).unwrap();
        let mut dataplane = load(&host.options).await;
        dataplane.apply(&plan(1, 2, &[task(8, 2)])).await.unwrap();
        let flags = dataplane.held().unwrap().frontends[&u32::from(PORT)].flags;
        assert!(flags & LEFT_TO_HOST != 0 && flags & ANY_IPV4 == 0, "{flags:x}");
        let told = dataplane.troubles();
        assert!(told[0].starts_with("port 8080/tcp is not published on the loopback"), "{told:?}");
        let elsewhere = TcpListener::bind(("10.88.0.1", PORT));
        assert_eq!(elsewhere.unwrap_err().kind(), ErrorKind::AddrInUse, "it is published there");
    });
}

#[test]
fn snat_skips_the_ports_of_the_hosts_servers_until_they_close() {
    needs_root!();
    let host = Host::alone();
    host.ns.block_on(|| async {
        let is_marked = |port| {
            let map = MapData::from_pin(host.pin_dir().join("maps").join(maps::PORT_MARKS));
            let marks = Array::<_, [u8; 8]>::try_from(Map::Array(map.unwrap())).unwrap();
            let (entry, byte) = Mark::HostTcp.place(port);
            marks.get(&entry, 0).unwrap()[byte] != 0
        };
        let first = TcpListener::bind(("0.0.0.0", 2_000)).unwrap();
        let mut dataplane = load(&host.options).await;
        let _second = TcpListener::bind(("0.0.0.0", 3_000)).unwrap();
        assert_eq!([2_000, 3_000].map(is_marked), [true, false]);
        dataplane.resync().await.unwrap();
        assert_eq!([2_000, 3_000].map(is_marked), [true, true]);

        // The next daemon clears the marks that this one has left.
        drop((dataplane, first));
        let _dataplane = load(&host.options).await;
        assert_eq!([2_000, 3_000].map(is_marked), [false, true]);
    });
}
