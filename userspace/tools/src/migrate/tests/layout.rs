//! The layout of the files for an ordinary Swarm.

use super::*;

const EXPECTED: &str = r#"configs:
  motd:
    file: configs/shop_motd
    name: shop_motd
networks:
  back:
    external: "true"
    name: back
  default:
    ipam:
      config:
        - gateway: "10.0.1.1"
          subnet: "10.0.1.0/24"
    name: shop_default
secrets:
  key:
    external: "true"
    name: shop_key
services:
  web:
    command:
      - serve
      - "$$PORT"
    configs:
      - source: motd
        target: /motd
    deploy:
      mode: replicated
      replicas: 0
      resources:
        limits:
          cpus: "0.5"
      restart_policy:
        condition: on-failure
        max_attempts: 3
      update_config:
        order: start-first
        parallelism: 0
    environment:
      A: b
    image: "registry.example:5000/web:1@sha256:DIGEST"
    networks:
      back: {}
      default:
        aliases:
          - front
    ports:
      - mode: ingress
        protocol: tcp
        published: 8080
        target: 80
    secrets:
      - gid: 33
        mode: "0440"
        source: key
        target: key
    stop_grace_period: "1500ms"
    volumes:
      - source: data
        target: /data
        type: volume
volumes:
  data:
    name: shop_data
"#;

#[test]
fn a_stack_of_a_swarm_becomes_its_file() {
    let label = json!({ "com.docker.stack.namespace": "shop" });
    let digest = "1".repeat(64);
    let image = format!("registry.example:5000/web:1@sha256:{digest}");
    let web = json!({
        "Name": "shop_web", "Labels": label,
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image, "Args": ["serve", "$PORT"], "Env": ["A=b"], "Labels": label,
                "Mounts": [{ "Type": "volume", "Source": "shop_data", "Target": "/data" }],
                "StopGracePeriod": 1_500_000_000,
                "Secrets": [{
                    "File": { "Name": "key", "UID": "0", "GID": "33", "Mode": 288 },
                    "SecretID": "s", "SecretName": "shop_key",
                }],
                "Configs": [{
                    "File": { "Name": "/motd", "UID": "0", "GID": "0", "Mode": 292 },
                    "ConfigID": "c", "ConfigName": "shop_motd",
                }],
            },
            "Resources": { "Limits": { "NanoCPUs": 500_000_000 } },
            "RestartPolicy": { "Condition": "on-failure", "MaxAttempts": 3 },
            "Networks": [{ "Target": "n1", "Aliases": ["web", "front"] }, { "Target": "n2", "Aliases": ["web"] }],
        },
        "Mode": { "Replicated": { "Replicas": 0 } },
        "UpdateConfig": { "Parallelism": 0, "Order": "start-first" },
        "EndpointSpec": { "Ports": [
            { "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress" },
        ] },
    });
    let moved = Moved::of(json!({
        "services": [{ "Spec": web }],
        "networks": [
            {
                "Id": "n1", "Name": "shop_default", "Scope": "swarm", "Labels": label,
                "IPAM": { "Config": [{ "Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1" }] },
            },
            { "Id": "n2", "Name": "back", "Scope": "swarm", "Labels": null },
        ],
        "configs": [{ "Spec": { "Name": "shop_motd", "Labels": label, "Data": "eA==" } }],
    }));
    assert_eq!(moved.notes(), [""; 0]);
    let file = fs::read_to_string(moved.out().join("shop.yml")).unwrap();
    assert_eq!(file, EXPECTED.replace("DIGEST", &digest));
}

#[test]
fn a_swarm_becomes_commands_in_their_order() {
    let moved = Moved::of(json!({
        "nodes": [{
            "ID": "n", "Spec": { "Labels": { "disk": "very fast" } },
            "Description": { "Hostname": "host1" },
        }],
        "services": [service("", "web", json!({}))],
        "tasks": [{
            "NodeID": "n", "Status": { "ContainerStatus": { "ContainerID": "0123456789abcdef" } },
            "Spec": { "ContainerSpec": { "Secrets": [
                { "SecretName": "key", "File": { "Name": "key" } },
            ] } },
        }],
        "networks": [{
            "Name": "back", "Scope": "swarm", "Internal": true, "Attachable": true, "Labels": {},
            "IPAM": { "Config": [{ "Subnet": "10.0.1.0/24" }] },
            "Options": { "com.docker.network.driver.overlay.vxlanid_list": "4097" },
        }],
        "secrets": [{ "Spec": {
            "Name": "key", "Labels": { "for": "web" }, "Templating": { "Name": "golang" },
        } }],
        "configs": [{ "Spec": { "Name": "motd", "Labels": {}, "Data": "aGVsbG8=" } }],
    }));
    assert_eq!(fs::read(moved.out().join("configs/motd")).unwrap(), b"hello");
    let script = moved.script();
    let is_step = |line: &&str| {
        ["# - ", "#   ", "need ", "skip ", "shoal "].iter().any(|it| line.starts_with(it))
    };
    let expected = [
        "# - service web: renamed to others_web",
        "need ./secrets/key secret key",
        "need ./configs/motd config motd",
        "need others.yml",
        "#   host1: docker exec -- 0123456789ab cat /run/secrets/key > key",
        "skip secret key || \
         shoal secret create --label=for=web --template-driver=golang -- key ./secrets/key",
        "skip config motd || shoal config create -- motd ./configs/motd",
        "skip network back || \
         shoal network create --subnet=10.0.1.0/24 --attachable --internal -- back",
        "shoal node update '--label-add=disk=very fast' -- host1 || later host1",
        "shoal stack deploy --detach --resolve-image=never --compose-file=others.yml -- others",
    ];
    assert_eq!(script.lines().filter(is_step).collect::<Vec<_>>(), expected);
}

#[test]
fn two_with_one_short_name_are_told_apart() {
    let secret = |name| json!({ "SecretName": name, "File": { "Name": name } });
    let task = json!({ "ContainerSpec": { "Secrets": [secret("shop_key"), secret("key")] } });
    let services = Moved::of(json!({ "services": [service("shop", "shop_web", task)] })).services();
    let secrets = container(&services["shop_web"]).secrets.iter();
    let secrets: Vec<_> = secrets.map(|it| (it.name.as_str(), it.target.as_str())).collect();
    assert_eq!(secrets, [("key", "key"), ("shop_key", "shop_key")]);
}
