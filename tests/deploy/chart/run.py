"""Installs, updates and scales deploy/helm and deploy/kubernetes, and migrates kubeadm's etcd.

Runs on the node of .ci/kubelet, in the project's folder: run.py [TEST...]
"""

import base64
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import images
import migration
import openshift
import pages
from namespace import (
    CHART,
    HOLD_S,
    MIN_READY_S,
    PATIENT,
    PROXY_PORT,
    Namespace,
    Writer,
    attempt,
    is_ready,
    run,
    until,
)
from steps import OUR_IMAGE, SCRATCH, assert_commands_work, parent_chart, under_load

README = f"{CHART}/README.md"
PLAIN_IMAGE = "--set=image.tag=latest"
BITNAMI_VALUES = f"--values={CHART}/ci/bitnami-values.yaml"
SAME_NAME = "--set=fullnameOverride=store-etcd"
PREVIOUS_COMMIT = Path(".ci/releases").read_text().split()[-1]


def previous_release(space: Namespace) -> Path:
    """Its folder deploy."""
    archive = SCRATCH / f"{space.namespace}-previous.tar"
    run(f"git -c safe.directory=* archive --output={archive} {PREVIOUS_COMMIT}:deploy")
    shutil.unpack_archive(archive, archive.with_suffix(""))
    return archive.with_suffix("")


def certificates(space: Namespace) -> Path:
    """A copy of deploy, with the certificates of the manifests for this namespace."""
    copy = SCRATCH / space.namespace
    shutil.copytree("deploy", copy, ignore=shutil.ignore_patterns("certificates"))
    script = copy / "kubernetes/tls/certificates.sh"
    names = f"DNS:{space.name}.$namespace.svc,DNS:{space.name}.$namespace.svc.cluster.local,"
    pods = f"pods=,DNS:*.{space.name}-members.$namespace.svc\n"
    script.write_text(
        script.read_text().replace("service=", f"service={names}").replace("pods=\n", pods)
    )
    run(f"{script} {space.namespace}")
    client = script.with_name("certificates") / "client"
    space.scheme = "https"
    space.login = f"--cacert={client}/ca.pem --cert={client}/cert.pem --key={client}/key.pem"
    return script.parent


def run_examples(space: Namespace, commands: list[str]) -> None:
    """Runs commands of the chart's README in the test's namespace."""
    for command in commands:
        for part in command.partition("#")[0].split("&&"):
            program, arguments = part.strip().split(" ", 1)
            run(f"{program} --namespace={space.namespace} {arguments}")
        pages.record(command)


def hold_last_pod(space: Namespace, delete: Callable[[], object]) -> None:
    """With pod 1 down, `delete` leaves pod 3 running for the quorum."""
    space.run_only(2, 3)
    uid = space.pods()[3]["metadata"]["uid"]
    delete()
    space.logs(3, "this pod stays for the quorum")
    time.sleep(HOLD_S)
    space.etcdctl("put during update")
    assert uid in space.uids()


def outage(space: Namespace, replicas: int, lost: int) -> None:
    """All pods stop. The one whose claim is lost starts first, and alone."""
    before = space.members()
    space.stop_all()
    space.kubectl(f"delete pvc data-{space.name}-{lost}")
    space.run_only(lost, lost)
    space.logs(lost, "waits for pods that may have the cluster's data")
    pod = space.pods()[lost]
    assert not is_ready(pod)
    assert "waits for pods that may have" in space.exec(lost, "raft-node doctor")[1]
    run(f"etcdctl --endpoints={pod['status']['podIP']}:2379 get key", succeeds=False)
    space.run_only(lost, replicas)
    space.run_only(1, replicas)
    space.has(replicas)
    assert space.members() == before
    assert not any((space.volume(pod) / "removed").exists() for pod in range(1, replicas + 1))


def empty_volumes_never_outvote_data(space: Namespace) -> None:
    space.helm("install", PLAIN_IMAGE, "--set=replicas=1")
    space.settle(1)
    # The only volume has the only copy, so its loss begins a new cluster.
    space.stop_all()
    space.kubectl(f"delete pvc data-{space.name}-1")
    space.run_only(1, 1)
    space.begin(1)
    for replicas, lost in ((3, 1), (5, 4), (3, 3)):
        # `run_only` has taken these fields from Helm.
        space.helm("upgrade", PLAIN_IMAGE, f"--set=replicas={replicas}", "--force-conflicts")
        space.has(replicas)
        outage(space, replicas, lost)
    space.helm_test()


