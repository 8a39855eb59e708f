//! Fidelity: what ran in the Swarm runs in the new cluster, or a note says what differs.

use super::*;

/// The one service that has this container spec.
fn carried(spec: &Value) -> ContainerSpec {
    let web = service("shop", "shop_web", json!({ "ContainerSpec": spec }));
    container(&Moved::of(json!({ "services": [web] })).services()["shop_web"]).clone()
}

#[test]
fn an_image_keeps_its_digest_whatever_the_stacks_label_says() {
    let image = format!("postgres:latest@sha256:{}", "1".repeat(64));
    assert_eq!(carried(&json!({ "Image": image })).image, image);
    let mut db = service("shop", "shop_db", json!({ "ContainerSpec": { "Image": image } }));
    db["Spec"]["Labels"][shoal_stack::IMAGE_LABEL] = "postgres:9".into();
    assert_eq!(
        container(&Moved::of(json!({ "services": [db] })).services()["shop_db"]).image,
        image
    );
}

#[test]
fn services_on_no_network_stay_on_none() {
    let services = ["one", "two"].map(|name| service("", name, json!({})));
    let services = Moved::of(json!({ "services": services })).services();
    assert_eq!(services.values().map(|it| it.networks().len()).collect::<Vec<_>>(), [0, 0]);
}

#[test]
fn a_job_keeps_its_concurrency() {
    let mut job = service("shop", "shop_job", json!({}));
    job["Spec"]["Mode"] =
        json!({ "ReplicatedJob": { "MaxConcurrent": 2, "TotalCompletions": 500 } });
    let job = &Moved::of(json!({ "services": [job] })).services()["shop_job"];
    assert_eq!((job.replicas, job.tasks_at_once()), (500, 2));
}

#[test]
fn zero_false_and_empty_are_values() {
    let web = carried(&json!({
        "Ulimits": [{ "Name": "core", "Soft": 0, "Hard": 0 }],
        "Init": false, "StopGracePeriod": 0, "Sysctls": { "net.ipv4.ip_local_reserved_ports": "" },
    }));
    assert_eq!(web.ulimits, [shoal_api::Ulimit { name: "core".into(), soft: 0, hard: 0 }]);
    assert_eq!((web.init, web.stop_grace_period_ns, web.sysctls.len()), (Some(false), Some(0), 1));
}

#[test]
fn an_empty_variable_is_not_filled_from_the_scripts_environment() {
    let web = service("", "web", json!({ "ContainerSpec": { "Env": ["EMPTY=", "PATH"] } }));
    let calls = Moved::of(json!({ "services": [web] })).calls();
    assert_eq!(calls[0].last().unwrap(), "others");
}

#[test]
fn no_service_takes_the_place_of_another() {
    let long = "l".repeat(63);
    let all =
        [("", "web"), ("others", "others_web"), ("others", "web2"), ("others", "others_web2")];
    let all = [&all[..], &[("", &long)]].concat();
    let task = json!({ "Networks": [{ "Target": "back" }] });
    let services: Vec<_> =
        all.iter().map(|(stack, name)| service(stack, name, task.clone())).collect();
    let moved = Moved::of(json!({ "services": services, "networks": [network("", "back")] }));
    let services = moved.services();
    assert_eq!(services.len(), all.len(), "{:?}", services.keys());
    for (_, name) in all {
        let is_alias = |it: &ServiceSpec| it.networks()[0].aliases.iter().any(|it| it == name);
        assert!(services.contains_key(name) || services.values().any(is_alias), "{name}");
    }
}

#[test]
fn each_field_that_is_not_carried_over_is_named_even_an_unknown_one() {
    let mut web = service(
        "shop",
        "shop_web",
        json!({
            "ContainerSpec": {
                "Privileges": {
                    "CredentialSpec": null, "NoNewPrivileges": true,
                    "Seccomp": { "Mode": "custom", "Profile": "e30=" },
                },
                "Isolation": "default", "DNSConfig": {}, "StopGracePeriod": "soon",
                "Mounts": [{ "Type": "tmpfs", "Target": "/t", "TmpfsOptions": { "New": false } }],
            },
            "Resources": { "Limits": {}, "MemorySwappiness": 0 },
            "LogDriver": { "Name": "syslog" }, "ForceUpdate": 0, "New": {},
        }),
    );
    web["Spec"]["EndpointSpec"] = json!({ "Ports": [{ "Protocol": "sctp", "TargetPort": 9 }] });
    web["New"] = 1.into();
    let mut back = network("", "back");
    back["IPAM"] = json!({ "Driver": "infoblox" });
    let moved = Moved::of(json!({
        "services": [web], "networks": [back],
        "secrets": [{ "Spec": { "Name": "key", "Driver": { "Name": "vault" } } }],
        "configs": [{ "Spec": { "Name": "motd", "Data": "aGVsbG8=", "New": [1] } }],
    }));
    let expected = [
        "network back: not migrated: IPAM.Driver",
        "secret key: not migrated: Spec.Driver",
        "config motd: not migrated: Spec.New",
        "service shop_web: not migrated: New, Spec.EndpointSpec.Ports, \
         Spec.TaskTemplate.ContainerSpec.Mounts[0].TmpfsOptions.New, \
         Spec.TaskTemplate.ContainerSpec.Privileges.Seccomp, \
         Spec.TaskTemplate.ContainerSpec.StopGracePeriod, Spec.TaskTemplate.New, \
         Spec.TaskTemplate.Resources.MemorySwappiness",
    ];
    assert_eq!(moved.notes(), expected);
    assert_eq!(moved.services().len(), 1);
}

