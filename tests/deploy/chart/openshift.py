"""The chart under an imitation of OpenShift: its API group, and its refusal of chosen users."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from migration import REVERT, Operator
from namespace import CHART, MIN_READY_S, Namespace, attempt, until

GROUP = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: securitycontextconstraints.security.openshift.io}
spec:
  group: security.openshift.io
  scope: Cluster
  names: {plural: securitycontextconstraints, kind: SecurityContextConstraints}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"""
POLICY = """
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: assigned-ids}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations:
    - expression: "!has(object.spec.securityContext.runAsUser) && !has(object.spec.securityContext.fsGroup)"
      message: the namespace assigns the ids
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: assigned-ids}
spec:
  policyName: assigned-ids
  validationActions: [Deny]
  matchResources: {namespaceSelector: {matchLabels: {openshift: "true"}}}
"""


@contextlib.contextmanager
def installed(space: Namespace, manifest: str) -> Iterator[None]:
    space.kubectl("create -f -", manifest)
    try:
        until("the API group", lambda: "openshift" in space.kubectl("api-versions"))
        yield
    finally:
        space.kubectl("delete -f -", manifest)


@contextlib.contextmanager
def imitation(space: Namespace) -> Iterator[None]:
    space.kubectl(f"label namespace {space.namespace} openshift=true")
    overrides = json.dumps({"spec": {"securityContext": {"runAsUser": 1}}})
    probe = f"run probe --image=none --dry-run=server --overrides='{overrides}'"
    with installed(space, f"{GROUP}---{POLICY}"):
        space.kubectl(f"label namespace {space.namespace} pod-security.kubernetes.io/enforce-")
        command = f"kubectl --namespace={space.namespace} {probe}"
        until("the policy", lambda: "assigns the ids" in attempt(command)[1])
        yield


def own_values_work_on_openshift(space: Namespace) -> None:
    with imitation(space):
        # The imitation assigns no ids, so the image's user runs, on a volume that all may write.
        space.helm("install", "--set=image.tag=latest,replicas=1")
        space.volume(1).chmod(0o777)
        space.begin(1)
        space.helm_test()


def admitted_ids_stay_on_openshift(space: Namespace) -> None:
    space.helm("install", "--set=replicas=1")
    space.begin(1)
    with installed(space, GROUP):
        space.helm("upgrade", "--set=replicas=1")
    pod = space.get(f"statefulset {space.name}")["spec"]["template"]["spec"]
    assert pod["securityContext"]["runAsUser"] == 65532


def revert_is_admitted_on_openshift(space: Namespace) -> None:
    space.name = "store-etcd"
    values = {"raftNodeImage": "raft-node:latest", "minReadySeconds": MIN_READY_S}
    values["auth"] = {"rbac": {"create": False}}
    operator = Operator(space, str(Path(CHART).resolve()), values)
    with imitation(space):
        operator.type("helm install RELEASE CHART --values VALUES")
        space.volume(0).chmod(0o777)
        space.begin(1)
        pods = space.uids()
        without_cluster = REVERT[0].replace(" --dry-run=server --take-ownership", "")
        assert "assigns the ids" in operator.type(without_cluster, succeeds=False)
        assert space.uids() == pods
        output = "\n".join(operator.type(line) for line in REVERT)
        assert "Verdict: reverted" in output, output


# The API group changes the rendering in every namespace, so these tests run alone.
TESTS = [
    own_values_work_on_openshift,
    admitted_ids_stay_on_openshift,
    revert_is_admitted_on_openshift,
]
