"""The Swarm calls of docker-py, each with a look at what came of it.

It knows nothing of Shoal: a stock Docker Engine passes it, too. Arguments: an image with busybox,
and the host's address.
"""

import itertools
import sys
import time

import docker
from docker import types
from docker.errors import APIError, NotFound

IMAGE, ADDRESS = sys.argv[1:]
client = docker.from_env(timeout=60)


def wait(what, condition):
    """Polls until the condition gives something."""
    late = time.monotonic() + 30
    while not (found := condition()):
        assert time.monotonic() < late, f"waited too long for {what}"
        time.sleep(0.05)
    return found


def refused(status, words, call, *args, **kwargs):
    """A call that must fail."""
    try:
        call(*args, **kwargs)
    except APIError as error:
        assert error.status_code == status, (error.status_code, error.explanation)
        assert words in error.explanation, error.explanation
        return
    raise AssertionError(f"{words}: the call succeeded")


def running(service, count=1):
    """Tasks that run, once there are so many."""

    def tasks():
        found = service.tasks({"desired-state": "running"})
        found = [task for task in found if task["Status"]["State"] == "running"]
        return found if len(found) == count else None

    return wait(f"{count} tasks of {service.name}", tasks)


def change(service, call, *args, **kwargs):
    """Changes a service that the managers may change at the same moment."""

    def tried():
        service.reload()
        try:
            return call(*args, **kwargs)
        except APIError as error:
            assert "update out of sequence" in error.explanation, error
            return None

    wait("its turn", tried)


def swarm():
    refused(503, "This node is not a swarm manager", client.services.list)
    assert client.info()["Swarm"]["LocalNodeState"] == "inactive"
    node = client.swarm.init(advertise_addr=ADDRESS, task_history_retention_limit=3)
    assert client.info()["Swarm"]["NodeID"] == node
    refused(503, "already part of a swarm", client.swarm.init, advertise_addr=ADDRESS)
    client.swarm.reload()
    assert client.swarm.attrs["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"] == 3
    before = client.swarm.attrs["JoinTokens"]
    assert before["Worker"].startswith("SWMTKN-1-")
    # What docker-py does not say goes back to its default.
    client.swarm.update(rotate_worker_token=True, task_history_retention_limit=4)
    client.swarm.reload()
    after = client.swarm.attrs["JoinTokens"]
    assert after["Worker"] != before["Worker"] and after["Manager"] == before["Manager"]
    assert client.swarm.get_unlock_key() == {"UnlockKey": ""}


def nodes():
    (node,) = client.nodes.list(filters={"role": "manager"})
    wait("the node", lambda: client.nodes.get(node.id[:8]).attrs["Status"]["State"] == "ready")
    assert node.attrs["ManagerStatus"]["Leader"] is True
    spec = {"Availability": "active", "Role": "manager", "Labels": {"disk": "fast"}}
    change(node, node.update, spec)
    node.reload()
    assert node.attrs["Spec"]["Labels"] == {"disk": "fast"}
    assert [it.id for it in client.nodes.list(filters={"node.label": "disk=fast"})] == [node.id]
    refused(404, "node nobody not found", client.nodes.get, "nobody")


def files():
    """A secret, a config and a network for the service."""
    secret = client.secrets.create(name="key", data=b"hidden", labels={"a": "b"})
    config = client.configs.create(name="motd", data=b"hello", labels={"a": "b"})
    refused(409, "already exists", client.secrets.create, name="key", data=b"other")
    secret, config = client.secrets.get(secret.id), client.configs.get(config.id)
    assert (secret.name, config.name) == ("key", "motd")
    assert "Data" not in secret.attrs["Spec"]
    assert config.attrs["Spec"]["Data"] == "aGVsbG8="
    assert [it.id for it in client.secrets.list(filters={"name": "key"})] == [secret.id]
    assert [it.id for it in client.configs.list(filters={"label": "a=b"})] == [config.id]
    network = client.networks.create(
        "back", driver="overlay", scope="swarm", labels={"a": "b"},
        ipam=types.IPAMConfig(pool_configs=[types.IPAMPool(subnet="10.77.0.0/24")]),
    )
    network.reload()
    assert (network.name, network.attrs["Scope"]) == ("back", "swarm")
    assert network.attrs["IPAM"]["Config"][0]["Subnet"] == "10.77.0.0/24"
    assert [it.id for it in client.networks.list(names=["back"])] == [network.id]
    return secret, config, network


