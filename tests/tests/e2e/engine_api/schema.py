"""Requests that Schemathesis makes of Docker's description of its API: none gets 500, none hangs.

Most of what is generated is refused at its first field. So each generated value is also sent by
itself, in a request that is good otherwise. Arguments: the description, the daemon's socket, the
host's address, a seed, and the number of random examples for each operation.
"""

import collections
import copy
import http.client
import json
import os
import random
import re
import socket
import sys
import time
from urllib.parse import quote, urlencode

import hypothesis.configuration
import schemathesis
from schemathesis import GenerationMode

DESCRIPTION, SOCKET, ADDRESS = sys.argv[1:4]
SEED, EXAMPLES = map(int, sys.argv[4:])
PATHS = "^/(swarm|nodes|services|tasks|secrets|configs|networks)"
# Seconds without an answer that are a hang: the removal of a network may wait for 30.
PATIENCE = 40
# Single values that an operation gets for each of its examples, at the most.
VALUES = 20
# Where Docker answers 500, too: the operations, and the message.
DOCKERS = [
    # Its store's error has no code.
    ("/update$", "update out of sequence"),
    # It looks networks up before it asks the managers, and gives that error no status.
    ("^/services/", "network .* not found"),
    # The same.
    ("^/tasks$", "Invalid desired-state filter: .*"),
]
# Nobody listens here, in the host's own namespace. No image comes, so no generated command runs.
NOWHERE = "127.0.0.1:1"
OWN = [ADDRESS, f"{ADDRESS}:2377", f"{ADDRESS}:99999", "127.0.0.1", "[::1]:2377", "lo"]
# Fields that the daemon may connect to or listen at, with all that they may say.
CONFINED = {
    "listenaddr": OWN,
    "advertiseaddr": OWN,
    "datapathaddr": OWN,
    "remoteaddrs": [NOWHERE, "[::1]:1", "127.0.0.1:99999"],
    "url": [f"https://{NOWHERE}/sign", f"http://{NOWHERE}", NOWHERE],
    "nameservers": ["127.0.0.1", "::1", NOWHERE],
    "remote": [f"{NOWHERE}/plugin"],
}
# Operations that change what the others need come last, in this order.
LAST = [
    "ServiceDelete", "NetworkDelete", "SecretDelete", "ConfigDelete", "NodeDelete", "NodeUpdate",
    "SwarmUpdate", "SwarmUnlock", "SwarmLeave", "SwarmJoin", "SwarmInit",
]

chance = random.Random(SEED)
statuses = collections.Counter()
faults = {}


def confined(value, field=""):
    """The same without any address that is not this host's."""
    if isinstance(value, dict):
        return {key: confined(inner, key.lower()) for key, inner in value.items()}
    if isinstance(value, list):
        return [confined(inner, field) for inner in value]
    if not isinstance(value, str) or not value:
        return value
    if field == "image":
        return f"{NOWHERE}/{value}"
    allowed = CONFINED.get(field, [value])
    return value if value in allowed else chance.choice(allowed)


def send(method, path, body=None, query=None, headers=None):
    """Status and answer; of a stream that is followed, only its head is read."""
    query = urlencode(query or {}, doseq=True, errors="replace")
    text = None if body is None else json.dumps(confined(body), default=repr)
    asked = f"{method} {path}?{query} {text or ''}"
    connection = http.client.HTTPConnection("docker")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.settimeout(PATIENCE)
    try:
        connection.sock.connect(SOCKET)
        headers = {"Content-Type": "application/json", **(headers or {})}
        connection.request(method, f"/v1.41{path}?{query}", text, headers)
        response = connection.getresponse()
        status = response.status
        answer = b"" if status == 200 and "follow=" in query else response.read()
    except OSError as error:
        sys.exit("\n".join([*faults.values(), f"no answer ({error}): {asked}"]))
    finally:
        connection.close()
    is_json = answer and response.getheader("Content-Type") == "application/json"
    answer = json.loads(answer) if is_json else {}
    statuses[status] += 1
    # 501 names what Shoal has not, and 503 a node's state.
    if status >= 500 and status not in (501, 503):
        message = answer.get("message", "")
        if not any(re.search(at, path) and re.fullmatch(it, message, re.S) for at, it in DOCKERS):
            faults.setdefault(message, f"{status} {message}: {asked}")
    return status, answer


