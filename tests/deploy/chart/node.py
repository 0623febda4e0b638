"""A Kubernetes cluster of one node, for .ci/kubelet: node.py up BINARY... | load BINARY | down

kubeadm runs the control plane as static pods, with etcd as its store. kube-proxy and CoreDNS run
beside the kubelet. isolation.py keeps all of them apart from the machine.
"""

import contextlib
import json
import os
import resource
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import images
import isolation
from isolation import NODE_IP

STATE = Path(os.environ["KUBELET_DIR"])
KUBECONFIG = "/etc/kubernetes/admin.conf"
POD_NETWORK, SERVICE_NETWORK = "198.51.100.0/24", "203.0.113.0/24"
# No volume is used twice.
VOLUMES = 150
TIMEOUT_S = 600


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out: {what}. The logs are in {STATE}")
        time.sleep(0.5)


def succeeds(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def spawn(name: str, *command: str, **options: object) -> subprocess.Popen[bytes]:
    with (STATE / f"{name}.log").open("a") as log:
        streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
        return subprocess.Popen(command, start_new_session=True, **streams, **options)


def write(path: str, text: str) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def start_containerd() -> None:
    addresses = {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]}
    bridge = {"type": "bridge", "isGateway": True, "hairpinMode": True, "ipam": addresses}
    network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
    write("/etc/cni/net.d/pods.conflist", json.dumps(network))
    plugins = Path(shutil.which("containerd")).parent.parent / "lib/cni"
    # Lowering an OOM score takes CAP_SYS_RESOURCE, which root may lack in a sandbox.
    write(
        "/etc/containerd/config.toml",
        f"""version = 2
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{images.PAUSE}"
        restrict_oom_score_adj = true
        disable_apparmor = true
        cni.bin_dir = "{plugins}"
        """,
    )
    spawn("containerd", "containerd")
    until("containerd", lambda: succeeds("ctr", "version"))


def start_control_plane(version: str) -> None:
    kubeadm = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    socket = "unix:///run/containerd/containerd.sock"
    initial = {
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": NODE_IP},
        "nodeRegistration": {"criSocket": socket, "taints": []},
        "skipPhases": ["preflight", "addon"],
    }
    # On a busy machine they would lose their leases, and restart.
    alone = {"extraArgs": [{"name": "leader-elect", "value": "false"}]}
    cluster = {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version,
        "imageRepository": images.REPOSITORY,
        "networking": {"podSubnet": POD_NETWORK, "serviceSubnet": SERVICE_NETWORK},
        "etcd": {"local": {"imageTag": images.ETCD_TAG}},
        "controllerManager": alone,
        "scheduler": alone,
    }
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "cgroupDriver": "cgroupfs",
        "clusterDNS": [NODE_IP],
        "resolvConf": "",
        # The defaults of these would ask more of the machine, or evict pods for its state.
        "oomScoreAdj": 1,
        "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        "failSwapOn": False,
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
    }
    documents = [kubeadm | initial, kubeadm | cluster, kubelet]
    write("/run/kubeadm.yaml", "\n---\n".join(json.dumps(one) for one in documents))
    init = spawn("kubeadm", "kubeadm", "init", "--config=/run/kubeadm.yaml")
    settings = Path("/var/lib/kubelet/config.yaml")
    until("the kubelet's settings", lambda: settings.exists() or init.poll() is not None)
    flags = f"--config={settings} --kubeconfig=/etc/kubernetes/kubelet.conf --node-ip={NODE_IP}"
    # The loop stands for systemd.
    spawn(
        "kubelet",
        "sh",
        "-c",
        f"while :; do kubelet {flags} --housekeeping-interval=1m; sleep 1; done",
    )
    if init.wait():
        sys.exit((STATE / "kubeadm.log").read_text())


def start_services() -> None:
    # With these zeros, kube-proxy leaves the kernel's settings alone.
    zeros = ["max-per-core", "tcp-timeout-established", "tcp-timeout-close-wait"]
    flags = [f"--conntrack-{name}=0" for name in zeros] + ["--oom-score-adj=0"]
    flags += [f"--kubeconfig={KUBECONFIG}", f"--cluster-cidr={POD_NETWORK}"]
    spawn("kube-proxy", "kube-proxy", *flags)
    cache_s = int(os.environ["DNS_CACHE_S"])
    write(
        "/run/Corefile",
        f""". {{
            bind {NODE_IP}
            kubernetes cluster.local {{
                kubeconfig {KUBECONFIG}
                ttl {cache_s}
            }}
            cache {cache_s}
        }}""",
    )
    spawn("coredns", "coredns", "-conf", "/run/Corefile")
    until("the DNS", lambda: succeeds("getent", "hosts", "kubernetes.default.svc.cluster.local"))


