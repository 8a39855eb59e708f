//! The XDP root program, and its attachment at boot.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shoal_dataplane::{XdpMode, attach_at_boot};
use shoal_routing::DataplaneDriver as _;
use shoal_routing::driver::Filter;
use shoal_tests::needs_root;

use crate::common::{BlockOn as _, Host, load, names, until};

/// The id of the program that the driver has.
fn in_driver(host: &Host) -> Option<String> {
    let link = host.ns.sh("ip link show eth0");
    Some(link.split_once("prog/xdp id ")?.1.split_whitespace().next()?.to_owned())
}

/// The id of the program that the root calls.
fn called(host: &Host) -> u32 {
    crate::common::bpf::program_in(&host.pin_dir().join("xdp-root/XDP_PROGRAM"))
}

/// Some NICs restart for each new one.
#[test]
fn the_driver_keeps_its_program_through_restart_upgrade_and_trace() {
    needs_root!();
    let mut host = Host::alone();
    host.options.xdp = XdpMode::Native;
    host.ns.block_on(|| async {
        drop(load(&host.options).await);
        let (root, first) = (in_driver(&host).unwrap(), called(&host));
        load(&host.options).await.resync().await.unwrap();
        assert_eq!((in_driver(&host).unwrap(), called(&host)), (root.clone(), first));
        // As another build would find it.
        let programs = host.pin_dir().join("programs");
        let own = names(&programs).remove(0);
        fs::rename(programs.join(own), programs.join("other")).unwrap();
        let mut dataplane = load(&host.options).await;
        let upgraded = called(&host);
        assert_ne!(upgraded, first);
        let teller: shoal_routing::Teller = Arc::new(|_| {});
        dataplane.prepare_trace().await;
        dataplane.trace(Some(Filter::ALL), &teller).await.unwrap();
        assert_ne!(called(&host), upgraded);
        assert_eq!(in_driver(&host).unwrap(), root);
        dataplane.trace(None, &teller).await.unwrap();
        assert_eq!((in_driver(&host).unwrap(), called(&host)), (root, upgraded));
    });
}

/// Lists the host's NIC, as a daemon does with one of another driver.
fn list(host: &Host, file: &Path) {
    let mac = host.ns.sh("ip -br link show eth0 | awk '{print $3}'");
    fs::write(file, format!("{} veth\n", mac.trim())).unwrap();
}

#[test]
fn a_boot_attaches_to_a_listed_nic_only_while_it_is_down_and_uses_the_list_up() {
    needs_root!();
    let (host, dir) = (Host::alone(), tempfile::tempdir().unwrap());
    let file = dir.path().join("list");
    host.ns.block_on(|| async {
        let boot = async || attach_at_boot(host.pin_dir(), &file).await.unwrap();
        assert!(boot().await.is_empty(), "without a list");
        for change in ["up", "down mtu 3001"] {
            host.ns.sh(&format!("ip link set eth0 {change}"));
            list(&host, &file);
            assert!(boot().await.is_empty() && !file.exists(), "{change}");
            assert_eq!(in_driver(&host), None);
        }
        host.ns.sh("ip link set eth0 mtu 1500");
        list(&host, &file);
        assert_eq!(boot().await, ["eth0"]);
        assert!(in_driver(&host).is_some() && !file.exists());
    });
}

#[test]
fn xdp_from_the_boot_stays_only_if_a_neighbour_responds() {
    needs_root!();
    for (neighbour, stays) in [("lladdr 02:00:00:00:00:09 nud stale", true), ("nud failed", false)]
    {
        let (mut host, dir) = (Host::alone(), tempfile::tempdir().unwrap());
        let file = dir.path().join("list");
        (host.options.xdp, host.options.xdp_trial) = (XdpMode::Native, Duration::from_secs(1));
        host.options.xdp_boot_list = Some(file.clone());
        host.ns.block_on(|| async {
            host.ns.sh("ip link set eth0 down");
            list(&host, &file);
            attach_at_boot(host.pin_dir(), &file).await.unwrap();
            host.ns
                .sh(&format!("ip link set eth0 up; ip neigh add 10.88.0.9 dev eth0 {neighbour}"));
            let root = in_driver(&host).filter(|_| stays);
            let is_on_trial = || names(host.pin_dir()).iter().any(|it| it.contains("on-trial"));
            assert!(is_on_trial());
            // Without a plan, which a manager could not bring.
            let dataplane = load(&host.options).await;
            let is_decided = || !is_on_trial() && in_driver(&host).is_some() == stays;
            until(|| if is_decided() { Ok(()) } else { Err("it is on trial") }).await;
            let unproven = names(&dir.path().join("xdp-unproven"));
            assert_eq!(unproven.is_empty(), stays, "a later boot skips a NIC that has failed");
            assert_eq!(in_driver(&host), root);
            drop(dataplane);
            load(&host.options).await.resync().await.unwrap();
            assert_eq!(in_driver(&host), root, "after a restart");
        });
    }
}
