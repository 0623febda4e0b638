"""Makes container images from programs, and imports them into the node's containerd."""

import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

REPOSITORY = "docker.io/local"
ETCD_TAG = "3.5.30-0"
PAUSE = f"{REPOSITORY}/pause:1"
# As deploy/README.md names the image for kubeadm.
MIGRATED_ETCD = f"{REPOSITORY}/etcd:3.6.5-raft-node"
SEARCH_PATH = "PATH=/usr/local/bin:/usr/bin:/bin"
NONROOT = 65532


def output(*command: str) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


class Layer:
    """The top layer of an image."""

    def __init__(self) -> None:
        self.bytes = io.BytesIO()
        # It is closed by `publish`.
        self.tar = tarfile.TarFile(fileobj=self.bytes, mode="w", dereference=True)

    def entry(self, path: str, kind: bytes, owner: int = 0, target: str = "") -> None:
        entry = tarfile.TarInfo(path.lstrip("/"))
        entry.type, entry.mode, entry.linkname = kind, 0o755, target
        entry.uid = entry.gid = owner
        self.tar.addfile(entry)

    def program(self, source: str, path: str) -> "Layer":
        self.tar.add(source, path.lstrip("/"))
        return self

    def libraries(self, program: str) -> "Layer":
        """For an image without a base. A static program has none."""
        listed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False)
        for library in re.findall(r"(?<=\s)/\S+", listed.stdout):
            self.program(library, library)
        return self

    def publish(self, names: list[str], config: dict[str, object], has_base: bool) -> None:
        self.tar.close()
        layers = [Path(os.environ["BASE_LAYER"]).read_bytes()] if has_base else []
        layers.append(self.bytes.getvalue())
        files = {hashlib.sha256(layer).hexdigest(): layer for layer in layers}
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in files]}
        platform = {"os": "linux", "architecture": output("dpkg", "--print-architecture")}
        manifest = [{"Config": "config.json", "RepoTags": names, "Layers": list(files)}]
        files["config.json"] = json.dumps({**platform, "config": config, "rootfs": rootfs}).encode()
        files["manifest.json"] = json.dumps(manifest).encode()
        with tempfile.NamedTemporaryFile() as file:
            with tarfile.open(file.name, "w") as archive:
                for name, content in files.items():
                    entry = tarfile.TarInfo(name)
                    entry.size = len(content)
                    archive.addfile(entry, io.BytesIO(content))
            output("ctr", "images", "import", file.name)


def load_control_plane(version: str) -> None:
    """The images that kubeadm runs, with real etcd as the cluster's store."""
    sleeper = 'trap "exit 0" TERM; sleep infinity & wait'
    Layer().publish([PAUSE], {"Entrypoint": ["/bin/sh", "-c", sleeper], "Env": [SEARCH_PATH]}, True)
    tags = dict.fromkeys(["kube-apiserver", "kube-controller-manager", "kube-scheduler"], version)
    for name, tag in {**tags, "etcd": ETCD_TAG}.items():
        layer = Layer().program(shutil.which(name), f"/usr/local/bin/{name}")
        layer.publish([f"{REPOSITORY}/{name}:{tag}"], {"Env": [SEARCH_PATH]}, True)


def load_etcd_layout(binary: str, names: list[str]) -> None:
    """As deploy/etcd/Dockerfile."""
    layer = Layer().program(binary, "/usr/local/bin/raft-node")
    layer.entry("/usr/local/bin/etcd", tarfile.SYMTYPE, target="raft-node")
    layer.entry("/var/lib/etcd", tarfile.DIRTYPE)
    config = {"Cmd": ["/usr/local/bin/etcd"], "WorkingDir": "/var/lib/etcd", "Env": [SEARCH_PATH]}
    layer.publish(names, config, True)


def load_product(binary: str) -> None:
    """Both images. The plain one is as in Dockerfile, and has no shell."""
    version = output(binary, "--version").split()[1]
    load_etcd_layout(binary, ["raft-node:etcd", f"raft-node:{version}-etcd", MIGRATED_ETCD])
    layer = Layer().program(binary, "/raft-node").libraries(binary)
    for folder in ("/data", "/archive"):
        layer.entry(folder, tarfile.DIRTYPE, owner=NONROOT)
    variables = ["PATH=/", "RAFT_DATA_DIR=/data"]
    variables += ["RAFT_PEER_LISTEN=0.0.0.0:5001", "RAFT_CLIENT_LISTEN=0.0.0.0:2379"]
    config = {"Entrypoint": ["/raft-node"], "User": f"{NONROOT}:{NONROOT}", "Env": variables}
    layer.publish(["raft-node:latest", f"raft-node:{version}"], config, False)
