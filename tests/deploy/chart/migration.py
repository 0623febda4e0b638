"""The migration from Bitnami's chart, and the revert, with the commands that users get."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pages
from namespace import (
    CHART,
    MIN_READY_S,
    PATIENT,
    TIMEOUT_S,
    Json,
    Namespace,
    is_ready,
    run,
    until,
)
from steps import SCRATCH, assert_commands_work, parent_chart, under_load

WRONG_IMAGE = "raft-node:misspelt"
README = Path(CHART, "README.md").read_text()


def readme_blocks(heading: str) -> list[list[str]]:
    """The commands in a section of the README."""
    return pages.blocks(README.split(f"# {heading}\n")[1].split("\n#")[0])


[RENDER], CHECK, [STOP], [UPGRADE, AWAIT_PODS] = readme_blocks("From Bitnami's chart")
REVERT, ROLL_BACK = readme_blocks("Revert to etcd")


class Operator:
    """Types the README's commands for the release `store`, with `chart` and `values`."""

    def __init__(self, space: Namespace, chart: str, values: Json) -> None:
        self.space, self.chart, self.values = space, chart, values
        self.folder = SCRATCH / f"{space.namespace}-operator"
        self.folder.mkdir()
        (self.folder / "kubeconfig").write_text(run("kubectl config view --raw"))
        self.type(f"kubectl config set-context --current --namespace={space.namespace}")

    def type(self, line: str, succeeds: bool = True) -> str:
        """Runs a line in a shell in the namespace. The line may have the README's placeholders."""
        is_parent = Path(self.chart, "charts").exists()
        values = {"etcd": self.values} if is_parent else self.values
        (self.folder / "values.yaml").write_text(json.dumps(values))
        command = line if is_parent else line.replace("--set etcd.", "--set ")
        words = {"RELEASE": "store", "CHART": self.chart, "VALUES": "values.yaml"}
        for word, value in {**words, "NAME": self.space.name, "REVISION": "1"}.items():
            command = re.sub(rf"\b{word}\b", value, command)
        # `kubectl rollout status` has no timeout of its own.
        shell = f"env --chdir={self.folder} KUBECONFIG=kubeconfig timeout {TIMEOUT_S} sh -c"
        output = run(f"{shell} {shlex.quote(command)}", succeeds=succeeds)
        pages.record(line)
        return output

    def assert_stop_refuses(self) -> None:
        pods = self.space.uids()
        self.type(STOP, succeeds=False)
        self.space.etcdctl("put after refusal")
        assert self.space.uids() == pods

    def assert_refused(self, cause: str) -> str:
        """The rendering fails, and leaves no file to run."""
        refusal = self.type(RENDER, succeeds=False)
        assert cause in refusal and not (self.folder / "check.yaml").read_text(), refusal
        return refusal

    def assert_check_fails(self, cause: str) -> None:
        """The old pods also keep serving for a user who goes on regardless."""
        clear, create, _wait, logs = CHECK
        self.type(RENDER)
        self.type(clear)
        if cause not in self.type(f"{create} || true"):
            signs = f"{logs}; kubectl get pod --selector=raft-node/check=NAME"
            until(cause, lambda: cause in self.type(signs))
        self.assert_stop_refuses()

    def check(self) -> str:
        self.type(RENDER)
        return "\n".join(self.type(line) for line in CHECK)

    def stop(self) -> None:
        self.check()
        self.type(STOP)
        assert not self.space.pods()

    def upgrade(self, succeeds: bool = True) -> str:
        return self.type(UPGRADE, succeeds)

    def start(self) -> None:
        self.upgrade()
        self.type(AWAIT_PODS)
        assert all(map(is_ready, self.space.pods().values()))


