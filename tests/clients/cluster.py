"""Three members of a new cluster, as processes of this machine, for the scripts beside this file.

The same scripts pass against etcd itself: a binary that is called etcd gets etcd's own flags.
"""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request

from ports import free_ports

# The launcher of members.
DRILL = os.environ.get("DRILL", "raft-drill")
MEMBERS = (1, 2, 3)
# A bound on what should take a moment: the machine installs other clients meanwhile.
PATIENCE_S = 60
# etcd's own. A client's call is made once, and fails where the machine's load costs a leader.
TIMING = {
    "RAFT_HEARTBEAT_INTERVAL_MS": "100",
    "RAFT_ELECTION_TIMEOUT_MIN_MS": "1000",
    "RAFT_ELECTION_TIMEOUT_MAX_MS": "2000",
}


def eventually(what, look):
    """Waits until `look` returns something true, and returns that."""
    deadline = time.monotonic() + PATIENCE_S
    last = None
    while time.monotonic() < deadline:
        try:
            found = look()
            if found:
                return found
            last = found
        except Exception as error:  # whatever a client raises while there is no leader
            last = error
        time.sleep(0.02)
    raise AssertionError(f"waited {PATIENCE_S} s for {what}; last seen: {last!r}")


class Cluster:
    """Ports and processes by member, from 1 on."""

    def __init__(self, binary, archive=None):
        self.binary = binary
        self.settings = {**TIMING, **({"RAFT_ARCHIVE_URL": archive} if archive else {})}
        self.system = "etcd" if os.path.basename(binary) == "etcd" else "raft-node"
        ports = free_ports(2 * len(MEMBERS))
        self.ports = dict(zip(MEMBERS, ports))
        self.peers = dict(zip(MEMBERS, ports[len(MEMBERS):]))
        self.root = tempfile.mkdtemp(prefix="raft-node-clients-")
        self.processes = {}

    def __enter__(self):
        for member in MEMBERS:
            self.start(member)
        try:
            self.leader()
        except AssertionError:
            self.stop()
            raise
        return self

    def __exit__(self, kind, error, trace):
        self.stop(logs=kind is not None)

    def start(self, member):
        options = [
            f"--system={self.system}",
            f"--binary={self.binary}",
            f"--data-dir={os.path.join(self.root, f'data{member}')}",
            f"--client-port={self.ports[member]}",
            f"--peer-ports={','.join(map(str, self.peers.values()))}",
            f"--index={member - 1}",
            *(f"--set={name}={value}" for name, value in self.settings.items()),
        ]
        with open(self.log(member), "ab") as log:
            self.processes[member] = subprocess.Popen(
                [DRILL, "member", *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def name(self, member):
        return f"etcd{member - 1}" if self.system == "etcd" else f"node{member}"

    def log(self, member):
        return os.path.join(self.root, f"log{member}")

    def status(self, member):
        url = f"http://127.0.0.1:{self.ports[member]}/v3/maintenance/status"
        with urllib.request.urlopen(url, data=b"{}", timeout=2) as response:
            return json.load(response)

    def leader(self):
        """The member that all running members follow."""

        def look():
            running = [member for member, each in self.processes.items() if each.poll() is None]
            statuses = {member: self.status(member) for member in running}
            leaders = {status.get("leader", "0") for status in statuses.values()}
            (leader,) = leaders
            ids = {status["header"]["member_id"]: member for member, status in statuses.items()}
            return ids.get(leader)

        return eventually("one leader", look)

    def follower(self):
        leader = self.leader()
        return next(member for member in MEMBERS if member != leader)

    def kill(self, member):
        self.processes[member].kill()
        self.processes[member].wait()

    def stop(self, logs=False):
        for process in self.processes.values():
            process.send_signal(signal.SIGTERM)
        for member, process in self.processes.items():
            try:
                process.wait(timeout=PATIENCE_S)
            except subprocess.TimeoutExpired:
                process.kill()
            if logs:
                with open(self.log(member), errors="replace") as log:
                    print(f"--- the log of member {member}\n{log.read()[-4000:]}")
        shutil.rmtree(self.root)