def readme_commands_check_and_rebuild_a_member(space: Namespace) -> None:
    space.helm("install")
    space.begin(3)
    _install, *checks = pages.block(README, "helm test")
    run_examples(space, checks)
    run_examples(space, pages.block(README, "delete pvc data-"))
    space.has(3)


def pods_that_helm_does_not_know_join_no_cluster(space: Namespace) -> None:
    space.helm("install", "--set=replicas=1")
    space.begin(1)
    listed = json.dumps({"data": space.get(f"configmap {space.name}")["data"]})
    space.run_only(1, 3)
    space.logs(3, "Scale with the chart's value `replicas`")
    assert len(space.members()) == 1
    space.helm("upgrade", "--set=replicas=3", "--force-conflicts")
    space.has(3)

    # As after a failed upgrade that shrinks: the ConfigMap lists fewer pods than are members.
    space.kubectl(f"patch configmap {space.name} --patch='{listed}'")
    space.kubectl(f"delete pvc data-{space.name}-1 --wait=false")
    space.kubectl(f"delete pod {space.name}-1")
    space.logs(1, '"is_initial":false')
    space.has(3)


def members_follow_helm_upgrade_and_helm_rollback(space: Namespace) -> None:
    space.kubectl("create quota team --hard=limits.cpu=20,limits.memory=20Gi")
    limit = "--set=resources.limits.cpu=2"
    space.helm("install", limit)
    space.begin(3)
    first = space.uids()
    with under_load(space):
        space.helm("upgrade", limit, "--set=replicas=5")
        space.has(5)
        # As an autoscaler does. An upgrade without `replicas` keeps the declared five.
        space.run_only(1, 6)
        space.helm("upgrade", limit, "--force-conflicts")
        space.has(5)
        space.release("rollback store 1")
        space.has(3)
        space.helm("upgrade", limit, "--set=replicas=5")
        space.has(5)
    assert not {"4", "5"} & set(space.members().values())
    assert all((space.volume(pod) / "removed/identity").exists() for pod in (4, 5))
    assert first < space.uids()
    space.helm_test()


def members_follow_rendered_manifests(space: Namespace) -> None:
    def apply(replicas: int, *values: str) -> None:
        manifest = space.helm("template", "--skip-tests", f"--set=replicas={replicas}", *values)
        space.kubectl("apply -f -", manifest)

    apply(3)
    space.begin(3)
    with under_load(space):
        for replicas in (5, 3, 1, 2):
            apply(replicas)
            space.has(replicas)
        # This deletes both pods at once.
        apply(1, "--set=env.RAFT_LOG=info")
        space.has(1)


def failed_upgrade_costs_no_voter(space: Namespace) -> None:
    space.helm("install")
    space.begin(3)
    members = space.members()
    with under_load(space):
        failure = space.helm("upgrade", "--set=replicas=1,persistence.size=9Gi", succeeds=False)
        assert "Forbidden" in failure, failure
        # Members younger than 40 s are never removed, so without this wait the test could not fail.
        # The deleted pod then makes them read the size.
        time.sleep(45)
        space.kubectl(f"delete pod {space.name}-3")
        space.has(3)
        space.release("rollback store 1")
        space.has(3)
    assert space.members() == members

    space.run_only(2, 3)
    assert "is not ready" in space.helm("upgrade", "--set=replicas=1", succeeds=False)


def dependency_forms_a_cluster_with_a_password(space: Namespace) -> None:
    chart = parent_chart(space, "gateway")
    space.helm("install", OUR_IMAGE, chart=chart)
    secret = space.get(f"secret {space.get('configmap client')['data']['secret']}")
    password = base64.b64decode(secret["data"]["etcd-root-password"]).decode()
    space.login = f"--user=root:{password}"
    space.begin(3)
    assert "user name is empty" in space.exec(0, "etcdctl get key")[1]
    code, output = space.exec(0, f"etcdctl {space.login} snapshot save /tmp/saved.db")
    assert code == 0, output
    with under_load(space):
        for replicas in (5, 3, 1):
            space.helm("upgrade", OUR_IMAGE, f"--set=etcd.replicaCount={replicas}", chart=chart)
            space.has(replicas)
    space.uninstall()
    space.helm("install", OUR_IMAGE, "--set=etcd.replicaCount=1", chart=chart)
    space.has(1)
    space.helm_test()


