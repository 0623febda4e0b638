"""Runs compose files on etcd, changes their image under a writer, and compares what is there then.

The stage `migration` builds the two images and calls this.
"""

import argparse
import base64
import http.client
import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]

PROJECT = "raft-node-migration"
LABEL = f"--filter=label=com.docker.compose.project={PROJECT}"
PORTS = {"three.yml": [23791, 23792, 23793], "one.yml": [23791]}
BEFORE, AFTER = "image: migration-etcd", "image: migration-raft-node"
LEASE_TTL_S = 3600
TIMEOUT_S = 90
# gRPC's status codes.
INVALID_ARGUMENT, PERMISSION_DENIED = 3, 7


class RefusedError(Exception):
    def __init__(self, body: Json) -> None:
        super().__init__(body)
        self.code = body.get("code")


UNREACHABLE = (OSError, http.client.HTTPException, json.JSONDecodeError, RefusedError)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def prefix(text: str) -> Json:
    return {"key": encode(text), "range_end": encode(text[:-1] + chr(ord(text[-1]) + 1))}


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)


class Client:
    """A connection to the JSON gateway of one member."""

    def __init__(self, port: int, user: str | None = None, timeout: float = 30) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)
        self.headers: dict[str, str] = {}
        if user:
            login = self.call("auth/authenticate", name=user, password="secret")
            self.headers["Authorization"] = login["token"]

    def call(self, path: str, /, **request: object) -> Json:
        self.connection.request("POST", f"/v3/{path}", json.dumps(request), self.headers)
        response = self.connection.getresponse()
        body = json.load(response)
        if response.status != http.HTTPStatus.OK:
            raise RefusedError(body)
        return body

    def put(self, key: str, value: str, lease: str = "0") -> int:
        response = self.call("kv/put", key=encode(key), value=encode(value), lease=lease)
        return int(response["header"]["revision"])

    def get(self, start: str) -> list[Json]:
        return self.call("kv/range", **prefix(start)).get("kvs", [])

    def refusal(self, key: str) -> int | None:
        try:
            self.put(key, "")
        except RefusedError as refusal:
            return refusal.code
        return None

    def is_raft_node(self) -> bool:
        self.connection.request("GET", "/metrics")
        return b"\nraft_node_" in self.connection.getresponse().read()


class Writer(threading.Thread):
    """Puts new keys without a pause, and moves to the next member after an error."""

    def __init__(self, ports: list[int]) -> None:
        super().__init__(daemon=True)
        self.ports = ports
        self.stopped = threading.Event()
        # For each acknowledged put: its key, which is also its value, its revision, and the time.
        self.acknowledged: list[tuple[str, int, float]] = []

    def run(self) -> None:
        keys = (f"/app/written/{number}" for number in itertools.count())
        for port in itertools.cycle(self.ports):
            try:
                client = Client(port, "app")
                while not self.stopped.is_set():
                    key = next(keys)
                    self.acknowledged.append((key, client.put(key, key), time.monotonic()))
                return
            except UNREACHABLE:
                if self.stopped.wait(0.05):
                    return

    def wait_for(self, puts: int) -> None:
        wanted = len(self.acknowledged) + puts
        wait_until("writes succeed", lambda: len(self.acknowledged) >= wanted)

    def longest_gap(self) -> float:
        return max(b[2] - a[2] for a, b in itertools.pairwise(self.acknowledged))


class Deployment:
    """A copy of a compose file, and its containers."""

    def __init__(self, tool: list[str], name: str, directory: str) -> None:
        self.file = Path(shutil.copy(Path(__file__).with_name(name), directory))
        self.command = [*tool, "--project-name", PROJECT, "--file", str(self.file)]

    def compose(self, *arguments: str) -> str:
        return output(*self.command, *arguments)

    def migrate(self) -> None:
        text = self.file.read_text()
        assert text.count(BEFORE) == 1
        self.file.write_text(text.replace(BEFORE, AFTER))
        self.compose("up", "-d")


