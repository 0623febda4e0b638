"""Keeps a Kubernetes node apart from the machine that it runs on.

The node has network, mount, PID, UTS, IPC and cgroup namespaces of its own, and no link to the
outside. Its /etc, /run, /opt, /var/lib and /var/log are private, so no other container engine is in
reach. The kernel's settings are read-only, but for those of its own network.
"""

import os
import subprocess
import time
from pathlib import Path

NAMESPACES = ["--net", "--mount", "--pid", "--uts", "--ipc", "--cgroup"]
NODE_IP = "192.0.2.2"
CGROUPS = Path("/sys/fs/cgroup")
# The kubelet writes these values for the whole kernel unless it finds them, so it reads copies.
KUBELET_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def run(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True)


def hierarchies() -> dict[str, str]:
    """The cgroup of this process in each hierarchy of version 1. Empty with version 2 alone."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return {controllers: path for _, controllers, path in lines if controllers}


def mount_point(controllers: str) -> Path:
    return CGROUPS / controllers.removeprefix("name=")


def create_cgroups(name: str) -> list[Path]:
    """In version 1, below the cgroups of this process. Version 2 allows that only at the root."""
    parents = [mount_point(one) / path.lstrip("/") for one, path in hierarchies().items()]
    groups = [parent / name for parent in parents or [CGROUPS]]
    for group in groups:
        group.mkdir()
        for setting in ("cpuset.cpus", "cpuset.mems"):
            if parents and (group / setting).exists():
                (group / setting).write_text((group.parent / setting).read_text())
        # With the weight of one process, dozens of members would starve beside a compiler.
        if (group / "cpu.shares").exists():
            (group / "cpu.shares").write_text("4096")
    return groups


def delegate(groups: list[Path]) -> list[Path]:
    """Returns the cgroups for further processes. In version 2, only a leaf may have any."""
    if hierarchies():
        return groups
    [group] = groups
    leaf = group / "init"
    leaf.mkdir()
    for process in (group / "cgroup.procs").read_text().split():
        (leaf / "cgroup.procs").write_text(process)
    controllers = (group / "cgroup.controllers").read_text().split()
    (group / "cgroup.subtree_control").write_text(" ".join(f"+{one}" for one in controllers))
    return [leaf]


def remove_cgroup(group: Path) -> None:
    """Waits until the processes in it have ended."""
    deadline = time.monotonic() + 60
    while group.exists():
        try:
            for folder, _, _ in os.walk(group, topdown=False):
                os.rmdir(folder)
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def isolate_files(state: Path) -> None:
    run("mount", "--make-rprivate", "/")
    # The machine's files stay visible here, and changes do not reach them.
    for folder in ("/etc", "/usr/libexec"):
        upper, work = (state / part / Path(folder).name for part in ("upper", "work"))
        upper.mkdir(parents=True)
        work.mkdir(parents=True)
        layers = f"lowerdir={folder},upperdir={upper},workdir={work}"
        run("mount", "--types=overlay", f"--options={layers}", "overlay", folder)
    for folder in ("/var/lib", "/var/log", "/opt"):
        own = state / Path(folder).name
        own.mkdir()
        run("mount", "--bind", own, folder)
    run("mount", "--types=tmpfs", "--options=mode=755", "tmpfs", "/run")


def isolate_kernel() -> None:
    # The mount of the network's settings stays writable below the read-only one.
    run("mount", "--bind", "/proc/sys/net", "/proc/sys/net")
    run("mount", "--rbind", "/proc/sys", "/proc/sys")
    run("mount", "--options=remount,bind,ro", "/proc/sys")
    for name, value in KUBELET_SYSCTLS.items():
        copy = Path("/run") / name.replace("/", ".")
        copy.write_text(f"{value}\n")
        run("mount", "--bind", copy, f"/proc/sys/{name}")
    run("mount", "--types=sysfs", "sysfs", "/sys")
    run("mount", "--options=remount,bind,ro", "/sys")


def isolate_cgroups() -> None:
    """A new mount shows the node's cgroup as the root."""
    if not hierarchies():
        run("mount", "--types=cgroup2", "cgroup2", CGROUPS)
        return
    run("mount", "--types=tmpfs", "tmpfs", CGROUPS)
    for controllers in hierarchies():
        options = controllers.replace("name=", "none,name=")
        mount_point(controllers).mkdir()
        run("mount", "--types=cgroup", f"--options={options}", "cgroup", mount_point(controllers))


def isolate_network() -> None:
    run("hostname", "node")
    # Either file may be a link into the machine's /run.
    files = {
        "hosts": f"127.0.0.1 localhost\n{NODE_IP} node",
        "resolv.conf": f"nameserver {NODE_IP}",
    }
    for name, text in files.items():
        Path("/etc", name).unlink(missing_ok=True)
        Path("/etc", name).write_text(f"{text}\n")
    # kubeadm and the Services need a default route. Both ends of its link are in this namespace.
    for command in (
        "link add outside type veth peer name nowhere",
        f"address add {NODE_IP}/24 dev outside",
        *(f"link set {link} up" for link in ("lo", "outside", "nowhere")),
        "route add default dev outside",
    ):
        run("ip", *command.split())
    for name in ("ipv4/ip_forward", "bridge/bridge-nf-call-iptables"):
        Path("/proc/sys/net", name).write_text("1")


def isolate(state: Path) -> None:
    """To be called by process 1 of the new namespaces."""
    assert os.getpid() == 1, "this would change the machine's own mounts"
    isolate_files(state)
    isolate_kernel()
    isolate_cgroups()
    run("mount", "--make-rshared", "/")
    isolate_network()