def previous_chart_is_upgraded_and_downgraded(space: Namespace) -> None:
    chart = str(previous_release(space) / "helm")
    space.login = "--user=root:kept"
    space.helm("install", "--set=auth.rootPassword=kept", chart=chart)
    space.begin(3)
    members = space.members()
    with under_load(space):
        space.helm("upgrade", "--reuse-values")
        space.has(3)
        space.release("rollback store 1")
        space.has(3)
    assert space.members() == members


def longest_names_resolve(space: Namespace) -> None:
    space = Namespace(space.namespace.ljust(63, "n"))
    space.name = "s" * 52
    try:
        space.helm("install", f"--set=fullnameOverride={space.name},replicas=2")
        space.begin(2)
        space.helm("upgrade", f"--set=fullnameOverride={space.name},replicas=1")
        space.has(1)
    finally:
        attempt(f"kubectl delete namespace {space.namespace} --wait=false")


def reinstallation_continues_with_all_claims(space: Namespace) -> None:
    assert "claims" not in space.helm("install", "--set=replicas=5")
    space.begin(5)
    space.uninstall()
    assert "left claims for 5 pods" in space.helm("install", "--set=replicas=3", "--dry-run=server")
    restore = "--set=restore.url=/archive,restore.revision=5"
    assert "would have no effect" in space.helm("install", restore, succeeds=False)
    assert "The 5 replicas continue" in space.helm("install")
    space.has(5)


def too_few_replicas_wait_for_kept_claims(space: Namespace) -> None:
    space.helm("install")
    space.begin(3)
    space.uninstall()
    space.helm("install", "--set=replicas=2")
    until("two pods with data are ready", lambda: sum(map(is_ready, space.pods().values())) == 2)
    space.uninstall()
    space.kubectl(f"delete pvc data-{space.name}-1")
    space.helm("install", "--set=replicas=1")
    space.logs(1, "waits for pods that may have the cluster's data")
    assert not is_ready(space.pods()[1])
    space.helm("upgrade", "--set=replicas=3")
    space.has(3)


def lost_majority_is_forced_or_restored(space: Namespace) -> None:
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    metadata = {"name": f"data-{space.name}-99"}
    backups = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata}
    space.kubectl("create -f -", json.dumps({**backups, "spec": claim}))
    space.helm("install")
    space.begin(3)
    space.etcdctl(f"snapshot save {space.volume(99)}/saved.db")

    def force(value: str) -> None:
        space.stop_all()
        space.helm(
            "upgrade", f"--set-string=env.RAFT_FORCE_NEW_CLUSTER={value}", "--force-conflicts"
        )

    space.stop_all()
    space.kubectl(f"delete pvc data-{space.name}-1 data-{space.name}-3")
    space.run_only(1, 3)
    space.logs(1, f"waits for a leader among the pods with data: {space.name}-2")
    force("true")
    log = space.logs(2, "It continues alone with")
    force(re.findall(r"2@[0-9a-f-]+", log)[-1])
    space.has(3)

    space.uninstall()
    run_examples(space, pages.block(README, "delete pod,pvc"))
    volume = f"restore.volume.persistentVolumeClaim.claimName={metadata['name']}"
    space.helm("install", f"--set={volume},restore.file=saved.db,initialReplicas=2")
    space.has(3)
    assert int(space.etcdctl("get key -w fields").split('"Revision" : ')[1].split()[0]) > 10**12
    # The restore is left in the values, and another one would have no effect.
    space.helm("upgrade", "--reuse-values")
    other = space.helm("upgrade", "--reuse-values", "--set=restore.file=other.db", succeeds=False)
    assert "would have no effect" in other, other


def update_keeps_the_quorum(space: Namespace) -> None:
    notes = space.helm("install", "--set=auth.rootPassword=first")
    assert "uthentication" not in notes, notes
    space.login = "--user=root:first"
    space.begin(3)
    outsider = f"RAFT_NODE_ID=99 RAFT_JOIN={space.pods()[1]['status']['podIP']}:5001"
    ports = "RAFT_PEER_LISTEN=127.0.0.1:1501 RAFT_CLIENT_LISTEN=127.0.0.1:1502"
    _, log = space.exec(
        2, f"env -i {outsider} {ports} RAFT_DATA_DIR=/dev/shm timeout 5 /usr/local/bin/raft-node"
    )
    assert "no secret" in log, log

    # The new password makes old and new pods differ in the secret of the peer port.
    space.etcdctl(
        "user passwd root --interactive=false", "second\n", repeated="authentication failed"
    )
    space.login = "--user=root:second"
    before = space.uids()
    space.helm("upgrade", "--set=auth.rootPassword=second")
    hold_last_pod(space, lambda: space.kubectl(f"rollout restart statefulset {space.name}"))
    space.run_only(1, 3)
    space.has(3)
    assert not before & space.uids()