def output(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def listed(*what: str) -> list[str]:
    """The ids of the project's objects. Compose itself takes a second to start."""
    return output("docker", *what, "--quiet", LABEL).split()


def remove_all() -> None:
    if containers := listed("container", "ls", "--all"):
        output("docker", "rm", "--force", *containers)
    for kind in ["volume", "network"]:
        if found := listed(kind, "ls"):
            output("docker", kind, "rm", *found)


def is_serving(port: int) -> bool:
    try:
        Client(port, timeout=2).get("/")
    except UNREACHABLE:
        return False
    return True


def fill(client: Client, megabytes: int) -> str:
    """Writes keys with a history, users and a lease. Returns the lease."""
    for number in range(megabytes * 10):
        puts = [
            {"key": encode(f"/bulk/{number}/{part}"), "value": encode(os.urandom(500).hex())}
            for part in range(100)
        ]
        client.call("kv/txn", success=[{"request_put": put} for put in puts])
    for key in ["once", "twice", "twice", "deleted"]:
        client.put(f"/app/fixed/{key}", key)
    client.call("kv/deleterange", key=encode("/app/fixed/deleted"))
    lease = client.call("lease/grant", TTL=LEASE_TTL_S)["ID"]
    client.put("/app/fixed/leased", "leased", lease)
    for name in ["root", "app"]:
        client.call("auth/user/add", name=name, password="secret")
        client.call("auth/role/add", name=name)
        client.call("auth/user/grant", user=name, role=name)
    client.call("auth/role/grant", name="app", perm={"permType": "READWRITE", **prefix("/app/")})
    client.call("auth/enable")
    return lease


def check_member(port: int, fixed: list[Json], writer: Writer, megabytes: int) -> None:
    app = Client(port, "app")
    assert app.is_raft_node()
    assert app.get("/app/fixed/") == fixed
    stored = {kv["key"]: (kv["value"], int(kv["mod_revision"])) for kv in app.get("/app/written/")}
    for key, revision, _ in writer.acknowledged:
        found = stored.get(encode(key))
        assert found == (encode(key), revision), f"{key} had revision {revision}, and is {found}"
    bulk = Client(port, "root").call("kv/range", count_only=True, **prefix("/bulk/"))
    assert int(bulk.get("count", 0)) == megabytes * 1000
    assert app.refusal("/other") == PERMISSION_DENIED
    assert Client(port).refusal("/app/anonymous") == INVALID_ARGUMENT


def check_lease(root: Client, lease: str) -> None:
    found = root.call("lease/timetolive", ID=lease)
    assert int(found["grantedTTL"]) == LEASE_TTL_S, found
    assert int(found["TTL"]) > 0, found
    root.call("lease/revoke", ID=lease)
    assert not root.get("/app/fixed/leased")


def scenario(deployment: Deployment, ports: list[int], megabytes: int, *, crash: bool) -> str:
    deployment.compose("up", "-d")
    wait_until("etcd serves", lambda: all(map(is_serving, ports)))
    assert not Client(ports[0]).is_raft_node()
    lease = fill(Client(ports[0]), megabytes)
    fixed = Client(ports[0], "root").get("/app/fixed/")
    writer = Writer(ports)
    writer.start()
    try:
        writer.wait_for(200)
        if crash:
            output("docker", "kill", "--signal=KILL", *listed("ps"))
        deployment.migrate()
        writer.wait_for(50)
        wait_until("healthy", lambda: len(listed("ps", "--filter=health=healthy")) == len(ports))
    finally:
        writer.stopped.set()
        writer.join()
    revisions = [revision for _, revision, _ in writer.acknowledged]
    assert revisions == sorted(set(revisions)), "a revision went back"
    for port in ports:
        check_member(port, fixed, writer, megabytes)
    check_lease(Client(ports[0], "root"), lease)
    return f"{len(revisions)} acknowledged puts are there; none for {writer.longest_gap():.1f} s"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1, help="of further data, in 1 kB values")
    parser.add_argument("compose", nargs="+", help="the command of compose")
    arguments = parser.parse_args()
    remove_all()
    for (name, ports), crash in itertools.product(PORTS.items(), [False, True]):
        with tempfile.TemporaryDirectory() as directory:
            deployment = Deployment(arguments.compose, name, directory)
            try:
                result = scenario(deployment, ports, arguments.megabytes, crash=crash)
                print(f"    {name}, {'kill -9' if crash else 'clean stop'}: {result}", flush=True)
            except Exception:
                print(deployment.compose("logs", "--no-color", "--tail=40"), file=sys.stderr)
                raise
            finally:
                remove_all()


if __name__ == "__main__":
    main()