class Migration(Operator):
    """A release with real etcd, which stands for one with Bitnami's chart, and its next chart."""

    def __init__(self, space: Namespace, replicas: int, **labels: str) -> None:
        self.replicas = replicas
        old = SCRATCH / f"{space.namespace}-old"
        (old / "templates").mkdir(parents=True)
        (old / "Chart.yaml").write_text("{apiVersion: v2, name: etcd, version: 1.0.0}")
        labels = {"name": "etcd", "instance": "store", **labels}
        selector = json.dumps({f"app.kubernetes.io/{key}": value for key, value in labels.items()})
        (old / "templates/etcd.yaml").write_text(space.bitnami_manifest(replicas, selector))
        space.release(f"install store {old}")
        space.begin(replicas)
        values = {
            "raftNodeImage": "raft-node:etcd",
            "replicaCount": replicas,
            "persistence": {"size": "8Gi"},
            "resources": {"requests": {"cpu": "20m"}},
            "minReadySeconds": MIN_READY_S,
            "env": PATIENT,
        }
        super().__init__(space, parent_chart(space, "inference"), values)

    def finish(self) -> None:
        self.stop()
        self.start()
        self.assert_runs("raft-node")

    def assert_runs(self, program: str) -> None:
        self.space.has(self.replicas)
        assert self.space.pods()[0]["spec"]["containers"][0]["name"] == program

    def revert(self, verdict: str) -> None:
        output = "\n".join(self.type(line) for line in REVERT + ROLL_BACK)
        assert output.count(f"Verdict: {verdict}") == self.replicas, output
        self.assert_runs("etcd")

    def assert_revert_refused(self, cause: str) -> None:
        pods = self.space.uids()
        refusal = self.type(REVERT[0], succeeds=False)
        assert cause in refusal and self.space.uids() == pods, refusal
        self.space.etcdctl("put after refusal")

    def remove_member(self, ordinal: int) -> None:
        member = self.space.members()[f"store-etcd-{ordinal}"]
        self.space.etcdctl(f"member remove {member}", repeated="not found")

    def keep_down(self, ordinal: int) -> None:
        """Takes away the pod's image, so that etcd cannot start on the volume again."""
        self.space.kubectl(f"set image pod/store-etcd-{ordinal} etcd={WRONG_IMAGE}")
        until("a failed pull", lambda: "ImagePull" in self.space.kubectl("get pods"))

    def await_ready(self, *ordinals: int) -> None:
        def ready() -> set[int]:
            return {ordinal for ordinal, pod in self.space.pods().items() if is_ready(pod)}

        until(f"only {ordinals} are ready", lambda: ready() == set(ordinals))

    def add_hook(self, **spec: Json) -> None:
        container = {"name": "etcd", "lifecycle": {"preStop": {"exec": {"command": ["true"]}}}}
        patch = {"spec": {"template": {"spec": {"containers": [container]}}, **spec}}
        self.space.kubectl(f"patch statefulset store-etcd --patch='{json.dumps(patch)}'")
        self.space.has(self.replicas)

    def store_member_ids(self) -> None:
        for name, member in self.space.members().items():
            (self.space.volume(int(name[-1])) / "data/member_id").write_text(f"{member}\n")

    def restart_pod(self) -> None:
        self.space.kubectl(f"delete pod {self.space.name}-1")
        self.assert_runs("etcd")


def migration_waits_for_a_broken_pod_and_a_missing_voter(space: Namespace) -> None:
    migration = Migration(space, 3)
    with under_load(space):
        assert "cannot be updated in place" in migration.upgrade(succeeds=False)
        migration.assert_stop_refuses()
        added = space.etcdctl("member add absent --peer-urls=http://absent.invalid:2380").split()[1]
        migration.assert_check_fails(f"the voter {added}")
        space.etcdctl(f"member remove {added}", repeated="member not found")
        migration.check()

        shutil.rmtree(space.volume(2) / "data")
        space.kubectl("delete pod store-etcd-2")
        space.logs(2, "has already been bootstrapped")
        # The check has passed, but with a voter that was still whole.
        migration.assert_stop_refuses()
        migration.assert_check_fails("has no ready pod")
        # Once the others have forgotten the member, its next start would write a log.
        migration.keep_down(2)
        migration.remove_member(2)
        assert "delete this claim" in migration.check()
        migration.type(STOP)
        migration.upgrade()
        # etcd's failed start has left a database without a log, which no member may take for empty.
        space.logs(2, "but no log")
        migration.await_ready(0, 1)
        space.kubectl("delete pvc data-store-etcd-2 --wait=false")
        space.kubectl("delete pod store-etcd-2")
        migration.type(AWAIT_PODS)
        migration.assert_runs("raft-node")