def services(secret, config, network):
    service = client.services.create(
        IMAGE,
        command=["sh", "-c"],
        args=["cat /run/secrets/key /motd; echo; echo $WORD >&2; exec httpd -f -p 80"],
        name="web",
        env=["WORD=loud"],
        labels={"tier": "front"},
        container_labels={"inner": "yes"},
        constraints=["node.labels.disk == fast"],
        preferences=[("spread", "node.labels.disk")],
        maxreplicas=5,
        endpoint_spec=types.EndpointSpec(ports={8080: (80, "tcp")}),
        healthcheck=types.Healthcheck(test=["CMD", "true"], interval=10**9),
        hostname="front",
        hosts={"elsewhere": "10.1.2.3"},
        init=True,
        mode=types.ServiceMode("replicated", replicas=2),
        mounts=[types.Mount("/scratch", None, type="tmpfs", tmpfs_size=1 << 20)],
        networks=[types.NetworkAttachmentConfig(network.id, aliases=["front"])],
        resources=types.Resources(mem_limit=64 << 20, cpu_reservation=10**7),
        restart_policy=types.RestartPolicy(condition="on-failure", delay=1, max_attempts=3),
        secrets=[types.SecretReference(secret.id, "key")],
        configs=[types.ConfigReference(config.id, "motd")],
        stop_grace_period=10**9,
        update_config=types.UpdateConfig(parallelism=2, monitor=10**8, order="stop-first"),
        rollback_config=types.RollbackConfig(parallelism=2, monitor=10**8),
        cap_add=["NET_ADMIN"],
        sysctls={"net.ipv4.ip_unprivileged_port_start": "0"},
    )
    first = {task["ID"] for task in running(service, 2)}
    service.reload()
    spec = service.attrs["Spec"]
    assert spec["Labels"] == {"tier": "front"}
    template = spec["TaskTemplate"]
    assert template["ContainerSpec"]["Hosts"] == ["10.1.2.3 elsewhere"]
    assert template["ContainerSpec"]["Secrets"][0]["SecretName"] == "key"
    assert template["Resources"]["Limits"]["MemoryBytes"] == 64 << 20
    assert template["Placement"]["MaxReplicas"] == 5
    assert template["Networks"][0]["Aliases"] == ["front"]
    assert service.attrs["Endpoint"]["Ports"][0]["PublishedPort"] == 8080
    listed = client.services.list(filters={"label": "tier=front"}, status=True)
    assert listed[0].attrs["ServiceStatus"]["RunningTasks"] == 2
    refused(409, "name conflicts", client.services.create, IMAGE, name="web")
    refused(400, "in use", secret.remove)

    def lines(**streams):
        return sorted(set(b"".join(service.logs(**streams)).decode().split("\n")) - {""})

    wait("its output", lambda: lines(stdout=True) == ["hiddenhello"])
    wait("its other output", lambda: lines(stderr=True) == ["loud"])
    followed = service.logs(stdout=True, follow=True, details=True, timestamps=True)
    assert b"com.docker.swarm.task.id=" in next(iter(followed))

    change(service, service.scale, 3)
    running(service, 3)
    change(service, service.update, env=["WORD=quiet"])
    wait("other tasks", lambda: not first & {task["ID"] for task in running(service, 3)})
    service.reload()
    assert service.attrs["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["WORD=quiet"]
    # What the update did not name stays.
    assert service.attrs["Spec"]["TaskTemplate"]["ContainerSpec"]["Hostname"] == "front"
    second = {task["ID"] for task in running(service, 3)}
    change(service, service.force_update)
    wait("new tasks", lambda: not second & {task["ID"] for task in running(service, 3)})
    task = running(service, 3)[0]
    assert client.api.inspect_task(task["ID"])["ServiceID"] == service.id
    assert len(client.api.tasks({"node": task["NodeID"], "desired-state": "running"})) == 3
    everywhere = client.services.create(IMAGE, ["sleep", "1000"], name="all", mode="global")
    running(everywhere)
    assert {it.name for it in client.services.list()} == {"web", "all"}
    everywhere.remove()
    service.remove()
    refused(404, f"service {service.id} not found", service.reload)


def events(since):
    told = client.events(since=since, until=int(time.time()) + 1, decode=True)
    told = [event for event in told if event.get("scope") == "swarm"]
    seen = {(event["Type"], event["Action"], event["Actor"]["Attributes"]["name"]) for event in told}
    # An engine remembers only the last 256 events.
    for kind, name in [("service", "web"), ("secret", "key"), ("config", "motd"), ("network", "back")]:
        assert (kind, "remove", name) in seen, seen
    assert ("service", "update", "web") in seen, seen
    wanted = client.events(since=since, until=int(time.time()), decode=True, filters={"type": "node"})
    assert {event["Type"] for event in itertools.islice(wanted, 9)} <= {"node"}


def main():
    since = int(time.time())
    assert client.ping()
    assert client.version()["ApiVersion"]
    swarm()
    nodes()
    secret, config, network = files()
    services(secret, config, network)
    wait("the secret to be free", lambda: gone(secret))
    wait("the config to be free", lambda: gone(config))
    wait("the network to be free", lambda: gone(network))
    events(since)
    refused(503, "Removing the last manager erases all current state", client.swarm.leave)
    assert client.swarm.leave(force=True)
    assert client.info()["Swarm"]["LocalNodeState"] == "inactive"


def gone(thing):
    """Removes what tasks may still need for a moment."""
    try:
        thing.remove()
    except NotFound:
        return True
    except APIError as error:
        assert "in use" in error.explanation or "has active endpoints" in error.explanation, error
        return False
    return True


main()