#[test]
fn a_network_is_not_created_without_its_encryption_or_its_driver() {
    let (mut safe, mut lan) = (network("shop", "shop_safe"), network("", "lan"));
    safe["Options"] = json!({ "encrypted": "" });
    lan["Driver"] = "macvlan".into();
    let web = service("shop", "shop_web", json!({ "Networks": [{ "Target": "shop_safe" }] }));
    let moved = Moved::of(json!({ "services": [web], "networks": [safe, lan] }));
    assert_eq!(moved.calls()[0][2], "--driver=macvlan");
    assert!(fs::read_to_string(moved.out().join("shop.yml")).unwrap().contains("encrypted"));
    let notes = moved.notes();
    let is_refusal = |it: &String| it.contains("macvlan") && it.contains("before you run");
    assert!(notes.iter().any(is_refusal), "{notes:?}");
    assert!(!notes.iter().any(|it| it.contains("encrypted")), "{notes:?}");
}

#[test]
fn the_script_creates_what_no_single_stack_uses() {
    let config =
        |name| json!({ "Spec": { "Name": name, "Labels": labels("shop"), "Data": "eA==" } });
    let uses = |names: &[&str]| {
        let file = |name| json!({ "ConfigName": name, "File": { "Name": name } });
        json!({ "ContainerSpec": { "Configs": names.iter().map(file).collect::<Vec<_>>() } })
    };
    let moved = Moved::of(json!({
        "services": [
            service("shop", "shop_web", uses(&["shop_own", "shop_shared"])),
            service("blog", "blog_web", uses(&["shop_shared"])),
        ],
        "configs": [config("shop_own"), config("shop_shared"), config("shop_unused")],
        "networks": [network("shop", "shop_idle")],
    }));
    let calls = moved.calls();
    let names = calls.iter().filter_map(|call| call.iter().find(|it| it.starts_with("shop_")));
    assert_eq!(names.collect::<Vec<_>>(), ["shop_shared", "shop_unused", "shop_idle"]);
    let own = &moved.stacks()[1].configs[0];
    assert_eq!((own.spec.name.as_str(), &own.spec.data[..]), ("shop_own", &b"x"[..]));
    assert_eq!(own.origin, shoal_stack::Origin::Named);
}

#[test]
fn volumes_keep_their_names_and_each_mount_its_options() {
    let options = json!({ "DriverConfig": { "Name": "local", "Options": { "type": "nfs" } } });
    let mounts = json!([
        { "Type": "volume", "Source": "data", "Target": "/a", "VolumeOptions": options },
        { "Type": "volume", "Source": "data", "Target": "/b" },
        { "Type": "volume", "Source": "{{ .Service.Name }}-{{.Task.Slot}}", "Target": "/c" },
    ]);
    let db = service("", "db", json!({ "ContainerSpec": { "Mounts": mounts } }));
    let services = Moved::of(json!({ "services": [db] })).services();
    let mounts = container(&services["others_db"]).mounts.iter();
    let mounts: Vec<_> = mounts.map(|it| (it.source.as_str(), it.driver_options.len())).collect();
    assert_eq!(mounts, [("data", 1), ("data", 0), ("db-{{.Task.Slot}}", 0)]);
}

#[test]
fn what_the_new_cluster_chooses_anew_has_a_note() {
    let mut web = service("shop", "shop_web", json!({ "Networks": [{ "Target": "back" }] }));
    web["Spec"]["EndpointSpec"] = json!({ "Ports": [{ "Protocol": "tcp", "TargetPort": 80 }] });
    let mut ingress = network("", "ingress");
    ingress["Ingress"] = true.into();
    ingress["IPAM"] = json!({ "Config": [{ "Subnet": "10.9.0.0/16" }] });
    let moved = Moved::of(json!({ "services": [web], "networks": [ingress, network("", "back")] }));
    let notes = moved.notes().join("\n");
    for words in ["network ingress: not migrated", "alias web is added on network back", "port 80"]
    {
        assert!(notes.contains(words), "{notes}");
    }
    assert_eq!(moved.calls().len(), 2);
}
