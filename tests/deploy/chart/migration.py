"""The migration from Bitnami's chart, and the revert, with the commands that users get."""

import json
import re
import shlex
from pathlib import Path

import pages
from namespace import CHART, MIN_READY_S, PATIENT, Namespace, run, until
from steps import SCRATCH, assert_commands_work, parent_chart, under_load

WRONG_IMAGE = "raft-node:misspelt"


def printed_commands(message: str) -> list[str]:
    return re.findall(r"^ +(kubectl .*)$", message, re.MULTILINE)


class Migration:
    """A release with real etcd, which stands for one with Bitnami's chart, and its next chart."""

    def __init__(self, space: Namespace, replicas: int, **labels: str) -> None:
        self.space, self.replicas = space, replicas
        self.folder = SCRATCH / f"{space.namespace}-migration"
        old = self.folder / "old"
        (old / "templates").mkdir(parents=True)
        (old / "Chart.yaml").write_text("{apiVersion: v2, name: etcd, version: 1.0.0}")
        labels = {"name": "etcd", "instance": "store", **labels}
        selector = json.dumps({f"app.kubernetes.io/{key}": value for key, value in labels.items()})
        (old / "templates/etcd.yaml").write_text(space.bitnami_manifest(replicas, selector))
        space.release(f"install store {old}")
        space.begin(replicas)
        self.chart = parent_chart(space, "inference")
        self.values = {
            "raftNodeImage": "raft-node:etcd",
            "replicaCount": replicas,
            "persistence": {"size": "8Gi"},
            "minReadySeconds": MIN_READY_S,
            "env": PATIENT,
        }
        (self.folder / "kubeconfig").write_text(run("kubectl config view --raw"))
        self.type(f"kubectl config set-context --current --namespace={space.namespace}")

    def type(self, line: str, succeeds: bool = True) -> str:
        """Runs a line in a shell in the namespace. The line may have the README's placeholders."""
        (self.folder / "values.yaml").write_text(json.dumps({"etcd": self.values}))
        words = {"RELEASE": "store", "CHART": self.chart, "VALUES": "values.yaml"}
        command = line
        for word, value in {**words, "NAME": self.space.name, "REVISION": "1"}.items():
            command = re.sub(rf"\b{word}\b", value, command)
        shell = f"env --chdir={self.folder} KUBECONFIG=kubeconfig sh -c {shlex.quote(command)}"
        output = run(shell, succeeds=succeeds)
        pages.record(line)
        return output

    def readme(self, heading: str) -> list[str]:
        """The commands in a section of the README."""
        section = Path(CHART, "README.md").read_text().split(f"# {heading}\n")[1].split("\n#")[0]
        return [command for block in pages.blocks(section) for command in block]

    def upgrade(self, succeeds: bool = True) -> str:
        return self.type("helm upgrade RELEASE CHART --values VALUES", succeeds)

    def assert_refused(self, cause: str) -> None:
        refusal = self.upgrade(succeeds=False)
        assert cause in refusal and "delete statefulset" not in refusal, refusal
        self.space.etcdctl("put after refusal")

    def assert_check_fails(self, cause: str) -> None:
        """etcd also keeps serving for a user who goes on regardless."""
        pods = self.space.uids()
        check, stop = printed_commands(self.upgrade(succeeds=False))
        report = self.type(check, succeeds=False)
        assert cause in report, report
        self.type(stop, succeeds=False)
        self.space.etcdctl("put after check")
        assert self.space.uids() == pods

    def stop_etcd(self) -> None:
        refusal = self.upgrade(succeeds=False)
        for command in printed_commands(refusal):
            self.type(command)
        assert not self.space.pods(), refusal

    def finish(self) -> None:
        self.stop_etcd()
        self.upgrade()
        self.assert_runs("raft-node")

    def assert_runs(self, program: str) -> None:
        self.space.has(self.replicas)
        assert self.space.pods()[0]["spec"]["containers"][0]["name"] == program

    def revert(self, verdict: str) -> None:
        output = "\n".join(self.type(line) for line in self.readme("Revert to etcd"))
        assert output.count(f"Verdict: {verdict}") == self.replicas, output
        self.assert_runs("etcd")

    def store_member_ids(self) -> None:
        for name, member in self.space.members().items():
            (self.space.volume(int(name[-1])) / "data/member_id").write_text(f"{member}\n")

    def restart_pod(self) -> None:
        self.space.kubectl(f"delete pod {self.space.name}-1")
        self.assert_runs("etcd")


