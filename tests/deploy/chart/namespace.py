"""The namespace of one test, at the pod security level `restricted`, and the steps in it."""

import json
import os
import shlex
import string
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self, TypeVar

Json = dict[str, Any]
Found = TypeVar("Found")

CHART = "deploy/helm"
TIMEOUT_S = 300
# Longer than the DNS of the stage `chart` caches.
MIN_READY_S = 3
# Longer than the preStop hook keeps a pod that the quorum does not need.
HOLD_S = 12
# Up to ten members share the machine, so each gets little CPU time.
PATIENT = {"RAFT_HEARTBEAT_INTERVAL_MS": 250, "RAFT_ELECTION_TIMEOUT_MIN_MS": 1500}
SMALL = [
    f"minReadySeconds={MIN_READY_S}",
    "resources.requests.cpu=50m",
    *(f"env.{name}={value}" for name, value in PATIENT.items()),
]
# Of `kubectl proxy`. Polling with kubectl itself would take much of the CPU.
PROXY_PORT = 10000 + os.getpid() % 10000


def until(what: str, condition: Callable[[], Found]) -> Found:
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(1)
    return result


def attempt(command: str, text: str = "") -> tuple[int, str]:
    """The exit code, and all output."""
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(shlex.split(command), input=text, text=True, check=False, **streams)
    return done.returncode, done.stdout.strip()


def run(command: str, text: str = "", succeeds: bool = True) -> str:
    code, output = attempt(command, text)
    assert (code == 0) == succeeds, f"{command} exits with {code}: {output}"
    return output