def must(method, path, body=None, query=None):
    """The answer, once a request succeeds."""
    late = time.monotonic() + PATIENCE
    while (answer := send(method, path, body, query))[0] >= 300 or answer[1] == []:
        assert time.monotonic() < late, (method, path, answer, faults)
        time.sleep(0.05)
    return answer[1]


def prepare():
    """Makes a cluster with an object of each kind; gives their ids, and good bodies."""
    init = {"AdvertiseAddr": ADDRESS}
    ids = {"nodes": must("POST", "/swarm/init", init)}
    file = {"Name": "file", "Data": "aGVsbG8="}
    network = {"Name": "back", "Driver": "overlay"}
    ids["secrets"] = must("POST", "/secrets/create", file)["ID"]
    ids["configs"] = must("POST", "/configs/create", file)["ID"]
    ids["networks"] = must("POST", "/networks/create", network)["Id"]
    target = {"Name": "file", "UID": "0", "GID": "0", "Mode": 0o444}
    container = {
        "Image": "none",
        "Mounts": [{"Type": "volume", "Target": "/data"}],
        "Secrets": [{"SecretID": ids["secrets"], "SecretName": "file", "File": target}],
        "Configs": [{"ConfigID": ids["configs"], "ConfigName": "file", "File": target}],
    }
    task = {
        "ContainerSpec": container,
        "Networks": [{"Target": "back"}],
        "RestartPolicy": {"Condition": "none"},
    }
    service = {"Name": "web", "TaskTemplate": task, "EndpointSpec": {"Ports": [{"TargetPort": 80}]}}
    ids["services"] = must("POST", "/services/create", service)["ID"]
    swarm = must("GET", "/swarm")
    return ids, {
        "NetworkCreate": {**network, "Name": "new"},
        "NodeUpdate": {"Role": "manager", "Availability": "active"},
        "SwarmInit": init,
        "SwarmJoin": {"RemoteAddrs": [NOWHERE], "JoinToken": "SWMTKN-1-none"},
        "SwarmUpdate": swarm["Spec"],
        "ServiceCreate": {**service, "Name": "new"},
        "ServiceUpdate": service,
        "SecretCreate": {**file, "Name": "new"},
        "SecretUpdate": {"Name": "file"},
        "ConfigCreate": {**file, "Name": "new"},
        "ConfigUpdate": file,
    }


def examples(operation):
    """Random cases: those that keep to the description, and those that break it."""
    cases = []
    can_break = operation.query or operation.body
    for mode in list(GenerationMode) if can_break else [GenerationMode.POSITIVE]:

        @hypothesis.seed(SEED)
        @hypothesis.settings(
            max_examples=EXAMPLES,
            database=None,
            deadline=None,
            phases=[hypothesis.Phase.generate],
            suppress_health_check=list(hypothesis.HealthCheck),
        )
        @hypothesis.given(operation.as_strategy(generation_mode=mode))
        def keep(case):
            cases.append(case)

        keep()
    return cases


def body_of(case):
    return case.body if isinstance(case.body, (dict, list, str, bytes, int, float)) else None


def leaves(value, way=()):
    """Each value in a body with the way to it; 0 leads into a list."""
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from leaves(inner, (*way, key))
    elif isinstance(value, list) and value:
        for inner in value:
            yield from leaves(inner, (*way, 0))
    else:
        yield way, value


