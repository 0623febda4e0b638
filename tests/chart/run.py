"""Installs, updates and scales deploy/helm and deploy/kubernetes, with real members.

`.ci/chart` calls this in namespaces of its own: run.py SCRATCH [TEST...]
"""

import string
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kubernetes import GATEWAY, Node, Pod, api, until

CHART = "deploy/helm"
MIN_READY_S = 2
# Longer than files/hold.sh keeps a pod that the quorum does not need.
HOLD_S = 9
QUICK = f"--set=minReadySeconds={MIN_READY_S}"
TAKE_OVER = f"--values={CHART}/ci/bitnami-values.yaml"
SAME_NAME = "--set=fullnameOverride=store-etcd"


class Namespace:
    """That of one test. `name` is its StatefulSet's."""

    def __init__(self, node: Node, namespace: str) -> None:
        self.node, self.namespace, self.name = node, namespace, "store-raft-node"
        self.login: list[str] = []
        self.kubectl(f"create namespace {namespace}")

    def run(self, command: str, text: str = "", succeeds: bool = True) -> str:
        words = [*command.split(), f"--namespace={self.namespace}"]
        done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
        assert (done.returncode == 0) == succeeds, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout if succeeds else done.stderr

    def kubectl(self, command: str, text: str = "") -> str:
        return self.run(f"kubectl {command}", text)

    def helm(self, command: str, *flags: str, succeeds: bool = True) -> str:
        return self.run(" ".join(["helm", command, "store", CHART, QUICK, *flags]), "", succeeds)

    def pods(self) -> list[Pod]:
        return self.node.neighbours(self.namespace)

    def key(self, ordinal: int) -> tuple[str, str]:
        return (self.namespace, f"{self.name}-{ordinal}")

    def history(self) -> list[Pod]:
        return [pod for pod in self.node.history if pod.key[0] == self.namespace]

    def logs(self, name: str, text: str) -> None:
        """Waits until a pod whose name begins so has logged `text`."""

        def has_logged() -> bool:
            pods = [pod for pod in self.history() if pod.key[1].startswith(name)]
            return any(text in pod.log.read_text() for pod in pods)

        until(f"{name} logs {text}", has_logged)

    def settle(self, replicas: int) -> None:
        """Waits until there are so many pods, all ready and up to date."""
        path = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}"

        def is_settled() -> bool:
            found = api("GET", path)
            status, pods = found["status"], self.pods()
            revisions = {pod.meta["labels"]["controller-revision-hash"] for pod in pods}
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and revisions <= {status["updateRevision"]}
                and [pod.is_ready and not pod.is_deleted for pod in pods] == [True] * replicas
            )

        until(f"{replicas} ready pods", is_settled)

    def etcdctl(self, command: str, text: str = "", repeated: str = "") -> str:
        """Retries until the command succeeds.

        An attempt can take effect and still fail, as when its member stops. `repeated` is the
        error that the next attempt then gets.
        """

        def attempt() -> list[str]:
            ready = until("a ready pod", lambda: [pod for pod in self.pods() if pod.is_ready])
            endpoints = ",".join(f"{pod.ip}:2379" for pod in ready)
            flags = [f"--endpoints={endpoints}", "--dial-timeout=30s", "--command-timeout=30s"]
            words = ["etcdctl", *flags, *self.login, *command.split()]
            done = subprocess.run(words, input=text, capture_output=True, text=True, check=False)
            is_done = done.returncode == 0 or (repeated and repeated in done.stderr)
            return [done.stdout.strip()] if is_done else []

        return until(command, attempt)[0]

    def has(self, members: int) -> None:
        """Waits for so many voters, and checks that they have the key."""
        self.settle(members)
        roles = [line.split(", ")[-1] for line in self.etcdctl("member list").splitlines()]
        assert roles == ["false"] * members, roles
        assert self.etcdctl("get key --print-value-only") == "value"

    def outsider(self) -> str:
        """The log of a node without a secret that has tried to join."""
        log = self.node.scratch / f"{self.namespace}-outsider.log"
        settings = {
            "RAFT_NODE_ID": "99",
            "RAFT_JOIN": f"{self.pods()[0].ip}:5001",
            "RAFT_PEER_ADVERTISE": f"{GATEWAY}:5001",
            "RAFT_PEER_LISTEN": f"{GATEWAY}:5001",
            "RAFT_CLIENT_LISTEN": f"{GATEWAY}:2379",
            "RAFT_DATA_DIR": str(log.with_suffix("")),
        }
        program = self.node.programs / "raft-node"
        with subprocess.Popen(program, env=settings, stderr=log.open("w")) as process:
            until("an answer", lambda: any(end in log.read_text() for end in ["secret", "joined"]))
            process.kill()
        return log.read_text()

    def check_stops(self, pods: list[Pod]) -> None:
        for pod in pods:
            ages = pod.ages_at_stop
            # A process's start time is rounded to seconds.
            assert len(ages) == 2 and min(ages) > MIN_READY_S - 1, f"{pod.key} left {ages}"

    def run_bitnami(self, replicas: int, removed: int | None = None) -> None:
        """Leaves the claims of Bitnami's chart, with a key and authentication."""
        self.name = "store-etcd"
        domain = f"store-etcd-headless.{self.namespace}.svc.cluster.local"
        names = [self.key(ordinal)[1] for ordinal in range(replicas)]
        members = ",".join(f"{name}=http://{name}.{domain}:2380" for name in names)
        template = string.Template(Path(__file__).with_name("bitnami.yaml").read_text())
        manifest = template.substitute(replicas=replicas, domain=domain, members=members)
        self.kubectl("create -f -", manifest)
        self.settle(replicas)
        if removed is not None:
            listed = self.etcdctl("member list").splitlines()
            [line] = [line for line in listed if f" {names[removed]}," in line]
            self.etcdctl(f"member remove {line.split(',')[0]}", repeated="member not found")
        self.etcdctl("put key value")
        self.etcdctl("user add root:old", repeated="user name already exists")
        self.etcdctl("user grant-role root root")
        self.etcdctl("auth enable", repeated="user name is empty")
        self.login = ["--user=root:old"]
        self.kubectl("create secret generic store-root --from-literal=etcd-root-password=old")
        self.remove(manifest)

    def remove(self, manifest: str) -> None:
        self.kubectl("delete -f -", manifest)
        until("no pods", lambda: not self.pods())


