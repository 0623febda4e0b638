"""Kubernetes keeps all its objects here: its API server, controllers and scheduler run a
deployment, while each leader of the cluster dies in turn. No kubelet takes part, so pods are
placed, and never run. Then a deleted namespace returns by the recipe in docs/archive.md.

    walk_kubernetes.py BINARY DIRECTORY      # with kube-apiserver and the like
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from cluster import MEMBERS, Cluster, eventually
from ports import free_ports

binary, programs = sys.argv[1:]
TOKEN = "secret"
# The only node. No kubelet reports its health, so the controller that would evict its pods is off.
NODE = {
    "apiVersion": "v1",
    "kind": "Node",
    "metadata": {"name": "machine"},
    "status": {
        "capacity": {"cpu": "100", "memory": "100Gi", "pods": "1000"},
        "conditions": [{"type": "Ready", "status": "True"}],
    },
}


def deployment(replicas):
    labels = {"app": "web"}
    # A new node is tainted until the controller that judges nodes says otherwise.
    anywhere = {"operator": "Exists"}
    pod = {
        "containers": [{"name": "web", "image": "web"}],
        "tolerations": [anywhere],
        # There is nobody to stop it.
        "terminationGracePeriodSeconds": 0,
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": "web", "namespace": "shop"},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


class Kubernetes:
    """The processes of a control plane, all of whose state is in the cluster."""

    def __init__(self, root, cluster):
        self.root = root
        self.processes = {}
        # A later controller manager would wait for the lease of the first.
        self.has_restarted = False
        (port,) = free_ports(1)
        self.write("tokens", f"{TOKEN},admin,admin,system:masters\n")
        account = {"cluster": "here", "user": "admin"}
        server = {"server": f"https://127.0.0.1:{port}", "insecure-skip-tls-verify": True}
        self.config = self.write("config", json.dumps({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "here", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "here", "context": account}],
            "current-context": "here",
        }))
        key = os.path.join(root, "key")
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        members = (f"http://127.0.0.1:{cluster.ports[member]}" for member in MEMBERS)
        self.start(
            "kube-apiserver",
            f"--etcd-servers={','.join(members)}",
            "--bind-address=127.0.0.1",
            f"--secure-port={port}",
            f"--cert-dir={root}",
            f"--token-auth-file={root}/tokens",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-signing-key-file={key}",
            f"--service-account-key-file={key}",
        )
        eventually("an API server", lambda: self.ctl("get", "--raw", "/readyz") == "ok")
        config = f"--kubeconfig={self.config}"
        self.start_controllers()
        self.start("kube-scheduler", config, "--secure-port=0")

    def start_controllers(self):
        self.start(
            "kube-controller-manager",
            f"--kubeconfig={self.config}",
            "--controllers=*,-node-lifecycle-controller",
            f"--service-account-private-key-file={self.root}/key",
            "--leader-elect=false" if self.has_restarted else "--leader-elect=true",
            "--secure-port=0",
        )
        self.has_restarted = True

    def write(self, name, text):
        path = os.path.join(self.root, name)
        with open(path, "w") as file:
            file.write(text)
        return path

    def start(self, program, *flags):
        with open(os.path.join(self.root, f"{program}.log"), "wb") as log:
            self.processes[program] = subprocess.Popen(
                [os.path.join(programs, program), *flags],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def ctl(self, *arguments, given=None):
        """What kubectl prints; an error of it is one of this call."""
        done = subprocess.run(
            [os.path.join(programs, "kubectl"), f"--kubeconfig={self.config}", *arguments],
            input=given and json.dumps(given),
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, f"kubectl {' '.join(arguments)}: {done.stderr}"
        return done.stdout

    def placed(self):
        """The pods that the scheduler has given to the one node."""
        pods = json.loads(self.ctl("get", "pods", "--namespace=shop", "--output=json"))["items"]
        return [pod["metadata"]["name"] for pod in pods if "nodeName" in pod["spec"]]

    def stop(self, logs):
        for process in reversed(self.processes.values()):
            process.terminate()
        for program, process in self.processes.items():
            process.wait()
            if logs:
                with open(os.path.join(self.root, f"{program}.log"), errors="replace") as log:
                    print(f"--- {program}\n{log.read()[-3000:]}")


def stateful_shop():
    """A volume that outlives its claim, and objects of many kinds, most of which have owners."""
    size = {"storage": "1Gi"}
    storage = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    volume = {**storage, "capacity": size, "hostPath": {"path": "/data"}}
    claim = {"metadata": {"name": "data"}, "spec": {**storage, "resources": {"requests": size}}}
    database = deployment(1)
    labels = {"app": "db"}
    database["spec"].update(selector={"matchLabels": labels}, volumeClaimTemplates=[claim])
    database["spec"]["template"]["metadata"]["labels"] = labels
    database["spec"]["persistentVolumeClaimRetentionPolicy"] = {"whenDeleted": "Delete"}
    database.update(kind="StatefulSet", metadata={"name": "db", "namespace": "shop"})
    service = {"selector": labels, "ports": [{"port": 80}]}
    core = [("PersistentVolume", {"spec": volume}), ("Service", {"spec": service}), ("Secret", {})]
    named = {"apiVersion": "v1", "metadata": {"name": "db", "namespace": "shop"}}
    items = [{**named, "kind": kind, **rest} for kind, rest in core] + [database]
    return {"apiVersion": "v1", "kind": "List", "items": items}


def namespace_returns(kubernetes, environment, delete):
    def uids():
        kinds = "all,pvc,secrets,serviceaccounts,controllerrevisions,endpointslices"
        found = kubernetes.ctl("get", kinds, "--namespace=shop", "--output=json")
        return {item["metadata"]["uid"] for item in json.loads(found)["items"]}

    def phase(*what):
        return kubernetes.ctl("get", *what, "--namespace=shop", "--output=jsonpath={.status.phase}")

    def typed(command):
        done = subprocess.run(
            ["bash", "-c", command], input="yes\n", env=environment, capture_output=True, text=True
        )
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    kubernetes.ctl("create", "--filename=-", given=stateful_shop())
    eventually("a bound claim", lambda: phase("pvc", "data-db-0") == "Bound")
    eventually("the database's pod", lambda: "db-0" in kubernetes.placed())
    before = uids()
    delete()
    eventually("a released volume", lambda: phase("pv", "db") == "Released")
    kubernetes.ctl("create", "secret", "generic", "shop", "--namespace=default")
    later = "raft-node archive log --prefix /registry/secrets/default/shop"
    eventually("the archive", lambda: typed(later))

    page = (Path(__file__).parents[2] / "docs" / "archive.md").read_text()
    find, undo = re.findall(r"\$ (raft-node archive .*/registry/.*)", page)
    kubernetes.processes["kube-controller-manager"].terminate()
    kubernetes.processes["kube-controller-manager"].wait()
    (revision,) = re.findall(r"revision (\d+)", typed(find))
    typed(undo.replace("88130", revision))
    kubernetes.start_controllers()
    eventually("a bound volume", lambda: phase("pv", "db") == "Bound")
    # The garbage collector has looked at all objects once it has removed an orphan.
    owner = {"apiVersion": "v1", "kind": "Secret", "name": "gone", "uid": "0"}
    metadata = {"name": "orphan", "namespace": "default", "ownerReferences": [owner]}
    orphan = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}
    kubernetes.ctl("create", "--filename=-", given=orphan)
    kubernetes.ctl("wait", "--for=delete", "configmap/orphan", "--timeout=120s")
    assert len(before) >= 12 and uids() == before, f"lost: {before - uids()}"
    assert (phase("pvc", "data-db-0"), phase("namespace", "shop")) == ("Bound", "Active")
    kubernetes.ctl("get", "secret", "shop", "--namespace=default")


with tempfile.TemporaryDirectory() as root, Cluster(binary, f"{root}/archive") as cluster:
    kubernetes = Kubernetes(root, cluster)
    failed = True
    try:
        kubernetes.ctl("create", "--filename=-", given=NODE)
        kubernetes.ctl("create", "namespace", "shop")
        dead = None
        for replicas in (10, 40, 5):
            if dead is not None:
                cluster.start(dead)
            dead = cluster.leader()
            cluster.kill(dead)
            eventually(
                "a change of the deployment",
                lambda: kubernetes.ctl("apply", "--filename=-", given=deployment(replicas)),
            )
            eventually(f"{replicas} pods", lambda: len(kubernetes.placed()) == replicas)
        # Everything in it goes by the garbage collector, which follows all kinds of objects.
        def delete():
            kubernetes.ctl("delete", "namespace", "shop", "--timeout=120s")
            assert kubernetes.placed() == []

        if cluster.system == "etcd":
            delete()
        else:
            operator = {
                "PATH": f"{os.path.dirname(binary)}:{os.environ['PATH']}",
                "RAFT_ARCHIVE_URL": f"{root}/archive",
                "ETCDCTL_ENDPOINTS": ",".join(f"127.0.0.1:{n}" for n in cluster.ports.values()),
            }
            namespace_returns(kubernetes, operator, delete)
        failed = False
    finally:
        kubernetes.stop(logs=failed)
