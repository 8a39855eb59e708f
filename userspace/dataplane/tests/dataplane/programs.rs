//! Which programs a node loads, and when.

use std::collections::BTreeSet;

use aya::programs::ProgramInfo;
use shoal_datapath::abi::programs::{INGRESS_TC, INGRESS_XDP, OVERLAY_TC};
use shoal_dataplane::{Dataplane, Preload};
use shoal_routing::driver::{ForwardTo, Server};
use shoal_routing::{DataplaneDriver as _, TaskLink};
use shoal_tests::lab::netns::Netns;
use shoal_tests::needs_root;

use crate::common::{BlockOn as _, Host, held, load, names, plan, programs_on, task};

fn loaded(host: &Host) -> BTreeSet<String> {
    let all = host.pin_dir().join("programs");
    names(&all.join(names(&all).remove(0))).into_iter().collect()
}

/// Makes the pinned programs look like those of another build.
fn forget_programs(host: &Host) {
    let all = host.pin_dir().join("programs");
    std::fs::rename(all.join(names(&all).remove(0)), all.join("other")).unwrap();
}

#[test]
fn optional_programs_are_loaded_at_their_first_use_and_again_by_the_next_build() {
    needs_root!();
    let (host, inside) = (Host::alone(), Netns::anonymous());
    host.ns.block_on(|| async {
        let mut dataplane = load(&host.options).await;
        let core = loaded(&host);
        assert!(core.contains(INGRESS_TC) && !core.contains(INGRESS_XDP), "{core:?}");

        let on_overlay = TaskLink { vni: 4_096, ..task(7, 1).link() };
        dataplane.attach(&on_overlay, inside.fd()).await.unwrap();
        let with_overlay = loaded(&host);
        assert_eq!(Vec::from_iter(&with_overlay - &core), [OVERLAY_TC, "overlay_v4", "overlay_v6"]);

        let server = Server { ip: [192, 0, 2, 9].into(), port: None };
        let to = ForwardTo { server, sends_proxy_header: false, has_access_log: false };
        dataplane.forward(&task(8, 1).link(), to).unwrap();
        let all = loaded(&host);
        let external = &all - &with_overlay;
        assert!(external.len() == 12 && external.contains("to_server_v4"), "{external:?}");

        drop(dataplane);
        forget_programs(&host);
        drop(load(&host.options).await);
        assert_eq!(loaded(&host), all, "the tasks that it finds need them before any plan");
    });
}

#[test]
fn preloaded_programs_use_the_pinned_maps_unless_others_are_pinned() {
    needs_root!();
    let host = Host::alone();
    let plan = plan(1, 2, &[task(7, 1), task(8, 2)]);
    host.ns.block_on(|| async {
        let preloaded = || Dataplane::load_with(host.options.clone(), Some(Preload::start(None)));
        preloaded().await.unwrap().apply(&plan).await.unwrap();
        let all = host.pin_dir().join("programs");
        let pin = all.join(names(&all).remove(0)).join(INGRESS_TC);
        let attached = vec![ProgramInfo::from_pin(pin).unwrap().id()];
        assert_eq!(programs_on("eth0"), attached);

        // A program that used any other map than the pinned ones would be replaced now.
        let restarted = preloaded().await.unwrap();
        assert_eq!((programs_on("eth0"), restarted.read().unwrap()), (attached, held(&plan)));
    });
}