def migration_waits_for_a_broken_pod_and_a_missing_voter(space: Namespace) -> None:
    migration = Migration(space, 3)
    with under_load(space):
        added = space.etcdctl("member add absent --peer-urls=http://absent.invalid:2380").split()[1]
        migration.assert_check_fails(f"etcdctl member remove {added}")
        space.etcdctl(f"member remove {added}", repeated="member not found")

        space.kubectl("delete pvc data-store-etcd-2 --wait=false")
        space.kubectl("delete pod store-etcd-2")
        space.logs(2, "has already been bootstrapped")
        migration.assert_refused("store-etcd-2 is not ready")
        space.etcdctl(f"member remove {space.members()['store-etcd-2']}", repeated="not found")
        space.run_only(0, 1)
        space.kubectl("delete pvc data-store-etcd-2")
        space.settle(2)
        migration.finish()


def migration_waits_for_the_image_and_the_quota(space: Namespace) -> None:
    migration = Migration(space, 3)
    with under_load(space):
        migration.values["raftNodeImage"] = WRONG_IMAGE
        migration.assert_check_fails("ErrImagePull")
        migration.values["raftNodeImage"] = "raft-node:etcd"
        space.kubectl("delete pod --selector=raft-node/check")

        # Room for etcd's pods, and for one more of their size.
        space.kubectl("create quota team --hard=limits.memory=1536Mi,services=3,secrets=2")
        until("the quota counts", lambda: space.get("quota team")["status"].get("used"))
        migration.assert_refused("demands limits.memory")
        migration.values["resourcesPreset"] = "small"
        migration.assert_refused("limits.memory by 768Mi")
        migration.values["resourcesPreset"] = "micro"
        migration.assert_refused("services by 1")
        migration.assert_refused("secrets by 1")
        space.kubectl("patch quota team --patch='spec: {hard: {services: 4, secrets: 3}}'")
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
        ({"nameOverride": "other"}, "would begin an empty cluster"),
        ({"clusterDomain": "other.local"}, "Keep clusterDomain"),
        ({"backup": {"enabled": True}}, "backup.volume"),
        ({"serviceMonitor": {"enabled": True}}, "operator is not installed"),
    ]:
        migration.values = fitting | values
        migration.assert_refused(cause)
    for values, cause in [
        ({"resourcesPreset": "nano"}, "the quota is"),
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
    migration.assert_check_fails("ErrImagePull")
    space.kubectl("annotate statefulset store-etcd helm.sh/resource-policy=keep")
    migration.type("helm upgrade RELEASE CHART --set etcd.nameOverride=other --dry-run=server")
    sidecar = {"name": "more", "image": "docker.io/local/pause:1"}
    sidecar["volumeMounts"] = [{"name": "empty-dir", "mountPath": "/tmp"}]
    # The plain image has no `true`.
    plain = {"name": "first", "image": "raft-node:latest", "imagePullPolicy": "Never", "args": ["-V"]}
    migration.values = fitting | {
        "resourcesPreset": "micro",
        "volumePermissions": {"enabled": True},
        "sidecars": [sidecar],
        "initContainers": [plain],
        "serviceAccount": {"create": True},
        "auth": {"rootPassword": "new"},
        "backup": {"enabled": True, "volume": {"emptyDir": {}}},
    }
    migration.finish()


def revert_works_from_each_step(space: Namespace) -> None:
    migration = Migration(space, 3)
    migration.store_member_ids()
    with under_load(space):
        migration.stop_etcd()
        migration.revert("nothing to revert")

        migration.stop_etcd()
        # One pod waits for the others.
        migration.values["replicaCount"] = 1
        migration.upgrade()
        space.logs(0, "not ready")
        migration.values["replicaCount"] = 3
        migration.revert("nothing to revert")

        migration.stop_etcd()
        migration.values["raftNodeImage"] = WRONG_IMAGE
        migration.upgrade()
        until("three failed pulls", lambda: space.kubectl("get pods").count("ImagePull") == 3)
        migration.values["raftNodeImage"] = "raft-node:etcd"
        migration.upgrade()
        migration.assert_runs("raft-node")
        space.etcdctl("put after migration")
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
    hook = {"preStop": {"exec": {"command": ["true"]}}}
    container = {"name": "etcd", "lifecycle": hook, "readinessProbe": None}
    retention = {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}
    patch = {"spec": {"template": {"spec": {"containers": [container]}}, **retention}}
    space.kubectl(f"patch statefulset store-etcd --patch='{json.dumps(patch)}'")
    space.has(2)
    fitting = migration.values
    with under_load(space):
        migration.values = fitting | {"replicaCount": 1}
        migration.assert_refused("replicaCount=2")
        migration.values = fitting | {"podAntiAffinityPreset": "hard"}
        migration.assert_refused("share a node")
        migration.values = fitting
        keep_claims, _, _, check, stop = printed_commands(migration.upgrade(succeeds=False))
        migration.type(check)
        assert "would lose members or claims" in migration.type(stop, succeeds=False)
        migration.type(keep_claims)
        assert "would lose members or claims" in migration.type(stop, succeeds=False)
        migration.finish()


def migration_needs_no_running_etcd(space: Namespace) -> None:
    migration = Migration(space, 1)
    space.kubectl(f"set image statefulset/store-etcd etcd={WRONG_IMAGE}")
    until("a failed pull", lambda: "ImagePull" in space.kubectl("get pods"))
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
    apply = "helm template RELEASE CHART --values VALUES --skip-tests | kubectl apply -f -"
    [check] = migration.readme("From Bitnami's chart")
    with under_load(space):
        assert "Forbidden" in migration.type(f"{apply} --dry-run=server", succeeds=False)
        migration.values["auth"] = {"rbac": {"create": True}}
        assert "generated password" in migration.type(check, succeeds=False)
        space.kubectl("create secret generic store-etcd --from-literal=etcd-root-password=old")
        migration.values["auth"]["rbac"]["rootPassword"] = "new"
        assert "replace the password" in migration.type(check, succeeds=False)
        migration.values["auth"]["rbac"]["rootPassword"] = "old"
        for command in printed_commands(migration.type(check, succeeds=False)):
            migration.type(command)
        migration.type(apply)
        migration.assert_runs("raft-node")


def only_a_rendered_password_is_immutable(space: Namespace) -> None:
    values = "--set=raftNodeImage=raft-node:etcd"
    assert "immutable" not in space.helm("install", values, "--dry-run=server")
    for is_first in (True, False):
        secret = space.helm("template", values, "--show-only=templates/secret.yaml")
        space.kubectl("apply -f -", secret, succeeds=is_first)


def preset_that_chart_0_4_ignored_sets_no_limit(space: Namespace) -> None:
    def has_limit(preset: str) -> bool:
        values = f"--set=raftNodeImage=raft-node:etcd,resourcesPreset={preset},replicaCount=2"
        self_signed = "--set=auth.peer.secureTransport=true,auth.peer.useAutoTLS=true"
        space.release(f"upgrade --install store {CHART} {values} {self_signed} --force-conflicts")
        pod = space.get("statefulset store-etcd")["spec"]["template"]["spec"]
        return "limits" in pod["containers"][0]["resources"]

    space.name = "store-etcd"
    assert not has_limit("none")
    space.settle(2)
    space.kubectl("label statefulset store-etcd --overwrite app.kubernetes.io/version=0.4.0")
    assert [has_limit(preset) for preset in ("micro", "micro", "nano")] == [False, False, True]


TESTS = [
    revert_works_from_each_step,
    migration_waits_for_the_image_and_the_quota,
    migration_keeps_tls_and_logins,
    migration_waits_for_a_broken_pod_and_a_missing_voter,
    migration_checks_settings_policies_and_size,
    migration_first_removes_what_loses_members,
    migration_needs_no_running_etcd,
    migration_works_by_rendering_alone,
    only_a_rendered_password_is_immutable,
    preset_that_chart_0_4_ignored_sets_no_limit,
]