def migration_repairs_removed_members(space: Namespace) -> None:
    """Pod 0 keeps its removed member's data, and pod 1 loses them, as under Bitnami's image."""
    migration = Migration(space, 3)
    migration.add_hook()
    migration.remove_member(0)
    migration.await_ready(1, 2)
    migration.remove_member(1)
    migration.await_ready(2)
    # This etcd has no script that keeps an empty pod from forming a cluster.
    migration.keep_down(1)
    shutil.rmtree(space.volume(1) / "data")
    with under_load(space):
        assert migration.check().count("does not need this volume") == 2
        migration.finish()


def migration_without_a_ready_pod_takes_the_named_members(space: Namespace) -> None:
    migration = Migration(space, 2)
    migration.remove_member(0)
    migration.await_ready(1)
    space.stop_all()
    clear, create, _wait, logs = CHECK
    for claims, cause in [(None, "store-etcd-0 is not a member"), ([0], "would not start")]:
        migration.values["preflightClaims"] = claims
        for line in (RENDER, clear, create):
            migration.type(line)
        until(cause, lambda cause=cause: cause in migration.type(f"{logs} || true"))
        migration.type(STOP, succeeds=False)
    migration.values["preflightClaims"] = [2]
    migration.assert_refused("does not have")
    migration.values["preflightClaims"] = [1]
    migration.finish()


def migration_waits_for_the_image_and_the_quota(space: Namespace) -> None:
    migration = Migration(space, 3)
    with under_load(space):
        migration.check()
        migration.values["raftNodeImage"] = WRONG_IMAGE
        # The check has passed, but with another image.
        migration.assert_stop_refuses()
        migration.assert_check_fails("ImagePull")
        migration.values["raftNodeImage"] = "raft-node:etcd"
        migration.type(CHECK[0])

        # Room for etcd's pods, and for three more of their size.
        space.kubectl("create quota team --hard=limits.memory=2304Mi,services=3,secrets=2")
        until("the quota counts", lambda: space.get("quota team")["status"].get("used"))
        assert "secrets by 1" in migration.assert_refused("services by 1")
        space.kubectl("patch quota team --patch='spec: {hard: {services: 4, secrets: 1k}}'")
        migration.assert_check_fails("must specify limits.memory")
        migration.values["resources"]["limits"] = {"memory": "1Gi"}
        migration.assert_check_fails("exceeded quota")
        migration.values["resources"]["limits"] = {"memory": "384Mi"}
        migration.type(CHECK[0])
        used = "quota team --for=jsonpath='{.status.used.limits\\.memory}'=1152Mi"
        space.kubectl(f"wait {used} --timeout=5m")
        migration.finish()