def waiting_pod_stops_on_request(space: Namespace) -> None:
    space.helm("install", PLAIN_IMAGE)
    space.begin(3)
    hold_last_pod(space, lambda: space.kubectl(f"delete pod {space.name}-3 --wait=false"))
    uid = space.pods()[3]["metadata"]["uid"]
    readme = Path(CHART, "README.md").read_text()
    [command] = re.findall(r"must stop now \|[^`]*`kubectl exec NAME -- ([^`]*)`", readme)
    space.exec(3, command)
    until("pod 3 stops", lambda: uid not in space.uids())

    # Kubernetes' own next look at the namespace is five minutes away.
    space.kubectl(f"delete namespace {space.namespace} --wait=false")
    until("no pods", lambda: not space.pods())
    [command] = re.findall(r"`kubectl (annotate namespace [^`]*)`", readme)
    attempt(f"kubectl {command.replace('NAMESPACE', space.namespace)}")
    space.kubectl(f"wait --for=delete namespace/{space.namespace} --timeout=2m")


def late_password_turns_authentication_on(space: Namespace) -> None:
    assert "Authentication is off" in space.helm("install", "--set=replicas=1")
    space.begin(1)
    assert "Authentication is off" not in space.helm("upgrade", "--set=auth.rootPassword=late")
    space.login = "--user=root:late"
    space.has(1)
    assert "Authentication Status: true" in space.etcdctl("auth status")
    space.helm_test()


def changed_password_retires_the_old_peer_secret(space: Namespace) -> None:
    def secrets() -> list[str]:
        return [(space.volume(ordinal) / "peer-secret").read_text() for ordinal in (1, 2)]

    space.login = "--user=root:old"
    space.helm("install", "--set=auth.rootPassword=old,replicas=2")
    space.begin(2)
    retired = secrets()[0]
    space.etcdctl("user passwd root --interactive=false", "new", repeated="authentication failed")
    space.login = "--user=root:new"
    space.helm("upgrade", "--set=auth.rootPassword=new,replicas=2")
    space.kubectl(f"rollout restart statefulset {space.name}")
    space.has(2)
    until("the old secret to go", lambda: all(retired not in text for text in secrets()))
    space.helm("upgrade", "--set=auth.rootPassword=new,replicas=3")
    space.has(3)


def commands_work_in_pods_with_tls(space: Namespace) -> None:
    folder = certificates(space) / "certificates"
    for port in ("client", "peer"):
        keys = {"ca.crt": "ca", "tls.crt": "cert", "tls.key": "key"}
        files = [f"--from-file={key}={folder}/{port}-port/{name}.pem" for key, name in keys.items()]
        space.kubectl(f"create secret generic {port} {' '.join(files)}")
    tls = "tls.client.existingSecret=client,tls.client.clientAuth=required,tls.peer.existingSecret=peer"
    values = f"--set={tls},auth.rootPassword=secret,archive.url=/data/archive"
    space.helm("install", PLAIN_IMAGE, values, "--set=replicas=1")
    space.login += " --user=root:secret"
    space.begin(1)
    assert_commands_work(lambda command: space.exec(1, command))
    until("the archive", lambda: space.exec(1, "raft-node archive verify")[0] == 0)
    space.helm_test()
    space.helm("upgrade", PLAIN_IMAGE, values, "--set=replicas=3")
    space.has(3)

    # The members answer nothing for a while, as on a busy node.
    pattern = f"RAFT_CLUSTER_TOKEN={space.name}-members.{space.namespace}.svc"
    found = attempt(f"sh -c 'grep -lsFzx {pattern} /proc/[0-9]*/environ'")[1].split()
    assert len(found) == 3, found
    space.helm("upgrade", PLAIN_IMAGE, values, "--set=replicas=2")
    for number in (signal.SIGSTOP, signal.SIGCONT):
        for file in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(Path(file).parent.name), number)
        time.sleep(HOLD_S)
    space.has(2)


