//! Port allocation: which ports a service may publish, and which one it gets.

use shoal_api::assignment_change::Item;
use shoal_api::{Affinity, PortConfig, PublishMode, ServiceSpec, write};

use super::{Bed, spec};
use crate::RefusalKind;
use crate::ipam::ports;

fn host(name: &str, published: u32) -> ServiceSpec {
    let mut spec = spec(name, 1, &[(published, 80)]);
    spec.endpoint.as_mut().unwrap().ports[0].set_publish_mode(PublishMode::Host);
    spec
}

fn create(spec: ServiceSpec) -> write::Write {
    write::Write::CreateService(shoal_api::CreateServiceRequest { spec: Some(spec) })
}

fn published(bed: &Bed, name: &str) -> Vec<u32> {
    bed.service(name).ports.iter().map(|port| port.published_port).collect()
}

#[test]
fn services_share_a_port_in_host_mode() {
    let mut bed = Bed::new(1);
    bed.create(host("a", 8080)).unwrap();
    bed.create(host("b", 8080)).unwrap();
    assert_eq!((published(&bed, "a"), published(&bed, "b")), (vec![8080], vec![8080]));
}

#[test]
fn a_port_is_not_published_in_both_modes() {
    let mut bed = Bed::new(1);
    bed.create(host("host", 8080)).unwrap();
    bed.create(spec("mesh", 1, &[(9090, 80)])).unwrap();
    let (of_host, of_mesh) = (bed.service("host").id, bed.service("mesh").id);
    let text = format!(
        "port '8080' is already in use by service 'host' ({of_host}) as a host-published port"
    );
    let clash = create(spec("late", 1, &[(8080, 80)]));
    bed.check_refused(clash, RefusalKind::InvalidArgument, &text);
    let text =
        format!("port '9090' is already in use by service 'mesh' ({of_mesh}) as an ingress port");
    bed.check_refused(create(host("late", 9090)), RefusalKind::InvalidArgument, &text);
}

#[test]
fn affinity_and_allowed_clients_reach_every_node_and_replace_no_task() {
    let mut bed = Bed::new(2);
    bed.create(spec("web", 2, &[(8080, 80)])).unwrap();
    bed.run_all("web");
    let before = bed.service("web").spec_version;
    bed.sent.clear();
    let wish = |spec: &mut ServiceSpec| {
        let endpoint = spec.endpoint.as_mut().unwrap();
        endpoint.set_affinity(Affinity::ClientIp);
        endpoint.allow_from = vec!["10.0.0.0/8".into()];
    };
    bed.update("web", wish).unwrap();
    assert_eq!(bed.service("web").spec_version, before);
    let told = bed.sent.iter().filter(|(_, message)| {
        message.changes.iter().any(|change| match &change.item {
            Some(Item::Service(service)) => {
                service.affinity() == Affinity::ClientIp && service.allow_from == ["10.0.0.0/8"]
            }
            _ => false,
        })
    });
    assert_eq!(told.count(), 2);
}

#[test]
fn a_service_may_change_the_mode_of_its_own_port() {
    let mut bed = Bed::new(1);
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    let set = |mode| {
        move |spec: &mut ServiceSpec| {
            spec.endpoint.as_mut().unwrap().ports[0].set_publish_mode(mode);
        }
    };
    bed.update("web", set(PublishMode::Host)).unwrap();
    bed.create(host("other", 8080)).unwrap();
    let id = bed.service("other").id;
    let refusal = bed.update("web", set(PublishMode::Ingress)).unwrap_err().to_string();
    let text =
        format!("port '8080' is already in use by service 'other' ({id}) as a host-published port");
    assert_eq!(refusal, text);
}

#[test]
fn ports_left_open_go_on_after_the_last_and_are_kept() {
    let mut bed = Bed::new(1);
    bed.create(spec("a", 1, &[(0, 80), (0, 81)])).unwrap();
    assert_eq!(published(&bed, "a"), [30_000, 30_001]);
    bed.remove("a").unwrap();
    bed.pass(std::time::Duration::from_secs(1));
    bed.create(spec("b", 1, &[(30_003, 82), (0, 80), (0, 81)])).unwrap();
    assert_eq!(published(&bed, "b"), [30_003, 30_002, 30_004]);
    bed.update("b", |spec| {
        spec.endpoint.as_mut().unwrap().ports.retain(|port| port.target_port != 80);
    })
    .unwrap();
    assert_eq!(published(&bed, "b"), [30_003, 30_004]);
}

#[test]
fn the_search_begins_anew_at_the_end_of_the_range() {
    let bed = Bed::new(1);
    let mut store = bed.store.clone();
    let mut cluster = bed.cluster();
    cluster.last.as_mut().unwrap().port = *ports::DYNAMIC_PORTS.end();
    let batch = shoal_api::Batch { changes: vec![cluster.put()], now_ns: 0, ..<_>::default() };
    store.apply(store.index() + 1, &batch).unwrap();
    let wish = PortConfig { target_port: 80, ..PortConfig::default() };
    let chosen = ports::choose(&store, "", &[wish], &[]).unwrap();
    assert_eq!(chosen.ports[0].published_port, *ports::DYNAMIC_PORTS.start());
}

#[test]
fn what_the_scheduler_is_to_choose_stays_open() {
    let mut bed = Bed::new(1);
    bed.create(host("web", 0)).unwrap();
    assert_eq!(published(&bed, "web"), [0]);
}
