"""Containers that stand in for Linux hosts, on a network that leads nowhere else."""

import shlex
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pages

# The name of the image and of the network, and the prefix of the containers' names.
NAME = "raft-node-hosts"
TIMEOUT_S = 120


def docker(*arguments: object) -> str:
    words = ["docker", *map(str, arguments)]
    done = subprocess.run(
        words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    assert done.returncode == 0, f"{words} exits with {done.returncode}:\n{done.stdout}"
    return done.stdout


def prepare(cleanup: ExitStack) -> None:
    """Builds the image, and creates the network 10.0.0.0/24 without a route from this machine."""
    docker("build", "--tag", NAME, Path(__file__).parent)
    isolation = ["--internal", "--opt=com.docker.network.bridge.inhibit_ipv4=true"]
    docker("network", "create", *isolation, "--subnet=10.0.0.0/24", "--gateway=10.0.0.254", NAME)
    cleanup.callback(docker, "network", "rm", NAME)


class Machine:
    """The host `nodeN` at 10.0.0.N. Commands run in the home directory of an ordinary user."""

    def __init__(self, cleanup: ExitStack, number: int) -> None:
        self.number = number
        self.container = f"{NAME}-{number}"
        self.exports: list[str] = []
        network = [f"--network={NAME}", f"--ip=10.0.0.{number}", f"--hostname=node{number}"]
        # To confine a service, systemd mounts file systems and reads other users' processes.
        rights = ["--cap-add=SYS_ADMIN", "--cap-add=SYS_PTRACE"]
        # A rescue under `unshare --net` brings up its own loopback interface.
        rights += ["--cap-add=NET_ADMIN"]
        rights += ["--security-opt=apparmor=unconfined", "--cgroupns=private"]
        docker("create", f"--name={self.container}", "--tmpfs=/run", *network, *rights, NAME)
        cleanup.callback(docker, "rm", "--force", "--volumes", self.container)
        docker("start", self.container)
        self.retry("systemctl is-active multi-user.target")

    def upload(self, source: Path, destination: str) -> None:
        docker("cp", "--follow-link", source, f"{self.container}:{destination}")

    def run(self, *commands: str, placeholders: dict[str, str] | None = None) -> str:
        """Runs the commands in one shell until one fails. Exports also apply to later calls."""
        script = "\n".join(["exec 2>&1", *self.exports, *commands])
        for placeholder, value in (placeholders or {}).items():
            script = script.replace(placeholder, value)
        shell = ["timeout", TIMEOUT_S, "bash", "-ec", script]
        output = docker("exec", "--user=admin", self.container, *shell)
        self.exports += [command for command in commands if command.startswith("export ")]
        pages.record(*commands)
        return output

    def retry(self, *commands: str) -> str:
        """Repeats the commands until they succeed, or until the timeout."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            try:
                return self.run(*commands)
            except AssertionError:
                time.sleep(0.5)
        return self.run(*commands)

    def run_in_terminal(self, command: str, password: str) -> None:
        """Runs the command in a terminal, and answers each of its prompts with `password`."""
        terminal = f"script --quiet --return --command {shlex.quote(command)} /dev/null"
        self.run(f"while sleep 0.3; do echo {password}; done | {terminal}")
        pages.record(command)

    def start(self, command: str, placeholders: dict[str, str] | None = None) -> None:
        """Starts a server in the background. The caller must check that the server works."""
        unit = "sudo systemd-run --unit=example --collect --uid=admin --same-dir"
        self.run(f"{unit} bash -c {shlex.quote(command)}", placeholders=placeholders)
        pages.record(command)

    def reset(self) -> None:
        """Stops the server that `start` began, and deletes its data."""
        self.run("sudo systemctl stop example", "rm -rf data")