def bitnami_volumes_are_migrated(space: Namespace) -> None:
    space.run_bitnami(3)
    assert "claims of Bitnami's chart" in space.helm("install", SAME_NAME, succeeds=False)

    rendered = space.helm("template", SAME_NAME, "--no-hooks")
    space.kubectl("create -f -", rendered)
    for ordinal in (1, 2):
        space.logs(ordinal, "has the data of Bitnami's chart")
    assert not any(is_ready(pod) for pod in space.pods().values())
    space.remove(rendered)
    space.kubectl("delete pvc data-store-etcd-3")

    space.helm("install", BITNAMI_VALUES)
    space.has(3)
    assert "claims of Bitnami's chart" in space.helm("upgrade", SAME_NAME, succeeds=False)
    assert_commands_work(lambda command: space.exec(0, command))
    space.kubectl("delete pvc data-store-etcd-0 --wait=false")
    space.kubectl("delete pod store-etcd-0")
    space.has(3)
    for replicas in (2, 3):
        space.helm("upgrade", BITNAMI_VALUES, f"--set=replicas={replicas}")
        space.has(replicas)


def release_with_bitnami_enabled_continues_on_its_claims(space: Namespace) -> None:
    space.run_bitnami(1)
    ids = {"runAsUser": 1001, "runAsGroup": 1001, "fsGroup": 1001}
    values = {
        "fullnameOverride": space.name,
        "replicas": 1,
        "bitnami": {"enabled": True},
        "podSecurityContext": ids,
        "auth": {"existingSecret": "store-root", "existingSecretKey": "etcd-root-password"},
        "resources": {"requests": {"cpu": "20m"}},
        "minReadySeconds": MIN_READY_S,
        "env": PATIENT,
    }
    operator = migration.Operator(space, str(previous_release(space) / "helm"), values)
    operator.type("helm install RELEASE CHART --values VALUES")
    space.has(1)
    space.etcdctl("put after import")
    members = space.members()

    operator.chart = str(Path(CHART).resolve())
    assert "bitnami.enabled no longer exists" in operator.upgrade(succeeds=False)
    del values["bitnami"]
    values |= {"raftNodeImage": "raft-node:etcd", "env": PATIENT | {"RAFT_BOOTSTRAP": "never"}}
    assert "cannot be updated in place" in operator.upgrade(succeeds=False)
    operator.stop()
    operator.start()
    space.has(1)
    assert space.members() == members
    assert space.etcdctl("get after --print-value-only") == "import"


def pod_that_may_not_bootstrap_waits_for_data(space: Namespace) -> None:
    space.name = "store-etcd"
    space.helm("install", "--set=raftNodeImage=raft-node:etcd,env.RAFT_BOOTSTRAP=never")
    space.logs(0, "has no data of etcd")
    assert not is_ready(space.pods()[0])


def member_that_bitnami_removed_returns(space: Namespace) -> None:
    space.run_bitnami(3, removed=2)
    space.helm("install", BITNAMI_VALUES)
    space.has(3)
    assert (space.volume(2) / "removed/member").exists()


def render(overlay: Path) -> str:
    """The manifests with TLS, for one busy node."""
    file = overlay / "kustomization.yaml"
    file.write_text(file.read_text().replace("[../base]", "[../one-node]"))
    patch = overlay / "statefulset.yaml"
    variables = [
        f"            - {{name: {key}, value: '{value}'}}" for key, value in PATIENT.items()
    ]
    patch.write_text(patch.read_text().replace("env:", "\n".join(["env:", *variables])))
    manifest = run(f"kubectl kustomize {overlay}")
    return re.sub(r'(minReadySeconds: |- ")40\b', rf"\g<1>{MIN_READY_S}", manifest)


def manifests_update_one_pod_at_a_time(space: Namespace) -> None:
    space.name = "raft-node"
    overlay, previous = certificates(space), previous_release(space) / "kubernetes/tls"
    shutil.copytree(overlay / "certificates", previous / "certificates")
    space.kubectl("apply -f -", render(previous))
    space.begin(3)
    space.kubectl("apply -f -", render(overlay))
    space.has(3)
    assert_commands_work(lambda command: space.exec(1, command))
    before = space.uids()
    hold_last_pod(space, lambda: space.kubectl("set env statefulset raft-node RAFT_LOG=info"))
    with under_load(space):
        space.run_only(1, 3)
        space.has(3)
    assert not before & space.uids()