def migration_checks_settings_policies_and_size(space: Namespace) -> None:
    migration = Migration(space, 1)
    fitting = migration.values
    for number in range(52):
        space.etcdctl(f"put large/{number}", "x" * 1_000_000)
    labels = "app.kubernetes.io/name=etcd app.kubernetes.io/instance=store"
    space.kubectl("create serviceaccount own")
    space.kubectl("create secret generic own --from-literal=etcd-root-password=a")
    space.kubectl(f"label serviceaccount/own secret/own {labels}")
    for name in ("deny", "store-etcd"):
        policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"}
        policy |= {"metadata": {"name": name}, "spec": {"policyTypes": ["Egress"]}}
        space.kubectl("create -f -", json.dumps(policy))
    migration.assert_refused("allowExternalEgress")
    fitting["networkPolicy"] = {"allowExternalEgress": True}
    for values, cause in [
        ({"persistence": {"enabled": False}}, "persistence.enabled=true"),
        ({"serviceAccount": {"name": "own"}}, "serviceAccount.create=true"),
        ({"auth": {"existingSecret": "own"}}, "would delete the Secret own"),
        ({"tls": {"peer": {"issuerRef": {"name": "ca"}}}}, "does not exist"),
        ({"nameOverride": "other"}, "keep nameOverride"),
        ({"clusterDomain": "other.local"}, "Keep clusterDomain"),
        ({"backup": {"enabled": True}}, "backup.volume"),
        ({"serviceMonitor": {"enabled": True}}, "ServiceMonitor"),
    ]:
        migration.values = fitting | values
        migration.assert_refused(cause)
    migration.values = fitting | {"nameOverride": "other"}
    assert "would begin an empty cluster" in migration.upgrade(succeeds=False)
    for values, cause in [
        ({"resources": {}, "resourcesPreset": "nano"}, "would not start"),
        ({"env": {"RAFT_MAX_TXN_OPS": "it's `many`"}}, "it's `many`"),
        ({"podSecurityContext": {"runAsUser": 7, "fsGroup": 7}}, "runAsUser to 1001"),
        ({"volumePermissions": {"enabled": True}}, "PodSecurity"),
        ({"sidecars": [{"name": "unconfined", "image": "raft-node:etcd"}]}, "PodSecurity"),
    ]:
        migration.values = fitting | values
        migration.assert_check_fails(cause)

    space.kubectl("delete networkpolicy store-etcd")
    space.kubectl(f"label namespace {space.namespace} pod-security.kubernetes.io/enforce-")
    migration.values = fitting | {"initContainers": [{"name": "first", "image": WRONG_IMAGE}]}
    migration.assert_check_fails("ImagePull")
    space.kubectl("annotate statefulset store-etcd helm.sh/resource-policy=keep")
    migration.type("helm upgrade RELEASE CHART --set etcd.nameOverride=other --dry-run=server")
    sidecar = {"name": "more", "image": "docker.io/local/pause:1"}
    sidecar["volumeMounts"] = [{"name": "empty-dir", "mountPath": "/tmp"}]
    plain = {"name": "first", "image": "raft-node:latest", "imagePullPolicy": "Never", "args": ["-V"]}
    migration.values = fitting | {
        "resources": {"requests": {"cpu": "20m"}, "limits": {"memory": "384Mi"}},
        "volumePermissions": {"enabled": True},
        "sidecars": [sidecar],
        "initContainers": [plain],
        "serviceAccount": {"create": True},
        "auth": {"rootPassword": "new"},
        "backup": {"enabled": True, "volume": {"emptyDir": {}}},
    }
    # The plain image has no `true`, so the operator edits the file.
    migration.type(RENDER)
    manifest = migration.folder / "check.yaml"
    manifest.write_text(manifest.read_text().replace('- "true"', "- /raft-node\n    - -V", 1))
    for line in (*CHECK, STOP):
        migration.type(line)
    migration.start()
    space.login = "--user=root:new"
    migration.assert_runs("raft-node")


def revert_works_from_each_step(space: Namespace) -> None:
    migration = Migration(space, 3)
    migration.store_member_ids()
    with under_load(space):
        migration.assert_revert_refused("nothing to revert")
        migration.stop()
        migration.revert("nothing to revert")

        migration.stop()
        # One pod waits for the others.
        migration.values["replicaCount"] = 1
        migration.upgrade()
        space.logs(0, "not ready")
        migration.values["replicaCount"] = 3
        migration.revert("nothing to revert")

        migration.stop()
        migration.values["raftNodeImage"] = WRONG_IMAGE
        migration.upgrade()
        until("three failed pulls", lambda: space.kubectl("get pods").count("ImagePull") == 3)
        migration.values["raftNodeImage"] = "raft-node:etcd"
        migration.upgrade()
        migration.assert_runs("raft-node")
        space.etcdctl("put after migration")
        running = migration.values
        for values, cause in [
            ({"raftNodeImage": WRONG_IMAGE}, "Put the members' image"),
            ({"replicaCount": 2}, "has 3 members"),
            ({"containerSecurityContext": {"allowPrivilegeEscalation": True}}, "PodSecurity"),
        ]:
            migration.values = running | values
            migration.assert_revert_refused(cause)
        migration.values = running
        find_image, pull_image = re.findall(r"`((?:helm get|kubectl debug) [^`]*)`", README)
        [image] = re.findall(r"image: (\S+)", migration.type(find_image))
        assert "etcd Version" in migration.type(pull_image.replace("IMAGE", image))
        space.release("rollback store 1", succeeds=False)
        migration.revert("reverted")
        migration.restart_pod()


