//! The managers refuse a restriction that would not hold, whichever client writes it.

use shoal_api::write::Write;
use shoal_api::{CreateNetworkRequest, Mount, MountType, NetworkSpec, ServiceSpec};

use super::{Bed, spec};

fn label(spec: &mut ServiceSpec, key: &str, value: &str) {
    spec.labels.insert(key.into(), value.into());
}

#[test]
fn a_write_that_would_leave_a_port_open_is_refused_and_stores_nothing() {
    let mut bed = Bed::upgraded(1);
    let mut web = spec("web", 1, &[(8080, 80)]);
    label(&mut web, "shoal.allow_from", "10.0.0.0/8");
    assert!(bed.create(web.clone()).unwrap_err().to_string().contains("not a known option"));
    web.labels.clear();
    label(&mut web, "shoal.allow-from", "10.0.0.0/8");
    bed.create(web).unwrap();
    let allowed = |bed: &Bed| bed.service("web").spec.unwrap().endpoint.unwrap().allow_from;

    let refusal = bed.update("web", |spec| spec.labels.clear()).unwrap_err();
    assert!(refusal.to_string().contains("open to all clients"), "{refusal}");
    assert_eq!(allowed(&bed), ["10.0.0.0/8"]);
    bed.update("web", |spec| label(spec, "shoal.allow-from", "all")).unwrap();
    assert_eq!(allowed(&bed), ["0.0.0.0/0", "::/0"]);
    bed.update("web", |spec| spec.labels.clear()).unwrap();
    assert_eq!(allowed(&bed), [""; 0]);
}

#[test]
fn a_network_that_only_seems_to_be_encrypted_is_not_created() {
    let options = [("encrypt".into(), String::new())].into();
    let spec = Some(NetworkSpec { name: "back".into(), options, ..NetworkSpec::default() });
    let refusal = Bed::upgraded(1).write(Write::CreateNetwork(CreateNetworkRequest { spec }));
    assert!(refusal.unwrap_err().to_string().contains("does not encrypt"));
}

#[test]
fn the_label_for_full_api_access_replaces_the_tasks_whose_socket_it_changes() {
    for (source, is_replaced) in [("/var/run", true), ("/var/run/docker.sock", false)] {
        let mut bed = Bed::upgraded(1);
        let mut agent = spec("agent", 1, &[]);
        let (r#type, target) = (MountType::Bind.into(), "/host".into());
        let mount = Mount { r#type, source: source.into(), target, ..Mount::default() };
        agent.task.as_mut().unwrap().container.as_mut().unwrap().mounts.push(mount);
        label(&mut agent, "shoal.api", "full");
        bed.deploy(agent);
        bed.update("agent", |spec| spec.labels.clear()).unwrap();
        let has_new_task = bed.store.tasks().any(|task| task.service_labels.is_empty());
        assert_eq!(has_new_task, is_replaced, "{source}");
    }
}