def update_keeps_the_quorum(space: Namespace) -> None:
    space.helm("install", "--set=auth.rootPassword=first")
    space.login = ["--user=root:first"]
    space.settle(3)
    space.etcdctl("put key value")
    assert "no secret" in space.outsider()

    # The new password makes old and new pods differ in the secret of the peer port.
    change = "user passwd root --interactive=false"
    space.etcdctl(change, "second\n", repeated="authentication failed")
    space.login = ["--user=root:second"]
    before = space.pods()
    space.node.broken.add(space.key(1))
    until("pod 1 is down", lambda: not space.node.pods[space.key(1)].since)
    space.helm("upgrade", "--set=auth.rootPassword=second,podLabels.change=first")
    space.logs(space.key(3)[1], "this pod stays for the quorum")
    time.sleep(HOLD_S)
    space.etcdctl("put during update")
    assert all(pod.ages_at_stop is None for pod in before)
    space.node.broken.remove(space.key(1))
    space.has(3)
    space.check_stops(before)


def all_pods_stop_and_start(space: Namespace) -> None:
    space.helm("install")
    space.settle(3)
    space.etcdctl("put key value")
    space.kubectl(f"scale statefulset {space.name} --replicas=0")
    space.settle(0)

    # Pods 2 and 3 serve although pod 1 does not return.
    space.node.broken.add(space.key(1))
    space.kubectl(f"scale statefulset {space.name} --replicas=3")
    assert space.etcdctl("get key --print-value-only") == "value"
    space.node.broken.remove(space.key(1))
    space.has(3)


def members_are_removed_only_on_request(space: Namespace) -> None:
    space.helm("install")
    space.settle(3)
    space.etcdctl("put key value")
    first = set(space.pods())
    space.helm("upgrade", "--set=replicas=5")
    space.has(5)
    # A claim with Bitnami's number stops no release that runs already.
    claim = space.kubectl(f"get pvc data-{space.name}-1 --output=json")
    space.kubectl("create -f -", claim.replace(f"{space.name}-1", f"{space.name}-0"))
    space.helm("upgrade")
    space.has(5)

    job = space.helm("template", "--show-only=templates/shrink.yaml")
    space.kubectl("create -f -", job)
    space.logs(f"{space.name}-shrink", "set replicas to 5 to keep it")
    space.has(5)
    space.helm("upgrade", "--set=replicas=4")
    space.has(4)
    space.run("helm rollback store 1")
    space.has(3)
    assert set(space.pods()) == first


