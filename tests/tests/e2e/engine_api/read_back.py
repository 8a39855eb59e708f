"""Every option that the API accepts reads back as it was sent: Terraform and Ansible compare them."""

import json
import os
import subprocess
import sys

SOCKET = os.environ["DOCKER_HOST"].removeprefix("unix://")
SECOND = 10**9
LABELS = {"a.B": " x ", "empty": ""}
differences = []


def call(path, body=None):
    curl = ["curl", "-s", "--fail-with-body", "--unix-socket", SOCKET, f"http://api{path}"]
    done = subprocess.run(curl + (["--json", json.dumps(body)] if body else []), stdout=subprocess.PIPE)
    assert done.returncode == 0, (path, done.stdout)
    return json.loads(done.stdout or "{}")


def compare(path, sent, read):
    if isinstance(sent, dict) and isinstance(read, dict):
        for key in sent:
            compare(f"{path}.{key}", sent[key], read.get(key))
    elif isinstance(sent, list) and isinstance(read, list) and len(sent) == len(read):
        for index, pair in enumerate(zip(sent, read)):
            compare(f"{path}[{index}]", *pair)
    elif sent != read:
        differences.append(f"{path}: sent {sent!r}, read {read!r}")


def create(kind, spec):
    call(f"/{kind}/create", spec)
    read = call(f"/{kind}/{spec['Name']}")
    if kind == "secrets":
        del spec["Data"]
    compare(kind, spec, read.get("Spec", read))
    return read.get("ID") or read.get("Id")


def update(path, spec):
    call(f"{path}/update?version={call(path)['Version']['Index']}", spec)
    compare(path, spec, call(path)["Spec"])


network = create("networks", {
    "Name": "back", "Driver": "overlay", "Internal": True, "Attachable": True, "EnableIPv6": True,
    "Labels": LABELS, "Options": {"com.docker.network.driver.mtu": "1400", "foo": "bar"},
    "IPAM": {"Driver": "default", "Config": [
        {"Subnet": "10.7.0.0/24", "IPRange": "10.7.0.128/25", "Gateway": "10.7.0.9",
         "AuxiliaryAddresses": {"a": "10.7.0.130"}},
        {"Subnet": "fd07::/64", "Gateway": "fd07::a07:9"},
    ]},
})
file = {"Name": "file", "Labels": LABELS, "Data": "eA==", "Templating": {"Name": "golang"}}
config, secret = create("configs", file), create("secrets", file)
create("volumes", {"Name": "data", "Driver": "local", "Labels": LABELS})
target = {"UID": "33", "GID": "0", "Mode": 0}
policy = {"Parallelism": 0, "Delay": SECOND, "FailureAction": "continue", "Monitor": 5 * SECOND,
          "MaxFailureRatio": 0.1, "Order": "start-first"}