def grafted(body, way, value):
    """A body with one value changed."""
    if not way:
        return value
    if way[0] == 0:
        return [grafted(body[0] if isinstance(body, list) and body else None, way[1:], value)]
    body = copy.copy(body) if isinstance(body, dict) else {}
    body[way[0]] = grafted(body.get(way[0]), way[1:], value)
    return body


def filters(operation):
    """The description has the names of filters in its prose only."""
    for parameter in operation.definition.raw.get("parameters", []):
        if parameter["name"] == "filters":
            for name in re.findall(r"- `([\w.!-]+)[=`]", parameter["description"]):
                for value in ([""], ["=", "\0é"], {"true": True}, None, 1):
                    yield {"filters": json.dumps({name: value})}


def fuzz(operation, ids, good):
    method, kind = operation.method.upper(), operation.path.split("/")[1]
    if kind == "tasks":
        ids[kind] = must("GET", "/tasks")[0]["ID"]
    path = operation.path.replace("{id}", ids.get(kind, ""))

    def ask(body, query=None, headers=None, method=method, path=path):
        if query is None and path.endswith("/update"):
            query = {"version": must("GET", path.removesuffix("/update"))["Version"]["Index"]}
        status, answer = send(method, path, body, query, headers)
        # The next one is to find its name free, too.
        if status == 201:
            must("DELETE", f"/{kind}/{answer.get('ID') or answer['Id']}")
        elif status == 200 and path == "/swarm/init":
            must("POST", "/swarm/leave", query={"force": 1})

    cases = examples(operation)
    for case in cases:
        query = case.query if isinstance(case.query, dict) else {}
        word = quote(str((case.path_parameters or {}).get("id", "")), safe="%")
        # A login names a registry, too. This one cannot be read.
        login = {key: "!" + quote(str(it)) for key, it in (case.headers or {}).items()
                 if key == "X-Registry-Auth"}
        ask(body_of(case), query, login, path=operation.path.replace("{id}", word))
        if "{id}" in operation.path:
            ask(body_of(case), None if operation.body else query, login)

    # Bounds, wrong types and wrong methods, for one field after the other.
    schema, modes = operation.schema, list(GenerationMode)
    config = schema.config.generation
    cases += schema.iter_coverage_cases(operation, generation_modes=modes, generation_config=config)
    heads = {repr((case.method, case.query)): case for case in cases[-1::-1]}
    for case in heads.values():
        query = case.query if isinstance(case.query, dict) else {}
        ask(good, {"stdout": 1, **query}, method=case.method.upper())
    for query in filters(operation):
        ask(good, query)
    values = {repr(leaf): leaf for case in cases for leaf in leaves(body_of(case))}
    values = list(values.values()) if operation.body else []
    # To make or join a cluster takes a hundred times as long as the rest.
    most = EXAMPLES // 2 if path in ("/swarm/init", "/swarm/join") else EXAMPLES * VALUES
    for way, value in chance.sample(values, min(len(values), most)):
        ask(grafted(good, way, value))


def main():
    # Its tables of Unicode take seconds to make, so they outlive the lab.
    hypothesis.configuration.set_hypothesis_home_dir(f"{os.path.dirname(DESCRIPTION)}/hypothesis")
    ids, good = prepare()
    schema = schemathesis.openapi.from_path(DESCRIPTION).include(path_regex=PATHS)
    operations = [result.ok() for result in schema.get_all_operations()]
    operations = {it.definition.raw["operationId"]: it for it in operations}
    for name in [name for name in operations if name not in LAST] + LAST:
        began = time.monotonic()
        statuses.clear()
        fuzz(operations[name], ids, good.get(name))
        took = time.monotonic() - began
        print(f"{name}: {dict(sorted(statuses.items()))} in {took:.1f} s", flush=True)
    # It is still good for something.
    must("POST", "/swarm/init", good["SwarmInit"])
    must("GET", "/nodes")
    sys.exit("\n".join(faults.values()) or None)


main()
