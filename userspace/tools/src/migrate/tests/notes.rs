//! Notes: what a new name, new node ids and the flags of the commands would change is kept or
//! named.

use super::*;

#[test]
fn a_constraint_on_a_nodes_id_has_a_note_with_its_host_name() {
    let constraints = ["node.id==abc", "Node.ID != ABC", "node.id==gone", "node.labels.id==abc"];
    let web = service("shop", "shop_web", json!({ "Placement": { "Constraints": constraints } }));
    let node = json!({ "ID": "abc", "Description": { "Hostname": "host1" } });
    let moved = Moved::of(json!({ "services": [web], "nodes": [node] }));
    let expected = [
        "service shop_web: constraint node.id==abc matches no node, since nodes get new ids: \
         replace it with node.hostname==host1 in shop.yml",
        "service shop_web: constraint Node.ID != ABC excludes no node, since nodes get new ids: \
         replace it with node.hostname!=host1 in shop.yml",
        "service shop_web: constraint node.id==gone matches no node, and the Swarm has none with \
         that id: remove it from shop.yml, or use node.hostname",
    ];
    assert_eq!(moved.notes(), expected);
    assert_eq!(moved.services()["shop_web"].placement().unwrap().constraints, constraints);
}

#[test]
fn placeholders_of_a_renamed_service_give_what_they_gave() {
    let both = "{{ .Service.Name }}-{{.Task.Name}}";
    let options = json!({
        "Labels": { "of": both }, "DriverConfig": { "Name": "local", "Options": { "device": both } },
    });
    let task = json!({ "ContainerSpec": {
        "Hostname": "{{.Service.Name}}", "Env": [format!("ME={both}")], "Args": [both],
        "Mounts": [{
            "Type": "volume", "Source": both, "Target": format!("/{both}"), "VolumeOptions": options,
        }],
    } });
    let all = [("", "solo", "others_solo"), ("", "a_b", "others_a_b"), ("s", "s_web", "s_web")];
    let services = all.map(|(stack, old, _)| service(stack, old, task.clone()));
    let services = Moved::of(json!({ "services": services })).services();
    assert_eq!(container(&services["s_web"]).env, [format!("ME={both}")]);
    for (_, old, new) in all {
        let mut spec = container(&services[new]).clone();
        let task = Task { id: "t".into(), service_name: new.into(), slot: 2, ..Task::default() };
        template::expand(&mut spec, &task, &template::NodeFacts::default()).unwrap();
        let (expected, mount) = (format!("{old}-{old}.2.t"), &spec.mounts[0]);
        assert_eq!((spec.hostname.as_str(), spec.args[0].as_str()), (old, both));
        assert_eq!(spec.env, [format!("ME={expected}")]);
        assert_eq!(mount.target, format!("/{expected}"));
        let texts = [&mount.source, &mount.labels["of"], &mount.driver_options["device"]];
        assert_eq!(texts, [&expected; 3]);
    }
}

#[test]
fn a_template_that_may_show_the_new_name_has_a_note() {
    let file = |name, driver, data: Option<&str>| {
        let data = data.map(|data| STANDARD.encode(data));
        json!({ "Spec": { "Name": name, "Templating": { "Name": driver }, "Data": data } })
    };
    let config = |name| json!({ "ConfigName": name, "File": { "Name": name } });
    let configs = ["name", "slot", "plain"].map(config);
    let task = json!({ "ContainerSpec": {
        "Secrets": [{ "SecretName": "key", "File": { "Name": "key" } }], "Configs": configs,
    } });
    let moved = Moved::of(json!({
        "services": [service("", "solo", task.clone()), service("shop", "shop_web", task)],
        "secrets": [file("key", "golang", None), file("unused", "golang", None)],
        "configs": [
            file("name", "golang", Some("{{.Task.Name}}")),
            file("slot", "golang", Some("{{.Task.Slot}}")),
            file("plain", "", Some("{{.Service.Name}}")),
        ],
    }));
    let notes = moved.notes();
    let named = notes.iter().filter_map(|note| Some(note.split_once(" is a template")?.0));
    assert_eq!(
        named.collect::<Vec<_>>(),
        ["service solo: secret key", "service solo: config name"]
    );
}

#[test]
fn only_a_network_with_names_is_said_to_resolve_the_old_one() {
    let on = |name| service("", name, json!({ "Networks": [{ "Target": name }] }));
    let moved = Moved::of(json!({
        "services": [on("back"), on("host"), service("", "solo", json!({}))],
        "networks": [network("", "back"), network("", "host")],
    }));
    let expected = [
        "service back: renamed to others_back; its networks still resolve the old name",
        "service host: renamed to others_host",
        "service solo: renamed to others_solo",
    ];
    assert_eq!(moved.notes()[..3], expected);
}

#[test]
fn a_label_that_its_command_would_refuse_or_change_has_a_note() {
    let labels = json!({ "a b": "x", "c=d": "x", "fine": "x = y" });
    let mut back = network("", "back");
    back["Labels"] = labels.clone();
    let file = json!({ "Spec": { "Name": "file", "Labels": labels, "Data": "eA==" } });
    let node = json!({ "Spec": { "Labels": labels }, "Description": { "Hostname": "host1" } });
    let moved = Moved::of(
        json!({ "networks": [back], "secrets": [file], "configs": [file], "nodes": [node] }),
    );
    let notes = moved.notes();
    let named = notes.iter().filter_map(|note| Some(note.split_once(" cannot be set")?.0));
    let expected = [
        "network back: label 'a b'",
        "network back: label 'c=d'",
        "secret file: label 'a b'",
        "secret file: label 'c=d'",
        "config file: label 'a b'",
        "config file: label 'c=d'",
        // `node update` takes spaces.
        "node host1: label 'c=d'",
    ];
    assert_eq!(named.collect::<Vec<_>>(), expected);
}

#[test]
fn rules_in_docker_user_have_notes_with_their_equivalent_and_no_command() {
    let rule = "-A DOCKER-USER -d 192.0.2.9/32 -m comment --comment \"\u{1b}\nexit 1\" -j DROP";
    let moved = Moved::of(json!({ "DOCKER-USER": [rule] }));
    let expected = [
        "DOCKER-USER: this host's rule will not apply to tasks: -A DOCKER-USER -d 192.0.2.9/32 \
         -m comment --comment \"\\u{1b}\\nexit 1\" -j DROP",
        "DOCKER-USER: For outbound traffic, run `shoal update --egress 'deny 192.0.2.9, all'`.",
    ];
    assert_eq!(moved.notes()[..2], expected);
    assert_printable(&moved.script());
    assert!(moved.calls().is_empty());
}