def migration_keeps_tls_and_logins(space: Namespace) -> None:
    folder, service = SCRATCH / f"{space.namespace}-tls", f"{space.namespace}.svc.cluster.local"
    names = f"DNS:store-etcd,DNS:store-etcd.{service},DNS:*.store-etcd-headless.{service}"
    issue = f"enter {folder}; authority ca ca; issue ca tls root subjectAltName={names}"
    run(f"bash -efc '. deploy/tls/authority.sh; {issue}'")
    space.kubectl(f"create secret generic etcd-tls --from-file={folder}/tls")
    settings = ["ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION=true", "ETCDCTL_USER=root:old"]
    for flag, variable, file in [
        ("CERT", "CERT_FILE", "cert"), ("KEY", "KEY_FILE", "key"), ("CACERT", "TRUSTED_CA_FILE", "ca")
    ]:  # fmt: skip
        variables = [f"ETCDCTL_{flag}", f"ETCD_{variable}", f"ETCD_PEER_{variable}"]
        settings += [f"{name}=/tls/{file}.pem" for name in variables]
        space.login += f" --{flag.lower()}={folder}/tls/{file}.pem"
    space.kubectl("create configmap etcd-settings --from-env-file=/dev/stdin", "\n".join(settings))
    space.scheme, certificate = "https", space.login
    migration = Migration(space, 3)
    migration.store_member_ids()
    space.enable_authentication("old")
    space.login += certificate
    tls = {"secureTransport": True, "existingSecret": "etcd-tls", "caFilename": "ca.pem"}
    migration.values["auth"] = {"client": tls, "rbac": {"create": True, "rootPassword": "old"}}
    with under_load(space):
        migration.assert_check_fails("TLS is on between")
        migration.values["auth"]["peer"] = tls
        migration.finish()
        assert_commands_work(lambda command: space.exec(0, command))
        migration.revert("reverted")
        migration.restart_pod()


def migration_first_removes_what_loses_members(space: Namespace) -> None:
    migration = Migration(space, 2)
    migration.check()
    migration.add_hook(persistentVolumeClaimRetentionPolicy={"whenDeleted": "Delete"})
    fitting = migration.values
    with under_load(space):
        migration.assert_stop_refuses()
        migration.values = fitting | {"replicaCount": 1}
        migration.assert_refused("Keep that number")
        migration.values = fitting | {"podAntiAffinityPreset": "hard"}
        migration.assert_refused("share a node")
        migration.values = fitting
        refusal = migration.assert_refused("claims would be deleted")
        keep_claims, remove_hook = re.findall(r"Run: (kubectl .*)", refusal)
        migration.type(keep_claims)
        migration.assert_refused("removes the member")
        migration.type(remove_hook)
        space.has(2)
        migration.finish()


def migration_needs_no_running_etcd(space: Namespace) -> None:
    migration = Migration(space, 1)
    space.kubectl(f"set image statefulset/store-etcd etcd={WRONG_IMAGE}")
    until("a failed pull", lambda: "ImagePull" in space.kubectl("get pods"))
    assert "Members of" in migration.check()
    migration.values["preflightClaims"] = []
    assert "Members of" not in migration.check()
    migration.finish()
    pods = space.uids()
    space.release("rollback store 1", succeeds=False)
    migration.values["replicaCount"] = 3
    migration.upgrade()
    space.has(3)
    assert pods < space.uids()


def migration_works_by_rendering_alone(space: Namespace) -> None:
    migration = Migration(space, 1, component="etcd")
    space.kubectl("delete secret --selector=owner=helm")
    space.kubectl("annotate statefulset,service --all meta.helm.sh/release-name-")
    apply = "helm template RELEASE CHART --values VALUES --skip-tests | kubectl apply -f -"
    space.enable_authentication("old")
    with under_load(space):
        assert "Forbidden" in migration.type(f"{apply} --dry-run=server", succeeds=False)
        migration.values["auth"] = {"rbac": {"create": True}}
        migration.assert_refused("generated password")
        space.kubectl("create secret generic store-etcd --from-literal=etcd-root-password=old")
        migration.values["auth"]["rbac"]["rootPassword"] = "new"
        migration.assert_refused("replace the password")
        migration.values["auth"]["rbac"]["rootPassword"] = "old"
        migration.stop()
        migration.type(apply)
        migration.assert_runs("raft-node")