def is_ready(pod: Json) -> bool:
    conditions = {one["type"]: one["status"] for one in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Namespace:
    """`name` is that of its StatefulSet and of the Service for clients."""

    def __init__(self, namespace: str) -> None:
        self.namespace, self.name = namespace, "store-raft-node"
        self.scheme, self.login = "http", ""
        self.kubectl(f"create namespace {namespace}")
        self.kubectl(f"label namespace {namespace} pod-security.kubernetes.io/enforce=restricted")

    def kubectl(self, command: str, text: str = "", succeeds: bool = True) -> str:
        return run(f"kubectl --namespace={self.namespace} {command}", text, succeeds)

    def get(self, what: str) -> Json:
        return json.loads(self.kubectl(f"get {what} --output=json"))

    def poll(self, group: str, path: str) -> Json:
        url = f"http://127.0.0.1:{PROXY_PORT}/{group}/namespaces/{self.namespace}/{path}"
        with urllib.request.urlopen(url) as response:
            return json.load(response)

    def helm(self, command: str, *flags: str, chart: str = CHART, succeeds: bool = True) -> str:
        """For the verbs that take a chart."""
        is_parent = Path(chart, "charts").exists()
        small = ",".join("etcd." * is_parent + value for value in SMALL)
        return self.release(" ".join([command, "store", chart, f"--set={small}", *flags]), succeeds)

    def release(self, command: str, succeeds: bool = True) -> str:
        return run(f"helm --namespace={self.namespace} {command}", "", succeeds)

    def helm_test(self) -> None:
        """The Service may lead to a member that has just lost its leader."""
        command = f"helm --namespace={self.namespace} test store --logs"
        until(
            "helm test", lambda: "needs attention" in (done := attempt(command))[1] and not done[0]
        )

    def pods(self) -> dict[int, Json]:
        found = self.poll("api/v1", "pods?labelSelector=statefulset.kubernetes.io/pod-name")[
            "items"
        ]
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in found}

    def uids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def exec(self, ordinal: int, command: str) -> tuple[int, str]:
        pod = f"{self.name}-{ordinal} --container=raft-node"
        return attempt(f"kubectl --namespace={self.namespace} exec {pod} -- {command}")

    def volume(self, ordinal: int) -> Path:
        claim = f"pvc data-{self.name}-{ordinal}"
        volume = until(f"{claim} is bound", lambda: self.get(claim)["spec"].get("volumeName"))
        return Path(self.get(f"pv {volume}")["spec"]["local"]["path"])

    def logs(self, ordinal: int, text: str) -> str:
        """Waits until the pod has logged `text`, and returns its log."""
        command = (
            f"kubectl --namespace={self.namespace} logs {self.name}-{ordinal} --all-containers"
        )
        return until(
            f"pod {ordinal} logs {text}", lambda: text in (log := attempt(command)[1]) and log
        )

    def run_only(self, first: int, last: int) -> None:
        """Runs the pods with these ordinals, as if the nodes of the others were down."""
        spec = {"ordinals": {"start": first}, "replicas": last - first + 1}
        self.kubectl(f"patch statefulset {self.name} --patch='{json.dumps({'spec': spec})}'")
        until(f"pods {first} to {last}", lambda: set(self.pods()) == set(range(first, last + 1)))

    def stop_all(self) -> None:
        self.kubectl(f"scale statefulset {self.name} --replicas=0")
        until("no pods", lambda: not self.pods())

    def uninstall(self) -> None:
        self.release("uninstall store")
        until("no pods", lambda: not self.pods())

    def settle(self, replicas: int) -> None:
        """Waits until there are so many pods, all ready and up to date."""

        def is_settled() -> bool:
            found = self.poll("apis/apps/v1", f"statefulsets/{self.name}")
            pods = self.pods().values()
            revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods}
            return (
                found["status"].get("observedGeneration") == found["metadata"]["generation"]
                and revisions <= {found["status"]["updateRevision"]}
                and [is_ready(pod) for pod in pods] == [True] * replicas
            )

        until(f"{replicas} ready pods", is_settled)

    def client(self) -> str:
        endpoint = f"{self.scheme}://{self.name}.{self.namespace}.svc.cluster.local:2379"
        return (
            f"etcdctl --endpoints={endpoint} --dial-timeout=20s --command-timeout=20s {self.login}"
        )

    def etcdctl(self, command: str, text: str = "", repeated: str = "") -> str:
        """Retries until the command succeeds.

        An attempt can take effect and still fail, as when its member stops. `repeated` is the
        error that the next attempt then gets.
        """

        def once() -> list[str]:
            code, output = attempt(f"{self.client()} {command}", text)
            lines = [line for line in output.splitlines() if not line.startswith('{"level"')]
            return ["\n".join(lines)] if code == 0 or (repeated and repeated in output) else []

        return until(command, once)[0]

    def members(self) -> dict[str, str]:
        """The id of each voter, by name."""
        rows = [line.split(", ") for line in self.etcdctl("member list").splitlines()]
        assert all(row[-1] == "false" for row in rows), rows
        return {row[2]: row[0] for row in rows}

    def has(self, members: int) -> None:
        """Waits for so many pods, and checks that they are the voters, and have the key."""
        self.settle(members)
        until(f"{members} voters", lambda: len(self.members()) == members)
        assert self.etcdctl("get key --print-value-only") == "value"

    def begin(self, replicas: int) -> None:
        """Waits for so many pods, and writes the key."""
        self.settle(replicas)
        self.etcdctl("put key value")

    def bitnami_manifest(self, replicas: int, selector: str = "{app: etcd}") -> str:
        self.name = "store-etcd"
        domain = f"store-etcd-headless.{self.namespace}.svc.cluster.local"
        names = [f"{self.name}-{ordinal}" for ordinal in range(replicas)]
        members = ",".join(f"{name}={self.scheme}://{name}.{domain}:2380" for name in names)
        template = string.Template(Path(__file__).with_name("bitnami.yaml").read_text())
        return template.substitute(
            replicas=replicas, domain=domain, members=members, selector=selector, scheme=self.scheme
        )

    def run_bitnami(self, replicas: int, removed: int | None = None) -> None:
        """Leaves the claims of Bitnami's chart, with the key and authentication."""
        manifest = self.bitnami_manifest(replicas)
        self.kubectl("create -f -", manifest)
        self.settle(replicas)
        if removed is not None:
            member = until("its name", lambda: self.members().get(f"{self.name}-{removed}"))
            self.etcdctl(f"member remove {member}", repeated="member not found")
        self.etcdctl("put key value")
        self.enable_authentication("old")
        self.kubectl("create secret generic store-root --from-literal=etcd-root-password=old")
        self.remove(manifest)

    def enable_authentication(self, password: str) -> None:
        self.etcdctl(f"user add root:{password}", repeated="user name already exists")
        self.etcdctl("auth enable", repeated="user name is empty")
        self.login = f"--user=root:{password}"

    def remove(self, manifest: str) -> None:
        self.kubectl("delete -f -", manifest)
        until("no pods", lambda: not self.pods())

    def describe(self) -> str:
        """For a test that has failed."""
        kubectl = f"kubectl --namespace={self.namespace}"
        names = attempt(f"{kubectl} get pods --output=name")[1].split()
        commands = [
            "get pods",
            *(f"logs {name} --prefix --all-containers --tail=12" for name in names),
        ]
        return "\n".join(attempt(f"{kubectl} {command}")[1] for command in commands)


class Writer:
    """Within `with`, `write(number)` runs again and again. It returns whether it was acknowledged."""

    def __init__(self, write: Callable[[int], bool]) -> None:
        self.write, self.done = write, threading.Event()
        self.acknowledged: list[int] = []
        self.thread = threading.Thread(target=self.loop)

    def loop(self) -> None:
        number = 0
        while not self.done.wait(0.5):
            number += 1
            if self.write(number):
                self.acknowledged.append(number)

    def __enter__(self) -> Self:
        self.thread.start()
        self.progress()
        return self

    def progress(self) -> None:
        before = len(self.acknowledged)
        until("a write", lambda: len(self.acknowledged) > before)

    def __exit__(self, *_: object) -> None:
        self.done.set()
        self.thread.join()
