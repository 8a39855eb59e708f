"""The calls that Portainer and its agent make, with a look at each field that they read.

Source: portainer/portainer (api/docker/snapshot.go, api/http/handler, app/docker/views) and
portainer/agent (docker/docker.go, http/handler/docker). The agent sends what concerns the cluster
to a manager, lists to every node, and the rest to the container's node.

Arguments: an image with busybox, the API sockets of a manager and a worker, and whether Docker
Engines run the tasks.
"""

import http.client
import json
import socket
import subprocess
import sys
import time
from urllib.parse import urlencode

IMAGE, MANAGER, WORKER, RUNTIME = sys.argv[1:]
NODES = [MANAGER, WORKER]
NAMESPACE = "com.docker.stack.namespace=shop"
STACK = f"""
version: '3.8'
services:
  agent:
    image: {IMAGE}
    command: [sh, -c, 'trap "echo reloaded" HUP; echo up; while :; do sleep 0.1; done']
    volumes: ['data:/data']
    healthcheck: {{test: [CMD, echo, well], interval: 1s}}
    stop_signal: KILL
    deploy:
      mode: global
      restart_policy: {{delay: 0s}}
      update_config: {{parallelism: 0, monitor: 1s}}
volumes: {{data: }}
"""


def connect(node):
    stream = socket.socket(socket.AF_UNIX)
    stream.settimeout(30)
    stream.connect(node)
    return stream


def call(node, line, body=None, expect=200, **query):
    """The answer: an object if it is JSON, else bytes."""
    method, path = line.split()
    if "filters" in query:
        query["filters"] = json.dumps(query["filters"])
    connection = http.client.HTTPConnection("docker")
    connection.sock = connect(node)
    text = None if body is None else json.dumps(body)
    headers = {"Content-Type": "application/json"}
    connection.request(method, f"/v1.41{path}?{urlencode(query)}", text, headers)
    response = connection.getresponse()
    answer = response.read()
    connection.close()
    assert response.status == expect, f"{line} {query} at {node}: {response.status} {answer}"
    is_json = answer and response.getheader("Content-Type") == "application/json"
    return json.loads(answer) if is_json else answer


def docker(node, *args, stdin=None):
    """Portainer runs Docker's own command for stacks."""
    command = ["/usr/bin/docker", "--host", f"unix://{node}", *args]
    return subprocess.check_output(command, input=stdin, text=True)


def wait(what, condition):
    """Polls until the condition gives something."""
    late = time.monotonic() + 30
    while not (found := condition()):
        assert time.monotonic() < late, f"waited too long for {what}"
        time.sleep(0.05)
    return found


def healthy(node, other_than=None):
    """The stack's container on a node."""
    filters = {"label": [NAMESPACE], "health": ["healthy"], "is-task": ["true"]}
    listed = lambda: call(node, "GET /containers/json", filters=filters)
    return wait("a healthy task", lambda: [it for it in listed() if it["Id"] != other_than])[0]


def run(node, container, *command):
    """What a command prints for a client that asks for no upgrade."""
    wish = {"AttachStdout": True, "Cmd": command}
    made = call(node, f"POST /containers/{container}/exec", wish, expect=201)["Id"]
    output = call(node, f"POST /exec/{made}/start", {"Detach": False, "Tty": False})
    assert call(node, f"GET /exec/{made}/json")["ExitCode"] == 0
    return output[8:].decode().strip()


def agent_starts(node):
    swarm = call(node, "GET /info")["Swarm"]
    assert swarm["ControlAvailable"] == (node == MANAGER)
    if swarm["ControlAvailable"]:
        assert call(node, f"GET /nodes/{swarm['NodeID']}")["ManagerStatus"]["Leader"]
    row = healthy(node)
    own = call(node, f"GET /containers/{run(node, row['Id'], 'cat', '/etc/hostname')}/json")
    assert own["Id"] == row["Id"]
    assert own["Config"]["Labels"]["com.docker.swarm.service.name"] == "shop_agent"
    ((name, endpoint),) = own["NetworkSettings"]["Networks"].items()
    network = call(node, f"GET /networks/{endpoint['NetworkID']}")
    assert (name, network["Scope"], network["Ingress"]) == ("shop_default", "swarm", False)
    assert network["Containers"][own["Id"]]["IPv4Address"] == f"{endpoint['IPAddress']}/24"
    assert row["NetworkSettings"]["Networks"][name]["IPAddress"] == endpoint["IPAddress"]


def dashboard(node):
    assert call(node, "GET /_ping") == b"OK"
    assert call(node, "GET /version")["ApiVersion"]
    info = call(node, "GET /info")
    assert info["NCPU"] and info["MemTotal"] and info["ContainersRunning"] == 1, info
    (row,) = call(node, "GET /containers/json", all=1)
    assert row["State"] == "running" and row["Status"].endswith("(healthy)"), row
    shown = call(node, f"GET /containers/{row['Id']}/json")
    assert shown["State"]["Health"]["Log"][-1]["Output"] == "well\n", shown["State"]
    assert f"SHOAL_NODE_NAME={info['Name']}" in shown["Config"]["Env"] or RUNTIME == "docker"
    assert ("shop_data", "/data") in [(it.get("Name"), it["Destination"]) for it in shown["Mounts"]]
    assert row["ImageID"] in [image["Id"] for image in call(node, "GET /images/json")]
    assert "shop_data" in [volume["Name"] for volume in call(node, "GET /volumes")["Volumes"]]
    assert "shop_default" in [network["Name"] for network in call(node, "GET /networks")]
    assert call(node, "GET /plugins") == [] and "json-file" in info["Plugins"]["Log"]