container = {
    "Image": "localhost:1/a", "Labels": LABELS, "Command": ["a", ""], "Args": ["b"],
    "Hostname": "{{.Node.ID}}", "Env": ["B=2", "A=1", "B=3", "C"], "Dir": "/a/", "User": "1:2",
    "Groups": ["b", "a"], "Init": False, "StopSignal": "term", "TTY": True, "OpenStdin": True,
    "ReadOnly": True, "StopGracePeriod": 0, "Hosts": ["10.0.0.2 b", "10.0.0.1 a c"],
    "Privileges": {
        "SELinuxContext": {"Disable": False, "User": "u", "Role": "r", "Type": "t", "Level": "l"},
        "Seccomp": {"Mode": "default"}, "AppArmor": {"Mode": "default"}, "NoNewPrivileges": True,
    },
    "Mounts": [
        {"Type": "volume", "Source": "data", "Target": "/z/", "ReadOnly": True, "VolumeOptions": {
            "NoCopy": True, "Labels": LABELS, "Subpath": "a",
            "DriverConfig": {"Name": "local", "Options": {"type": "tmpfs", "device": "tmpfs"}}}},
        {"Type": "bind", "Source": "/etc/", "Target": "/y", "Consistency": "cached", "BindOptions": {
            "Propagation": "rprivate", "NonRecursive": True}},
        {"Type": "tmpfs", "Target": "/w", "TmpfsOptions": {"SizeBytes": 4096, "Mode": 0o1777}},
        {"Type": "tmpfs", "Target": "/v", "TmpfsOptions": {}},
        {"Type": "volume", "Target": "/u", "VolumeOptions": {"DriverConfig": {}}},
        {"Type": "volume", "Target": "/t", "VolumeOptions": {}},
        {"Type": "bind", "Source": "/etc", "Target": "/s", "BindOptions": {}},
    ],
    "Healthcheck": {"Test": ["CMD", "a"], "Interval": 30 * SECOND, "Timeout": 30 * SECOND,
                    "StartPeriod": SECOND, "StartInterval": 5 * SECOND, "Retries": 3},
    "DNSConfig": {"Nameservers": ["10.0.0.2", "10.0.0.1"], "Search": ["b", "a"], "Options": ["ndots:2"]},
    "Secrets": [{"File": {"Name": "a", **target}, "SecretID": secret, "SecretName": "file"}],
    "Configs": [{"File": {"Name": "b", **target}, "ConfigID": config, "ConfigName": "file"}],
    "Sysctls": {"net.core.somaxconn": "9"}, "CapabilityAdd": ["sys_nice", "CAP_NET_ADMIN"],
    "CapabilityDrop": ["ALL"], "Ulimits": [{"Name": "core", "Soft": 0, "Hard": -1}],
    "OomScoreAdj": -1, "Isolation": "default",
}
service = {
    "Name": "all", "Labels": LABELS, "Mode": {"Replicated": {"Replicas": 0}},
    "UpdateConfig": policy, "RollbackConfig": policy,
    "TaskTemplate": {
        "ContainerSpec": container, "ForceUpdate": 3, "Runtime": "container",
        "RestartPolicy": {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0, "Window": 0},
        "Resources": {
            "Limits": {"NanoCPUs": SECOND, "MemoryBytes": 1 << 30, "Pids": 9}, "SwapBytes": 0,
            "MemorySwappiness": 0, "Reservations": {"NanoCPUs": SECOND, "GenericResources": [
                {"DiscreteResourceSpec": {"Kind": "SSD", "Value": 3}}]},
        },
        "Placement": {"Constraints": ["node.role == manager", "node.id!=a"], "MaxReplicas": 2,
                      "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.a"}}],
                      "Platforms": [{"Architecture": "x86_64", "OS": "linux"}]},
        "Networks": [{"Target": network, "Aliases": ["b", "a"], "DriverOpts": {"a": "b"}}],
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
    },
    "EndpointSpec": {"Mode": "vip", "Ports": [
        {"Name": "b", "Protocol": "udp", "TargetPort": 81, "PublishedPort": 8081, "PublishMode": "host"},
        {"Name": "a", "Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress"},
        {"Protocol": "tcp", "TargetPort": 83, "PublishedPort": 8083, "PublishMode": "ingress"},
        {"Protocol": "tcp", "TargetPort": 82, "PublishedPort": 8082, "PublishMode": "ingress"},
    ]},
}
create("services", service)
container.update(Privileges={}, Healthcheck={}, DNSConfig={})
service["TaskTemplate"].update(Resources={"Limits": {}}, RestartPolicy={}, Placement={}, LogDriver={})
update("/services/all", service)
update("/nodes/n1", {"Name": "one", "Labels": LABELS, "Role": "manager", "Availability": "pause"})
update("/swarm", {
    "Name": "default", "Labels": LABELS, "Orchestration": {"TaskHistoryRetentionLimit": 0},
    "Raft": {"SnapshotInterval": 5000, "KeepOldSnapshots": 1, "LogEntriesForSlowFollowers": 500,
             "ElectionTick": 10, "HeartbeatTick": 1},
    "Dispatcher": {"HeartbeatPeriod": 5 * SECOND}, "CAConfig": {"NodeCertExpiry": 7200 * SECOND},
})
sys.exit("\n".join(differences) or 0)