def manifests_grow_only_with_the_documented_patch(space: Namespace) -> None:
    space.name = "raft-node"
    overlay = certificates(space)
    space.kubectl("apply -f -", render(overlay))
    space.begin(3)
    space.run_only(1, 4)
    space.logs(4, "Set RAFT_BOOTSTRAP=never on all members")
    assert len(space.members()) == 3
    space.run_only(1, 3)
    readme = Path("deploy/README.md").read_text()
    [patch] = re.findall(r"^ +(spec: .*RAFT_BOOTSTRAP.*)$", readme, re.MULTILINE)
    space.kubectl(f"patch statefulset raft-node --patch='{patch}'")
    space.has(3)
    space.run_only(1, 4)
    space.has(4)


def kubeadms_etcd_is_migrated(space: Namespace) -> None:
    def create(number: int) -> bool:
        command = (
            f"--namespace={space.namespace} --request-timeout=5s create configmap map-{number}"
        )
        return attempt(f"kubectl {command}")[0] == 0

    def execute(command: str) -> tuple[int, str]:
        return attempt(f"kubectl --namespace=kube-system exec etcd-node -- {command}")

    def is_migrated() -> bool:
        """`exec` fails while the kubelet replaces the API's copy of the static pod."""
        code, output = attempt("kubectl --namespace=kube-system get pod etcd-node --output=json")
        return code == 0 and images.MIGRATED_ETCD in output and is_ready(json.loads(output))

    manifest = Path("/etc/kubernetes/manifests/etcd.yaml")
    with Writer(create) as writer:
        manifest.write_text(
            re.sub(r"image: \S+", f"image: {images.MIGRATED_ETCD}", manifest.read_text())
        )
        until("the new store", is_migrated)
        writer.progress()
    found = {one["metadata"]["name"] for one in space.get("configmaps")["items"]}
    assert {f"map-{number}" for number in writer.acknowledged} <= found
    assert_commands_work(execute)


# The long ones come first.
TESTS = [
    empty_volumes_never_outvote_data,
    bitnami_volumes_are_migrated,
    members_follow_helm_upgrade_and_helm_rollback,
    members_follow_rendered_manifests,
    dependency_forms_a_cluster_with_a_password,
    *migration.TESTS,
    previous_chart_is_upgraded_and_downgraded,
    failed_upgrade_costs_no_voter,
    longest_names_resolve,
    readme_commands_check_and_rebuild_a_member,
    update_keeps_the_quorum,
    manifests_update_one_pod_at_a_time,
    lost_majority_is_forced_or_restored,
    commands_work_in_pods_with_tls,
    waiting_pod_stops_on_request,
    reinstallation_continues_with_all_claims,
    too_few_replicas_wait_for_kept_claims,
    late_password_turns_authentication_on,
    changed_password_retires_the_old_peer_secret,
    pods_that_helm_does_not_know_join_no_cluster,
    manifests_grow_only_with_the_documented_patch,
    release_with_bitnami_enabled_continues_on_its_claims,
    pod_that_may_not_bootstrap_waits_for_data,
    member_that_bitnami_removed_returns,
    *openshift.TESTS,
    kubeadms_etcd_is_migrated,
]


def passes(test: Callable[[Namespace], None]) -> bool:
    began = time.monotonic()
    # Short, because it is part of host names. The process id allows another run in the same cluster.
    space = Namespace(f"test-{TESTS.index(test)}-{os.getpid()}")
    try:
        test(space)
    except (AssertionError, ValueError):
        print(
            space.describe(),
            traceback.format_exc(),
            f"FAILED {test.__name__}",
            sep="\n",
            flush=True,
        )
        return False
    finally:
        attempt(f"kubectl delete namespace {space.namespace} --wait=false")
    print(f"    {test.__name__}: {time.monotonic() - began:.0f} s", flush=True)
    return True


def main() -> None:
    names = sys.argv[1:]
    tests = [test for test in TESTS if not names or test.__name__ in names]
    assert len(tests) >= len(names), f"not all are tests: {names}"
    # kubeadm's migration pauses the API for all tests.
    last = [test for test in tests if test in (*openshift.TESTS, kubeadms_etcd_is_migrated)]
    command = ["kubectl", "proxy", f"--port={PROXY_PORT}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as proxy, ThreadPoolExecutor(2) as pool:
        try:
            assert proxy.stdout.readline(), "kubectl proxy has ended"
            results = list(pool.map(passes, [test for test in tests if test not in last]))
            results += map(passes, last)
        finally:
            proxy.terminate()
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
