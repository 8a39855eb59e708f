//! Options that older nodes do not know, and the health port.

use shoal_api::{UpdateClusterRequest, UpdateClusterWrite, assignment_change::Item, write::Write};

use super::{Bed, spec};

fn set_health_port(bed: &mut Bed, health_port: u32) -> Result<(), String> {
    let cluster = bed.cluster();
    let spec = shoal_api::ClusterSpec { health_port, ..cluster.spec.clone().unwrap() };
    let request =
        UpdateClusterRequest { version: cluster.version(), spec: Some(spec), ..Default::default() };
    let write = UpdateClusterWrite { request: Some(request), ..Default::default() };
    bed.write(Write::UpdateCluster(write)).map(drop).map_err(|refusal| refusal.to_string())
}

#[test]
fn new_options_are_refused_until_the_last_node_is_upgraded() {
    let mut bed = Bed::new(2);
    bed.upgrade("n1");
    let mut flagged = spec("a", 1, &[]);
    flagged.set_reschedule_after_ns(Some(0));
    let mut labelled = spec("b", 1, &[]);
    labelled.labels.insert("shoal.reschedule-after".into(), "1m".into());
    let text =
        "--reschedule-after needs a newer release on node n2: upgrade or remove that node first";
    for spec in [&flagged, &labelled] {
        assert_eq!(bed.create(spec.clone()).unwrap_err().to_string(), text);
    }
    assert!(set_health_port(&mut bed, 8099).unwrap_err().starts_with("--health-port needs"));
    bed.upgrade("n2");
    bed.create(flagged).unwrap();
    bed.create(labelled).unwrap();
    assert_eq!(bed.service("b").spec.unwrap().reschedule_after_ns(), Some(60_000_000_000));
}

#[test]
fn an_option_that_an_older_node_would_drop_is_refused_but_an_empty_one_is_not() {
    let mut bed = Bed::new(1);
    let mut create = |edit: fn(&mut shoal_api::ContainerSpec)| {
        let mut spec = spec("", 1, &[]);
        edit(spec.task.as_mut().unwrap().container.as_mut().unwrap());
        bed.create(spec).err().map(|refusal| refusal.to_string()).unwrap_or_default()
    };
    assert!(
        create(|it| it.devices.push("/dev/fuse".parse().unwrap())).starts_with("--device needs")
    );
    let said = create(|it| it.privileges.get_or_insert_default().no_new_privileges = true);
    assert!(said.starts_with("--security-opt needs"), "{said}");
    let said = create(|it| drop(it.labels.insert("shoal.api".into(), "read-only".into())));
    assert!(said.starts_with("the label shoal.api=read-only needs"), "{said}");
    assert_eq!(create(|it| it.privileges = Some(<_>::default())), "");
}

#[test]
fn the_health_port_reaches_all_nodes_and_is_shared_with_nothing() {
    let mut bed = Bed::upgraded(2);
    bed.create(spec("web", 1, &[(8080, 80)])).unwrap();
    let text = "port 8080/tcp is published by service 'web': choose another health port";
    assert_eq!(set_health_port(&mut bed, 8080).unwrap_err(), text);
    assert!(set_health_port(&mut bed, 2377).unwrap_err().contains("manager port of node n1"));
    bed.sent.clear();
    set_health_port(&mut bed, 8099).unwrap();
    let changes = bed.sent.iter().flat_map(|(_, assignments)| &assignments.changes);
    let told =
        changes.filter(|it| matches!(&it.item, Some(Item::Node(it)) if it.health_port == 8099));
    assert_eq!(told.count(), 4);
    let refusal = bed.create(spec("other", 1, &[(8099, 80)])).unwrap_err().to_string();
    assert!(refusal.starts_with("port 8099/tcp is the cluster's own health port"), "{refusal}");
}