def create_volumes() -> None:
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": default},
        "provisioner": "kubernetes.io/no-provisioner",
    }
    anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    items = [storage_class]
    for number in range(VOLUMES):
        folder = STATE / "volumes" / str(number)
        (folder / "lost+found").mkdir(parents=True)
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "16Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(folder)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        metadata = {"name": f"volume-{number}"}
        items.append(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
        )
    write("/run/volumes.json", json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    images.output("kubectl", "create", "--filename=/run/volumes.json")


def start(binary: str, *earlier: str) -> None:
    """Runs on the node."""
    version = images.output("kubeadm", "version", "--output=short")
    start_containerd()
    images.load_control_plane(version)
    images.load_product(binary)
    for release in earlier:
        number = images.output(release, "--version").split()[1]
        images.load_etcd_layout(release, [f"raft-node:{number}-etcd"])
    start_control_plane(version)
    start_services()
    create_volumes()
    images.output(
        "kubectl", "wait", "--for=condition=Ready", "node/node", f"--timeout={TIMEOUT_S}s"
    )
    print(f"    Kubernetes {version}, {images.output('containerd', '--version')}")


def be_init() -> None:
    """Process 1 of the node, whose end is the end of all its processes, mounts and links."""
    isolation.isolate(STATE)
    (STATE / "isolated").touch()
    # The kernel then collects the orphans.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        signal.pause()


def on_node(*arguments: str) -> None:
    sys.exit(subprocess.call([STATE / "in", sys.executable, "-B", __file__, *arguments]))


def up(*binaries: str) -> None:
    if STATE.exists():
        sys.exit(f"{STATE} exists: run `.ci/kubelet down` first")
    (STATE / "home").mkdir(parents=True)
    groups = isolation.create_cgroups(f"raft-node-kubelet-{os.getpid()}")
    (STATE / "cgroups").write_text("".join(f"{group}\n" for group in groups))
    variables = {
        "PATH": f"{os.environ['TOOLS_PATH']}:{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin",
        "HOME": str(STATE / "home"),
        "KUBECONFIG": KUBECONFIG,
        "CONTAINERD_NAMESPACE": "k8s.io",
        "KUBELET_DIR": str(STATE),
        "BASE_LAYER": os.environ["BASE_LAYER"],
        "DNS_CACHE_S": os.environ.get("DNS_CACHE_S", "30"),
    }

    def join(cgroups: list[Path]) -> str:
        files = [shlex.quote(str(group / "cgroup.procs")) for group in cgroups]
        return "".join(f"echo $$ >{file}\n" for file in files)

    unshare = ["unshare", *isolation.NAMESPACES, "--fork", "--mount-proc"]
    command = shlex.join([*unshare, sys.executable, "-B", __file__, "init"])
    parent = spawn("init", "sh", "-ec", f"{join(groups)}exec {command}", env=variables)
    children = Path(f"/proc/{parent.pid}/task/{parent.pid}/children")
    until(
        "the node's namespaces", lambda: (STATE / "isolated").exists() or parent.poll() is not None
    )
    if parent.poll() is not None:
        sys.exit((STATE / "init.log").read_text())
    enter = ["nsenter", f"--target={children.read_text().strip()}", *isolation.NAMESPACES]
    env = ["env", "--ignore-environment", *(f"{name}={value}" for name, value in variables.items())]
    joining = join(isolation.delegate(groups))
    script = f'{joining}exec {shlex.join(enter)} --wdns="$PWD" {shlex.join(env)} "$@"\n'
    (STATE / "in").write_text(f"#!/bin/sh -e\n{script}")
    (STATE / "in").chmod(0o755)
    on_node("start", *map(os.path.abspath, binaries))


def down() -> None:
    listed = STATE / "cgroups"
    if not listed.exists():
        return
    groups = [Path(line) for line in listed.read_text().splitlines()]
    # The cgroup has the node's processes and no others. A stored process id could be reused.
    for file in groups[0].rglob("cgroup.procs") if groups[0].exists() else []:
        with contextlib.suppress(OSError):
            for process in file.read_text().split():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(process), signal.SIGKILL)
    for group in groups:
        isolation.remove_cgroup(group)
    shutil.rmtree(STATE)


if __name__ == "__main__":
    VERBS = {
        "up": up,
        "down": down,
        "load": lambda binary: on_node("load-here", os.path.abspath(binary)),
        "load-here": images.load_product,
        "init": be_init,
        "start": start,
    }
    VERBS[sys.argv[1]](*sys.argv[2:])