def services():
    """Gives the stack's service."""
    assert call(MANAGER, "GET /swarm")["ID"]
    nodes = call(MANAGER, "GET /nodes")
    assert [node["Description"]["Resources"]["NanoCPUs"] > 0 for node in nodes] == [True, True]
    (service,) = call(MANAGER, "GET /services", filters={"label": [NAMESPACE]})
    service = call(MANAGER, f"GET /services/{service['ID']}", insertDefaults="true")
    for address in service["Endpoint"]["VirtualIPs"]:
        assert call(MANAGER, f"GET /networks/{address['NetworkID']}")["Name"] == "shop_default"
    assert call(MANAGER, "GET /secrets") == call(MANAGER, "GET /configs") == []

    def containers():
        tasks = call(MANAGER, "GET /tasks", filters={"service": ["shop_agent"]})
        return {task["Status"].get("ContainerStatus", {}).get("ContainerID") for task in tasks}

    wait("the tasks", lambda: containers() == {healthy(node)["Id"] for node in NODES})
    return service


def logs(service):
    wish = {"stdout": 1, "stderr": 1, "timestamps": 1, "since": 0, "tail": 100}
    assert call(MANAGER, f"GET /services/{service['ID']}/logs", **wish).count(b"Z up\n") == 2
    for node in NODES:
        row = healthy(node)
        task = row["Labels"]["com.docker.swarm.task.id"]
        assert call(MANAGER, f"GET /tasks/{task}")["ServiceID"] == service["ID"]
        assert call(MANAGER, f"GET /tasks/{task}/logs", **wish).endswith(b"Z up\n")
        line = f"GET /containers/{row['Id']}/logs"
        assert call(node, line, **wish).endswith(b"Z up\n")
        before = f"{time.time():.6f}"
        call(node, f"POST /containers/{row['Id']}/kill", expect=204, signal="HUP")
        wait("the signal", lambda: call(node, line, **wish).endswith(b"Z reloaded\n"))
        assert call(node, line, until=before, **wish).endswith(b"Z up\n")


def console(node):
    container = healthy(node)["Id"]
    image = call(node, f"GET /containers/{container}/json")["Image"]
    assert call(node, f"GET /images/{image}/json")["Os"] == "linux"
    streams = {"AttachStdin": True, "AttachStdout": True, "AttachStderr": True}
    wish = {**streams, "Tty": True, "User": "", "Cmd": ["sh"]}
    made = call(node, f"POST /containers/{container}/exec", wish, expect=201)["Id"]
    body = '{"Tty":true,"Detach":false}\n'
    stream = connect(node)
    stream.sendall(
        f"POST /exec/{made}/start HTTP/1.1\r\nHost: docker\r\nContent-Type: application/json\r\n"
        f"Connection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
    )
    said = b""
    while b"# " not in said:
        said += stream.recv(4096) or sys.exit(f"no prompt: {said}")
    assert said.startswith(b"HTTP/1.1 101 "), said
    call(node, f"POST /exec/{made}/resize", {}, h=30, w=100)
    stream.sendall(b"echo $((6 * 7)); exit\n")
    said = stream.makefile("rb").read()
    assert b"42\r\n" in said, said


def container_page(node):
    container = healthy(node)["Id"]
    stats = call(node, f"GET /containers/{container}/stats", stream="false")
    assert stats["cpu_stats"]["system_cpu_usage"] > stats["precpu_stats"]["system_cpu_usage"]
    top = call(node, f"GET /containers/{container}/top")
    commands = [process[top["Titles"].index("CMD")] for process in top["Processes"]]
    assert any(it.startswith("sh -c trap") for it in commands) and len(commands) < 6, top
    assert "Local Volumes" in docker(node, "system", "df")
    if RUNTIME == "docker":
        return
    assert "Total reclaimed space" in docker(node, "system", "prune", "--force", "--all")
    assert len(call(node, "GET /images/json")) == 1, "it is in use"
    call(node, f"POST /containers/{container}/restart", expect=204)
    healthy(node, other_than=container)
    assert call(node, f"GET /containers/{container}/json")["State"]["ExitCode"] == 137


def update():
    before = [healthy(node)["Id"] for node in NODES]
    service = call(MANAGER, "GET /services/shop_agent", insertDefaults="true")
    service["Spec"]["TaskTemplate"]["ForceUpdate"] += 1
    version = service["Version"]["Index"]
    call(MANAGER, f"POST /services/{service['ID']}/update", service["Spec"], version=version)
    for node, container in zip(NODES, before):
        healthy(node, other_than=container)


deploy = ["stack", "deploy", "--prune", "--with-registry-auth", "--resolve-image=never"]
docker(MANAGER, *deploy, "--compose-file", "-", "shop", stdin=STACK)
for step in agent_starts, dashboard, console:
    for each in NODES:
        step(each)
logs(services())
container_page(WORKER)
update()
docker(MANAGER, "stack", "rm", "shop")
assert call(MANAGER, "GET /services") == []