def peer_tls_is_turned_on_only_after_the_check(space: Namespace) -> None:
    folder = SCRATCH / f"{space.namespace}-tls"
    names = f"DNS:*.store-raft-node-members.{space.namespace}.svc,DNS:*.raft-node.internal"
    issue = f"authority ca ca; authority other other; issue ca tls peer subjectAltName={names}"
    run(f"bash -efc '. deploy/tls/authority.sh; enter {folder}; {issue}'")
    pair = f"--from-file=tls.crt={folder}/tls/cert.pem --from-file=tls.key={folder}/tls/key.pem"
    for name in ("ca", "other"):
        space.kubectl(f"create secret generic {name} {pair} --from-file=ca.crt={folder}/{name}.pem")
    values = {"replicas": 2, "minReadySeconds": MIN_READY_S, "env": PATIENT}
    values["resources"] = {"requests": {"cpu": "20m"}}
    operator = Operator(space, str(Path(CHART).resolve()), values)
    operator.type("helm install RELEASE CHART --values VALUES")
    space.begin(2)
    with under_load(space):
        values["tls"] = {"peer": {"existingSecret": "absent"}}
        operator.assert_refused("does not exist")
        values["tls"] = {"peer": {"existingSecret": "other"}}
        operator.assert_check_fails("would refuse each other")
        values["tls"] = {"peer": {"existingSecret": "ca"}}
        operator.stop()
        operator.start()
        space.has(2)


def pods_without_claims_stop_only_on_request(space: Namespace) -> None:
    values = {"replicas": 1, "persistence": {"enabled": False}}
    operator = Operator(space, str(Path(CHART).resolve()), values)
    operator.type("helm install RELEASE CHART --values VALUES")
    space.settle(1)
    operator.assert_refused("data would be lost")
    values["preflightClaims"] = []
    operator.stop()


def only_a_rendered_password_is_immutable(space: Namespace) -> None:
    values = "--set=raftNodeImage=raft-node:etcd"
    assert "immutable" not in space.helm("install", values, "--dry-run=server")
    for is_first in (True, False):
        secret = space.helm("template", values, "--show-only=templates/secret.yaml")
        space.kubectl("apply -f -", secret, succeeds=is_first)


def ignored_preset_sets_no_limit(space: Namespace) -> None:
    def has_limit(preset: str) -> bool:
        values = f"--set=raftNodeImage=raft-node:etcd,resourcesPreset={preset},replicaCount=2"
        self_signed = "--set=auth.peer.secureTransport=true,auth.peer.useAutoTLS=true"
        space.release(f"upgrade --install store {CHART} {values} {self_signed} --force-conflicts")
        pod = space.get("statefulset store-etcd")["spec"]["template"]["spec"]
        return "limits" in pod["containers"][0]["resources"]

    space.name = "store-etcd"
    assert not has_limit("none")
    space.settle(2)
    space.kubectl("annotate statefulset store-etcd raft-node/ignored-preset=micro")
    assert [has_limit(preset) for preset in ("micro", "micro", "nano")] == [False, False, True]


TESTS = [
    revert_works_from_each_step,
    migration_waits_for_the_image_and_the_quota,
    migration_keeps_tls_and_logins,
    migration_waits_for_a_broken_pod_and_a_missing_voter,
    migration_repairs_removed_members,
    migration_checks_settings_policies_and_size,
    migration_without_a_ready_pod_takes_the_named_members,
    peer_tls_is_turned_on_only_after_the_check,
    pods_without_claims_stop_only_on_request,
    migration_first_removes_what_loses_members,
    migration_needs_no_running_etcd,
    migration_works_by_rendering_alone,
    only_a_rendered_password_is_immutable,
    ignored_preset_sets_no_limit,
]