def bitnami_volumes_are_taken_over(space: Namespace) -> None:
    space.run_bitnami(3)
    assert "set bitnami.enabled" in space.helm("install", SAME_NAME, succeeds=False)

    rendered = space.helm("template", SAME_NAME, "--no-hooks")
    space.kubectl("create -f -", rendered)
    for ordinal in (1, 2):
        space.logs(space.key(ordinal)[1], "has the data of Bitnami's chart")
    assert not any(pod.is_ready for pod in space.pods())
    space.remove(rendered)

    space.helm("install", TAKE_OVER)
    space.has(3)
    assert "set bitnami.enabled" in space.helm("upgrade", SAME_NAME, succeeds=False)
    space.etcdctl("put later write")

    space.kubectl("delete pvc data-store-etcd-0")
    space.kubectl("delete pod store-etcd-0")
    space.has(3)
    for replicas in (2, 3):
        space.helm("upgrade", TAKE_OVER, f"--set=replicas={replicas}")
        space.has(replicas)
    assert space.etcdctl("get later --print-value-only") == "write"


def single_bitnami_volume_is_taken_over(space: Namespace) -> None:
    space.run_bitnami(1)
    one = "--set=replicas=1"
    assert "set bitnami.enabled" in space.helm("install", SAME_NAME, one, succeeds=False)

    space.helm("install", TAKE_OVER, one, "--set=fullnameOverride=misspelt")
    space.logs("misspelt-0", "has no data of etcd")
    space.run("helm uninstall store")
    until("no pods", lambda: not space.pods())

    space.helm("install", TAKE_OVER, one, "--set=podSecurityContext.runAsUser=65532")
    space.logs("store-etcd-0", "set podSecurityContext.runAsUser to 1001")
    space.helm("upgrade", TAKE_OVER, one)
    space.has(1)


def member_that_bitnami_removed_returns(space: Namespace) -> None:
    space.run_bitnami(3, removed=2)
    space.helm("install", TAKE_OVER)
    assert space.etcdctl("get key --print-value-only") == "value"
    space.kubectl("delete pod store-etcd-2")
    space.has(3)


def manifests_update_one_pod_at_a_time(space: Namespace) -> None:
    space.name = "raft-node"
    manifest = space.kubectl("kustomize deploy/kubernetes/base")
    manifest = manifest.replace("minReadySeconds: 40", f"minReadySeconds: {MIN_READY_S}")
    strategy = "  updateStrategy:\n    rollingUpdate: null\n    type: OnDelete\n"
    assert strategy in manifest
    space.kubectl("apply -f -", manifest.replace(strategy, ""))
    space.kubectl("apply -f -", manifest)
    space.settle(3)
    space.etcdctl("put key value")

    # Pod 3 is up to date and down, so replacing another would take the quorum.
    space.kubectl("set env statefulset raft-node RAFT_LOG=debug,raft_node=info")
    others = [space.node.pods[space.key(ordinal)] for ordinal in (1, 2)]
    space.node.broken.add(space.key(3))
    command = ["deploy/kubernetes/update", f"--namespace={space.namespace}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as update:
        try:
            until("a new pod 3", lambda: len(space.history()) == 4)
            time.sleep(2 * MIN_READY_S)
            assert not any(pod.is_deleted for pod in others)
            space.node.broken.remove(space.key(3))
            until("the update ends", lambda: update.poll() is not None)
        finally:
            update.kill()
    assert update.returncode == 0
    space.has(3)
    space.check_stops(others)


TESTS = [
    bitnami_volumes_are_taken_over,
    update_keeps_the_quorum,
    members_are_removed_only_on_request,
    all_pods_stop_and_start,
    single_bitnami_volume_is_taken_over,
    member_that_bitnami_removed_returns,
    manifests_update_one_pod_at_a_time,
]


def passes(node: Node, test: Callable[[Namespace], None]) -> bool:
    began = time.monotonic()
    space = Namespace(node, test.__name__.replace("_", "-"))
    try:
        test(space)
    except AssertionError:
        logs = [[str(pod.key), *pod.log.read_text().splitlines()[-8:]] for pod in space.history()]
        print(*map("\n".join, logs), traceback.format_exc(), f"FAILED {test.__name__}", sep="\n")
        return False
    finally:
        node.broken.update(pod.key for pod in space.pods())
    print(f"    {test.__name__}: {time.monotonic() - began:.0f} s", flush=True)
    return True


def main() -> None:
    scratch, names = Path(sys.argv[1]), sys.argv[2:]
    tests = [test for test in TESTS if not names or test.__name__ in names]
    assert len(tests) >= len(names), f"not all are tests: {names}"
    node = Node(scratch, scratch / "programs")
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda test: passes(node, test), tests))
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
